//! Measures the demo's page under the worst conditions that a viewer may have: DejaVu Sans, which
//! is a common fallback font and a wide one, indexes of five digits, and a phone. It also checks
//! the contrast of all text in each state, in both themes.
//!
//! `layout.js` does the measuring. It also adds a constant to every index that the page receives,
//! because the clients would need half an hour to reach five digits.

use serde_json::json;

use super::lessons::open_lab_and_guess;
use super::page::{
    LAPTOP_HEIGHT, LAPTOP_WIDTH, load_page, press_guide_button,
    wait_for_more_increments_on_the_page, wait_for_part,
};
use super::running_demo::RunningDemo;
use crate::common::browser::Browser;

const FONT: &str = "'DejaVu Sans'";

const PHONE_WIDTH: u32 = 390;
const PHONE_HEIGHT: u32 = 844;

const PROJECTOR_WIDTH: u32 = 1024;
const PROJECTOR_HEIGHT: u32 = 768;

/// The smallest phones, or a laptop that zooms in to 400 %.
const NARROWEST_WIDTH: u32 = 320;

/// Two phones, the narrowest screens with a log beside its card and with two columns, and a laptop.
const WIDTHS: [u32; 5] = [NARROWEST_WIDTH, PHONE_WIDTH, 800, 1220, LAPTOP_WIDTH];

#[test]
#[ignore = "drives a browser"]
fn nothing_overlaps_in_the_introduction_a_lab_or_a_replay() {
    let Some((browser, _demo)) = open_page_to_measure("") else { return };
    let button_top = "byId('guide-action').getBoundingClientRect().top + scrollY";
    let mut button_tops = Vec::new();

    let buttons = ["Next", "Next", "Send one write", "Next", "Next", "Next", "Next", "Start"];
    for (step, button) in buttons.into_iter().enumerate() {
        wait_for_part(&browser, "#guide-label", &format!("Introduction, {}", step + 1));
        if browser.eval(&format!("INTRODUCTION[{step}].reveals.length > 0")) == true {
            check_layout(&browser);
        }
        button_tops.push(browser.eval(button_top));
        press_guide_button(&browser, button);

        if button == "Send one write" {
            wait_for_part(&browser, "#replay-title", "acknowledged");
            check_layout_of_replay(&browser);
        }
    }

    open_lab_and_guess(&browser, "#isolated-leader-lab", "Committed later");
    wait_for_more_increments_on_the_page(&browser);
    check_layout(&browser);
    assert_eq!(browser.text("#axis span").len(), "#88000".len());
    button_tops.push(browser.eval(button_top));
    assert!(button_tops.iter().all(|top| *top == button_tops[0]), "it moves: {button_tops:?}");

    press_guide_button(&browser, "Cut off the leader");
    browser.wait_until(
        "['.last-shared', '.gap', '[data-role=pre-candidate]']
            .every(mark => document.querySelector(mark))",
    );
    check_layout(&browser);

    press_guide_button(&browser, "Heal the links");
    wait_for_part(&browser, "#guide-title", "You guessed");
    check_layout(&browser);
    browser.click("#open-replay");
    check_layout_of_replay(&browser);

    browser.click(".kill");
    browser.wait_for_text(".role", "killed");
    check_layout(&browser);

    check_that_solved_labs_leave_the_last_buttons_in_view(&browser);

    // The measurement must be able to fail.
    browser.run("document.querySelector('.role').style.fontSize = '60px'");
    assert_ne!(browser.eval("findLayoutFaults()"), json!([]));
    browser.run("document.querySelector('.role').style.opacity = 0.5");
    assert_ne!(browser.eval("findFaintTextsInAnyTerm()"), json!([]));
}

#[test]
#[ignore = "drives a browser"]
fn nothing_overlaps_in_eventual_mode() {
    let Some((browser, _demo)) = open_page_to_measure("--eventual") else { return };
    wait_for_more_increments_on_the_page(&browser);
    check_layout(&browser);

    press_guide_button(&browser, "Cut off");
    wait_for_part(&browser, "#guide-title", "The answer is");
    check_layout(&browser);

    browser.click(".kill");
    browser.wait_for_text(".role", "killed");
    check_layout(&browser);
}

#[test]
#[ignore = "drives a browser"]
fn on_a_phone_the_result_of_an_action_comes_into_view() {
    let Some((browser, _demo)) = open_page_to_measure("") else { return };
    browser.click("#skip-introduction");
    browser.set_viewport(PHONE_WIDTH, PHONE_HEIGHT);
    wait_for_more_increments_on_the_page(&browser);

    // To press a button, the browser scrolls to it, as a viewer does.
    browser.click("#send-write");
    wait_for_part(&browser, "#replay-title", "acknowledged");
    assert_in_view(&browser, &["#sentence", "#close-replay", "#past-banner", "#nodes"]);

    browser.click("#close-replay");
    browser.run("window.scrollTo(0, 400)");
    browser.click(".node:last-child .kill");
    browser.wait_for_text(".node:last-child .role", "killed");
    assert_in_view(&browser, &["#guide-text", "#guide-action", "#nodes", "#lost"]);
}

