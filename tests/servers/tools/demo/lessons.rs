//! The introduction and the labs, as a viewer goes through them.

use serde_json::json;

use super::page::{
    assert_fits_without_scrolling, load_page, open_demo_page, press_guide_button,
    wait_for_more_increments_on_the_page, wait_for_part,
};
use super::random_actions::NodeTrace;
use super::running_demo::RunningDemo;
use crate::common::browser::Browser;
use crate::common::{assert_has, assert_like, run_client, wait_until};

/// The parts of the page, in the order in which they appear.
const PARTS: [&str; 8] =
    [".card", ".role", ".log", "#counter", ".timer", ".term", "#losses", ".buttons"];

/// How many of those parts each step of the introduction shows.
const PART_COUNTS: [usize; 8] = [1, 2, 3, 4, 5, 6, 6, 7];

const LEGEND: &str =
    "[...byId('legend').children].filter(item => !item.hidden).map(item => item.innerText.trim())";

/// An expression for the ids of the labs whose tabs have a tick.
const SOLVED_LABS: &str =
    "[...byId('labs').children].filter(tab => tab.textContent.includes('✓')).map(tab => tab.id)";

#[test]
#[ignore = "drives a browser"]
fn the_introduction_starts_still_and_reveals_one_part_at_a_time() {
    let Some(browser) = Browser::start() else { return };
    let demo = RunningDemo::start("");
    load_page(&browser, &demo);

    expect_step(&browser, 1);
    assert_eq!(browser.eval("/client/i.test(document.body.innerText)"), false);
    assert_eq!(browser.eval(LEGEND), json!([]));
    press_guide_button(&browser, "Next");
    expect_step(&browser, 2);
    press_guide_button(&browser, "Next");
    expect_step(&browser, 3);
    assert_eq!(browser.eval("document.querySelectorAll('.entry').length"), 0);

    press_guide_button(&browser, "Send one write");
    wait_for_part(&browser, "#replay-title", "One write, acknowledged");
    browser.click("#close-replay");
    browser.wait_until("document.querySelectorAll('.entry.committed').length === 3");
    browser.wait_until(&format!("{LEGEND}.length === 2"));
    assert_eq!(browser.eval(LEGEND), json!(["=N\nthe counter's new value", "committed"]));

    for step in 4..8 {
        expect_step(&browser, step);
        press_guide_button(&browser, "Next");
    }
    expect_step(&browser, 8);
    assert_eq!(demo.state()["counter"]["recent"].as_array().unwrap().len(), 1);

    press_guide_button(&browser, "Start the clients");
    browser.wait_for_text("#guide-title", "Hang lab");
    assert_eq!(visible_parts(&browser), PARTS);
    wait_for_more_increments_on_the_page(&browser);
    assert_eq!(browser.console_errors(), [""; 0]);
}

#[test]
#[ignore = "drives a browser"]
fn the_introduction_goes_back_by_button_by_key_and_with_the_browser() {
    const LEFT_ARROW: &str = "\u{e012}";
    const RIGHT_ARROW: &str = "\u{e014}";

    let Some(browser) = Browser::start() else { return };
    let demo = RunningDemo::start("");
    load_page(&browser, &demo);
    expect_step(&browser, 1);

    press_key(&browser, RIGHT_ARROW);
    expect_step(&browser, 2);
    press_key(&browser, RIGHT_ARROW);
    expect_step(&browser, 3);
    press_guide_button(&browser, "Send one write");
    wait_for_part(&browser, "#replay-title", "One write, acknowledged");
    browser.click("#close-replay");
    expect_step(&browser, 4);

    // The step of the write does not send the viewer forward again, and the write stays in view.
    browser.click("#guide-back");
    expect_step(&browser, 3);
    press_key(&browser, LEFT_ARROW);
    expect_step(&browser, 2);
    browser.call("POST", "/back", &json!({}));
    expect_step(&browser, 3);
    browser.wait_until("document.querySelectorAll('.entry.committed').length === 3");

    browser.call("POST", "/refresh", &json!({}));
    expect_step(&browser, 3);

    browser.click("#hang-lab");
    browser.wait_until("location.hash === '#lab-1' && !cluster.counter.is_paused");
    browser.call("POST", "/back", &json!({}));
    expect_step(&browser, 3);
    browser.wait_until("cluster.counter.is_paused");

    check_that_a_second_tab_leaves_the_clients_running(&browser, &demo);
    assert_eq!(browser.console_errors(), [""; 0]);
}

