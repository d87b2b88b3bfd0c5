//! The demo's page, in a real browser. Its buttons cause the faults that they name, and its
//! explanations describe what has really happened in the cluster.

use std::net::TcpStream;

use serde_json::json;

use super::running_demo::{INCREMENTS_AWAITED, RunningDemo};
use crate::common::browser::Browser;
use crate::common::prefix_proxy::serve_under_prefix;
use crate::common::{assert_has, run_client, wait_for_text, wait_until};

pub const LAPTOP_WIDTH: u32 = 1280;
pub const LAPTOP_HEIGHT: u32 = 800;

/// Whether the three logs that the page draws end with committed entries, and have the same entry
/// wherever they have committed the same index.
const LOGS_AGREE: &str = "(() => {
    const logs = [...document.querySelectorAll('.log')].map(log => {
        return [...log.querySelectorAll('.entry.committed')].map(cell => cell.title);
    });
    const latest = logs[0].slice(-4, -1);
    return latest.length === 3 && logs.every(log => latest.every(title => log.includes(title)));
})()";

#[test]
#[ignore = "drives a browser"]
fn every_node_is_killed_and_restarted_from_the_page() {
    let Some((browser, demo)) = open_demo_page("") else { return };

    for port in demo.ports {
        browser.click(&format!("[aria-label='Kill {port}']"));
        browser.wait_for_text(&format!("#node-{port} .role"), "killed");
        assert!(TcpStream::connect(("127.0.0.1", port)).is_err());
        wait_for_more_increments_on_the_page(&browser);

        // The button keeps the focus, so a user of the keyboard presses Enter again.
        let focused = browser.eval("document.activeElement.getAttribute('aria-label')");
        assert_eq!(focused, format!("Restart {port}"));
        browser.press_enter(":focus");
        browser.wait_until("document.querySelectorAll('.silent').length === 0");
        browser.wait_until(LOGS_AGREE);
    }

    assert_eq!(demo.audit(), 0);
    browser.wait_for_text("#losses.good #lost", "0 acknowledged writes lost");

    // The replay is of the election that the current leader has won.
    browser.click("#open-replay");
    wait_for_part(&browser, "#replay-title", &format!("How {} won term", demo.leader()));
    let diagram = browser.text("#steps");
    for label in ["pre-vote?", "yes", "candidate", "leads term", "append", "commits"] {
        assert!(diagram.contains(label), "no {label} in {diagram}");
    }
    assert_eq!(browser.console_errors(), [""; 0]);
}

#[test]
#[ignore = "drives a browser"]
fn an_explanation_ends_when_another_fault_makes_it_untrue() {
    let Some((browser, demo)) = open_demo_page("") else { return };
    wait_for_more_increments_on_the_page(&browser);

    // A paused leader that is then killed will not wake up as the leader.
    let paused = demo.leader();
    browser.click(&format!("[aria-label='Pause {paused}']"));
    wait_for_part(&browser, "#guide-title", "took over");
    browser.click(&format!("[aria-label='Kill {paused}']"));
    browser.wait_for_text("#guide-title", &format!("{paused} is down"));
    browser.wait_for_text("#guide-action", &format!("Restart {paused}"));
    browser.click("#guide-action");
    wait_for_part(&browser, "#guide-title", "All nodes follow");

    // A node that has come back, and is then killed, is no longer back.
    let killed = demo.leader();
    browser.click(&format!("[aria-label='Kill {killed}']"));
    wait_for_part(&browser, "#guide-title", "took over");
    browser.click("#guide-action");
    wait_for_part(&browser, "#guide-title", "All nodes follow");
    browser.click(&format!("[aria-label='Kill {killed}']"));
    browser.wait_for_text("#guide-title", &format!("{killed} is down"));
}

/// A page that requested absolute paths would miss the proxy's prefix.
#[test]
#[ignore = "drives a browser"]
fn the_page_works_at_any_path_of_a_proxy() {
    let Some(browser) = Browser::start() else { return };
    let demo = RunningDemo::start("--eventual");

    browser.open_at(&serve_under_prefix(demo.page_port));
    browser.wait_for_text("#load", "The clients are writing.");

    browser.press_enter("#pause-clients");
    browser.wait_for_text("#load", "The clients are paused.");
}

