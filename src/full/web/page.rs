//! Serves the web page, whose source is in the directory `page`.
//!
//! The HTML, the style sheet and the scripts are compiled into the program and sent as a single
//! response, so the page loads nothing from elsewhere. To read its code, start with `main.js`.

use std::env;

use crate::base::random::random_id;
use crate::node::Node;
use crate::protocol::http::{HttpResponse, content_type};

/// The environment variable in which the demo tells its nodes the port of its own page.
pub(crate) const DEMO_PORT_VAR: &str = "DEMO_PAGE_PORT";

/// The page, with placeholders in double braces.
const TEMPLATE: &str = include_str!("page/page.html");

/// What this page has in common with the demo's: its look, its words and its buttons.
const SHARED_STYLE: &str = include_str!("page/shared/theme.css");
const SHARED_SCRIPT: &str = concat!(
    include_str!("page/shared/dom.js"),
    include_str!("page/shared/words.js"),
    include_str!("page/shared/controls.js"),
);

const STYLE: &str = include_str!("page/style.css");

const SCRIPT: &str = concat!(
    include_str!("page/format.js"),
    include_str!("page/nodes.js"),
    include_str!("page/links.js"),
    include_str!("page/summary.js"),
    include_str!("page/topology.js"),
    include_str!("page/events.js"),
    include_str!("page/metrics.js"),
    include_str!("page/charts.js"),
    include_str!("page/key_list.js"),
    include_str!("page/listings.js"),
    include_str!("page/rounds.js"),
    include_str!("page/copies.js"),
    include_str!("page/key_table.js"),
    include_str!("page/headline.js"),
    include_str!("page/selection.js"),
    include_str!("page/key_requests.js"),
    include_str!("page/write_queue.js"),
    include_str!("page/editor_messages.js"),
    include_str!("page/ttl_field.js"),
    include_str!("page/form.js"),
    include_str!("page/remote_changes.js"),
    include_str!("page/newer_copies.js"),
    include_str!("page/editor.js"),
    include_str!("page/undo.js"),
    include_str!("page/inspector.js"),
    include_str!("page/experiments.js"),
    include_str!("page/experiment_steps.js"),
    include_str!("page/experiment_panel.js"),
    include_str!("page/main.js"),
);

/// Handles `GET /`.
pub(super) fn handle_page(node: &Node) -> HttpResponse {
    // The commands that the page suggests would fail without the password, so it must hide them.
    // `/status.json` does not say whether a password is set.
    let has_password = node.configuration.passwords.is_set();
    let template = TEMPLATE.replace("{{has_password}}", &has_password.to_string());

    page_response(&template, STYLE, SCRIPT)
}

/// Returns the port of the demo's page, if the demo has started this node.
pub(super) fn demo_port() -> Option<u16> {
    env::var(DEMO_PORT_VAR).ok()?.parse().ok()
}

/// Assembles a page from its template, its style sheet and its script. The shared style sheet and
/// script come before its own.
///
/// The Content Security Policy lets the browser run only scripts and styles that carry the *nonce*,
/// a random number that is new in each response. Even if a stored value were inserted into the page
/// as HTML, its author could not have known that number.
pub(crate) fn page_response(template: &str, style: &str, script: &str) -> HttpResponse {
    let nonce = format!("{:016x}{:016x}", random_id(), random_id());
    let headers = format!(
        "Content-Security-Policy: default-src 'none'; script-src 'nonce-{nonce}'; \
         style-src 'nonce-{nonce}'; connect-src 'self'; img-src data:; base-uri 'none'; \
         form-action 'none'; frame-ancestors 'none'\r\n"
    );

    let html = template
        .replace("{{nonce}}", &nonce)
        .replace("{{style}}", &[SHARED_STYLE, style].concat())
        .replace("{{script}}", &[SHARED_SCRIPT, script].concat());
    HttpResponse { headers, ..HttpResponse::with_body("200", content_type::HTML, html) }
}
