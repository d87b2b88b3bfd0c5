//! Golden tests: the exact bytes of each message. Nodes of different releases share a cluster
//! during a rolling upgrade, so a change to these bytes needs a new version of the protocol. HELLO
//! is tested in `hello`, and the checksums in `crate::protocol::peer`.

use super::*;
use crate::config::Limits;
use crate::peers::messages::raft_messages::{AppendOutcome, AppendedRange, ReadIndex};
use crate::protocol::resp::Parser;

/// Encodes a command whose arguments are separated by spaces, and adds its checksum.
fn resp_command(line: &str) -> Vec<u8> {
    let args: Vec<&str> = line.split(' ').collect();
    let fields: Vec<&[u8]> = args[2..].iter().map(|field| field.as_bytes()).collect();
    encode_request(args[1], &fields)
}

/// Encodes a result as the server does in RESP2.
fn resp_result(result: &OpResult) -> String {
    match result {
        OpResult::Ok => "+OK\r\n".into(),
        OpResult::Null => "$-1\r\n".into(),
        OpResult::Integer(number) => format!(":{number}\r\n"),
        OpResult::Bytes(bytes) => format!("${}\r\n{}\r\n", bytes.len(), bytes.escape_ascii()),
        OpResult::List(elements) => {
            let body: String = elements.iter().map(resp_result).collect();
            format!("*{}\r\n{body}", elements.len())
        }
        other => panic!("not used in these tests: {other:?}"),
    }
}

fn parse(line: &str) -> Result<PeerRequest> {
    let bytes = resp_command(line);
    let mut parser = Parser::default();
    parser.parse(&bytes, &Limits::default()).expect("valid RESP");
    PeerRequest::parse(parser.args(&bytes))
}

fn decode_reply(request: &str, reply: &str) -> Result<PeerReply> {
    let response = Response::read(&mut reply.as_bytes()).expect("valid RESP");
    parse(request).expect("a valid request").decode_reply(response)
}

#[track_caller]
fn assert_request_bytes(request: PeerRequest, line: &str) {
    assert_eq!(request.encode(), resp_command(line), "{line}");
    assert_eq!(parse(line).expect(line), request);
}

#[track_caller]
fn assert_reply_bytes(request: &str, reply: PeerReply, bytes: &str) {
    assert_eq!(decode_reply(request, bytes).expect(bytes), reply);
    assert_eq!(resp_result(&reply.encode()), bytes);
}

#[test]
fn replication_requests_keep_their_bytes() {
    assert_request_bytes(PeerRequest::Ping, "PEER PING");
    assert_request_bytes(PeerRequest::ShardDigests, "PEER DIGESTS");
    assert_request_bytes(PeerRequest::BucketDigests(7), "PEER DIGESTS 7");
    assert_request_bytes(PeerRequest::Merge(b"records".into()), "PEER MERGE records");

    let first = BucketCursor { shard: 7, bucket: 9, after: None };
    assert_request_bytes(PeerRequest::Versions(first), "PEER VERSIONS 7 9");
    let next = BucketCursor { shard: 7, bucket: 9, after: Some(b"key"[..].into()) };
    assert_request_bytes(PeerRequest::Versions(next), "PEER VERSIONS 7 9 key");

    let stable = PeerRequest::Stable { has_tombstones: true, gc_horizon: 42 };
    assert_request_bytes(stable, "PEER STABLE 1 42");
}

#[test]
fn raft_requests_keep_their_bytes() {
    let entry = EntryId { index: 7, term: 3 };

    let append = EncodedAppendEntries {
        term: 4,
        prev_log: entry,
        leader_commit: 6,
        read_round: 9,
        confirmed_read_round: 8,
        entries: b"entries".into(),
    };
    assert_request_bytes(PeerRequest::Append(append), "PEER APPEND 4 7 3 6 9 8 entries");

    let vote = RequestVote { term: 4, kind: VoteKind::PreVote, last_log: entry };
    assert_request_bytes(PeerRequest::Vote(vote), "PEER VOTE 4 1 7 3");

    assert_request_bytes(PeerRequest::Resign { term: 4 }, "PEER RESIGN 4");

    let install = PeerRequest::Install { base: entry, members: b"members".into() };
    assert_request_bytes(install, "PEER INSTALL 7 3 members");

    // An empty body is still an argument.
    let read = PeerRequest::Forward { wants_read: true, proposals: Vec::new() };
    assert_request_bytes(read, "PEER FORWARD 1 ");
    let write = PeerRequest::Forward { wants_read: false, proposals: b"writes".into() };
    assert_request_bytes(write, "PEER FORWARD 0 writes");

    assert_request_bytes(PeerRequest::Remove { node_id: 255 }, "PEER REMOVE 255");
}

