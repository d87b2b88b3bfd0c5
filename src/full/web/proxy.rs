//! A reverse proxy to the other members: `/nodes/<id>/…` returns that member's response to `/…`.
//!
//! A browser has loaded the page from node A, and the page wants to show the state of node B too.
//! The browser only lets the page send requests to A, so it asks A for `/nodes/<B>/status.json`,
//! and A fetches `/status.json` from B.
//!
//! The proxy opens a connection of its own for each request, and does not use the replication link.
//! It therefore still works while `PARTITION` has cut that link, so that people can watch both
//! sides of a partition. The connection speaks [the nodes' own protocol](crate::protocol::peer):
//!
//! ```text
//! PEER HTTP member_id method target body [name tag]…  →  [status, headers, content type, body]
//! ```
//!
//! Each `name tag` is a condition of a write, such as `if-match "0"`. No other header is passed on.
//!
//! # Invariants
//!
//! - A request is authorized on this node first. The client's password stays here, and this node
//!   proves its own to the member.
//! - The target and the body arrive byte for byte, so a write has the same key on any node.
//! - A request goes only to a known member that this node is allowed to dial, and only one hop.
//! - Only that member executes it. Another node may have taken its address.
//! - The response is never labelled as HTML, which the browser would run as a page of this node.

use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use super::{http_error, is_read};
use crate::base::addresses::{dial_forbidden_error, parse_id};
use crate::base::error::{Code, Error, Outcome, Refusal, Result};
use crate::base::reason::Cause;
use crate::base::sockets::open;
use crate::base::types::NodeId;
use crate::command::Args;
use crate::command::operation::OpResult;
use crate::node::Node;
use crate::node::effect::Effect;
use crate::protocol::http::{HttpRequest, HttpResponse, content_type};
use crate::protocol::peer::client::PeerClient;
use crate::protocol::resp::client::Response;

/// How long to wait for the member to accept the connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// How long to wait for each read or write. This must exceed the three seconds that a node without
/// a leader takes to respond with an error. A write at an overloaded member can take longer, and
/// its outcome is then unknown.
const IO_TIMEOUT: Duration = Duration::from_secs(5);

/// The maximum length of a response's body, which is buffered in full. A larger value must be
/// requested from the member directly.
pub(super) const RESPONSE_BYTES_MAX: u64 = 4 * 1024 * 1024;

/// Room for the parts of a response other than its body.
const HEAD_BYTES_MAX: u64 = 64 * 1024;

/// The headers of the member's response that are passed on to the client: the version of a value,
/// the time until it expires, and the methods that a 405 must list.
const FORWARDED_HEADERS: &[&str] = &["ETag", "Ttl", "Allow"];

/// Without these headers, a forwarded write could overwrite a value that its client has not seen.
const CONDITION_HEADERS: [&str; 2] = ["if-match", "if-none-match"];

/// Forwards a request to a member, and returns the member's response. `rest` is the part of the
/// request's target after `/nodes/`.
pub(super) fn proxy_request(
    request: &HttpRequest,
    rest: &[u8],
    node: &Node,
    effect: &mut Effect,
) -> Result<HttpResponse> {
    let (id, target): (&[u8], &[u8]) = match rest.iter().position(|&byte| byte == b'/') {
        Some(slash) => rest.split_at(slash),
        None => (rest, b"/"),
    };

    if target.starts_with(b"/nodes/") {
        return Err(http_error("400", "a request can be forwarded only once"));
    }
    // Such a read may be a long poll, which would outlast `IO_TIMEOUT`.
    if request.has_conditions() && is_read(request) {
        let message = "a conditional read is not forwarded; send it to the member directly";
        return Err(http_error("501", message));
    }

    let address = member_address(id, node)?;
    let failed = |error: Error| bad_gateway_error(&address, &error);
    let stream =
        open(&address, CONNECT_TIMEOUT, IO_TIMEOUT).map_err(|error| failed(error.into()))?;
    stream.set_read_timeout(Some(IO_TIMEOUT))?;
    let stream = Arc::new(stream);
    let _interrupt = node.threads.close_on_cancel(&stream);
    let password = node.configuration.passwords.first.as_deref();
    let mut member = PeerClient::open(&*stream, password).map_err(failed)?;

    let mut fields = vec![id, request.method, target, request.body.unwrap_or_default()];
    for name in CONDITION_HEADERS {
        for tag in request.header_values(name) {
            fields.extend([name.as_bytes(), tag]);
        }
    }
    let reply = member.request("HTTP", &fields, RESPONSE_BYTES_MAX + HEAD_BYTES_MAX);
    if let Err(Error::Refused(refusal)) = reply {
        return Err(convert_refusal(refusal));
    }

    // The member may have executed a write, even if its response has not arrived.
    if !is_read(request) {
        *effect = Effect::Lasting;
    }
    convert_response(reply.map_err(failed)?)
        .ok_or_else(|| http_error("502", "the member's response is malformed"))
}

