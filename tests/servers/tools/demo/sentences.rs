//! Every sentence with which the page explains a Raft cluster must be true.
//!
//! The test breaks the cluster, splits the explanation into sentences, and checks each against the
//! nodes' own reports and the test's model of the faults. It uses none of the page's functions. A
//! sentence that it does not know counts as false, so a new one needs a check here.
//!
//! The page lags behind the nodes, so a check waits for agreement. A false sentence could hide
//! behind a true one that comes first. So the check is repeated once the nodes have settled, when
//! the page no longer changes.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use kvstore::internals::base::Random;

use super::page::open_demo_page;
use super::random_actions::{
    FaultModel, NodeTrace, WATCH_ROWS, are_faults_stated_truly, wait_for_agreement,
};
use crate::common::browser::Browser;
use crate::common::{seed_or, wait_until};

/// No random action begins after this time.
const TIME_BUDGET: Duration = Duration::from_secs(15);

/// How the sentences begin that state a rule of Raft, which holds in every state.
const RULES: [&str; 9] = [
    "A node that has fallen behind learns the current term",
    "Each has a random length, and the first to run out",
    "Kill, pause or cut off any node",
    "N will get what it has missed once",
    "No write can be committed until a majority follows",
    "Once N has reached N, it finds the last entry",
    "That is an extra rule, not part of basic Raft",
    "That shortcut is an addition to basic Raft",
    "This link matters only in an election",
];

/// The same for the sentences about a past election, which `random_actions.rs` checks.
const ELECTION_SENTENCES: [&str; 8] = [
    "A leader that is elected again keeps its uncommitted entries",
    "A majority elected it",
    "N had been asking for votes already",
    "N heard no more heartbeats",
    "N knew of no leader",
    "N won term N another",
    "The connection from",
    "There was no majority for",
];

#[test]
#[ignore = "drives a browser"]
fn every_sentence_is_true_through_seeded_faults() {
    let Some((browser, demo)) = open_demo_page("") else { return };
    browser.run(WATCH_ROWS);
    demo.wait_for_more_increments();

    let seed = seed_or(2);
    println!("SEED={seed}");
    let mut random = Random(seed);
    let mut model = FaultModel::new(demo.ports);

    let started_at = Instant::now();
    while started_at.elapsed() < TIME_BUDGET {
        let label = model.act(&mut random);
        println!("{label}");
        browser.run(&format!("document.querySelector(`[aria-label='{label}']`).click()"));
        check_until_settled(&browser, &model);
    }
    assert_eq!(browser.console_errors(), [""; 0]);
}

/// The node enters the new term as a leader, but it never leads that term. It is then cut off with
/// an entry that the others have committed.
#[test]
#[ignore = "drives a browser"]
fn a_deposed_leader_that_is_cut_off_again_is_described_as_a_follower() {
    let Some((browser, demo)) = open_demo_page("") else { return };
    browser.run(WATCH_ROWS);
    demo.wait_for_more_increments();
    let mut model = FaultModel::new(demo.ports);
    let port = demo.leader();

    // A paused leader cannot step down by itself before it hears of the new term.
    demo.post(&format!("/nodes/{port}/pause"));
    assert_ne!(demo.leader(), port);
    demo.post(&format!("/nodes/{port}/resume"));
    check_until_settled(&browser, &model);

    // A follower hears of a commit with the next message, so about every second cut comes between.
    wait_until("the node is cut off before it hears of a commit", || {
        demo.change_links(port, "heal");
        wait_until("it follows", || !NodeTrace::fetch(port).raft["leader"].is_null());
        wait_until("it has a new entry", || NodeTrace::fetch(port).has_uncommitted_entries());
        demo.change_links(port, "cut");
        wait_until("it campaigns", || NodeTrace::fetch(port).role() == "pre-candidate");
        NodeTrace::fetch(port).has_uncommitted_entries()
    });

    model.cut_off(port);
    check_until_settled(&browser, &model);
}

fn check_until_settled(browser: &Browser, model: &FaultModel) {
    check_sentences(browser, model);
    wait_until("the nodes have settled", || Facts::gather(model).have_settled());

    // The page must have heard of that state, or it would pass with the sentences for the last.
    browser.wait_until(&format!(
        "cluster.nodes.every(node => node.process !== 'running'
             || cluster.now_us - 1000 * node.report_age_ms > {})",
        browser.eval("Date.now() * 1000")
    ));
    check_sentences(browser, model);
}

