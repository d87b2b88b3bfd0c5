//! Handles the requests on a connection that another node has opened.
//!
//! Node A connects to the same port as any client, and sends `PEER MEET`. From then on, this file
//! takes over from the commands for clients. It verifies the checksum of each request, lets nothing
//! through before A has proved the password, and puts a checksum on each reply.
//! [`crate::protocol::peer`] has the formats.

use super::Connection;
use crate::base::error::{Error, Refusal, Result};
use crate::base::yielding;
use crate::command::operation::OpResult;
use crate::command::{Args, parse_unsigned};
use crate::node::Node;
use crate::node::effect::Effect;
use crate::protocol::http::HttpResponse;
use crate::protocol::peer::{FIELDS_START, encode_error, encode_reply, verify_request};
use crate::protocol::{ReplyEncoder, ReplyFormat};
use crate::server::auth::{auth_required_error, verify_proof};
use crate::server::connection_limit::reject_restricted;
use crate::server::session::{ClientSession, NextAction};
use crate::web::{self, proxy};

impl Connection<'_> {
    /// Handles a complete request from another node. Fails if the request is corrupt.
    pub(super) fn handle_peer(&mut self, request_len: usize) -> Result<Option<NextAction>> {
        let Connection { node, session, input, output, .. } = self;
        let args = self.resp_parser.args(input.unread());
        verify_request(args)?;

        *session.state.effect_mut() = Effect::None;

        // A leader whose port is blocked gives this connection away (see `call_back`).
        if args.get(1) == b"CALLBACK"
            && args.len() == FIELDS_START + 1
            && session.is_authenticated()
            && let Some(caller) = parse_unsigned(args.get(FIELDS_START))
            && node.consensus().is_some()
        {
            write_reply(&OpResult::Bytes(node.node_id.to_string().into_bytes()), output);
            return self.finish_request(request_len, NextAction::GiveToLink(caller));
        }

        match execute_peer_request(args, node, session) {
            Ok(body) => write_reply(&body, output),
            Err(error) => write_error(&error.refusal(), node, output),
        }

        // A connection gets one attempt to prove the password.
        let next_action =
            if session.is_authenticated() { NextAction::Continue } else { NextAction::Close };
        self.finish_request(request_len, next_action)
    }
}

/// Executes a request that has been verified, and returns the body of its reply.
fn execute_peer_request(args: Args, node: &Node, session: &mut ClientSession) -> Result<OpResult> {
    let fields = args.skip(FIELDS_START);

    match args.get(1) {
        b"PROVE" if fields.len() == 1 => verify_proof(fields.get(0), node, session),
        _ if !session.is_authenticated() => Err(Error::Refused(auth_required_error())),
        b"SURVEY" => node.answer_survey(fields),
        b"HTTP" => execute_http(fields, node, session),
        _ => execute_link_request(args, node, session),
    }
}

/// Executes a request of a link: its handshake, or what follows.
fn execute_link_request(args: Args, node: &Node, session: &mut ClientSession) -> Result<OpResult> {
    yielding::record_peer_request(args.iter().map(<[u8]>::len).sum());

    let ClientSession { peer_session, socket, state, .. } = session;
    *state.effect_mut() = Effect::Peer;
    let result = node.handle_peer_request(args, peer_session, Some(socket), state)?;

    // After its handshake, a peer leaves the quotas for restricted connections and for replies.
    // Otherwise, a flood of clients, or slow ones, could evict it and interrupt replication.
    if session.peer().is_some() {
        session.restricted = None;
        session.reply_share.is_exempt = true;
    }
    Ok(result)
}

/// Executes an HTTP request that another member's [`proxy`] has authorized and passed on.
fn execute_http(fields: Args, node: &Node, session: &mut ClientSession) -> Result<OpResult> {
    let request = proxy::decode_request(fields, node)?;

    let result = if session.is_restricted(node) && !web::is_monitoring_request(&request) {
        Err(Error::Refused(reject_restricted(node)))
    } else {
        web::route(&request, node, session.listen_address, &mut session.state)
    };
    let response = result.unwrap_or_else(|error| {
        HttpResponse::from(&session.state.effect_mut().record_failure(error.refusal()))
    });
    Ok(proxy::encode_response(response))
}

/// Appends the reply that carries `refusal` to `out`.
pub(super) fn write_error(refusal: &Refusal, node: &Node, out: &mut Vec<u8>) {
    write_reply(&encode_error(&node.refusal_for_peer(refusal.clone())), out);
}

fn write_reply(body: &OpResult, out: &mut Vec<u8>) {
    ReplyEncoder { out, format: ReplyFormat::Resp2 }.result(&encode_reply(body));
}
