//! A viewer who improvises: random clicks on the demo's page, which must stay true after each.
//!
//! The test keeps its own model of the faults, and asks the nodes directly, without the supervisor.
//! It never predicts who wins an election, or when. A busy machine may cause extra elections, so
//! each check waits until the page and the nodes agree, and fails if they never do.

use std::collections::BTreeSet;
use std::net::TcpStream;
use std::time::{Duration, Instant};

use kvstore::internals::base::Random;
use serde_json::{Value, json};

use super::page::open_demo_page;
use super::running_demo::RunningDemo;
use crate::common::browser::Browser;
use crate::common::{RawConnection, http, pick, poll, seed_or, wait_until};

const ACTIONS_MAX: usize = 40;

/// No action begins after this time. An election can take ten seconds, so their number varies.
const TIME_BUDGET: Duration = Duration::from_secs(30);

/// Shorter than the timeout of `poll`, which could not say what is wrong.
const AGREEMENT_TIMEOUT: Duration = Duration::from_secs(45);

/// Defines `snapshot()`, which describes what the page shows. Also checks every frame from now on:
/// a leader's row must have each entry of its term that another row has, unless it is marked as
/// last seen.
pub const WATCH_ROWS: &str = r"
    window.drawnRows = () => [...document.querySelectorAll('.node')].map(row => ({
        isLeader: row.dataset.role === 'leader',
        term: row.querySelector('.term').textContent,
        isLastSeen: row.querySelector('.caption').textContent !== '',
        entries: [...row.querySelectorAll('.entry')].map(cell => cell.title.split(':')[0]),
    }));
    window.violations = [];
    window.snapshot = () => ({
        title: byId('guide-title').textContent,
        text: byId('guide-text').textContent,
        cutCount: document.querySelectorAll('.link.cut').length,
        indexes: [...byId('axis').children].map(label => Number(label.dataset.key)),
        rows: drawnRows(),
        victoryUs: lastElection?.victory.at_us,
        violations,
    });
    new MutationObserver(() => {
        const rows = drawnRows();
        const withoutState = entry => entry.replace(/(not )?committed/, '');
        for (const leader of rows.filter(row => row.isLeader && !row.isLastSeen)) {
            const own = leader.entries.map(withoutState);
            const all = rows.flatMap(row => row.entries).map(withoutState);
            const ofItsTerm = all.filter(entry => entry.includes(`${leader.term},`));
            violations.push(...ofItsTerm.filter(entry => !own.includes(entry)));
        }
    }).observe(byId('nodes'), { subtree: true, childList: true });";

#[test]
#[ignore = "drives a browser"]
fn the_page_stays_true_through_random_actions() {
    let Some((browser, demo)) = open_demo_page("") else { return };
    browser.run(WATCH_ROWS);
    demo.wait_for_more_increments();

    let seed = seed_or(1);
    println!("SEED={seed}");
    let mut random = Random(seed);
    let mut model = FaultModel::new(demo.ports);

    let started_at = Instant::now();
    let mut has_had_long_outage = false;
    for _ in 0..ACTIONS_MAX {
        let label = model.act(&mut random);
        println!("{label}");
        browser.run(&format!("document.querySelector(`[aria-label='{label}']`).click()"));

        check_page(&browser, &demo, &mut model);

        // A leader survives an outage that is repaired at once, and then no election has waited for
        // a majority. It takes seconds to step down, so only the first outage lasts that long.
        if !model.has_majority() && !has_had_long_outage {
            wait_until("the leader steps down", || !model.has_running_leader());
            has_had_long_outage = true;
        }

        if started_at.elapsed() > TIME_BUDGET {
            break;
        }
    }

    assert_eq!(browser.console_errors(), [""; 0]);
}

/// What the test has done to the cluster.
#[derive(Default)]
pub struct FaultModel {
    pub ports: [u16; 3],
    killed: BTreeSet<u16>,
    paused: BTreeSet<u16>,
    /// The lower port of each link comes first.
    cuts: BTreeSet<(u16, u16)>,
    /// Whether the majority has been lost since the page last explained an election.
    has_had_outage: bool,
    /// Whether the last action brought the majority back.
    has_just_recovered: bool,
    /// How the page could name each fault since it last explained an election: `you killed 8080`.
    possible_causes: Vec<String>,
    /// When the election that the page last explained was won, in microseconds of Unix time.
    last_victory_us: u64,
}