/// The survivor notices the crash at once. It then waits for the user, and not for a timer.
#[test]
#[ignore = "drives a browser"]
fn an_election_that_had_to_wait_for_a_majority_says_so() {
    let Some((browser, demo)) = open_demo_page("") else { return };
    let leader = demo.leader();
    let follower = demo.ports.into_iter().find(|port| *port != leader).unwrap();

    browser.click(&format!("[aria-label='Cut off {follower}']"));
    wait_for_part(
        &browser,
        "#guide-text",
        &format!("{follower} asks whether it could win an election, but reaches nobody"),
    );
    browser.click(&format!("[aria-label='Kill {leader}']"));
    wait_for_part(&browser, "#guide-title", "No majority for");
    browser.click(&format!("[aria-label='Heal {follower}']"));

    let explanation = wait_for_part(&browser, "#guide-text", "There was no majority for");
    assert_has(&explanation, &format!("until you healed the link between {follower}"));
    assert!(!explanation.contains("timer"), "{explanation}");
}

#[test]
#[ignore = "drives a browser"]
fn an_election_timer_runs_down_without_heartbeats_and_is_reset_by_them() {
    // Long enough for a busy machine to show the timer halfway.
    let Some((browser, demo)) = open_demo_page("--raft --election-timeout 3000") else { return };
    let leader = demo.leader();
    let follower = demo.ports.into_iter().find(|port| *port != leader).unwrap();
    let bar = format!("document.querySelector('#node-{follower} .track div')");
    let percent_left = format!("parseFloat({bar}.style.width)");

    demo.change_links(follower, "cut");
    browser.wait_until(&format!("{percent_left} < 50"));

    demo.change_links(follower, "heal");
    browser.wait_until(&format!("!{bar}.closest('.unheard') && {percent_left} > 80"));
}

#[test]
#[ignore = "drives a browser"]
fn the_page_of_a_node_that_is_cut_off_agrees_with_the_demo_and_links_back() {
    let Some((browser, demo)) = open_demo_page("") else { return };
    let leader = demo.leader();
    let follower = demo.ports.into_iter().find(|port| *port != leader).unwrap();
    browser.click(&format!("[aria-label='Cut off {follower}']"));
    browser.wait_for_text(&format!("#node-{follower} .role"), "pre-candidate");

    browser.open(follower);

    browser.wait_for_text("#summary", &format!("{follower} is cut off. {leader} is the leader."));
    wait_for_part(&browser, "#nodes", "pre-candidate\nin term");
    browser.click("#demo-link");
    browser.wait_for_text("#guide-title", &format!("{follower} is cut off"));
}

#[test]
#[ignore = "drives a browser"]
fn the_eventual_demo_accounts_for_every_lost_increment_whichever_links_are_cut() {
    let Some((browser, demo)) = open_demo_page("--eventual") else { return };
    let [first, second, third] = demo.ports;
    let cases = [
        (format!("Cut off {third}"), "if clients write on both sides".to_string()),
        (format!("Cut the link between {first} and {second}"), format!("by way of {third}")),
    ];

    for (button, outlook) in cases {
        demo.post("/clients/pause");
        let lost_before = demo.audit();
        browser.click(&format!("[aria-label='{button}']"));
        wait_for_part(&browser, "#guide-title", " cut");
        demo.post("/clients/resume");
        wait_until("increments are lost", || demo.counter("lost") > lost_before);

        wait_for_part(&browser, "#guide-text", &outlook);

        demo.post("/clients/pause");
        press_guide_button(&browser, "Heal");
        wait_until("the copies agree", || {
            let copies = demo.state()["counter"]["copies"].take();
            let included = |node: usize| &copies[node]["included"];
            included(0) == included(1) && included(1) == included(2)
        });
        wait_until("the page states the whole loss", || {
            let title = format!("That cost {} acknowledged", demo.audit() - lost_before);
            browser.text("#guide-title").starts_with(&title)
        });

        // The page can know the loss before it has seen one copy replace another, which is where
        // it gets its example.
        let explanation = wait_for_part(&browser, "#guide-text", "so two increments became one");
        assert_has(explanation, "the last write wins");
        assert_fits_without_scrolling(&browser);
    }
}

