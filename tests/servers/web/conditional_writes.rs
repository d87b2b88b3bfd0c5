//! Compare-and-swap over HTTP. Every response has the key's ETag, and a write with `If-Match` or
//! `If-None-Match` happens only if its condition holds. So no client overwrites an update that it
//! has not seen.

use std::net::TcpStream;

use kvstore::internals::protocol::PeerClient;

use super::counter::check_no_increment_is_lost;
use super::requests::{NO_VALUE_ETAG, etag_of, fetch_etag, long_poll, put};
use crate::common::{
    FAST_ELECTIONS, Node, RaftCluster, Server, assert_has, assert_like, http, in_threads,
    replication_field, wait_for_peer_state,
};

#[test]
fn a_write_happens_only_if_its_condition_holds() {
    let server = Server::start(&[]);

    // `If-None-Match: *` creates a key, but never replaces one.
    let first = check_write(&server, "PUT", &["If-None-Match: *"], 204);
    let unchanged = check_write(&server, "PUT", &["If-None-Match: *"], 412);
    assert_eq!(unchanged, first);

    // `If-Match` needs the current ETag.
    let second = check_write(&server, "PUT", &[&format!("If-Match: {first}")], 204);
    let unchanged = check_write(&server, "DELETE", &[&format!("If-Match: {first}")], 412);
    assert_eq!(unchanged, second);
    let deleted = check_write(&server, "DELETE", &[&format!("If-Match: {second}")], 204);
    assert_eq!(deleted, NO_VALUE_ETAG);

    // A key without a value matches the ETag `"0"`, and nothing else.
    check_write(&server, "DELETE", &[&format!("If-Match: {first}")], 412);
    for condition in ["If-Match: *", "If-Match: 0", "If-Match: \"1\"", "If-None-Match: \"0\""] {
        let unchanged = check_write(&server, "PUT", &[condition], 412);
        assert_eq!(unchanged, NO_VALUE_ETAG);
    }

    // A list of ETags may span several header lines, and one match is enough.
    check_write(&server, "PUT", &["If-Match: \"1\"", "If-Match: \"0\"", "If-None-Match: *"], 204);
}

#[test]
fn a_condition_that_cannot_be_read_never_counts_as_met() {
    let server = Server::start(&[]);
    let current = check_write(&server, "PUT", &[], 204);
    let unquoted = current.trim_matches('"');

    for method in ["PUT", "DELETE"] {
        for tags in ["\"*\"", "'*'", "", "**", "true", unquoted, "\"0\", \"*\""] {
            for (header, status) in [("If-None-Match", 400), ("If-Match", 412)] {
                let request = format!("{method} /keys/k | {header}: {tags}");
                assert_eq!(http::fetch(&server, &request).status, status, "{request}");
            }
        }
    }
    assert_eq!(check_write(&server, "GET", &[], 200), current);
}

/// A client can have a newer ETag from another node. It has still not seen this node's value.
#[test]
fn if_match_refuses_an_etag_that_is_newer_than_the_value() {
    let server = Server::start(&[]);
    let current = check_write(&server, "PUT", &[], 204);
    let version = u128::from_str_radix(current.trim_matches('"'), 16).unwrap();
    let condition = format!("If-Match: \"{:032x}\"", version + 1);

    for method in ["PUT", "DELETE", "GET"] {
        assert_eq!(check_write(&server, method, &[&condition], 412), current);
    }
}

#[test]
fn two_clients_that_increment_one_counter_lose_no_update() {
    let server = Server::start(&[]);

    check_no_increment_is_lost([&server, &server]);
}

/// A node reads the key back to find the ETag of a write, and another client may have overwritten
/// it by then. With that client's ETag, the first one could replace a value that it has never seen.
#[test]
fn the_etag_of_a_write_never_matches_the_value_of_another_client() {
    const WRITER_COUNT: usize = 4;
    const WRITES_PER_WRITER: usize = 25;

    // While a write waits for the disk, the other clients have time to overwrite it.
    let node = Node::disk().with(&["--fsync=always"]).start();

    in_threads(WRITER_COUNT, |writer| {
        let mut connection = node.connect();
        for number in 0..WRITES_PER_WRITER {
            let value = format!("value {number} of writer {writer}");
            let write = http::request(&mut connection, &format!("PUT /keys/k {value}"));
            assert_eq!(write.status, 204);

            let request = format!("GET /keys/k | If-Match: {}", etag_of(&write));
            let read = http::request(&mut connection, &request);
            if read.status != 412 {
                assert_eq!(read.summary(), format!("200 {value}"));
            }
        }
    });
}