fn check_that_a_second_tab_leaves_the_clients_running(browser: &Browser, demo: &RunningDemo) {
    browser.click("#hang-lab");
    browser.wait_for_text("#load", "The clients are writing.");

    let tab = browser.call("POST", "/window/new", &json!({ "type": "tab" }));
    browser.call("POST", "/window", &json!({ "handle": tab["handle"] }));
    browser.open_at(&format!("http://127.0.0.1:{}/#introduction-4", demo.page_port));
    wait_for_part(browser, "#guide-label", "Introduction, 4");
    press_guide_button(browser, "Next");
    browser.wait_until("location.hash === '#introduction-5'");
    browser.call("POST", "/back", &json!({}));
    wait_for_part(browser, "#guide-label", "Introduction, 4");

    assert!(!are_clients_paused(browser, demo));
}

/// A paused node has its clients' requests in its socket buffers, and handles them when it resumes.
#[test]
#[ignore = "drives a browser"]
fn the_page_accounts_for_a_counter_that_exceeds_the_acknowledged_writes() {
    let Some((browser, demo)) = open_demo_page("") else { return };
    let leader = demo.leader();
    let follower = demo.ports.into_iter().find(|port| *port != leader).unwrap();
    assert_eq!(browser.text("#surplus"), "");

    demo.post(&format!("/nodes/{follower}/pause"));
    wait_until("writes time out", || demo.counter("unknown") >= 2);
    demo.post("/clients/pause");
    demo.post(&format!("/nodes/{follower}/resume"));

    wait_until("the page states the difference", || {
        let stored = run_client(leader, "GET counter").stdout;
        let value: u64 = stored.trim().trim_start_matches("Value: ").parse().unwrap_or(0);
        let surplus = value.saturating_sub(demo.counter("acknowledged"));
        let sentence = format!("The counter includes {surplus} write");
        demo.counter("waiting") == 0 && browser.text("#surplus").starts_with(&sentence)
    });
    assert_has(browser.text("#surplus"), "A timeout does not mean failure");
    assert_fits_without_scrolling(&browser);

    // With `--data-dir`, the numbers add up only with both notes.
    let notes = browser
        .run("cluster.counter.saved_count = 40; render(); return byId('surplus').textContent");
    assert_like(notes.as_str().unwrap(), "The counter was at 40 …The counter includes …");
}

#[test]
#[ignore = "drives a browser"]
fn the_hang_lab_names_the_timer_that_ran_out_first_and_its_verdict_ends_with_the_repair() {
    let Some((browser, demo)) = open_demo_page("") else { return };
    let question = open_lab_and_guess(&browser, "#hang-lab", "Yes");
    browser.run(
        "window.texts = [];
         new MutationObserver(() => texts.push(byId('guide-text').textContent))
             .observe(byId('guide-text'), { childList: true });",
    );

    press_guide_button(&browser, "Pause the leader");

    let title = wait_for_part(&browser, "#guide-title", "You guessed “Yes”");
    let verdict = browser.text("#guide-text");
    assert_eq!(browser.text("#guide-label"), question);
    assert_has(&verdict, &format!("{} won term", demo.leader()));
    assert_has(browser.text("#guide-detail"), "votes only once per term");
    assert_fits_without_scrolling(&browser);

    // The timers are random, so a split vote is possible.
    if title.ends_with("that is right") {
        assert_has(&verdict, "each voted for itself");
    } else {
        let first = find_first_to_time_out(&browser, &demo);
        assert_has(&verdict, &format!("The timer of {first} ran out after"));
    }
    check_reasons_for_a_refusal(&browser);

    // Before a timer has run out, nothing tells which follower will win.
    let picks_one = "texts.filter(text => text.includes('hears no heartbeats'))";
    assert_eq!(browser.eval(picks_one), json!([]));

    // No event says how much time the other follower's timer had left.
    assert_reload_keeps_the_guide(&browser);

    press_guide_button(&browser, "Resume");
    wait_for_part(&browser, "#guide-title", "All nodes follow");
    assert!(!browser.text("#guide").contains("guessed"));
    assert_eq!(demo.audit(), 0);
}

