//! A replay moves the picture: the cards show the past, and each message travels between them.

use serde_json::{Value, json};

use super::page::{
    emulate_motion_preference, open_demo_page, press_guide_button,
    wait_for_more_increments_on_the_page, wait_for_part,
};
use crate::common::browser::Browser;
use crate::common::{RawConnection, assert_has, http, wait_until};

/// Steps through the open replay with its buttons, and describes the picture at each step.
///
/// `from` and `to` are the cards that are nearest to the message at the two ends of its animation.
const WATCH_REPLAY: &str = "
    const cards = [...document.querySelectorAll('.card')];
    const middle = element => {
        const { top, bottom } = element.getBoundingClientRect();
        return (top + bottom) / 2;
    };
    const nearestCardAt = progress => {
        const animation = byId('message-label').getAnimations().at(-1);
        animation.currentTime = progress * TRAVEL_MS;
        const distance = card => Math.abs(middle(card) - middle(byId('message-label')));
        const [nearest] = [...cards].sort((a, b) => distance(a) - distance(b));
        return Number(nearest.parentNode.dataset.key);
    };

    const pictures = [];
    stepByHand(0);
    for (const row of byId('steps').querySelectorAll('.label')) {
        const picture = { label: row.textContent };
        for (const node of byId('nodes').children) {
            const parts = ['.role', '.term', '.caption'].map(part => node.querySelector(part));
            picture[node.dataset.key] = parts.map(part => part.textContent).join(', ');
        }
        picture.counts = [...document.querySelectorAll('.count b')]
            .filter(count => count.checkVisibility()).map(count => Number(count.textContent));
        if (!byId('message').hidden) {
            picture.from = nearestCardAt(0);
            picture.to = nearestCardAt(0.99);
        }
        pictures.push(picture);
        byId('step-forward').click();
    }
    return pictures;";

#[test]
#[ignore = "drives a browser"]
fn the_cards_show_each_moment_of_an_election_until_a_fault_brings_the_present_back() {
    let Some((browser, demo)) = open_demo_page("") else { return };
    let old_leader = demo.leader();
    let old_term = browser.text(&format!("#node-{old_leader} .term"));
    browser.click(&format!("[aria-label='Kill {old_leader}']"));
    wait_for_part(&browser, "#guide-title", "took over");
    press_guide_button(&browser, "Restart");
    wait_for_part(&browser, "#guide-title", "All nodes follow");
    let winner = demo.leader();

    browser.click("#open-replay");
    assert_shows_only(&browser, "#past-banner");
    let pictures = watch_replay(&browser);

    let winner_at = |label| &find_picture(&pictures, label)[winner.to_string()];
    let old_card = pictures[0][old_leader.to_string()].as_str().unwrap();
    assert_has(old_card, &format!("killed, {old_term}, "));
    assert_has(old_card, "s ago");
    assert_eq!(*winner_at("kill -9"), format!("follower, {old_term}, last entry"));
    assert_has(winner_at("leads term").as_str().unwrap(), "leader, ");

    let request =
        pictures.iter().find(|picture| picture["label"] == "vote?" && picture["from"] == winner);
    let request = request.expect("the winner's request for a vote leaves its card");
    assert_ne!(request["to"], winner);
    assert_has(request[winner.to_string()].as_str().unwrap(), "candidate, ");

    browser.click("#close-replay");
    assert_shows_only(&browser, "#time");

    // This fault comes from elsewhere, as from a second tab.
    browser.click("#open-replay");
    demo.post(&format!("/nodes/{old_leader}/pause"));
    browser.wait_for_text(&format!("#node-{old_leader} .role"), "paused");
    assert_shows_only(&browser, "#time");
    assert_eq!(browser.console_errors(), [""; 0]);
}

#[test]
#[ignore = "drives a browser"]
fn a_write_is_committed_on_two_disks_before_it_is_acknowledged_or_applied() {
    let Some((browser, demo)) = open_demo_page("") else { return };
    let leader = demo.leader();

    browser.click("#send-write");
    wait_for_part(&browser, "#replay-title", "acknowledged");
    wait_until("all nodes have saved and applied it", || {
        let diagram = browser.text("#steps");
        diagram.matches("on disk").count() == 3 && diagram.matches("applies").count() == 3
    });
    let pictures = watch_replay(&browser);

    let labels = ["write", "adds #", "append #", "ok", "commits", "reply"];
    let positions = labels.map(|label| position_of(&pictures, label));
    assert!(positions.is_sorted(), "{pictures:#?}");
    assert_eq!(find_picture(&pictures, "append #")["from"], leader);
    assert_eq!(find_picture(&pictures, "ok")["to"], leader);
    assert_eq!(find_picture(&pictures, "committed")["from"], leader);

    let count = |picture: &Value, progress| picture.to_string().matches(progress).count();
    assert_eq!(count(find_picture(&pictures, "adds #"), ", in memory"), 1);
    let before_commit = &pictures[position_of(&pictures, "commits") - 1];
    assert!(count(before_commit, ", on disk") >= 2, "{before_commit}");
    assert_eq!(count(before_commit, ", committed"), 0);

    // The clients are paused, so the write is the last one.
    let value = demo.counter("value");
    assert_eq!(find_picture(&pictures, "commits")["counts"], json!(vec![value - 1; 3]));
    assert_eq!(pictures.last().unwrap()["counts"], json!(vec![value; 3]));
}

