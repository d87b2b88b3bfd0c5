//! Works through the experiments on a node's page, for `page_experiments.rs` and `page_detours.rs`.

use serde_json::json;

use crate::common::browser::Browser;
use crate::common::{FAULT_INJECTION, RaftCluster, assert_has};

/// The selector of the line of advice.
pub const ADVICE: &str = "#experiment-advice";

/// An expression for each node's value of the inspected key, in the order of their addresses.
pub const VALUES: &str = "nodes.map(node => formatValue(node.record, 'text'))";

/// Starts three nodes, of which the first leads. The experiments name the leader when they are
/// opened, so a busy machine must not cause an election.
pub fn start_raft_cluster() -> RaftCluster {
    RaftCluster::start_together(3, &[FAULT_INJECTION, "--election-timeout=2500"])
}

/// Clicks the button of an experiment as soon as it is enabled. From then on, the page records
/// each line of advice in `shownAdvice`, however briefly it appears.
pub fn open_experiment(browser: &Browser, button: &str) {
    browser.wait_until(&format!("document.querySelector('{button}').disabled === false"));
    browser.run(
        "const advice = byId('experiment-advice');
         window.shownAdvice = [];
         const observer = new MutationObserver(() => shownAdvice.push(advice.textContent));
         observer.observe(advice, { childList: true, characterData: true, subtree: true });",
    );
    browser.click(button);
}

/// Returns the key that the open experiment writes, which is a new one each time.
pub fn experiment_key(browser: &Browser) -> String {
    browser.eval("activeExperiment.key").as_str().expect("an experiment is open").to_string()
}

/// Clicks the current step's button as soon as its premise holds.
#[track_caller]
pub fn press_step_button(browser: &Browser) {
    browser.wait_until("byId('experiment-run').ariaDisabled !== 'true'");
    browser.click("#experiment-run");
}

/// Double-clicks Next with the mouse. The second click hits whatever is at that place by then.
pub fn double_click_next(browser: &Browser) {
    let centre = browser.run(
        "const { x, y, width, height } = byId('experiment-next').getBoundingClientRect();
         return { x: x + width / 2, y: y + height / 2 };",
    );

    for click_count in [1, 2] {
        for event_type in ["mousePressed", "mouseReleased"] {
            let event = json!({
                "type": event_type,
                "button": "left",
                "clickCount": click_count,
                "x": centre["x"],
                "y": centre["y"],
            });
            browser.devtools("Input.dispatchMouseEvent", &event);
        }
    }
}

/// Moves the page's clock a minute ahead, and redraws the page.
pub fn let_a_minute_pass(browser: &Browser) {
    browser.run(
        "const now = performance.now.bind(performance);
         performance.now = () => now() + 60_000;
         render();",
    );
}

/// Does the current step as a user who only follows the steps, and goes to the next one. Returns
/// the message that the step showed.
#[track_caller]
pub fn do_step(browser: &Browser, progress: &str, title: &str) -> String {
    browser.wait_for_text("#experiment-progress", progress);
    assert_nothing_is_given_away(browser);
    assert_instructions_lead_to_the_button(browser);
    complete_step(browser, title);

    assert_eq!(browser.text("#editor-message .bad"), "", "only the panel shows a refusal");
    assert_eq!(browser.eval("selectedNode() === localNode"), true, "the user chose no other node");

    let said = browser.text("#experiment-message");
    browser.click("#experiment-next");
    said
}

/// Presses the current step's button, and waits until the page has seen it work. The user pauses
/// before and after that, and must get no advice.
#[track_caller]
pub fn complete_step(browser: &Browser, title: &str) {
    if browser.eval("!byId('experiment-run').hidden") == true {
        let_a_minute_pass(browser);
        browser.wait_for_text(ADVICE, "");
        press_step_button(browser);
    }

    wait_until_complete(browser, title);
    let_a_minute_pass(browser);
    assert_eq!(browser.text(ADVICE), "");

    // On a busy machine, the outcome may really be late, and a poll may really time out.
    let advice =
        "shownAdvice.filter(line => line !== '' && !/Still waiting|unreachable/.test(line))";
    assert_eq!(browser.eval(advice), json!([]));

    // Only the question of the step that cuts the links is answered by a later step.
    if !title.ends_with("is cut off") {
        let text = browser.text("#experiment-text");
        assert!(!text.contains("Predict") && !text.contains('?'), "still asked: {text}");
    }
}

/// Waits until the step with this title has its tick, and asserts that the user can go on.
#[track_caller]
pub fn wait_until_complete(browser: &Browser, title: &str) {
    browser.wait_for_text("#experiment-title", &format!("✓ {title}"));
    assert_eq!(browser.eval("byId('experiment-next').disabled"), false);
    assert_eq!(browser.text(ADVICE), "");
}

/// A write from the editor or a terminal completes no step. So a step that writes must name its
/// button, and the page must not suggest a command.
#[track_caller]
fn assert_instructions_lead_to_the_button(browser: &Browser) {
    let label = browser.text("#experiment-run");
    if label.starts_with("Store") {
        assert_has(browser.text("#experiment-text"), &format!("Press “{label}”"));
    }

    let suggests_command =
        "[...document.querySelectorAll('.command')].some(element => element.checkVisibility())";
    assert_eq!(browser.eval(suggests_command), false);
}

/// Asserts that the page does not answer a question while the panel asks it.
#[track_caller]
pub fn assert_nothing_is_given_away(browser: &Browser) {
    let answers = browser.run(
        "render();
         const shown = document.querySelector('header').innerText + byId('data').innerText;
         const answers = shown.match(/accepts writes|older|last write wins|behind/g) ?? [];

         const isAsking = /Predict|\\?/.test(byId('experiment-text').textContent);
         const explanation = byId('experiment-explanation').textContent;
         return isAsking && explanation !== '' ? [...answers, explanation] : answers;",
    );
    assert_eq!(answers, json!([]));
}