#[test]
#[ignore = "drives a browser"]
fn on_a_phone_every_button_can_be_hit_and_the_losses_need_no_scrolling() {
    /// A small phone, without the bars of its browser.
    const SMALL_PHONE: (u32, u32) = (360, 640);

    let Some((browser, _demo)) = open_page_to_measure("") else { return };
    open_lab_and_guess(&browser, "#hang-lab", "No");
    browser.set_viewport(SMALL_PHONE.0, SMALL_PHONE.1);

    // The ticks and the summary need the most room.
    browser.run("for (const lab of LABS) { solvedLabs.add(lab); }");

    browser.assert_fits_a_finger("button");
    assert_in_view_after(&browser, "scrollTo(0, 0);", &["#lost"]);
    let is_last_tab_whole = "byId('open-summary').getBoundingClientRect().right <= innerWidth";
    assert_eq!(browser.eval(is_last_tab_whole), true);
}

fn open_page_to_measure(options: &str) -> Option<(Browser, RunningDemo)> {
    let browser = Browser::start()?;
    let demo = RunningDemo::start(options);

    let script = json!({ "source": format!("{{ {} }}", include_str!("layout.js")) });
    browser.devtools("Page.addScriptToEvaluateOnNewDocument", &script);
    load_page(&browser, &demo);

    assert_eq!(browser.eval(&format!("hasFont({FONT:?})")), true, "install fonts-dejavu-core");
    browser.run(&format!("document.body.style.fontFamily = {FONT:?}"));
    Some((browser, demo))
}

#[track_caller]
fn check_layout(browser: &Browser) {
    browser.assert_all_text_is_readable();
    let script = "render(); return findLayoutFaults();";

    browser.set_viewport(PROJECTOR_WIDTH, PROJECTOR_HEIGHT);
    assert_eq!(browser.run(script), json!([]), "on a projector");
    wait_for_next_poll(browser);

    // The introduction hides the count of lost writes until its last step.
    if browser.eval("introduction === null") == true {
        assert_in_view_after(browser, "scrollTo(0, 0); scrollToResult();", &["#nodes", "#lost"]);
    }

    check_at_every_width(browser, script);
}

fn check_that_solved_labs_leave_the_last_buttons_in_view(browser: &Browser) {
    const LAST_BUTTONS: &str = ".node:last-child .buttons";

    browser.set_viewport(PROJECTOR_WIDTH, PROJECTOR_HEIGHT);
    let solve_labs = "for (const lab of LABS) { solvedLabs.add(lab); } render(); scrollTo(0, 0);";
    assert_in_view_after(browser, solve_labs, &[LAST_BUTTONS]);

    browser.click("#open-summary");
    browser.wait_for_text("#guide-label", "Summary");
    assert_in_view_after(browser, "scrollTo(0, 0);", &[LAST_BUTTONS]);
    check_layout(browser);
}

/// Checks every step of the replay that is open, and closes it.
#[track_caller]
fn check_layout_of_replay(browser: &Browser) {
    check_at_every_width(
        browser,
        "return replay.recording.steps.flatMap((_, index) => {
            stepByHand(index);
            return findLayoutFaults();
        });",
    );
    browser.assert_all_text_is_readable();
    browser.click("#close-replay");
}

/// `script` returns the faults that it has found.
#[track_caller]
fn check_at_every_width(browser: &Browser, script: &str) {
    for width in WIDTHS {
        browser.set_viewport(width, LAPTOP_HEIGHT);
        assert_eq!(browser.run(script), json!([]), "at {width} pixels");
        wait_for_next_poll(browser);
    }
}

/// On a busy machine, a script can outlast a poll's timeout. An alert then covers the page until
/// the next poll.
fn wait_for_next_poll(browser: &Browser) {
    browser.wait_until(&format!("cluster.now_us > {}", browser.eval("cluster.now_us")));
}

#[track_caller]
fn assert_in_view(browser: &Browser, selectors: &[&str]) {
    assert_in_view_after(browser, "", selectors);
}

/// Runs `statements` and measures in one script, so that the page cannot be redrawn in between.
#[track_caller]
fn assert_in_view_after(browser: &Browser, statements: &str, selectors: &[&str]) {
    let height = browser.eval("innerHeight").as_f64().unwrap();
    let rects = browser.run(&format!(
        "{statements}
         const elements = {selectors:?}.map(selector => document.querySelector(selector));
         return elements.map(element => element.getBoundingClientRect());"
    ));

    for (index, selector) in selectors.iter().enumerate() {
        let rect = &rects[index];
        let top = rect["top"].as_f64().unwrap();
        let bottom = rect["bottom"].as_f64().unwrap();
        assert!(0.0 <= top && top < bottom && bottom <= height, "{selector}: {rect}");
    }
}