impl FaultModel {
    pub fn new(ports: [u16; 3]) -> Self {
        FaultModel { ports, ..FaultModel::default() }
    }

    fn links(&self) -> [(u16, u16); 3] {
        let [a, b, c] = self.ports;
        [(a, b), (a, c), (b, c)]
    }

    pub fn is_running(&self, port: u16) -> bool {
        !self.killed.contains(&port) && !self.paused.contains(&port)
    }

    pub fn can_talk(&self, a: u16, b: u16) -> bool {
        let is_cut = self.cuts.contains(&(a.min(b), a.max(b)));
        a != b && self.is_running(a) && self.is_running(b) && !is_cut
    }

    pub fn has_majority(&self) -> bool {
        self.links().into_iter().any(|(a, b)| self.can_talk(a, b))
    }

    pub fn is_whole(&self) -> bool {
        self.links().into_iter().all(|(a, b)| self.can_talk(a, b))
    }

    /// Notes that both links of a node have been cut.
    pub fn cut_off(&mut self, port: u16) {
        self.cuts.extend(self.links().into_iter().filter(|(a, b)| *a == port || *b == port));
    }

    /// Applies a random action, and returns the label of the button that does the same.
    pub fn act(&mut self, random: &mut Random) -> String {
        let had_majority = self.has_majority();
        let label = self.apply_random_action(random);

        self.has_had_outage |= !self.has_majority();
        self.has_just_recovered = !had_majority && self.has_majority();
        label
    }

    fn apply_random_action(&mut self, random: &mut Random) -> String {
        // Purely random clicks would leave the cluster without a majority most of the time.
        let prefers_repair = !self.has_majority() || random.one_in(2);
        let mut port = pick(random, &self.ports);
        let mut link = pick(random, &self.links());
        if prefers_repair {
            port = self.killed.union(&self.paused).next().copied().unwrap_or(port);
            link = self.cuts.first().copied().unwrap_or(link);
        }

        if random.one_in(2) {
            let (a, b) = link;
            if self.cuts.remove(&link) {
                return format!("Heal the link between {a} and {b}");
            }
            self.cuts.insert(link);
            self.possible_causes.push(format!("you cut the link between {a} and {b}"));
            self.possible_causes.push(format!("you cut off {a}"));
            self.possible_causes.push(format!("you cut off {b}"));
            return format!("Cut the link between {a} and {b}");
        }

        if self.killed.remove(&port) {
            format!("Restart {port}")
        } else if self.paused.remove(&port) {
            format!("Resume {port}")
        } else if random.one_in(2) {
            self.killed.insert(port);
            self.possible_causes.push(format!("you killed {port}"));
            format!("Kill {port}")
        } else {
            self.paused.insert(port);
            self.possible_causes.push(format!("you paused {port}"));
            format!("Pause {port}")
        }
    }

    /// Forgets what has led to an election, so that it cannot justify a later explanation.
    fn finish_election(&mut self, victory_us: u64) {
        self.has_had_outage = false;
        self.possible_causes.clear();
        self.last_victory_us = victory_us;
    }

    fn has_running_leader(&self) -> bool {
        self.ports.into_iter().any(|port| self.is_running_leader(port))
    }

    fn is_running_leader(&self, port: u16) -> bool {
        self.is_running(port) && NodeTrace::fetch(port).raft["role"] == "leader"
    }
}

/// What a node itself reports.
pub struct NodeTrace {
    pub raft: Value,
    pub events: Vec<Value>,
}

impl NodeTrace {
    pub fn fetch(port: u16) -> NodeTrace {
        // The first two lines are about the node's links.
        const LINK_LINES: usize = 2;

        let body = fetch_trace(port);
        let mut objects = body.lines().skip(LINK_LINES).map(|line| line.parse::<Value>().unwrap());
        NodeTrace { raft: objects.next().expect("the state of Raft"), events: objects.collect() }
    }