/// A proxy that compresses a response changes its ETag to `W/"TAG"` or to `"TAG-gzip"`. RFC 9110
/// does not let the first form, a *weak* ETag, satisfy `If-Match`.
#[test]
fn if_match_accepts_an_etag_with_a_suffix_but_not_a_weak_one() {
    let server = Server::start(&[]);
    let etag = check_write(&server, "PUT", &[], 204);
    let with_suffix = format!("\"{}-gzip\"", etag.trim_matches('"'));

    check_write(&server, "PUT", &[&format!("If-Match: W/{etag}")], 412);
    check_write(&server, "PUT", &[&format!("If-Match: {with_suffix}")], 204);
}

/// A client that is told of another write starts over from the read, which cures none of these.
#[test]
fn an_if_match_that_can_never_hold_is_not_blamed_on_another_write() {
    const QUOTES: &str = "with its quotes";
    const WEAK: &str = "begins with W/";
    const CONFLICT: &str = "another write";

    let server = Server::start(&[]);
    let outdated = check_write(&server, "PUT", &[], 204);
    let etag = check_write(&server, "PUT", &[], 204);
    let bare = etag.trim_matches('"');

    for (condition, reason) in [
        (format!("If-Match: {bare}"), QUOTES),
        (format!("If-Match: '{bare}'"), QUOTES),
        (format!("If-Match: \"{bare}"), QUOTES),
        (format!("If-Match: \"{etag}\""), QUOTES),
        ("If-Match:".to_string(), QUOTES),
        (format!("If-Match: W/{etag}"), WEAK),
        (format!("If-Match: {outdated}"), CONFLICT),
        (format!("If-Match: {bare}, W/{etag}, {outdated}"), CONFLICT),
        ("If-None-Match: *".to_string(), CONFLICT),
    ] {
        for method in ["PUT", "DELETE"] {
            let response = http::request_once(&server, method, "/keys/k", &[&condition], b"");

            assert_like(response.summary(), format!("412 …{reason}…(not stored)…"));
            assert_eq!(fetch_etag(&server), etag, "{condition}");
        }
    }

    // `*` has no quotes, and fails only if the key has no value.
    http::check(server.port, &format!("PUT /keys/none v | If-Match: * -> 412 …{CONFLICT}…"));
}

/// RFC 9110, section 13.2.2, puts `If-Match` before `If-None-Match`, for every method.
#[test]
fn a_read_evaluates_its_conditions_in_the_standard_order() {
    let server = Server::start(&[]);
    let etag = check_write(&server, "PUT", &[], 204);

    let transcript = format!(
        r#"GET /keys/k | If-Match: {etag}                                   -> 200
           GET /keys/k | If-Match: *                                        -> 200
           GET /keys/k | If-Match: "1"                                      -> 412
           GET /keys/k | If-Match: "1" | If-None-Match: W/{etag}            -> 412
           GET /keys/k | If-None-Match: *                                   -> 304
           GET /keys/k | If-None-Match: "1" | If-None-Match: W/{etag}       -> 304
           GET /keys/k | If-Unmodified-Since: Thu, 01 Jan 1970 00:00:00 GMT -> 200"#
    );
    http::check(server.port, &transcript);
}

/// In eventual mode, two nodes could both find the condition true, and both accept a write.
#[test]
fn without_raft_a_node_with_peers_refuses_a_conditional_write() {
    let seed = Node::memory().start();
    let node = Node::memory().peer(seed.port).start();
    wait_for_peer_state(&node, seed.port, "live");

    let refused = put(&node, &["If-None-Match: *"], "");
    assert_eq!(refused.status, 400, "{refused:?}");
    assert_has(refused.text(), "--raft");

    // The proxy passes the condition on, so the other node refuses too.
    let seed_id = replication_field(&seed, "node_id");
    http::check(
        node.port,
        &format!(
            "PUT /nodes/{seed_id}/keys/k | If-None-Match: *    -> 400 …--raft…
             DELETE /nodes/{seed_id}/keys/k | If-Match: \"0\"  -> 400 …--raft…
             GET /nodes/{seed_id}/keys/k | If-None-Match: *    -> 501"
        ),
    );
}