/// The first node to time out seldom loses, so this turns the real pre-vote into a refused one.
fn check_reasons_for_a_refusal(browser: &Browser) {
    for (entries_behind, cause) in [(0, "still trusted the leader"), (1, "had a longer log")] {
        let sentence = browser.eval(&format!(
            "(() => {{
                 const grant = events.findLast(event => {{
                     return event.kind === 'sent' && event.rpc === 'pre-vote'
                         && event.reply === 'granted';
                 }});
                 const index = grant.log.last_index - {entries_behind};
                 return describeRefusal([{{ ...grant, reply: 'denied', index }}], grant);
             }})()"
        ));
        assert_has(sentence.as_str().unwrap(), cause);
    }
}

/// Asks the two running nodes which of them began a campaign first, after the lab's fault.
fn find_first_to_time_out(browser: &Browser, demo: &RunningDemo) -> u16 {
    let pause = browser.eval("labRun.trial.injections[0]");
    let paused_at_us = pause["at_us"].as_u64().unwrap();

    let mut timeouts = Vec::new();
    for port in demo.ports.into_iter().filter(|port| pause["port"] != *port) {
        for campaign in NodeTrace::fetch(port).campaigns_after(paused_at_us) {
            timeouts.push((campaign["at_us"].as_u64(), port));
        }
    }
    let (_, port) = timeouts.into_iter().min().expect("a follower has timed out");
    port
}

#[test]
#[ignore = "drives a browser"]
fn in_the_crash_lab_the_node_that_has_missed_writes_loses() {
    let Some((browser, demo)) = open_demo_page("") else { return };
    open_lab_and_guess(&browser, "#crash-lab", "No");

    press_guide_button(&browser, "Cut off");
    press_guide_button(&browser, "Kill the leader");
    browser.wait_for_text("#guide-title", "The leader is dead");
    let laggard = browser.eval("labRun.port").as_u64().unwrap() as u16;
    let first_missed = NodeTrace::fetch(laggard).raft["last_index"].as_u64().unwrap() + 1;
    press_guide_button(&browser, &format!("Let {laggard} ask first"));

    browser.wait_for_text("#guide-title", "You guessed “No”, and that is right");
    let verdict = browser.text("#guide-text");
    let winner = demo.leader();
    assert_ne!(winner, laggard);
    assert_has(&verdict, &format!("{laggard} lacked the committed #{first_missed} to"));
    assert!(demo.has_event(winner, &json!({ "kind": "restart" })));

    // On a busy machine, the head start can be too short.
    if verdict.contains(&format!("{winner} refused")) {
        assert!(demo.has_event(winner, &json!({ "kind": "sent", "reply": "denied" })));
    } else {
        assert_has(&verdict, &format!("before it had to answer {laggard}"));
    }
    assert_has(browser.text("#guide-detail"), "a new leader has every acknowledged write");
    assert_fits_without_scrolling(&browser);
    check_that_only_an_older_log_is_blamed(&browser);
    check_verdicts_for_each_time_of_the_refusal(&browser);

    // The reloaded page never sees the node lag.
    browser.wait_until(&format!("hasCaughtUp(nodeAt({laggard}), nodeAt({winner}))"));
    assert_reload_keeps_the_guide(&browser);

    assert_eq!(demo.audit(), 0);
    assert_eq!(browser.console_errors(), [""; 0]);
}

/// The two nodes' requests seldom cross, so this grades the lab again with the refusal moved.
fn check_verdicts_for_each_time_of_the_refusal(browser: &Browser) {
    let cases = [
        ("events.findLast(event => event.kind === 'restart')", "it asked first"),
        ("findDecidingVote(lastElection)", "It tried to get elected"),
        ("lastElection.victory", "before it had to answer"),
    ];

    for (previous_event, expected) in cases {
        let verdict = browser.run(&format!(
            "const recorded = events;
             const refusal = {{
                 kind: 'sent',
                 reply: 'denied',
                 port: lastElection.victory.port,
                 peer: nodeAt(labRun.port).report.node_id,
                 at_us: {previous_event}.at_us + 1,
             }};
             events = [...recorded.filter(event => event.reply !== 'denied'), refusal];
             const verdict = findWhetherLaggardWon(labRun.trial);
             events = recorded;
             return verdict.reason;"
        ));
        assert_has(verdict.as_str().unwrap(), expected);
    }
}

