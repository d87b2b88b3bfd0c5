//! What an open page costs its nodes, counted in a real browser. It asks for previews of only the
//! keys that the user can see, fetches no large value, and does not count as a client.
//!
//! The page polls once a second. A busy machine would delay and skip those polls, so
//! `page_costs.js` gives the page a clock of its own, and a *round* is one second of that clock.

use std::collections::BTreeSet;

use serde_json::json;

use super::requests::read_client_counters;
use crate::common::browser::Browser;
use crate::common::{
    FAULT_INJECTION, Node, RaftCluster, WAIT_TIMEOUT, own_keys, put_all, start_in_memory,
    wait_until,
};

/// How many rounds a test checks in each state of the page.
const ROUNDS: usize = 3;

/// The most rows that fit into the table, in the window that the tests use.
const ROWS_IN_VIEW_MAX: usize = 20;

/// The most bytes of a record in a response of `/previews`, and of the rest without a listing.
const PREVIEW_BYTES_MAX: u64 = 300;

/// A script that lists the keys whose rows are at least partly inside the table's box.
const KEYS_IN_VIEW: &str = "
    const box = byId('keys').getBoundingClientRect();
    const isInView = ({ top, bottom }) => bottom > box.top && top < box.bottom;
    const rows = [...byId('keys').rows].filter(row => isInView(row.getBoundingClientRect()));
    return rows.map(row => row.dataset.key);";

#[test]
#[ignore = "drives a browser"]
fn a_round_previews_only_the_rows_in_view_and_the_open_key() {
    let Some(browser) = Browser::start() else { return };
    let nodes = start_in_memory::<3>(&[]);
    put_on_all(&nodes, 300);
    open_page(&browser, &nodes[0]);

    let first_keys = find_keys_in_view(&browser);
    assert_rounds_preview(&browser, &nodes, &first_keys);

    browser.select_first_key("key0000");
    skip_round(&browser);
    browser.run("byId('keys').scrollTop = byId('keys').scrollHeight");
    skip_round(&browser);

    let mut last_keys = find_keys_in_view(&browser);
    assert!(last_keys.is_disjoint(&first_keys), "the table has not scrolled");
    last_keys.insert("key0000".into());
    assert_rounds_preview(&browser, &nodes, &last_keys);
}

#[test]
#[ignore = "drives a browser"]
fn a_round_fetches_only_the_start_of_a_large_value() {
    const VALUE_BYTES: usize = 10_000_000;
    // Most of this is for the two statuses, and the 4 KiB of the open key that each node sends.
    const ROUND_BYTES_MAX: u64 = 50_000;

    let Some(browser) = Browser::start() else { return };
    let nodes = start_in_memory::<2>(&[]);
    let keys = BTreeSet::from(["first".to_string(), "second".to_string()]);
    for key in &keys {
        nodes[0].connect().set(key, vec![b'v'; VALUE_BYTES]);
    }
    wait_until("the values have arrived", || own_keys(&nodes[1]) == keys.len());

    let first_requests = open_page(&browser, &nodes[0]);
    assert_eq!(count_requests(&first_requests, "/keys/"), 0, "{first_requests:#?}");
    assert_rounds_preview(&browser, &nodes, &keys);

    // The editor asks for the value once, and hangs up when it sees the length.
    browser.select_first_key("first");
    assert_eq!(count_requests(&run_round(&browser), "/keys/"), 1);

    assert_rounds_preview(&browser, &nodes, &keys);
    let round = run_round(&browser);
    let bytes: u64 = round.iter().map(|request| request.bytes).sum();
    assert!(bytes <= ROUND_BYTES_MAX, "{round:#?}");
}

