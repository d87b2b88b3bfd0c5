//! The requests that the demo's page makes. They may change in any release.
//!
//! | request | effect |
//! |---|---|
//! | `GET /` | returns the page |
//! | `GET /first.md` | returns chapter 3 of the book |
//! | `GET /state.json` | returns the nodes, the counter and the events; see [`StateQuery`] |
//! | `POST /nodes/<port>/kill`, `/restart`, `/pause`, `/resume` | acts on a node's process |
//! | `POST /links/<port>/<port>/cut`, `/heal` | acts on the link between two nodes |
//! | `POST /clients/pause`, `/resume` | stops or continues the load |
//! | `POST /clients/write/<port>` | sends one write to a node, and records its path |
//! | `POST /labs/<number>/solved` | records that a lab has given its verdict |

use std::sync::atomic::Ordering;
use std::time::Instant;

use super::Demo;
use super::faults::LinkChange;
use super::watcher::EventNumber;
use super::workload::AttemptId;
use crate::base::dates::unix_micros;
use crate::base::error::{Code, Error, Result};
use crate::base::locks::lock;
use crate::command::parse_unsigned;
use crate::config::Configuration;
use crate::protocol::http::{HttpRequest, HttpResponse, content_type};
use crate::protocol::json;
use crate::server::listen;
use crate::tools::local_cluster::node_processes::NodeProcesses;
use crate::web::page::page_response;

const TEMPLATE: &str = include_str!("page/page.html");

const NEXT_LESSON: &str = include_str!("../../../book/chapters/03_first_store.md");

const STYLE: &str = concat!(
    include_str!("page/style.css"),
    include_str!("page/guide.css"),
    include_str!("page/cluster.css"),
    include_str!("page/logs.css"),
    include_str!("page/replay.css"),
    include_str!("page/narrow.css"),
    include_str!("page/contrast.css"),
);

const SCRIPT: &str = concat!(
    include_str!("page/cluster.js"),
    include_str!("page/faults.js"),
    include_str!("page/nodes.js"),
    include_str!("page/links.js"),
    include_str!("page/traffic.js"),
    include_str!("page/legend.js"),
    include_str!("page/counter.js"),
    include_str!("page/columns.js"),
    include_str!("page/logs.js"),
    include_str!("page/election.js"),
    include_str!("page/steps.js"),
    include_str!("page/write_steps.js"),
    include_str!("page/ballots.js"),
    include_str!("page/moment.js"),
    include_str!("page/message.js"),
    include_str!("page/diagram.js"),
    include_str!("page/replay.js"),
    include_str!("page/situation.js"),
    include_str!("page/eventual.js"),
    include_str!("page/introduction.js"),
    include_str!("page/hang_lab.js"),
    include_str!("page/crash_lab.js"),
    include_str!("page/labs.js"),
    include_str!("page/summary.js"),
    include_str!("page/guide.js"),
    include_str!("page/url.js"),
    include_str!("page/main.js"),
);

/// The parameters of `GET /state.json`, as in `?after=12&lab_start=40&replaying`. All are optional.
#[derive(Default)]
struct StateQuery {
    /// The page already has the events up to this number.
    after: EventNumber,
    /// The first attempt of the lab that is open.
    lab_start: AttemptId,
    /// Each poll repeats this, so a page that is reloaded during a replay cannot leave it set.
    is_replaying: bool,
}

impl Demo {
    /// Responds to a request that has been authorized.
    pub(super) fn route(&self, request: &HttpRequest) -> Result<HttpResponse> {
        let path = String::from_utf8_lossy(request.path());
        let segments: Vec<&str> = path.split('/').skip(1).collect();

        match segments[..] {
            [""] => {
                check_method(request, "GET, HEAD")?;
                Ok(page_response(TEMPLATE, STYLE, SCRIPT))
            }
            ["first.md"] => {
                check_method(request, "GET, HEAD")?;
                Ok(HttpResponse::with_body("200", content_type::TEXT, NEXT_LESSON.to_string()))
            }
            ["state.json"] => {
                check_method(request, "GET, HEAD")?;
                let query = parse_state_query(request.query())?;
                if query.is_replaying {
                    *lock(&self.last_replay_request) = Some(Instant::now());
                }
                *lock(&self.last_page_request) = Some(Instant::now());
                Ok(HttpResponse::with_body("200", content_type::JSON, self.state_json(&query)))
            }
            ["nodes", port, action] => {
                check_action_request(request)?;
                self.act_on_node(self.parse_port(port)?, action)?;
                Ok(HttpResponse::empty("204", ""))
            }
            ["links", first, second, action] => {
                check_action_request(request)?;
                self.act_on_link(self.parse_port(first)?, self.parse_port(second)?, action)?;
                Ok(HttpResponse::empty("204", ""))
            }
            ["clients", action @ ("pause" | "resume")] => {
                check_action_request(request)?;
                self.workload.is_paused.store(action == "pause", Ordering::Relaxed);
                Ok(HttpResponse::empty("204", ""))
            }
            ["clients", "write", port] => {
                check_action_request(request)?;
                self.send_one_write(self.parse_port(port)?)?;
                Ok(HttpResponse::empty("204", ""))
            }
            ["labs", number, "solved"] => {
                check_action_request(request)?;
                let number = number.parse().map_err(|_| not_found_error("no such lab"))?;
                lock(&self.solved_labs).insert(number);
                Ok(HttpResponse::empty("204", ""))
            }
            _ => Err(not_found_error("no such page; this is the demo, and its page is at /")),
        }
    }