#[test]
fn replication_replies_keep_their_bytes() {
    for request in ["PEER DIGESTS", "PEER DIGESTS 7"] {
        assert_reply_bytes(request, PeerReply::Bytes(b"123".into()), "$3\r\n123\r\n");
    }

    let pong = PeerReply::Pong { release: "1.2.3".into(), time_ms: 7 };
    assert_reply_bytes("PEER PING", pong, "*2\r\n$5\r\n1.2.3\r\n:7\r\n");

    let last_page = PeerReply::Versions(VersionPage { bytes: b"page".into(), last: None });
    assert_reply_bytes("PEER VERSIONS 7 9", last_page, "*2\r\n$4\r\npage\r\n$-1\r\n");
    let page = VersionPage { bytes: b"page".into(), last: Some(b"key"[..].into()) };
    let bytes = "*2\r\n$4\r\npage\r\n$3\r\nkey\r\n";
    assert_reply_bytes("PEER VERSIONS 7 9", PeerReply::Versions(page), bytes);

    let merged = PeerReply::Merged { merged: 5, missing_values: vec![b"key".into()] };
    assert_reply_bytes("PEER MERGE records", merged, "*2\r\n:5\r\n$3\r\nkey\r\n");

    let report =
        StableReply { view_id: 1, replicated_watermark: 4, stable_watermark: 3, gc_horizon: 2 };
    let bytes = "*4\r\n:1\r\n:4\r\n:3\r\n:2\r\n";
    assert_reply_bytes("PEER STABLE 0 0", PeerReply::Stable(report), bytes);
}

#[test]
fn raft_replies_keep_their_bytes() {
    for (outcome, fields) in [
        (AppendOutcome::StaleTerm, ":0\r\n:0\r\n"),
        (AppendOutcome::Accepted(7), ":1\r\n:7\r\n"),
        (AppendOutcome::Conflict(7), ":2\r\n:7\r\n"),
        (AppendOutcome::Installing, ":3\r\n:0\r\n"),
    ] {
        let reply = PeerReply::Append(AppendEntriesReply { term: 4, read_round: 9, outcome });
        let bytes = format!("*4\r\n:4\r\n:9\r\n{fields}");
        assert_reply_bytes("PEER APPEND 4 7 3 6 9 8 entries", reply, &bytes);
    }

    let vote = PeerReply::Vote(RequestVoteReply { term: 4, vote_granted: true });
    assert_reply_bytes("PEER VOTE 4 1 7 3", vote, "*2\r\n:4\r\n:1\r\n");

    assert_reply_bytes("PEER RESIGN 4", PeerReply::TurnedAway, "*0\r\n");
    assert_reply_bytes("PEER INSTALL 7 3 members", PeerReply::Installed, "*0\r\n");

    let forwarded = PeerReply::Forward(ForwardReply {
        term: 4,
        appended: Some(AppendedRange { first_index: 7, last_index: 8 }),
        read_index: Some(ReadIndex { round: 9, index: 6 }),
        match_indexes: vec![5],
        results: vec![OpResult::Ok],
    });
    let bytes = "*8\r\n:4\r\n:7\r\n:8\r\n:9\r\n:6\r\n:1\r\n:5\r\n*1\r\n+OK\r\n";
    assert_reply_bytes("PEER FORWARD 1 writes", forwarded, bytes);

    let not_accepted = PeerReply::Forward(ForwardReply { term: 4, ..ForwardReply::default() });
    let bytes = "*7\r\n:4\r\n:0\r\n:0\r\n:0\r\n:0\r\n:0\r\n*0\r\n";
    assert_reply_bytes("PEER REMOVE 255", not_accepted, bytes);
}

#[test]
fn malformed_requests_are_refused() {
    for line in [
        "PEER DIGESTS 1024",
        "PEER VERSIONS 0 64",
        "PEER STABLE 1",
        "PEER STABLE 1 x",
        "PEER APPEND 4 7 3 6 9 8",
        "PEER VOTE 4 1 -7 3",
        "PEER INSTALL 7 3",
        "PEER FORWARD yes writes",
        "PEER REMOVE 1 2",
    ] {
        assert!(parse(line).is_err(), "{line}");
    }
}

#[test]
fn malformed_replies_are_refused() {
    for (request, reply) in [
        ("PEER DIGESTS", "*0\r\n"),
        ("PEER VERSIONS 0 0", "*3\r\n$3\r\nkey\r\n:1\r\n$3\r\nkey\r\n"),
        ("PEER MERGE records", "*2\r\n:5\r\n:0\r\n"),
        ("PEER PING", "*1\r\n:5\r\n"),
        ("PEER STABLE 0 0", "*3\r\n:1\r\n:4\r\n:3\r\n"),
        ("PEER STABLE 0 0", "*1\r\n:-1\r\n"),
        ("PEER VOTE 4 1 7 3", "*1\r\n:4\r\n"),
        // An unknown outcome.
        ("PEER APPEND 4 7 3 6 9 8 entries", "*4\r\n:4\r\n:9\r\n:4\r\n:0\r\n"),
        // A missing match index, and an appended entry without a result.
        ("PEER FORWARD 1 ", "*7\r\n:4\r\n:0\r\n:0\r\n:9\r\n:6\r\n:1\r\n*0\r\n"),
        ("PEER FORWARD 0 writes", "*7\r\n:4\r\n:7\r\n:7\r\n:0\r\n:0\r\n:0\r\n*0\r\n"),
    ] {
        assert!(decode_reply(request, reply).is_err(), "{request}: {reply}");
    }
}