#[test]
#[ignore = "drives a browser"]
fn a_long_list_is_fetched_only_every_ten_rounds() {
    // The page fetches these with two requests.
    const KEY_COUNT: usize = 1_500;

    let Some(browser) = Browser::start() else { return };
    let nodes = start_in_memory::<2>(&[]);
    put_on_all(&nodes, KEY_COUNT);
    open_page(&browser, &nodes[0]);

    let requests: Vec<Request> = (0..10).flat_map(|_| run_round(&browser)).collect();

    assert_eq!(count_requests(&requests, "/keys?"), 2, "{requests:#?}");
    assert_eq!(count_requests(&requests, "/previews?"), 10 * nodes.len(), "{requests:#?}");
}

/// Each peer beyond a cut link may have keys of its own. If all of them listed their keys in every
/// round, a partition would multiply the page's traffic by the number of nodes.
#[test]
#[ignore = "drives a browser"]
fn the_peers_beyond_a_cut_link_take_turns_to_list_their_keys() {
    // Two such lists exceed the 1,000 keys that the peers may list in one round.
    const KEY_COUNT: usize = 600;

    let Some(browser) = Browser::start() else { return };
    let nodes = start_in_memory::<4>(&[FAULT_INJECTION]);
    put_on_all(&nodes, KEY_COUNT);
    nodes[0].set_partitioned(true);
    open_page(&browser, &nodes[0]);

    let peer_count = nodes.len() - 1;
    let mut listers = BTreeSet::new();
    for _ in 0..peer_count {
        let mut round = run_round(&browser);
        assert_eq!(count_requests(&round, "/keys?"), 1, "{round:#?}");
        assert_eq!(count_requests(&round, "/previews?"), nodes.len(), "{round:#?}");

        round.retain(Request::asks_for_listing);
        assert_eq!(round.len(), 1, "{round:#?}");
        listers.insert(round[0].peer_id.clone());
    }
    assert_eq!(listers.len(), peer_count, "{listers:?}");
}

#[test]
#[ignore = "drives a browser"]
fn a_hidden_tab_asks_for_no_previews() {
    let Some(browser) = Browser::start() else { return };
    let nodes = start_in_memory::<2>(&[]);
    put_on_all(&nodes, 3);
    open_page(&browser, &nodes[0]);

    browser.call("POST", "/window/minimize", &json!({}));
    browser.wait_until("document.hidden");
    for _ in 0..ROUNDS {
        let round = run_round(&browser);
        assert_eq!(count_requests(&round, "/previews?"), 0, "{round:#?}");
    }

    browser.call("POST", "/window/maximize", &json!({}));
    browser.wait_until("!document.hidden");
    skip_round(&browser);
    assert_rounds_preview(&browser, &nodes, &find_keys_in_view(&browser));
}

/// The page charts these counters, and must not show itself as the cluster's traffic.
#[test]
#[ignore = "drives a browser"]
fn an_open_page_changes_no_counter_of_client_requests() {
    let Some(browser) = Browser::start() else { return };

    check_counters_stay_unchanged(&browser, &start_in_memory::<2>(&[]));
    check_counters_stay_unchanged(&browser, &RaftCluster::start_patient(2, WAIT_TIMEOUT).nodes);
}

fn check_counters_stay_unchanged(browser: &Browser, nodes: &[Node]) {
    let read_counters = || -> Vec<_> {
        nodes.iter().map(|node| read_client_counters(&mut node.connect())).collect()
    };
    put_on_all(nodes, 3);
    open_page(browser, &nodes[0]);

    // Opening a key reads it, like any client. Keeping it open does not.
    browser.select_first_key("key0000");
    skip_round(browser);
    wait_until("the read is counted", || read_counters()[0]["keyspace_hits_total"] == 1);
    let before = read_counters();

    assert_rounds_preview(browser, nodes, &find_keys_in_view(browser));

    assert_eq!(read_counters(), before);
}

/// A request that the page has sent.
#[derive(Debug)]
struct Request {
    /// The id of the member to which the request is forwarded, if any.
    peer_id: Option<String>,
    /// The path and the query, without the part that is for the proxy.
    target: String,
    /// The length of the response's body.
    bytes: u64,
}

