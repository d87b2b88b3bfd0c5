//! The page never claims what it does not know, tested with seeded histories in a real browser.
//!
//! Real nodes rarely show the page the moment between a write and its arrival. So
//! `page_histories.js` simulates a cluster and the clock, and the page's own code reads its rounds
//! from there. After each round, every verdict and the headline are compared with the history.
//!
//! | fault of one node | the page must |
//! |---|---|
//! | `none` | never say "differs", despite busy keys, deletes, expiry, lag and scrolling |
//! | `cut` | say "differs" if copies stay unequal, however often they change |
//! | `stalled`, with links that look live | say "differs" if a copy stays behind |
//! | `dead`, `hanging` | have no copy of that node, and not speak for all nodes |
//!
//! With any fault, it must not call unequal copies the same, and must find agreement in the end.

use serde_json::Value;

use crate::common::browser::Browser;
use crate::common::{Server, seed_or};

const SEED_COUNT: u64 = 100;
const SEEDS_PER_SCRIPT: usize = 25;

#[test]
#[ignore = "drives a browser"]
fn every_verdict_is_true_of_its_history() {
    let Some(browser) = Browser::start() else { return };
    let server = Server::start(&[]);
    browser.open(server.port);
    browser.wait_for_text("#key-range", "no keys");
    browser.wait_until("rounds.length > 0");
    browser.run(include_str!("page_histories.js"));

    let first_seed = seed_or(1);
    for mode in ["eventual", "raft"] {
        for fault in ["none", "cut", "stalled", "dead", "hanging"] {
            let mut unequal_count = 0;
            let mut lasting_count = 0;

            // On a busy machine, one script for all seeds could exceed WebDriver's timeout.
            for seed in (first_seed..first_seed + SEED_COUNT).step_by(SEEDS_PER_SCRIPT) {
                let arguments = format!("'{mode}', '{fault}', {seed}, {SEEDS_PER_SCRIPT}");
                let outcome = browser.run(&format!("return checkHistories({arguments})"));
                assert_eq!(outcome["failure"], Value::Null, "{mode} mode, fault {fault}");
                unequal_count += outcome["unequal"].as_u64().unwrap();
                lasting_count += outcome["lasting"].as_u64().unwrap();
            }

            // Histories in which all copies are always equal would prove nothing.
            assert!(unequal_count > SEED_COUNT, "{mode} mode, fault {fault}");
            if matches!(fault, "cut" | "stalled") {
                assert!(lasting_count > SEED_COUNT, "{mode} mode, fault {fault}");
            }
        }
    }
}