    fn state_json(&self, query: &StateQuery) -> String {
        let mode = if self.configuration.raft.is_on { "raft" } else { "eventual" };
        let nodes = self.processes.ports().map(|port| self.node_json(port));

        // No fault may begin or end meanwhile, or the state would disagree with the events.
        let mut faults = lock(&self.faults);
        self.record_process_changes(&mut faults, unix_micros());

        json::object([
            ("demo_id", json::hex_number(self.id)),
            ("mode", json::string(mode)),
            ("now_us", unix_micros().to_string()),
            ("nodes", json::array(nodes)),
            ("cuts", faults.cuts_json()),
            ("counter", self.workload.to_json(query.lab_start)),
            ("solved_labs", json::array(lock(&self.solved_labs).iter().map(u8::to_string))),
            ("events", self.watcher.events_json(query.after)),
        ])
    }

    fn act_on_node(&self, port: u16, action: &str) -> Result<()> {
        let action = match action {
            "kill" => NodeProcesses::kill,
            "restart" => {
                self.check_port_is_available(port)?;
                NodeProcesses::start
            }
            "pause" => NodeProcesses::pause,
            "resume" => NodeProcesses::resume,
            _ => return Err(not_found_error("the actions are kill, restart, pause and resume")),
        };
        self.change_process(port, action)
    }

    /// Fails if another program has taken the port of a node that is down. The node would exit at
    /// once, and give its reason only in the terminal.
    fn check_port_is_available(&self, port: u16) -> Result<()> {
        if self.processes.is_alive(port) {
            return Ok(());
        }

        // The listener is dropped at once. Meanwhile, another request may have restarted the node.
        let is_free = listen(&Configuration { port, ..self.configuration.clone() }).is_ok();
        if is_free || self.processes.is_alive(port) {
            return Ok(());
        }
        Err(Error::refused(format!(
            "cannot listen on port {port}; stop the program that uses it, then restart the node"
        )))
    }

    fn act_on_link(&self, first: u16, second: u16, action: &str) -> Result<()> {
        let change = match action {
            "cut" => LinkChange::Cut,
            "heal" => LinkChange::Heal,
            _ => return Err(not_found_error("the actions are cut and heal")),
        };
        if first == second {
            return Err(not_found_error("a link connects two different nodes"));
        }

        self.change_link(&mut lock(&self.faults), first, second, change);
        Ok(())
    }

    /// Parses the port of one of the demo's nodes.
    fn parse_port(&self, text: &str) -> Result<u16> {
        let ports = self.processes.ports();
        match parse_unsigned(text.as_bytes()) {
            Some(port) if ports.contains(&port) => Ok(port),
            _ => Err(not_found_error(&format!(
                "no such node; the demo's nodes are {} to {}",
                ports.start,
                ports.end - 1
            ))),
        }
    }
}

fn parse_state_query(text: &[u8]) -> Result<StateQuery> {
    let invalid =
        || Error::refused("the parameters are after=NUMBER, lab_start=NUMBER and replaying");

    let mut query = StateQuery::default();
    for parameter in text.split(|byte| *byte == b'&') {
        if let Some(number) = parameter.strip_prefix(b"after=") {
            query.after = parse_unsigned(number).ok_or_else(invalid)?;
        } else if let Some(number) = parameter.strip_prefix(b"lab_start=") {
            query.lab_start = parse_unsigned(number).ok_or_else(invalid)?;
        } else if parameter == b"replaying" {
            query.is_replaying = true;
        } else if !parameter.is_empty() {
            return Err(invalid());
        }
    }
    Ok(query)
}

/// Fails unless the request is a `POST` without a query. An action has no parameters, and must not
/// ignore what its sender may have meant as a condition.
fn check_action_request(request: &HttpRequest) -> Result<()> {
    check_method(request, "POST")?;
    if !request.query().is_empty() {
        return Err(Error::refused("this request accepts no query, so nothing was changed"));
    }
    Ok(())
}

/// Fails unless the request's method is in `allowed`, a list such as `GET, HEAD`.
fn check_method(request: &HttpRequest, allowed: &'static str) -> Result<()> {
    if allowed.split(", ").any(|method| method.as_bytes() == request.method) {
        return Ok(());
    }
    Err(Error::refused_as(Code::HttpMethod(allowed), format!("this path accepts only {allowed}")))
}

fn not_found_error(message: &str) -> Error {
    Error::refused_as(Code::Http("404"), message)
}