impl Request {
    fn parse(url: &str, bytes: u64) -> Request {
        let (_host, path) = url.trim_start_matches("http://").split_once('/').unwrap();

        match path.strip_prefix("nodes/").and_then(|rest| rest.split_once('/')) {
            Some((id, path)) => {
                Request { peer_id: Some(id.into()), target: format!("/{path}"), bytes }
            }
            None => Request { peer_id: None, target: format!("/{path}"), bytes },
        }
    }

    fn asks_for_listing(&self) -> bool {
        self.target.starts_with("/previews?") && self.target.contains("prefix=")
    }
}

/// Stores `count` keys, whose names sort by their numbers, and waits until every node has them.
fn put_on_all(nodes: &[Node], count: usize) {
    put_all(&nodes[0], (0..count).map(|number| format!("key{number:04} v")));
    for node in nodes {
        wait_until("the keys have arrived", || own_keys(node) == count);
    }
}

/// Opens the node's page with the clock of `page_costs.js`, and returns the requests of its start.
fn open_page(browser: &Browser, node: &Node) -> Vec<Request> {
    let source = json!({ "source": include_str!("page_costs.js") });
    let script = browser.devtools("Page.addScriptToEvaluateOnNewDocument", &source);
    browser.set_viewport(1366, 768);
    browser.open(node.port);
    browser.devtools("Page.removeScriptToEvaluateOnNewDocument", &script);

    run_round(browser)
}

/// Runs the page for one round, and returns the requests that it has sent since the last one.
#[track_caller]
fn run_round(browser: &Browser) -> Vec<Request> {
    let sent = browser.run("return runSecond()");

    let mut requests = Vec::new();
    for request in sent.as_array().unwrap() {
        let url = request["url"].as_str().unwrap();
        requests.push(Request::parse(url, request["bytes"].as_u64().unwrap()));
    }
    requests
}

/// Runs a round in which the page also reacts to the user's last action, with extra requests.
#[track_caller]
fn skip_round(browser: &Browser) {
    run_round(browser);
}

fn count_requests(requests: &[Request], target_start: &str) -> usize {
    requests.iter().filter(|request| request.target.starts_with(target_start)).count()
}

#[track_caller]
fn find_keys_in_view(browser: &Browser) -> BTreeSet<String> {
    let keys: BTreeSet<String> = serde_json::from_value(browser.run(KEYS_IN_VIEW)).unwrap();
    assert!((1..=ROWS_IN_VIEW_MAX).contains(&keys.len()), "{keys:?}");
    keys
}

/// Asserts that in each round, the page of a healthy cluster asks each node once for previews of
/// exactly these keys, and sends no other request too often.
#[track_caller]
fn assert_rounds_preview(browser: &Browser, nodes: &[Node], keys: &BTreeSet<String>) {
    for _ in 0..ROUNDS {
        let mut round = run_round(browser);

        let mut others = 0;
        for route in ["/status.json", "/events", "/records/", "/keys?"] {
            let count = count_requests(&round, route);
            let count_max = if route == "/keys?" { 1 } else { nodes.len() };
            assert!(count <= count_max, "too many of {route}: {round:#?}");
            others += count;
        }
        assert_eq!(round.len(), others + nodes.len(), "{round:#?}");

        round.retain(|request| request.target.starts_with("/previews?"));
        let asked_nodes: BTreeSet<_> = round.iter().map(|request| &request.peer_id).collect();
        assert_eq!(asked_nodes.len(), nodes.len(), "{round:#?}");

        for request in &round {
            let parameters = request.target.trim_start_matches("/previews?").split('&');
            let asked_keys = parameters.map(|parameter| parameter.replace("key=", ""));
            assert_eq!(&asked_keys.collect::<BTreeSet<_>>(), keys, "{request:?}");
            assert!(request.bytes <= (keys.len() as u64 + 1) * PREVIEW_BYTES_MAX, "{request:?}");
        }
    }
}