/// A condition that got lost on the way would turn the write into an unconditional one.
#[test]
fn the_proxy_passes_on_every_tag_even_an_empty_one() {
    let cluster = RaftCluster::start_together(2, &["--election-timeout=2500"]);
    let etag = etag_of(&put(&cluster[0], &[], "old"));
    let path = format!("/nodes/{}/keys/k", replication_field(&cluster[1], "node_id"));

    http::check(
        cluster[0].port,
        &format!(
            "PUT {path} new | If-None-Match: \"0\", {etag}        -> 412
             PUT {path} new | If-Match: * | If-None-Match: *     -> 412
             PUT {path} new | If-Match:                          -> 412
             GET {path}                                          -> 200 old
             PUT {path} new | If-Match: \"0\" | If-Match: {etag}  -> 204"
        ),
    );
}

#[test]
fn a_member_refuses_a_forwarded_write_whose_condition_it_cannot_read() {
    let server = Server::start(&[]);
    let id = replication_field(&server, "node_id");
    let stream = TcpStream::connect(("127.0.0.1", server.port)).unwrap();
    let mut member = PeerClient::open(stream, None).unwrap();

    for condition in ["if-match", "if-unmodified-since yesterday"] {
        let request = format!("{id} PUT /keys/k v {condition}");
        let fields: Vec<&[u8]> = request.split(' ').map(str::as_bytes).collect();
        let error = member.request("HTTP", &fields, 1_024).unwrap_err();
        assert_has(error.to_string(), "malformed condition");
    }
    server.connect().check("GET k -> nil");
}

/// A new cluster numbers its versions from the start again.
#[test]
fn an_etag_from_another_raft_cluster_never_matches() {
    let old = RaftCluster::start(1, &[FAST_ELECTIONS]);
    let new = RaftCluster::start(1, &[FAST_ELECTIONS]);
    let old_etag = etag_of(&put(&old[0], &[], "v"));
    let new_etag = etag_of(&put(&new[0], &[], "v"));
    assert_ne!(old_etag, new_etag);

    let read = long_poll(&mut new[0].connect(), &old_etag, 0);
    assert_eq!(read.status, 200);

    let write = put(&new[0], &[&format!("If-Match: {old_etag}")], "");
    assert_eq!(write.status, 412);
}

/// A node that starts from a copy of its directory counts the same terms and indexes again, so its
/// next write gets the version of a write that the copy has undone.
#[test]
fn the_etag_of_an_undone_write_does_not_match_the_write_that_reuses_its_version() {
    let mut original = Node::raft().with(&[FAST_ELECTIONS]).start();
    assert_eq!(put(&original, &[], "first").status, 204);
    original.stop();
    let copy = Node::copy_of(&original.directory()).with(&["--raft", FAST_ELECTIONS]);

    original.restart();
    let undone = etag_of(&put(&original, &[], "undone"));
    original.stop();

    // On another port, the copy would spend an index on its new address.
    let mut copy = copy.on_port(original.port).start();
    let current = etag_of(&put(&copy, &[], "repaired"));
    assert_eq!(undone.split('-').next(), current.split('-').next(), "the version is reused");

    assert_eq!(put(&copy, &[&format!("If-Match: {undone}")], "edited").status, 412);
    assert_eq!(long_poll(&mut copy.connect(), &undone, 0).summary(), "200 repaired");

    // An ETag still outlasts a restart.
    copy.restart();
    assert_eq!(put(&copy, &[&format!("If-Match: {current}")], "edited").status, 204);
}

/// Sends a write, and asserts that the response has `status` and the ETag that the key has
/// afterwards. Returns that ETag.
#[track_caller]
fn check_write(server: &Server, method: &str, conditions: &[&str], status: u16) -> String {
    let response = http::request_once(server, method, "/keys/k", conditions, b"new");

    assert_eq!(response.status, status, "{conditions:?}");
    assert_eq!(etag_of(&response), fetch_etag(server), "{conditions:?}");
    etag_of(&response)
}