#[test]
#[ignore = "drives a browser"]
fn the_eventual_demo_tells_past_losses_from_coming_ones_and_names_only_a_cause_it_has_seen() {
    let Some((browser, demo)) = open_demo_page("--eventual") else { return };
    demo.wait_for_more_increments();
    demo.post("/clients/pause");
    wait_until("all attempts have ended", || demo.counter("waiting") == 0);
    let lost = demo.counter("acknowledged");

    run_client(demo.ports[0], "SET counter 1000").success();
    browser.run("resetGuide()");
    browser.wait_for_text("#guide-title", &format!("{lost} acknowledged increments were lost"));
    assert_has(browser.text("#guide-text"), "Another client has written");
    browser.wait_for_text("#value", "1,000");
    assert_eq!(browser.text("#surplus"), "");

    demo.change_links(demo.ports[0], "cut");
    demo.post("/clients/resume");
    wait_for_part(&browser, "#audit", "or more will be lost too");
    assert_has(browser.text("#lost-label"), "acknowledged writes lost");
    browser.assert_all_text_is_readable();
}

#[test]
#[ignore = "drives a browser"]
fn the_eventual_demo_promises_a_harmless_return_only_if_nothing_will_be_lost() {
    let Some((browser, demo)) = open_demo_page("--eventual") else { return };
    let [first, second, third] = demo.ports;

    // A write that is on its way during the kill would really be lost.
    demo.post("/clients/pause");
    wait_until("all attempts have ended", || demo.counter("waiting") == 0);
    demo.audit();
    demo.post(&format!("/nodes/{first}/kill"));
    wait_for_part(&browser, "#guide-text", "gets what it has missed");

    demo.change_links(first, "cut");
    wait_for_part(&browser, "#guide-text", "returns behind a cut link");
    demo.change_links(first, "heal");

    // The first node returns alone, so it cannot catch up.
    demo.wait_for_more_increments();
    demo.post("/clients/pause");
    wait_until("all attempts have ended", || demo.counter("waiting") == 0);
    demo.audit();
    for (port, action) in [(second, "kill"), (third, "kill"), (first, "restart")] {
        demo.post(&format!("/nodes/{port}/{action}"));
    }
    wait_for_part(&browser, "#guide-text", "They are not lost, unless a client adds");
    assert_eq!(demo.audit(), 0);

    demo.post("/clients/resume");
    wait_for_part(&browser, "#guide-text", "only the other copy has are lost");
    assert_ne!(demo.audit(), 0);
}

#[test]
#[ignore = "drives a browser"]
fn the_raft_demo_does_not_blame_raft_for_an_overwritten_counter() {
    let Some((browser, demo)) = open_demo_page("") else { return };
    demo.wait_for_more_increments();
    wait_for_part(&browser, "#audit", "checked against the data");

    run_client(demo.leader(), "SET counter 0").success();

    wait_for_part(&browser, "#audit", "including any that another client has overwritten");
}

#[test]
#[ignore = "drives a browser"]
fn the_second_click_of_a_double_click_does_not_undo_the_first() {
    let Some((browser, demo)) = open_demo_page("--eventual") else { return };
    let port = demo.ports[0];
    browser.click(&format!("[aria-label='Kill {port}']"));
    browser.wait_for_text(&format!("#node-{port} .role"), "killed");

    // Without the guard, these clicks would restart the node.
    let requests = browser.run(
        "const requests = [];
         window.fetch = async url => { requests.push(url); throw new Error('not sent'); };
         for (const button of document.querySelectorAll('.node .repair, #guide-action')) {
             button.dispatchEvent(new MouseEvent('click', { detail: 2 }));
         }
         return requests;",
    );

    assert_eq!(requests, json!([]));
}

/// Both buttons send two requests. The second would disturb a lab that was opened in between.
#[test]
#[ignore = "drives a browser"]
fn a_slow_action_looks_busy_and_ends_with_its_lab() {
    let Some((browser, _demo)) = open_demo_page("") else { return };

    for button in ["guide-action", "send-write"] {
        browser.click("#hang-lab");
        browser.wait_for_text("#guide-action", "Pause the leader");

        let result = browser.run(&format!(
            "const paths = [];
             act = async path => {{ paths.push(path); return true; }};

             const ended = byId('{button}').onclick(new MouseEvent('click'));
             const busy = byId('{button}').ariaBusy;
             byId('partition-lab').click();
             paths.length = 0;
             return ended.then(() => ({{ busy, paths }}));"
        ));

        assert_eq!(result, json!({ "busy": "true", "paths": [] }), "{button}");
    }
}

