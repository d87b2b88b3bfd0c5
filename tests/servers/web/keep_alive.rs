//! The options of a request never affect the next request on its connection.
//!
//! A reverse proxy sends the requests of all its users over a few connections. If one user's
//! password or `?stale` stayed with the connection, as `AUTH` and `READONLY` do in RESP, it would
//! apply to the next user too.

use super::requests::CREDENTIALS;
use crate::common::{
    FAST_ELECTIONS, RaftCluster, Server, assert_ok, http, query, transcript_steps, wait_for_field,
};

/// A node without a majority shows whether a read may be stale, because it refuses all others.
#[test]
fn only_the_request_that_asks_for_a_stale_read_gets_one() {
    let mut cluster = RaftCluster::start(2, &[FAST_ELECTIONS, "--request-timeout=1"]);
    cluster.put("k", "v");
    cluster.wait_until_converged();

    cluster[1].kill();
    wait_for_field(&cluster[0], "role", "slave");

    check_every_pair(
        &cluster[0],
        r#"GET /keys/k           -> 503
           GET /keys             -> 503
           GET /keys/k?stale     -> 200 v
           GET /keys?stale       -> 200 {"keys":["k"]…
           GET /livez?stale      -> 200
           OPTIONS /keys/k?stale -> 204
           DELETE /keys/k?stale  -> 400"#,
    );

    // Most HTTP libraries cannot write a parameter without an `=`.
    let spellings = "
        GET /keys/k?stale=        -> 200 v
        GET /keys/k?stale=0       -> 503
        GET /keys/k?stale=1       -> 200 v
        GET /keys/k?stale=false   -> 503
        GET /keys/k?stale=true    -> 200 v
        GET /keys/k?stale=False   -> 503
        GET /keys/k?stale=True    -> 200 v
        GET /keys/k?staleness=1   -> 503
        GET /keys?count=5&stale=1 -> 200";
    http::check(cluster[0].port, spellings);
}

#[test]
fn only_the_request_with_the_password_is_authorized() {
    let server = Server::with_password("secret", &[]);

    check_every_pair(
        &server,
        &format!(
            "GET /keys/k | {CREDENTIALS} -> 404
             GET /livez                  -> 200
             GET /keys/k                 -> 401
             DELETE /keys/k              -> 401"
        ),
    );
}

#[test]
fn headers_and_queries_apply_to_their_own_request() {
    let server = Server::start(&[]);
    assert_ok(&server, "SET k v");
    assert_ok(&server, "SET session v");

    // If `wait` outlasted its request, the response 304 would not arrive in time.
    check_every_pair(
        &server,
        r#"GET /keys/k                                  -> 200 v
           HEAD /keys/k                                 -> 200
           GET /keys/k | Prefer: wait=600               -> 200 v
           GET /keys/k | If-None-Match: *               -> 304
           GET /keys/k | Host: other.example            -> 403
           GET /keys?prefix=none                        -> 200 {"keys":[]…
           GET /keys                                    -> 200 …"session"…
           PUT /keys/k v                                -> 204
           PUT /keys/k w | If-Match: "0"                -> 412
           DELETE /keys/k | Origin: null                -> 403"#,
    );

    http::check(server.port, "PUT /keys/session?ttl=600 v -> 204 \n PUT /keys/k v -> 204");
    assert_eq!(query(&server, "TTL k"), "-1");
}

/// Sends each request of `transcript` directly after each one, on a new connection for each pair.
#[track_caller]
fn check_every_pair(server: &Server, transcript: &str) {
    for (first, first_expected) in transcript_steps(transcript) {
        println!("after {first}");

        for (second, second_expected) in transcript_steps(transcript) {
            let mut connection = server.connect();
            http::check_request(&mut connection, first, first_expected);
            http::check_request(&mut connection, second, second_expected);
        }
    }
}