/// Returns the address of the member with this id, if this node is allowed to dial it.
fn member_address(id: &[u8], node: &Node) -> Result<String> {
    let member = parse_member_id(id)
        .and_then(|id| node.peers().into_iter().find(|peer| peer.id == Some(id)));
    let Some(member) = member else {
        return Err(http_error("404", "no other member has this id; run PEERS to list them"));
    };

    if !node.configuration.dial_policy().allow(&member.address) {
        return Err(dial_forbidden_error(&member.address));
    }
    Ok(member.address)
}

fn parse_member_id(id: &[u8]) -> Option<NodeId> {
    parse_id(str::from_utf8(id).ok()?)
}

fn bad_gateway_error(address: &str, error: &Error) -> Error {
    // A read that times out fails with `WouldBlock` on Unix, whose own text would be misleading.
    let reason = match error {
        Error::Io(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => {
            format!("silent for {IO_TIMEOUT:?}")
        }
        _ => error.to_string(),
    };
    http_error("502", &format!("the request to {address} failed: {reason}"))
}

/// Turns the error of a member that has no response, such as a failed commit, into the client's.
fn convert_refusal(refusal: Refusal) -> Error {
    let code = match (refusal.outcome, refusal.code) {
        (Outcome::Unknown, _) => Code::OutcomeUnknown,
        (_, Code::ForPeer(Cause::PeerFailure | Cause::FullDisk)) => Code::ClusterDown,
        _ => Code::Http("502"),
    };
    Error::Refused(Refusal { code, ..refusal })
}

/// Turns a member's response into the one for the client. Returns `None` if it is malformed.
fn convert_response(reply: Response) -> Option<HttpResponse> {
    let Response::Array(parts) = reply else { return None };
    let parts: Vec<Vec<u8>> = parts.into_iter().map(Response::value).collect::<Option<_>>()?;
    let [status, all_headers, body_type, body]: [Vec<u8>; 4] = parts.try_into().ok()?;

    // The status is copied into our own response, so it must be nothing but three digits.
    let status = String::from_utf8(status).ok()?;
    if status.len() != 3 || !status.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }

    let mut headers = String::new();
    for line in str::from_utf8(&all_headers).ok()?.lines() {
        if line.split_once(": ").is_some_and(|(name, _)| FORWARDED_HEADERS.contains(&name)) {
            headers += &format!("{line}\r\n");
        }
    }

    if body_type.is_empty() {
        return Some(HttpResponse::empty(&status, headers));
    }

    // Any other type, and HTML in particular, is passed on as opaque bytes.
    let safe_types = [content_type::JSON, content_type::TEXT];
    let safe_type = safe_types.into_iter().find(|safe_type| safe_type.as_bytes() == body_type);
    let content_type = safe_type.unwrap_or(content_type::BYTES);
    Some(HttpResponse { headers, ..HttpResponse::with_body(&status, content_type, body) })
}

// The member's side.

/// Decodes the fields of `PEER HTTP`. Fails if the request is meant for another node.
pub(crate) fn decode_request<'a>(fields: Args<'a>, node: &Node) -> Result<HttpRequest<'a>> {
    let fields: Vec<&[u8]> = fields.iter().collect();
    let [id, method, target, body, ref conditions @ ..] = fields[..] else {
        return Err(Error::refused("malformed PEER HTTP"));
    };

    if parse_member_id(id) != Some(node.node_id) {
        let cause = "another node has taken this member's address";
        return Err(Error::nothing_changed(Code::General, cause));
    }

    // The proxy takes `Content-Length` from the body that it gets, so it needs one even for `HEAD`.
    let method = if method == b"HEAD" { b"GET" } else { method };

    let mut request = HttpRequest::without_headers(method, target, body);
    for condition in conditions.chunks(2) {
        let name = CONDITION_HEADERS.into_iter().find(|name| name.as_bytes() == condition[0]);
        let (Some(name), Some(tag)) = (name, condition.get(1)) else {
            return Err(Error::refused("malformed condition in PEER HTTP"));
        };
        request.add_header(name, tag);
    }
    Ok(request)
}

/// Returns the body of the reply to `PEER HTTP`.
pub(crate) fn encode_response(response: HttpResponse) -> OpResult {
    let (body_type, body) = response.body.unwrap_or_default();
    if body.len() as u64 > RESPONSE_BYTES_MAX {
        let text =
            format!("the response exceeds {RESPONSE_BYTES_MAX} bytes; ask the node directly\n");
        return encode_response(HttpResponse::with_body("502", content_type::TEXT, text));
    }

    let parts = [response.status.into(), response.headers.into(), body_type.into(), body];
    parts.into_iter().map(OpResult::Bytes).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn convert(parts: [&str; 4]) -> Option<HttpResponse> {
        convert_response(Response::Array(parts.map(|part| Response::Bulk(part.into())).into()))
    }

    #[test]
    fn a_member_can_neither_send_html_nor_set_any_header() {
        let headers = "Set-Cookie: a=b\r\nTtl: 5\r\n";

        let response = convert(["200", headers, content_type::HTML, "abc"]).expect("well-formed");

        assert_eq!(response.headers, "Ttl: 5\r\n");
        assert_eq!(response.body, Some((content_type::BYTES, b"abc".to_vec())));
    }

    #[test]
    fn a_status_that_is_not_three_digits_is_rejected() {
        assert!(convert(["2\r0", "", "", ""]).is_none());
    }
}
