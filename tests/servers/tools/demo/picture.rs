//! The live picture shows what the nodes do: their counters, their entries, and their traffic.

use super::page::{load_page, open_demo_page, wait_for_more_increments_on_the_page};
use super::running_demo::RunningDemo;
use crate::common::browser::Browser;
use crate::common::{RawConnection, wait_until};

#[test]
#[ignore = "drives a browser"]
fn the_first_screen_has_three_counters_and_three_quiet_links() {
    let Some(browser) = Browser::start() else { return };
    let demo = RunningDemo::start("");
    load_page(&browser, &demo);

    for port in demo.ports {
        browser.wait_for_text(&format!("#node-{port} .count b"), "0");
    }
    let drawn_links = "[...document.querySelectorAll('.link > svg path')]
        .filter(path => path.checkVisibility() && path.getTotalLength() > 50).length";
    assert_eq!(browser.eval(drawn_links), 3);

    // Heartbeats are under way, but the introduction has not come to them.
    let arrived = "Math.max(...[...flows.values()].map(flow => flow.count))";
    browser.wait_until(&format!("{arrived} > {} + 2", browser.eval(arrived)));
    assert_eq!(browser.eval("document.querySelectorAll('.traffic .mark').length"), 0);
}

#[test]
#[ignore = "drives a browser"]
fn traffic_stops_on_a_cut_link_and_its_node_keeps_an_old_counter() {
    let Some((browser, demo)) = open_demo_page("") else { return };
    let leader = demo.leader();
    let mut followers = demo.ports.into_iter().filter(|port| *port != leader);
    let isolated = followers.next().unwrap();
    let connected = followers.next().unwrap();
    wait_for_mark(&browser, leader, isolated, "heartbeat");
    wait_for_mark(&browser, leader, isolated, "write");

    demo.change_links(isolated, "cut");
    browser.wait_for_text(&format!("#node-{isolated} .role"), "pre-candidate");
    assert_stays_quiet(&browser, leader, isolated);
    wait_for_mark(&browser, leader, connected, "write");

    demo.post("/clients/pause");
    wait_for_stored_count(&browser, &demo, connected);
    assert!(shown_count(&browser, isolated) < shown_count(&browser, connected));

    demo.change_links(isolated, "heal");
    wait_for_mark(&browser, leader, isolated, "heartbeat");
    wait_for_stored_count(&browser, &demo, isolated);
    wait_until("the last entry shows the value that it wrote", || {
        let label = browser.text(&format!("#node-{isolated} .entry:last-child b"));
        label == format!("={}", demo.counter("value"))
    });
}

#[test]
#[ignore = "drives a browser"]
fn in_eventual_mode_writes_travel_both_ways_until_the_link_is_cut() {
    let Some((browser, demo)) = open_demo_page("--eventual") else { return };
    let [first, second, third] = demo.ports;
    wait_for_mark(&browser, first, third, "write");
    wait_for_mark(&browser, third, first, "write");

    demo.change_links(third, "cut");
    wait_until("increments are lost", || demo.counter("lost") > 0);
    assert_stays_quiet(&browser, first, third);
    wait_for_mark(&browser, first, second, "write");

    demo.post("/clients/pause");
    wait_until("each card shows its node's copy", || {
        let copies = demo.state()["counter"]["copies"].take();
        (0..3).all(|node| copies[node]["count"] == shown_count(&browser, demo.ports[node]))
    });
}

/// The entries that a node describes to the page do not tell the counter in any of these cases.
#[test]
#[ignore = "drives a browser"]
fn the_cards_show_the_stored_counter_whatever_has_written_it() {
    // More than a node describes.
    const OTHER_WRITES: usize = 50;

    let Some(browser) = Browser::start() else { return };
    let demo = RunningDemo::start("");
    load_page(&browser, &demo);
    let mut connection = RawConnection::connect(demo.leader());
    let wait_for_cards = |count| {
        for port in demo.ports {
            browser.wait_for_text(&format!("#node-{port} .count b"), count);
        }
    };

    connection.check("MSET another 1 counter 7 -> +OK");
    wait_for_cards("7");

    for _ in 0..OTHER_WRITES {
        connection.set("another", "2");
    }
    browser.wait_until(&format!(
        "cluster.nodes.every(node => node.raft.commit_index > {OTHER_WRITES})"
    ));
    wait_for_cards("7");

    connection.check("SET counter 8 -> +OK");
    wait_for_cards("8");
    connection.check("FLUSHALL -> +OK");
    wait_for_cards("0");
}

/// The nodes are polled at different moments. This makes the leader's report the older one.
#[test]
#[ignore = "drives a browser"]
fn the_leaders_counter_is_not_behind_that_of_a_follower() {
    let Some((browser, demo)) = open_demo_page("") else { return };
    wait_for_more_increments_on_the_page(&browser);
    demo.post("/clients/pause");
    wait_until("no write is under way", || demo.counter("waiting") == 0);
    for port in demo.ports {
        wait_for_stored_count(&browser, &demo, port);
    }

    let counts = browser.run(
        "const { raft, record } = findLeader();
         record.value_hex = '30';
         raft.entries.pop();
         raft.last_index -= 1;
         raft.commit_index = raft.last_index;
         render();
         return [...document.querySelectorAll('.count b')].map(count => count.textContent);",
    );

    assert_eq!(counts[0], counts[1]);
    assert_eq!(counts[0], counts[2]);
}

#[track_caller]
fn wait_for_mark(browser: &Browser, from: u16, to: u16, kind: &str) {
    let selector = format!(".mark.{kind}[data-from='{from}']");
    browser.wait_until(&format!("linkBetween({from}, {to}).querySelector({selector:?}) !== null"));
}

/// Waits until the marks that were under way have gone, and checks that no others follow them.
#[track_caller]
fn assert_stays_quiet(browser: &Browser, port: u16, other_port: u16) {
    browser.run(&format!(
        "window.layer = linkBetween({port}, {other_port}).querySelector('.traffic')"
    ));
    browser.wait_until("layer.children.length === 0");

    browser.run(
        "window.hasTraffic = false;
         new MutationObserver(() => hasTraffic = true).observe(layer, { childList: true });",
    );
    wait_for_more_increments_on_the_page(browser);
    assert_eq!(browser.eval("hasTraffic"), false);
}

/// Waits until a card shows the value that the supervisor has read from the store.
#[track_caller]
fn wait_for_stored_count(browser: &Browser, demo: &RunningDemo, port: u16) {
    wait_until("the card shows the stored value", || {
        shown_count(browser, port) == demo.counter("value")
    });
}

fn shown_count(browser: &Browser, port: u16) -> u64 {
    browser.text(&format!("#node-{port} .count b")).parse().unwrap_or(0)
}