/// A run has only one pair of logs, so this turns the deciding vote into a refusal by other logs.
fn check_that_only_an_older_log_is_blamed(browser: &Browser) {
    // How far the voter's last term and last index are ahead of the candidate's.
    let cases = [(0, 1, true), (1, -1, true), (0, 0, false), (-1, 1, false)];

    for (terms_ahead, entries_ahead, is_blamed) in cases {
        let sentence = browser.run(&format!(
            "const vote = findDecidingVote(lastElection);
             const log = {{
                 last_term: labRun.trial.missed.term + {terms_ahead},
                 last_index: vote.index + {entries_ahead},
             }};
             return describeReply({{ ...vote, reply: 'denied', log }}, 1, 2).sentence;"
        ));
        assert_eq!(
            sentence.as_str().unwrap().contains("is behind that of"),
            is_blamed,
            "{sentence}"
        );
    }
}

/// This test asks only the page. A request of its own for the state would wake the clients.
#[test]
#[ignore = "drives a browser"]
fn the_clients_rest_during_a_replay_and_the_next_lab_counts_from_zero() {
    /// Five writes would begin in this time.
    const REST_US: u64 = 1_000_000;

    let Some((browser, _demo)) = open_demo_page("") else { return };
    open_lab_and_guess(&browser, "#hang-lab", "No");
    press_guide_button(&browser, "Pause the leader");
    wait_for_part(&browser, "#guide-title", "You guessed");
    browser.wait_until("Number(byId('unknown').textContent) > 0");

    // While the clients run, one of them always waits for the paused node.
    browser.click("#open-replay");
    browser.wait_until("cluster.counter.waiting === 0");
    let next_attempt = browser.eval("nextAttemptId()");
    let now_us = browser.eval("cluster.now_us");
    browser.wait_until(&format!("cluster.now_us > {now_us} + {REST_US}"));
    assert_eq!(browser.eval("nextAttemptId()"), next_attempt);

    browser.click("#close-replay");
    wait_for_more_increments_on_the_page(&browser);
    press_guide_button(&browser, "Resume");
    press_guide_button(&browser, "Next: crash lab");

    browser.wait_until("Number(byId('unknown').textContent) < cluster.counter.unknown");
    browser.wait_until("Number(byId('acknowledged').textContent) < cluster.counter.acknowledged");
}

#[test]
#[ignore = "drives a browser"]
fn the_partition_lab_sends_writes_and_gives_no_verdict_before_they_have_failed() {
    let Some((browser, demo)) = open_demo_page("") else { return };
    open_lab_and_guess(&browser, "#partition-lab", "No");
    browser.click("#pause-clients");
    browser.wait_for_text("#load", "The clients are paused.");
    browser.wait_for_text("#waiting", "0");
    let count_failures = || demo.counter("refused") + demo.counter("unknown");
    let failures_before = count_failures();

    press_guide_button(&browser, "Cut off");

    browser.wait_for_text("#guide-title", "You guessed “No”, and that is right");
    assert!(count_failures() > failures_before);
}

#[test]
#[ignore = "drives a browser"]
fn in_eventual_mode_requests_that_time_out_do_not_answer_the_partition_lab() {
    let Some((browser, _demo)) = open_demo_page("--eventual") else { return };
    press_guide_button(&browser, "Cut off");
    browser.wait_for_text("#guide-title", "The answer is “Yes”");

    let answer_after_timeouts = browser.run(
        "for (const attempt of cluster.counter.recent) {
             attempt.outcome = 'unknown';
         }
         return labRun.lab.findAnswer(labRun.trial)?.answer ?? 'none yet';",
    );

    assert_eq!(answer_after_timeouts, "none yet");
}