    /// Like `fetch`, for a node that may have been restarted a moment ago.
    pub fn fetch_when_up(port: u16) -> NodeTrace {
        wait_until("the node has loaded its log", || {
            let is_listening = TcpStream::connect(("127.0.0.1", port)).is_ok();
            is_listening && fetch_trace(port).contains("commit_index")
        });
        NodeTrace::fetch(port)
    }

    pub fn role(&self) -> &str {
        self.raft["role"].as_str().unwrap()
    }

    pub fn term(&self) -> u64 {
        self.raft["term"].as_u64().unwrap()
    }

    pub fn commit_index(&self) -> u64 {
        self.raft["commit_index"].as_u64().unwrap()
    }

    pub fn has_uncommitted_entries(&self) -> bool {
        self.raft["last_index"] != self.raft["commit_index"]
    }

    pub fn has_dropped_entries(&self) -> bool {
        self.events.iter().any(|event| event["kind"] == "truncated")
    }

    /// Whether the node has led `term` since it was last started.
    pub fn has_won_term(&self, term: u64) -> bool {
        self.events.iter().any(|event| event["role"] == "leader" && event["term"] == term)
    }

    /// Returns the term of the entry at `index`, if the node has one.
    pub fn term_at(&self, index: u64) -> Option<u64> {
        if index > self.raft["last_index"].as_u64()? {
            return None;
        }

        let terms = self.raft["terms"].as_array()?;
        let run = terms.iter().find(|run| run["first_index"].as_u64() <= Some(index))?;
        run["term"].as_u64()
    }

    /// Describes the entry at `index` as the page's tooltip does, if the node has one.
    fn describe_entry(&self, index: u64) -> Option<String> {
        let term = self.term_at(index)?;
        let state = if index <= self.commit_index() { "committed" } else { "not committed" };
        Some(format!("Entry {index}, term {term}, {state}"))
    }

    /// Returns the events at which the node began a pre-vote, later than `after_us`.
    pub fn campaigns_after(&self, after_us: u64) -> impl Iterator<Item = &Value> {
        self.events.iter().filter(move |event| {
            event["role"] == "pre-candidate" && event["at_us"].as_u64() > Some(after_us)
        })
    }
}

fn fetch_trace(port: u16) -> String {
    http::request(&mut RawConnection::connect(port), "GET /trace").text()
}

/// Checks that the page shows the faults of the model.
fn check_faults(page: &Value, model: &FaultModel) -> Result<(), String> {
    if page["cutCount"] != model.cuts.len() {
        return Err(format!("{} links are drawn as cut", page["cutCount"]));
    }

    for (row, port) in model.ports.into_iter().enumerate() {
        if page["rows"][row]["isLastSeen"] == model.is_running(port) {
            return Err(format!("{port} is wrongly marked, or not marked, as last seen"));
        }
    }
    Ok(())
}

/// Checks that each running node's row has exactly that node's entries, in the visible columns.
fn check_logs(page: &Value, model: &FaultModel) -> Result<(), String> {
    let indexes = page["indexes"].as_array().unwrap();

    for (row, port) in model.ports.into_iter().enumerate() {
        if !model.is_running(port) {
            continue;
        }

        let trace = NodeTrace::fetch(port);
        let actual: Vec<String> =
            indexes.iter().filter_map(|index| trace.describe_entry(index.as_u64()?)).collect();
        let shown = &page["rows"][row]["entries"];
        if *shown != json!(actual) {
            return Err(format!("{port} has {actual:?}, but the page shows {shown}"));
        }
    }
    Ok(())
}

/// Checks the panel at the top, and returns whether it explains an election.
fn check_explanation(page: &Value, model: &FaultModel) -> Result<bool, String> {
    let title = page["title"].as_str().unwrap();
    let text = page["text"].as_str().unwrap();

    let is_election =
        [" took over", " elected again", " won term "].iter().any(|verb| title.contains(verb));
    let is_true = if !model.has_majority() {
        title.starts_with("No majority")
    } else if is_election {
        is_election_explained_truly(title, text, model)
    } else {
        is_steady_state_explained_truly(title, text, model)
    };

    if is_true { Ok(is_election) } else { Err(format!("the page says: {title}. {text}")) }
}