fn check_sentences(browser: &Browser, model: &FaultModel) {
    wait_for_agreement(browser, |page| {
        let text = page["text"].as_str().unwrap();
        let facts = Facts::gather(model);

        for sentence in text.trim_end_matches('.').split(". ") {
            if facts.judge(sentence) != Some(true) {
                return Err(format!("“{sentence}” is false, or has no check, in: {text}"));
            }
        }
        println!("  {text}");
        Ok(())
    });
}

/// What the test has broken, and what the running nodes report.
struct Facts<'a> {
    model: &'a FaultModel,
    nodes: BTreeMap<u16, NodeTrace>,
}

impl<'a> Facts<'a> {
    fn gather(model: &'a FaultModel) -> Self {
        let mut nodes = BTreeMap::new();
        for port in model.ports {
            if model.is_running(port) {
                nodes.insert(port, NodeTrace::fetch_when_up(port));
            }
        }
        Facts { model, nodes }
    }

    /// Returns the leader of the highest term, and its port.
    fn leader(&self) -> Option<(u16, &NodeTrace)> {
        let leaders = self.nodes.iter().filter(|(_, node)| node.role() == "leader");
        leaders.max_by_key(|(_, node)| node.term()).map(|(port, node)| (*port, node))
    }

    fn reaches_anyone(&self, port: u16) -> bool {
        self.model.ports.into_iter().any(|other| self.model.can_talk(port, other))
    }

    fn hears_leader(&self, port: u16) -> bool {
        let Some((leader_port, leader)) = self.leader() else { return false };
        let Some(node) = self.nodes.get(&port) else { return false };

        let is_following = node.term() == leader.term() && !node.raft["leader"].is_null();
        is_following && self.model.can_talk(port, leader_port)
    }

    /// Whether every running node has the role that it keeps for as long as the faults last.
    fn have_settled(&self) -> bool {
        let Some((leader_port, _)) = self.leader() else {
            let are_all_campaigning = self.nodes.values().all(|node| node.role() != "follower");
            return !self.model.has_majority() && are_all_campaigning;
        };

        self.nodes.iter().all(|(&port, node)| {
            if port == leader_port {
                self.reaches_anyone(port)
            } else if self.model.can_talk(port, leader_port) {
                self.hears_leader(port)
            } else {
                node.role() == "pre-candidate"
            }
        })
    }

    /// Whether any node has committed the entry that `node` has at `index`.
    fn is_committed(&self, node: &NodeTrace, index: u64) -> bool {
        self.nodes.values().any(|other| {
            index <= other.commit_index() && other.term_at(index) == node.term_at(index)
        })
    }

    /// Returns whether a sentence is true, or `None` if it is unknown or cannot be checked now.
    fn judge(&self, sentence: &str) -> Option<bool> {
        let (pattern, numbers) = extract_numbers(sentence);
        let mut unchecked = RULES.iter().chain(&ELECTION_SENTENCES);
        if unchecked.any(|start| pattern.starts_with(start)) {
            return Some(true);
        }

        let is_fault_list = [" down", " paused", " cut", " cut off"]
            .iter()
            .any(|ending| pattern.ends_with(ending) && !pattern.contains("stepped"));
        if is_fault_list {
            return Some(are_faults_stated_truly(sentence, self.model));
        }

        // A sentence about two nodes must be true of each.
        let about_one = match pattern.as_str() {
            "N and N ask for votes" => Some("N asks for votes"),
            "N and N hear no heartbeats, so their election timers are running out" => {
                Some("N hears no heartbeats, so its election timer is running out")
            }
            _ => None,
        };
        if let Some(pattern) = about_one {
            return Some(
                numbers.iter().all(|port| self.judge_node(pattern, &[*port]) == Some(true)),
            );
        }

        if numbers.is_empty() {
            self.judge_cluster(&pattern)
        } else {
            self.judge_node(&pattern, &numbers)
        }
    }