/// Eventual mode has a single lab, so the summary comes next.
#[test]
#[ignore = "drives a browser"]
fn a_lab_goes_on_after_a_reload_and_stays_solved_in_another_browser() {
    const VERDICT: &str = "You guessed “No”, but the answer is “Yes”";

    let Some((browser, demo)) = open_demo_page("--eventual") else { return };
    open_lab_and_guess(&browser, "#partition-lab", "No");
    assert_eq!(browser.eval(SOLVED_LABS), json!([]));
    press_guide_button(&browser, "Cut off");
    browser.wait_until("labRun.trial !== null");

    browser.call("POST", "/refresh", &json!({}));
    browser.wait_for_text("#guide-title", VERDICT);

    // Without writes, the page could not work out the answer again.
    browser.click("#pause-clients");
    browser.wait_for_text("#load", "The clients are paused.");
    assert_reload_keeps_the_guide(&browser);

    press_guide_button(&browser, "Heal the links");
    press_guide_button(&browser, "See the summary");
    browser.wait_for_text("#load", "The clients are writing.");
    demo.post("/clients/pause");
    assert_reload_keeps_the_guide(&browser);
    assert!(are_clients_paused(&browser, &demo));

    for (direction, title) in [("/back", VERDICT), ("/forward", "What you have seen")] {
        browser.call("POST", direction, &json!({}));
        browser.wait_for_text("#guide-title", title);
        assert!(are_clients_paused(&browser, &demo));
    }

    drop(browser);
    let Some(browser) = Browser::start() else { return };
    load_page(&browser, &demo);
    browser.wait_for_text("#guide-label", "Summary");
    assert_eq!(browser.eval(SOLVED_LABS), json!(["partition-lab"]));
    assert!(are_clients_paused(&browser, &demo));
}

#[test]
#[ignore = "drives a browser"]
fn a_reload_of_a_labs_question_leaves_the_clients_paused() {
    let Some((browser, demo)) = open_demo_page("--eventual") else { return };
    browser.wait_for_text("#guide-title", "Partition lab");
    demo.post("/clients/pause");

    assert_reload_keeps_the_guide(&browser);

    assert!(are_clients_paused(&browser, &demo));
}

/// Reloads the page, and asserts that the guide says the same as before.
#[track_caller]
fn assert_reload_keeps_the_guide(browser: &Browser) {
    let parts = ["#guide-label", "#guide-title", "#guide-text", "#guide-detail"];
    let before = parts.map(|part| browser.text(part));

    browser.call("POST", "/refresh", &json!({}));
    browser.wait_until("openedAtUs !== null");

    assert_eq!(parts.map(|part| browser.text(part)), before);
}

/// The page may have asked to pause or resume the clients, so this first waits for its requests.
fn are_clients_paused(browser: &Browser, demo: &RunningDemo) -> bool {
    browser.wait_until("unseenChanges.length === 0");
    demo.state()["counter"]["is_paused"].as_bool().unwrap()
}

#[test]
#[ignore = "drives a browser"]
fn the_isolated_leader_lab_keeps_the_fork_in_view() {
    /// By then, a view that followed the end of the logs would have lost the fork.
    const ENTRIES_AFTER_FORK: u64 = 16;

    let Some((browser, demo)) = open_demo_page("") else { return };
    open_lab_and_guess(&browser, "#isolated-leader-lab", "Dropped");
    wait_for_more_increments_on_the_page(&browser);
    press_guide_button(&browser, "Cut off the leader");
    browser.wait_until("document.querySelectorAll('.last-shared').length === 3");

    let isolated = browser.eval("labRun.port");
    let target = demo.counter("acknowledged") + ENTRIES_AFTER_FORK;
    browser.wait_until(&format!("cluster.counter.acknowledged >= {target}"));

    // The entry after the last shared one is from a different term on the isolated node.
    let first_of_branches = browser.eval(&format!(
        "['#node-{isolated}', '.node:not(#node-{isolated})']
            .map(row => document.querySelector(`${{row}} .last-shared + .entry`).title.split(', '))"
    ));
    let old = &first_of_branches[0];
    let new = &first_of_branches[1];
    assert_eq!(old[0], new[0], "the index");
    assert_ne!(old[1], new[1], "the term");
    assert_has(old[2].as_str().unwrap(), "not committed");
    assert!(!browser.text("#guide-title").contains("guessed"));
    assert_fits_without_scrolling(&browser);

    // The verdict needs the guess and the election, which both came before the reload.
    browser.call("POST", "/refresh", &json!({}));
    press_guide_button(&browser, "Heal the links");
    browser.wait_for_text("#guide-title", "You guessed “Dropped”, and that is right");
    let dropped = format!("#node-{isolated} .last-shared + .entry del:not([hidden]) small");
    browser.wait_for_text(&dropped, old[1].as_str().unwrap());

    check_verdict_for_a_surviving_entry(&browser);
    check_end_of_labs(&browser);
    assert_eq!(browser.console_errors(), [""; 0]);
}