#[test]
#[ignore = "drives a browser"]
fn a_slow_action_of_the_crash_lab_stops_after_its_current_request() {
    let Some((browser, demo)) = open_demo_page("") else { return };
    let [laggard, partner, _] = demo.ports;
    browser.click("#crash-lab");

    let paths = browser.run(&format!(
        "const paths = [];
         act = async path => {{ paths.push(path); return true; }};

         const ended = giveHeadStart({laggard}, nodeAt({partner}));
         byId('hang-lab').click();
         paths.length = 0;
         return ended.then(() => paths);"
    ));

    assert_eq!(paths, json!([]));
}

#[test]
#[ignore = "drives a browser"]
fn a_slow_action_that_arrives_in_the_next_lab_is_undone() {
    let Some((browser, demo)) = open_demo_page("") else { return };

    for (button, request) in [("#guide-action", "/cut"), ("#send-write", "/clients/pause")] {
        browser.click("#partition-lab");
        wait_for_part(&browser, "#guide-action", "Cut off");
        browser.hold_requests(request);
        browser.press_enter(button);
        browser.wait_until("held.responses.length > 0");

        browser.click("#hang-lab");
        browser.send_held_requests();

        wait_until(&format!("{request} is undone"), || {
            let state = demo.state();
            state["cuts"] == json!([]) && state["counter"]["is_paused"] == false
        });
        browser.wait_for_text("#guide-action", "Pause the leader");
    }
}

/// Anyone who can write to the store chooses what the page displays.
#[test]
#[ignore = "drives a browser"]
fn a_stored_value_appears_in_the_logs_as_text() {
    let Some((browser, demo)) = open_demo_page("") else { return };

    // An entry soon scrolls out of view, so write until the page has been seen to show one.
    let is_shown = "[...document.querySelectorAll('.entry')]
        .some(cell => cell.title.endsWith('<u>key = <u>value'))";
    wait_until("the entry is shown", || {
        run_client(demo.ports[0], "PUT '<u>key' '<u>value'");
        browser.eval(is_shown) == true
    });

    assert_eq!(browser.eval("document.querySelectorAll('u').length"), 0);
}

/// Starts a demo with these options, and opens its page with the clients running.
pub fn open_demo_page(options: &str) -> Option<(Browser, RunningDemo)> {
    let browser = Browser::start()?;
    let demo = RunningDemo::start(options);
    load_page(&browser, &demo);

    if demo.state()["mode"] == "raft" {
        browser.click("#skip-introduction");
        browser.wait_for_text("#load", "The clients are writing.");
    }
    Some((browser, demo))
}

/// Opens the demo's page as a new viewer does, and waits until it shows all three nodes.
pub fn load_page(browser: &Browser, demo: &RunningDemo) {
    // Without a graphics card, animations would take the processors away from the nodes.
    emulate_motion_preference(browser, "reduce");

    browser.open(demo.page_port);
    browser.set_viewport(LAPTOP_WIDTH, LAPTOP_HEIGHT);
    browser.wait_until("document.querySelectorAll('.node:not(.silent)').length === 3");
}

pub fn emulate_motion_preference(browser: &Browser, preference: &str) {
    let features = json!([{ "name": "prefers-reduced-motion", "value": preference }]);
    browser.devtools("Emulation.setEmulatedMedia", &json!({ "features": features }));
}

/// Waits until the guide's main button is available and begins with `label`, and presses it.
#[track_caller]
pub fn press_guide_button(browser: &Browser, label: &str) {
    wait_until(&format!("the guide offers {label:?}"), || {
        browser.run(&format!(
            "const button = byId('guide-action');
             const isOffered = button.textContent.startsWith({label:?})
                 && button.ariaDisabled === 'false';
             if (isOffered) {{ button.click(); }}
             return isOffered;"
        )) == true
    });
}

/// Waits until the page shows further acknowledged increments.
pub fn wait_for_more_increments_on_the_page(browser: &Browser) {
    let shown = "Number(byId('acknowledged').textContent.replaceAll(',', ''))";
    let before = browser.eval(shown);
    browser.wait_until(&format!("{shown} >= {before} + {INCREMENTS_AWAITED}"));
}

/// Waits until the first element that matches `selector` contains `part`, and returns its text.
#[track_caller]
pub fn wait_for_part(browser: &Browser, selector: &str, part: &str) -> String {
    wait_for_text(part, || browser.text(selector))
}

#[track_caller]
pub fn assert_fits_without_scrolling(browser: &Browser) {
    let height = browser.eval("document.body.scrollHeight").as_u64().unwrap();
    assert!(height <= u64::from(LAPTOP_HEIGHT), "the page is {height} pixels high");
}