    /// Judges a sentence that names no node.
    fn judge_cluster(&self, pattern: &str) -> Option<bool> {
        let is_true = match pattern {
            "Nothing is broken" => self.model.is_whole(),
            "Both followers have caught up" => {
                self.nodes.keys().filter(|port| self.hears_leader(**port)).count() == 2
            }
            "No two nodes can reach each other, so no write can be committed, and no election can \
             be won"
            | "This pre-vote, an addition to basic Raft, keeps the term from rising" => {
                !self.model.has_majority()
            }
            "The leader's connection has closed, so an election starts early" => {
                let mut events = self.nodes.values().flat_map(|node| &node.events);
                events.any(|event| event["kind"] == "leader_disconnected")
            }
            "A node first asks whether it could win, and gets no answer" => {
                self.nodes.values().any(|node| node.role() == "pre-candidate")
            }
            "What it dropped was never committed, so no client had been told that it was \
             stored" => self.nodes.values().any(NodeTrace::has_dropped_entries),
            _ => return None,
        };
        Some(is_true)
    }

    /// Judges a sentence whose first number is the port of the node that it is about.
    fn judge_node(&self, pattern: &str, numbers: &[u64]) -> Option<bool> {
        let port = numbers[0] as u16;
        let node = self.nodes.get(&port)?;
        let second = *numbers.get(1).unwrap_or(&0);
        let mut indexes = second..=*numbers.last()?;
        let is_leader = node.role() == "leader";
        let is_campaigning = node.role().ends_with("candidate");
        let is_pre_candidate = node.role() == "pre-candidate";

        let is_true = match pattern
            .replace("#N to #N", "#N")
            .replace(" are com", " is com")
            .as_str()
        {
            "N and N are a majority, so writes are still committed" => {
                is_leader && self.hears_leader(second as u16)
            }
            "N still gets heartbeats, so it has no reason to start an election" => {
                self.hears_leader(port)
            }
            "Followers talk only to their leader, and N reaches both" => {
                let others = self.nodes.keys().filter(|other| self.model.can_talk(port, **other));
                is_leader && others.count() == 2
            }
            "N has not noticed yet, and still acts as the leader" => is_leader,
            "N still believes that it leads term N" => is_leader && node.term() == second,
            "N got no more answers, and has stepped down in term N" => {
                !is_leader && node.term() == second && node.has_won_term(second)
            }
            "N acted as the leader until it learned of term N, and stepped down" => {
                node.events.iter().any(|event| {
                    let is_new_term = event["term"] == second && event["previous_term"] != second;
                    is_new_term && event["previous_role"] == "leader"
                })
            }
            "N hears no heartbeats, so its election timer is running out" => {
                node.role() == "follower" && !self.hears_leader(port)
            }
            "N asks for votes" => is_campaigning,
            "N asks for votes, but reaches nobody" => is_campaigning && !self.reaches_anyone(port),
            "N asks whether it could win an election" => is_pre_candidate,
            "N asks whether it could win an election, but reaches nobody" => {
                is_pre_candidate && !self.reaches_anyone(port)
            }
            "N asks whether it could win an election, but N still hears the leader" => {
                is_pre_candidate && self.hears_leader(second as u16)
            }
            "This pre-vote, an addition to basic Raft, keeps N in term N" => node.term() == second,
            "N has not heard that #N is committed" => {
                indexes.all(|index| index > node.commit_index() && self.is_committed(node, index))
            }
            "Without a majority, N cannot commit #N" => indexes
                .all(|index| node.term_at(index).is_some() && !self.is_committed(node, index)),
            "N dropped #N, because the leader has a different entry at #N" => {
                node.events.iter().any(|event| event["first"] == second)
            }
            _ => return None,
        };
        Some(is_true)
    }
}

/// Turns `8080 leads term 2` into `N leads term N`, and the numbers 8080 and 2.
fn extract_numbers(sentence: &str) -> (String, Vec<u64>) {
    let mut pattern = String::new();
    let mut numbers = Vec::new();

    for run in sentence.as_bytes().chunk_by(|a, b| a.is_ascii_digit() == b.is_ascii_digit()) {
        let run = String::from_utf8_lossy(run);
        if let Ok(number) = run.parse() {
            pattern.push('N');
            numbers.push(number);
        } else {
            pattern.push_str(&run);
        }
    }
    (pattern, numbers)
}
