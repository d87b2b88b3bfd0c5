//! The HTTP interface: a REST API for keys, health probes, metrics, and the web page.
//!
//! An operator wants to know why a node is not serving clients, and has only `curl` or a browser at
//! hand. Kubernetes and Prometheus have similar questions, and speak only HTTP. So the node answers
//! HTTP on the same port as its other protocols. [`crate::protocol::http`] parses the requests, and
//! this module decides what to respond:
//!
//! ```text
//! browser, curl, Prometheus ─► authorize: password, Host, origin ─► route ─► handler ─► node
//! ```
//!
//! | request | response | file |
//! |---|---|---|
//! | `GET /` | the page, which shows the nodes, links, events and keys of the cluster | `page` |
//! | `GET`, `HEAD`, `PUT`, `DELETE /keys/<key>` | one value; the key is percent-encoded, the value is not | `keys` |
//! | `GET /keys?prefix=&cursor=&count=` | one page of keys, as JSON | `keys` |
//! | `GET /records/<key>` | this node's record of a key: its version, and a value or a tombstone | `keys` |
//! | `GET /previews?key=&key=&prefix=` | the start of several such records, for the page's table | `previews` |
//! | `GET /metrics` | the numbers of this node, for Prometheus | `prometheus` |
//! | `GET /status.json` | the state of this node, for the page | `status` |
//! | `GET /events` | the most recent log lines | `status` |
//! | `GET /trace` | the Raft log and recent elections, for the demo, if fault injection is enabled | `trace` |
//! | `/nodes/<id>/…` | another member's response to `/…` | `proxy` |
//! | `GET /livez`, `/readyz` | whether the process responds; whether to send it work, and if not, why | this one |
//! | `POST /links/<id>/cut`, `/heal` | cuts or heals the link to a peer, if fault injection is enabled | this one |
//! | `OPTIONS` | the supported methods, for any target but a failing `/readyz` | this one |
//!
//! Adding `?stale` to a read serves it from this node's own data, which may be out of date, as
//! after `READONLY`. Requests for `/keys/<key>` count as commands in the statistics. Requests for
//! the state of the node do not.
//!
//! A request that changes something is refused if its query has an unknown parameter. Otherwise
//! `DELETE /keys/lock?prevValue=me` would ignore its condition, and `DELETE /keys/faq?page=2` or
//! `DELETE /keys/faq?` would remove the key `faq`. A read of a key ignores unknown parameters,
//! which clients add to defeat caches, unless they ask for another database.
//!
//! # Security
//!
//! A browser sends requests on behalf of any site that its user visits, even to a port that is only
//! reachable from the user's own machine. These rules keep such a site away from the data:
//!
//! - Every request must pass [`authorize`], which checks the password and defends against DNS
//!   rebinding and cross-site request forgery.
//! - No response has CORS headers, so the browser lets no other site read it.
//! - A stored value may be hostile HTML. Its response headers forbid the browser to display it,
//!   guess its type, run it or frame it. The page inserts values only as text, and its Content
//!   Security Policy allows only its own script.
//! - A connection that has started with HTTP stays HTTP, so commands cannot be smuggled in a body.
//! - The proxy forwards only to members, only once, and never returns HTML.
//!
//! # What is left out
//!
//! TLS (a reverse proxy can add it), compression, range requests, and waiting for several keys at
//! once.

mod access;
mod etag;
mod keys;
pub(crate) mod page;
mod previews;
mod prometheus;
pub(crate) mod proxy;
mod status;
mod trace;
mod url;

use std::net::SocketAddr;

use crate::base::error::{Code, Error, Result};
use crate::node::status::PeerCommand;
use crate::node::{ConnectionState, Node};
use crate::protocol::http::{HttpRequest, HttpResponse, content_type};
use crate::protocol::json;
pub(crate) use access::basic_auth_header;
pub use access::{authorize, is_monitoring_request};