/// Whether an entry survives depends on milliseconds. So this grades the finished lab again, as if
/// the old leader had not heard that the last entry before the fork was committed.
fn check_verdict_for_a_surviving_entry(browser: &Browser) {
    let survivor = browser.run(
        "const survivor = events.findLast(event => event.kind === 'truncated').first - 1;
         labRun.trial.stranded.firstIndex = survivor;
         labRun.guess = 'Committed later';
         labRun.verdict = null;
         return survivor;",
    );

    let title = format!("You guessed “Committed later”, and that is right for #{survivor}");
    browser.wait_for_text("#guide-title", &title);
    assert_has(browser.text("#guide-text"), &format!("#{survivor} had reached another node"));
}

fn check_end_of_labs(browser: &Browser) {
    // The other labs were skipped, so they come before the summary.
    browser.wait_for_text("#guide-action", "Next: hang lab");
    assert_reload_keeps_the_guide(browser);
    assert_eq!(browser.eval(SOLVED_LABS), json!(["isolated-leader-lab"]));

    // The verdict ends with its run, although the lab's address stays the same.
    browser.click("#isolated-leader-lab");
    browser.wait_for_text("#guide-title", "Isolated leader lab");
    assert_reload_keeps_the_guide(browser);

    browser.click("#open-summary");
    browser.wait_until("byId('next-lesson').checkVisibility()");
    assert_has(browser.text("#next-lesson"), "src/book/build.sh --open");
    assert_has(browser.text("#next-lesson"), "src/book/chapters/01_why_keep_copies.md");
    assert_fits_without_scrolling(browser);
    assert_eq!(browser.eval("byId('guide-points').children.length"), 1, "one lab was done");

    // The lab's election has nothing to do with this fault.
    press_guide_button(browser, "Cut one link");
    wait_for_part(browser, "#guide-text", "still hears the leader");
    assert_eq!(browser.eval("byId('open-replay').hidden"), true);

    press_guide_button(browser, "Heal the link");
    browser.wait_for_text("#guide-action", "Next: hang lab");
    browser.click("#open-summary");
    browser.wait_for_text("#guide-label", "Summary");

    let lessons = browser.text("#guide-points");
    browser.call("POST", "/refresh", &json!({}));
    browser.wait_for_text("#guide-points", &lessons);
}

fn press_key(browser: &Browser, key: &str) {
    let strokes = json!([{ "type": "keyDown", "value": key }, { "type": "keyUp", "value": key }]);
    let keyboard = json!({ "type": "key", "id": "keyboard", "actions": strokes });
    browser.call("POST", "/actions", &json!({ "actions": [keyboard] }));
}

/// Opens a lab, makes a guess, and returns the question.
pub fn open_lab_and_guess(browser: &Browser, lab: &str, guess: &str) -> String {
    browser.click(lab);
    browser.wait_for_text("#guide-title", &browser.text(lab));
    browser.click(&format!("#guesses [data-key='{guess}']"));
    browser.text("#question")
}

/// Waits for a step of the introduction, and checks which parts of the page it shows.
#[track_caller]
fn expect_step(browser: &Browser, number: usize) {
    browser
        .wait_for_text("#guide-label", &format!("Introduction, {number} of {}", PART_COUNTS.len()));
    assert_eq!(browser.eval("location.hash"), format!("#introduction-{number}"));
    assert_eq!(visible_parts(browser), PARTS[..PART_COUNTS[number - 1]]);
    assert_fits_without_scrolling(browser);
}

fn visible_parts(browser: &Browser) -> Vec<&'static str> {
    let mut parts = PARTS.to_vec();
    parts.retain(|part| {
        browser.eval(&format!("document.querySelector('{part}').checkVisibility()")) == true
    });
    parts
}
