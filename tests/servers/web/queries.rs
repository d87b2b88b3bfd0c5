//! An HTTP request that changes something is refused if the server does not understand its query.
//! The query may be a condition, or the rest of a key whose `?` was not encoded.

use crate::common::{FAULT_INJECTION, Server, assert_ok, http, query, start_in_memory};

#[test]
fn a_write_with_an_unknown_query_changes_nothing() {
    let server = Server::start(&[]);

    http::check(
        server.port,
        "PUT /keys/lock mine                       -> 204
         DELETE /keys/lock?prevValue=yours         -> 400 …%3F…
         DELETE /keys/lock?ttl=60                  -> 400
         DELETE /keys/lock?stale                   -> 400
         PUT /keys/lock?prevExist=false yours      -> 400
         PUT /keys/lock?ttl=60&db=3 yours          -> 400
         PUT /keys/lock?ttl=60&ttl=1 yours         -> 400
         PUT /keys/lock? yours                     -> 400 …%3F…
         PUT /keys/lock?& yours                    -> 400
         DELETE /keys/lock?                        -> 400 …%3F…
         DELETE /keys/lock?&                       -> 400
         GET /keys/lock                            -> 200 mine

         PUT /keys/faq%3Fpage=2 text               -> 204
         DELETE /keys/faq%3Fpage=2                 -> 204
         GET /keys/faq%3Fpage=2                    -> 404",
    );
}

#[test]
fn a_query_is_checked_for_links_and_through_the_proxy() {
    let [first, second] = start_in_memory(&[FAULT_INJECTION]);
    assert_ok(&second, "SET lock mine");
    let status = http::get(&second, "/status.json").json();
    let id = status["node_id"].as_str().expect("the status has the node's id");

    http::check(
        first.port,
        &format!(
            "POST /links/{id}/cut?seconds=5             -> 400
             POST /links/{id}/heal?seconds=5            -> 400
             DELETE /nodes/{id}/keys/lock?prevValue=x   -> 400
             DELETE /nodes/{id}/keys/lock?              -> 400
             GET /nodes/{id}/keys/lock?db=3             -> 400
             GET /nodes/{id}/keys/lock                  -> 200 mine"
        ),
    );
    assert!(!query(&first, "PEERS").contains("partitioned"));
}

#[test]
fn reads_and_probes_ignore_an_unknown_query() {
    let server = Server::start(&[]);
    assert_ok(&server, "SET name Dylan");

    for path in ["/", "/keys/name", "/records/name", "/livez", "/readyz", "/metrics"] {
        assert_eq!(http::get(&server, &format!("{path}?cache=1")).status, 200, "{path}");
    }
}

#[test]
fn no_read_answers_from_database_0_if_it_was_asked_for_another() {
    let server = Server::start(&[]);
    assert_ok(&server, "SET name zero");

    for path in ["/keys/name", "/records/name", "/keys", "/previews"] {
        for query in ["db=3", "database=3", "DB=3", "stale&db=3", "db=0&db=3", "db="] {
            let target = format!("{path}?{query}");
            assert_eq!(http::get(&server, &target).status, 400, "{target}");
        }
    }
    http::check(server.port, "GET /keys/name?db=0 -> 200 zero");
}