/// Dispatches a request to its handler. The request must have passed [`authorize`], and its body
/// must be complete. `address` is the address on which the server listens.
///
/// `PUT /keys/colour` is an ordinary write: [`keys::handle_key`] passes it to [`Node::execute`],
/// like a client's `PUT`, so it is replicated in the same way. `GET /` returns the page, whose
/// script keeps asking every node for its copies of the keys, at `/previews`. The script reaches
/// the other nodes through this one, whose [`proxy`] passes `/nodes/<id>/…` on to them.
pub fn route(
    request: &HttpRequest,
    node: &Node,
    address: SocketAddr,
    state: &mut ConnectionState,
) -> Result<HttpResponse> {
    let path = request.path();
    let query = request.query();
    state.set_allows_stale_reads(url::query_parameters(query).any(asks_for_stale_read));

    if request.method == b"OPTIONS" {
        return Ok(handle_options(path, node));
    }

    if let Some(key) = path.strip_prefix(b"/keys/") {
        return keys::handle_key(request, key, node, state);
    }
    // Use the whole target here, so that the query is forwarded too.
    if let Some(rest) = request.target.strip_prefix(b"/nodes/") {
        return proxy::proxy_request(request, rest, node, state.effect_mut());
    }
    if let Some(link) = path.strip_prefix(b"/links/") {
        return handle_link(request, link, node);
    }

    // All other resources are read-only.
    if !is_read(request) {
        let message = "this path is read-only; write values to /keys/<key>";
        return Err(method_not_allowed_error("GET, HEAD", message));
    }
    if let Some(key) = path.strip_prefix(b"/records/") {
        keys::reject_other_database(query)?;
        return keys::handle_record(key, node, state).map(json_response);
    }
    match path {
        b"/" => Ok(page::handle_page(node)),
        b"/livez" => Ok(text_response("200", "alive\n")),
        b"/readyz" => Ok(handle_readiness(node)),
        b"/keys" => keys::handle_list(query, node, state).map(json_response),
        b"/previews" => previews::handle_previews(query, node, state).map(json_response),
        b"/status.json" => Ok(json_response(status::status_json(node, address))),
        b"/events" => Ok(json_response(status::events_json())),
        b"/trace" => trace::handle_trace(query, node).map(|lines| text_response("200", &lines)),
        b"/metrics" => {
            let metrics = prometheus::prometheus_text(node, address);
            Ok(HttpResponse::with_body("200", content_type::PROMETHEUS, metrics))
        }
        _ => Err(http_error(
            "404",
            "no such page; try /, /keys, /status.json, /metrics, /livez or /readyz",
        )),
    }
}

/// Whether a query parameter means `?stale`. Most HTTP libraries cannot write a parameter without
/// an `=`, and Python writes `True` with a capital.
fn asks_for_stale_read(parameter: &[u8]) -> bool {
    matches!(url::split_parameter(parameter), (b"stale", b"" | b"1" | b"true" | b"True"))
}

/// Handles `OPTIONS`. HAProxy's health checks use this method by default, and take any 2xx for a
/// healthy node. So for `/readyz`, it must fail whenever `GET` does.
fn handle_options(path: &[u8], node: &Node) -> HttpResponse {
    if path == b"/readyz" {
        let readiness = handle_readiness(node);
        if readiness.status != "200" {
            return readiness;
        }
    }

    HttpResponse::empty("204", "Allow: GET, HEAD, PUT, DELETE, POST, OPTIONS\r\n")
}

/// Handles `/readyz`. If the node is not ready, the status is 503, with one line for each reason.
fn handle_readiness(node: &Node) -> HttpResponse {
    let reasons = node.reasons_not_ready(&node.peers());
    if reasons.is_empty() {
        return text_response("200", &format!("ready\n{}", node.clock_warnings()));
    }

    let lines: String = reasons.iter().map(|reason| format!("not ready: {reason}\n")).collect();
    text_response("503", &lines)
}

/// Handles `POST /links/<peer>/cut` and `/heal`, which do the same as `PARTITION` and `HEAL`. The
/// action `/silence` cuts the link without closing it. The peer is an id, an address or `*`.
fn handle_link(request: &HttpRequest, link: &[u8], node: &Node) -> Result<HttpResponse> {
    if request.method != b"POST" {
        return Err(method_not_allowed_error("POST", "use POST to cut or heal a link"));
    }
    reject_query(request)?;

    let link = String::from_utf8_lossy(link);
    match link.rsplit_once('/') {
        Some((peer, "cut")) => node.run_peer_command(PeerCommand::Partition, peer)?,
        Some((peer, "silence")) => node.cut_silently(peer)?,
        Some((peer, "heal")) => node.run_peer_command(PeerCommand::Heal, peer)?,
        _ => return Err(http_error("404", "use /links/<id>/cut or /links/<id>/heal")),
    }
    Ok(HttpResponse::empty("204", ""))
}

/// Fails if the request has a query. For requests that change something and take no parameters.
fn reject_query(request: &HttpRequest) -> Result<()> {
    if !request.target.contains(&b'?') {
        return Ok(());
    }

    let message = "this request accepts no query, so nothing was changed. Write a ? in a key as \
                   %3F, and use If-Match for a conditional delete";
    Err(http_error("400", message))
}

/// Whether the method is `GET` or `HEAD`, which never change anything.
fn is_read(request: &HttpRequest) -> bool {
    matches!(request.method, b"GET" | b"HEAD")
}

fn json_response(json: String) -> HttpResponse {
    HttpResponse::with_body("200", content_type::JSON, json)
}

fn text_response(status: &str, text: &str) -> HttpResponse {
    HttpResponse::with_body(status, content_type::TEXT, text)
}

/// Returns an error that is sent with this HTTP status.
fn http_error(status: &'static str, message: &str) -> Error {
    Error::refused_as(Code::Http(status), message)
}

/// Returns an error that is sent with status 405, and with `allowed_methods` in its `Allow` header.
fn method_not_allowed_error(allowed_methods: &'static str, message: &str) -> Error {
    Error::refused_as(Code::HttpMethod(allowed_methods), message)
}
