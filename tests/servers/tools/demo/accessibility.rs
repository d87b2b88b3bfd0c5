//! The demo works without sight or colour. These checks read what the browser hands to a screen
//! reader, and the colours that it draws under a contrast theme.

use serde_json::json;

use super::page::{open_demo_page, wait_for_more_increments_on_the_page, wait_for_part};
use crate::common::browser::Browser;
use crate::common::{is_like, wait_until};

/// Starting the demo takes longer than any of the checks, so they share one.
#[test]
#[ignore = "drives a browser"]
fn the_demo_works_without_sight_or_colour() {
    let Some((browser, _demo)) = open_demo_page("") else { return };
    wait_for_more_increments_on_the_page(&browser);

    check_that_log_entries_are_read_out(&browser);
    check_that_marks_survive_forced_colours(&browser);
    browser.assert_redrawing_announces_nothing();
    check_that_a_playing_replay_is_announced(&browser);
}

fn check_that_log_entries_are_read_out(browser: &Browser) {
    wait_until("a screen reader gets an entry", || {
        let tree = browser.devtools("Accessibility.getFullAXTree", &json!({}));
        tree["nodes"].as_array().unwrap().iter().any(|node| {
            let name = node["name"]["value"].as_str().unwrap_or_default();
            node["ignored"] == false && is_like(name, "Entry …, term …, committed: … = …")
        })
    });

    // A screen reader does not look inside an image, even if the browser lists its contents.
    assert_eq!(browser.eval("document.querySelectorAll('[role=img] .entry').length"), 0);
}

fn check_that_marks_survive_forced_colours(browser: &Browser) {
    let features = json!([
        { "name": "forced-colors", "value": "active" },
        { "name": "prefers-reduced-motion", "value": "reduce" },
    ]);
    browser.devtools("Emulation.setEmulatedMedia", &json!({ "features": features }));

    for mark in [".track div", "i.acknowledged", "i.unknown", "i.refused", ".mark.vote", ".bar div"]
    {
        assert!(is_filled(browser, mark), "{mark} is invisible");
    }

    // A bar and its remainder must differ by more than their hues.
    for remainder in [".track", ".bar", ".sample.missing"] {
        assert!(!is_filled(browser, remainder), "{remainder} is not hollow");
    }

    // Otherwise the browser draws the page's background behind a label of that same colour.
    assert_eq!(browser.eval("getComputedStyle(byId('guide-action')).forcedColorAdjust"), "none");
}

fn check_that_a_playing_replay_is_announced(browser: &Browser) {
    browser.click("#send-write");
    wait_for_part(browser, "#step-number", "Replay, step");

    assert_eq!(browser.eval("byId('sentence').closest('[aria-live]').ariaLive"), "polite");
    browser.assert_redrawing_announces_nothing();
}

fn is_filled(browser: &Browser, selector: &str) -> bool {
    const TRANSPARENT: &str = "rgba(…, 0)";

    let colour = background_of(browser, selector);
    !is_like(&colour, TRANSPARENT) && colour != background_of(browser, "#cluster")
}

fn background_of(browser: &Browser, selector: &str) -> String {
    let style = format!("getComputedStyle(document.querySelector('{selector}'))");
    browser.eval(&format!("{style}.backgroundColor")).as_str().expect(selector).to_string()
}
