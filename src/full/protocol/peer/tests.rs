//! The checksums and the opening, without a network.

use std::assert_matches;

use super::opening::{Opening, open};
use super::*;
use crate::base::passwords::Passwords;
use crate::config::Limits;
use crate::protocol::resp::Parser;

const BYTES_MAX: u64 = 1024;

/// Passes the arguments of the first request in `bytes` to `handle`, if they parse.
fn with_args<T>(bytes: &[u8], handle: impl FnOnce(Args) -> Result<T>) -> Result<T> {
    let mut parser = Parser::default();
    parser.parse(bytes, &Limits::default())?.ok_or(Error::protocol("incomplete"))?;
    handle(parser.args(bytes))
}

fn reply_bytes(body: &OpResult) -> Vec<u8> {
    let mut bytes = Vec::new();
    ReplyEncoder { out: &mut bytes, format: ReplyFormat::Resp2 }.result(&encode_reply(body));
    bytes
}

fn read_body(mut bytes: &[u8]) -> Result<Response> {
    decode_reply(Response::read(&mut bytes)?, BYTES_MAX)
}

/// Returns `bytes` with each possible change of one byte.
fn corruptions(bytes: &[u8]) -> impl Iterator<Item = Vec<u8>> {
    (0..bytes.len()).flat_map(move |index| {
        (1..=u8::MAX).map(move |mask| {
            let mut corrupt = bytes.to_vec();
            corrupt[index] ^= mask;
            corrupt
        })
    })
}

/// The checksums were computed with zlib.
#[test]
fn messages_keep_their_bytes() {
    let request = encode_request("MERGE", &[b"records"]);
    assert_eq!(request, resp::encode_request(&[b"PEER", b"MERGE", b"5dd57345", b"records"]));
    assert_eq!(reply_bytes(&OpResult::Integer(7)), b"$12\r\nca8da39f:7\r\n\r\n");
}

#[test]
fn no_request_with_a_changed_byte_is_accepted() {
    for name in ["APPEND", "MEET"] {
        let request = encode_request(name, &[b"1", b"23", b"", b"a value of\r\nsome length"]);
        with_args(&request, verify_request).expect("the request is intact");

        for corrupt in corruptions(&request) {
            assert!(with_args(&corrupt, verify_request).is_err(), "{}", corrupt.escape_ascii());
        }
    }
}

#[test]
fn no_reply_with_a_changed_byte_is_accepted() {
    let error = encode_error(&Refusal::new(Code::General, "no"));
    for body in [OpResult::from_iter([4_u64, 1]), error] {
        let reply = reply_bytes(&body);
        read_body(&reply).expect("the reply is intact");

        for corrupt in corruptions(&reply) {
            assert!(read_body(&corrupt).is_err(), "{}", corrupt.escape_ascii());
        }
    }
}

#[test]
fn an_error_keeps_its_cause_and_its_outcome_whatever_its_text_says() {
    for (cause, _) in CAUSES {
        for outcome in [Outcome::NotApplied, Outcome::Unknown] {
            let message = "partitioned: outcome unknown (not stored)".into();
            let sent = Refusal { code: Code::ForPeer(cause), outcome, message };

            let body = read_body(&reply_bytes(&encode_error(&sent))).expect("an intact reply");

            assert_eq!(check_body(body).expect_err("an error").refusal(), sent);
        }
    }
}

/// Makes passwords from words that are separated by spaces.
fn passwords(words: &str) -> Passwords {
    let mut words = words.split_whitespace().map(Vec::from);
    Passwords { first: words.next(), second: words.next() }
}

/// Runs an opening. `answer` gets the dialer's proof, and returns that of the responder.
fn run_opening(
    dialer: &Passwords,
    responder: &Passwords,
    mut answer: impl FnMut(&Opening, &[u8]) -> Option<Vec<u8>>,
) -> Result<()> {
    let mut accepted = None;
    open(dialer.first.as_deref(), |request| {
        let body = with_args(request, |args| match &accepted {
            None => Ok(accepted.insert(Opening::accept(args, responder)?).reply()),
            Some(opening) => match answer(opening, args.get(FIELDS_START)) {
                Some(proof) => Ok(OpResult::Bytes(proof)),
                None => Err(Error::refused("wrong proof")),
            },
        });
        let body = body.unwrap_or_else(|error| encode_error(&error.refusal()));
        Ok(Response::read(&mut reply_bytes(&body).as_slice())?)
    })
}

#[test]
fn an_opening_succeeds_if_the_responder_has_the_first_password_of_the_dialer() {
    for (dialer, responder, expected) in [
        ("", "", true),
        ("old", "old", true),
        ("old", "new old", true),
        ("new old", "old new", true),
        ("new old", "old", false),
        ("old", "", false),
        ("", "old", false),
    ] {
        let own = passwords(responder);
        let result = run_opening(&passwords(dialer), &own, |met, proof| met.answer(proof, &own));

        assert_eq!(result.is_ok(), expected, "'{dialer}' dials '{responder}': {result:?}");
    }
}

#[test]
fn a_proof_can_be_neither_sent_back_nor_used_on_another_connection() {
    let own = passwords("secret");
    let mut recorded = (Vec::new(), None);
    let record = |opening: &Opening, proof: &[u8]| {
        recorded = (proof.to_vec(), opening.answer(proof, &own));
        recorded.1.clone()
    };
    run_opening(&own, &own, record).expect("both know the password");
    let (dialers_proof, responders_proof) = recorded;

    run_opening(&own, &own, |_, proof| Some(proof.to_vec())).expect_err("sent back");
    run_opening(&own, &own, |opening, _| {
        assert_eq!(opening.answer(&dialers_proof, &own), None);
        responders_proof.clone()
    })
    .expect_err("replayed");
}

#[test]
fn the_responder_picks_the_highest_common_version_or_refuses() {
    let meet = |lowest: &[u8], highest: &[u8]| {
        let request = encode_request("MEET", &[lowest, highest, b"nonce", b"0"]);
        with_args(&request, |args| Opening::accept(args, &Passwords::default()))
    };

    let reply = meet(b"3", b"9").expect("version 3 is common").reply();
    assert_matches!(reply, OpResult::List(parts) if parts[0] == OpResult::Integer(3));

    for result in [meet(b"1", b"2"), meet(b"4", b"9")] {
        let error = result.err().expect("no version is common");
        assert_eq!(error.refusal().code, Code::ForPeer(Cause::OtherVersion));
    }
}