#[test]
#[ignore = "drives a browser"]
fn an_election_shows_the_timer_the_last_entries_and_the_votes_that_were_recorded() {
    let Some((browser, demo)) = open_demo_page("") else { return };
    wait_for_more_increments_on_the_page(&browser);
    let old_leader = demo.leader();
    browser.click(&format!("[aria-label='Pause {old_leader}']"));
    wait_for_part(&browser, "#guide-title", "took over");
    browser.click("#open-replay");
    wait_for_part(&browser, "#step-number", " of ");

    let victory = browser.eval("lastElection.victory");
    let winner = victory["port"].as_u64().unwrap() as u16;
    let voter = demo.ports.into_iter().find(|port| ![old_leader, winner].contains(port)).unwrap();
    let term = &victory["term"];
    let shown = |port: u16, part: &str| browser.text(&format!("#node-{port} {part}"));
    let go_to = |condition: &str| {
        browser.run(&format!("stepByHand(replay.recording.steps.findIndex(step => {condition}))"));
    };

    go_to("step.label === 'times out'");
    assert_eq!(browser.text(".acting .past-timer b"), "ran out");
    assert_eq!(browser.eval("document.querySelector('.buttons').checkVisibility()"), false);

    go_to(&format!(
        "step.label === 'vote?' && step.port === {winner} && step.event.term === {term}"
    ));
    assert_eq!(shown(winner, ".tally b"), "1 of 3");
    assert_eq!(shown(winner, ".ballot b"), "for itself");
    let last_index = browser.eval("currentStep().event.index");
    assert_eq!(shown(winner, ".entry b"), format!("#{last_index}"));

    go_to("step.event === lastElection.victory");
    let grant = json!({ "kind": "sent", "rpc": "vote", "reply": "granted", "term": term });
    assert!(demo.has_event(voter, &grant));
    assert_eq!(shown(voter, ".ballot b"), format!("for {winner}"));
    assert_eq!(shown(old_leader, ".ballot b"), format!("none in term {term}"));
    assert_eq!(shown(old_leader, ".entry small"), shown(old_leader, ".term"));
    assert_eq!(shown(winner, ".tally b"), "2 of 3");
    assert_eq!(shown(winner, ".entry small"), format!("term {term}"));
}

/// The old leader is still down when the next fault strikes, so it never joins the first election.
#[test]
#[ignore = "drives a browser"]
fn the_replay_of_an_election_does_not_run_on_into_the_next() {
    let Some((browser, demo)) = open_demo_page("") else { return };
    let old_leader = demo.leader();
    demo.post(&format!("/nodes/{old_leader}/kill"));
    wait_for_part(&browser, "#guide-title", "took over");
    browser.run("window.first = lastElection");

    demo.post(&format!("/nodes/{}/kill", browser.eval("first.victory.port")));
    demo.post(&format!("/nodes/{old_leader}/restart"));
    browser.wait_until("lastElection.victory.term > first.victory.term");

    let later_steps = "electionSteps(first)
        .filter(step => step.event.term > first.victory.term).map(step => step.label)";
    assert_eq!(browser.eval(later_steps), json!([]));
}

/// The clients of the node that is cut off wait for seconds, and the single write waits for them.
#[test]
#[ignore = "drives a browser"]
fn one_write_can_be_sent_during_a_partition() {
    let Some((browser, demo)) = open_demo_page("") else { return };
    let leader = demo.leader();
    let follower = demo.ports.into_iter().find(|port| *port != leader).unwrap();
    browser.click(&format!("[aria-label='Cut off {follower}']"));
    browser.wait_for_text(&format!("#node-{follower} .role"), "pre-candidate");
    wait_for_more_increments_on_the_page(&browser);

    browser.click("#send-write");

    wait_for_part(&browser, "#replay-title", "One write, acknowledged");
    browser.click("#close-replay");
    browser.wait_for_text("#load", "The clients are paused.");
    assert_eq!(browser.text("#alert"), "");
}

#[test]
#[ignore = "drives a browser"]
fn a_write_to_an_isolated_leader_is_followed_past_the_election() {
    let Some((browser, demo)) = open_demo_page("") else { return };
    let leader = demo.leader();
    demo.post("/clients/pause");
    browser.wait_for_text("#pause-clients", "Resume clients");
    browser.wait_for_text("#waiting", "0");

    demo.change_links(leader, "cut");
    wait_until("the cuts have reached the leader", || {
        let status = http::request(&mut RawConnection::connect(leader), "GET /status.json").json();
        status["cut_peers"].as_array().is_some_and(|peers| peers.len() == 2)
    });
    browser.run(&format!("sendOneWrite({leader})"));

    wait_for_part(&browser, "#guide-title", "took over");
    browser.wait_until("/left in doubt|refused/.test(byId('replay-title').textContent)");
}

fn watch_replay(browser: &Browser) -> Vec<Value> {
    emulate_motion_preference(browser, "no-preference");
    let pictures = browser.run(WATCH_REPLAY);
    emulate_motion_preference(browser, "reduce");
    pictures.as_array().unwrap_or_else(|| panic!("{pictures}")).clone()
}

/// Returns the position of the first step whose label begins with `label`.
#[track_caller]
fn position_of(pictures: &[Value], label: &str) -> usize {
    let position =
        pictures.iter().position(|picture| picture["label"].as_str().unwrap().starts_with(label));
    position.unwrap_or_else(|| panic!("no step {label:?} in {pictures:#?}"))
}

#[track_caller]
fn find_picture<'a>(pictures: &'a [Value], label: &str) -> &'a Value {
    &pictures[position_of(pictures, label)]
}

/// Checks which of the two banners, of the present and of the past, is on the screen.
#[track_caller]
fn assert_shows_only(browser: &Browser, banner: &str) {
    let shown =
        "['#time', '#past-banner'].filter(id => document.querySelector(id).checkVisibility())";
    assert_eq!(browser.eval(shown), json!([banner]));
}