fn is_election_explained_truly(title: &str, text: &str, model: &FaultModel) -> bool {
    let winner = title.split(' ').next().unwrap().parse().unwrap();
    if !model.is_running(winner) {
        return false;
    }
    let trace = NodeTrace::fetch(winner);
    let term = &trace.raft["term"];
    if trace.raft["role"] != "leader" || !text.contains(&format!("term {term}")) {
        return false;
    }

    let blames_a_fault = title.contains(" after ");
    if blames_a_fault && !model.possible_causes.iter().any(|cause| title.ends_with(cause)) {
        return false;
    }

    if text.contains("There was no majority") {
        return model.has_had_outage;
    }
    if model.has_just_recovered && blames_a_fault {
        return false;
    }

    // A campaign is early if a closed connection began it, instead of the election timer.
    let mut campaigns = trace.campaigns_after(model.last_victory_us);
    if text.contains("closed") {
        return campaigns.any(|campaign| campaign["is_early"] == true);
    }
    if text.contains("timer ran out") {
        return campaigns.any(|campaign| campaign["is_early"] == false);
    }
    text.contains("asking for votes already") || text.contains("knew of no leader")
}

/// Checks a list of faults, such as "8080 is down; 8081 is cut off".
pub fn are_faults_stated_truly(title: &str, model: &FaultModel) -> bool {
    for port in model.ports {
        let state = stated_fault(title, port);
        if (state == Some("down")) != model.killed.contains(&port)
            || (state == Some("paused")) != model.paused.contains(&port)
        {
            return false;
        }
    }
    title.contains(" cut") != model.cuts.is_empty()
}

fn is_steady_state_explained_truly(title: &str, text: &str, model: &FaultModel) -> bool {
    if !are_faults_stated_truly(title, model) {
        return false;
    }

    // Each of these explanations names the leader, in one of three ways.
    model.ports.into_iter().any(|port| {
        let is_named = title.starts_with(&format!("All nodes follow {port}"))
            || text.starts_with(&format!("{port} and "))
            || text.contains(&format!("{port} reaches both"));
        is_named && model.is_running_leader(port)
    })
}

/// Returns the word that a title such as "8080 and 8081 are down" has for the node on `port`.
fn stated_fault(title: &str, port: u16) -> Option<&str> {
    let (_, rest) = title.split_once(&port.to_string())?;
    let mut words = rest.split([' ', ',', ';']).skip_while(|word| !["is", "are"].contains(word));
    words.nth(1)
}

/// Repeats `check` on new snapshots until it succeeds, or fails with its last complaint.
pub fn wait_for_agreement<T>(browser: &Browser, check: impl Fn(&Value) -> Result<T, String>) -> T {
    let started_at = Instant::now();
    poll("the page agrees with the nodes", || {
        let page = browser.eval("snapshot()");
        assert_eq!(page["violations"], json!([]), "a leader's row has lacked these entries");

        match check(&page) {
            Err(complaint) if started_at.elapsed() > AGREEMENT_TIMEOUT => panic!("{complaint}"),
            result => result.ok(),
        }
    })
}

/// Waits until the page agrees with the model and with the nodes.
fn check_page(browser: &Browser, demo: &RunningDemo, model: &mut FaultModel) {
    let victory_us = wait_for_agreement(browser, |page| {
        check_faults(page, model)?;
        let is_election = check_explanation(page, model)?;
        println!("  {} {}", page["title"], page["text"]);
        Ok(if is_election { page["victoryUs"].as_u64() } else { None })
    });
    if let Some(victory_us) = victory_us {
        model.finish_election(victory_us);
    }

    // The logs can be compared exactly only while they do not grow.
    demo.post("/clients/pause");
    wait_for_agreement(browser, |page| check_logs(page, model));
    demo.post("/clients/resume");
}
