//! What a node's page says while its node cannot serve it, tested in a real browser. An alert is in
//! nobody's way, names the real cause, and ends with that cause.

use serde_json::json;

use crate::common::browser::Browser;
use crate::common::{Node, assert_has, assert_lacks_message, free_port, wait_for_text};

/// The advice of a node that waits for a seed. Once the seed runs, following it would remove a
/// healthy member.
const FORGET_ADVICE: &str = "PEER FORGET";

/// A script that lists the controls which an alert overlaps, at the top and the end of the page.
const COVERED_CONTROLS: &str = "
    return [0, document.documentElement.scrollHeight].flatMap(top => {
      scrollTo(0, top);
      const alerts = byId('alerts').getBoundingClientRect();
      return [...document.querySelectorAll('button, input, textarea, select, summary')]
        .filter(control => {
          const box = control.getBoundingClientRect();
          const sharesColumns = box.left < alerts.right && alerts.left < box.right;
          return sharesColumns && box.top < alerts.bottom && alerts.top < box.bottom;
        })
        .map(control => control.id || control.textContent);
    });";

/// A script that tells whether the pointer reaches the alert's text, as it must to select it.
const IS_SELECTABLE: &str = "
    const alert = byId('alerts').firstChild;
    alert.scrollIntoView();
    const { x, y, width, height } = alert.getBoundingClientRect();
    const isHit = document.elementFromPoint(x + width / 2, y + height / 2) === alert;
    return isHit && getComputedStyle(alert).userSelect !== 'none';";

#[test]
#[ignore = "drives a browser"]
fn a_node_that_is_not_ready_does_not_claim_that_there_are_no_keys() {
    let Some(browser) = Browser::start() else { return };
    let node = Node::memory().peer(free_port()).start();

    browser.open(node.port);
    browser.wait_for_text("#state", "not ready");
    browser.wait_until("keyList.prefix !== null");

    assert_eq!(browser.run("render(); return byId('no-keys').checkVisibility()"), false);
}

/// The errors need the same node that is not ready, so both checks share a test.
#[test]
#[ignore = "drives a browser"]
fn a_node_that_is_not_ready_hides_no_control_and_leaves_no_advice_behind() {
    let Some(browser) = Browser::start() else { return };
    let seed_port = free_port();
    let node = Node::memory().peer(seed_port).start();
    node.connect().set("name", "Dylan");
    browser.open(node.port);
    browser.select_first_key("name");

    let alert = wait_for_text(FORGET_ADVICE, || browser.text("#alerts"));
    assert_has(alert, &format!("./run_client.sh localhost {}", node.port));
    for width in [320, 390, 1366] {
        browser.set_viewport(width, 768);
        assert_eq!(browser.run(COVERED_CONTROLS), json!([]), "at {width} pixels");
        assert_eq!(browser.run(IS_SELECTABLE), true, "at {width} pixels");
    }

    // The seed may have this key, so the node refuses both the read before Put, and Get.
    browser.run("window.confirm = () => false");
    browser.type_into("#name", "missing");
    browser.click("#put");
    wait_for_text("Could not store", || browser.text("#editor-message"));
    browser.click("#get");
    wait_for_text("could not be read", || browser.text("#read-only-notice"));
    assert_has(browser.text("#editor-message"), FORGET_ADVICE);

    let _seed = Node::memory().on_port(seed_port).start();

    let messages = wait_for_text("no such key", || browser.text("#editor-message"));
    assert_has(&messages, "Could not store “missing”");
    assert_lacks_message(messages, "src/full", FORGET_ADVICE);
    browser.type_into("#value", "found");
    browser.press("#put", "Stored.");

    check_that_no_option_is_cut_off(&browser);
}

/// Only a cluster has both options. A field does not report that its text is cut off, so this
/// compares its width with the width that the text needs.
fn check_that_no_option_is_cut_off(browser: &Browser) {
    const CUT_OFF: &str = "
        const { style } = byId('node-select');
        const available = byId('node-select').offsetWidth;
        style.width = 'max-content';
        const isNodeCut = byId('node-select').offsetWidth > available;
        style.width = '';

        const ttl = byId('ttl');
        ttl.value = ttl.placeholder;
        const isTtlCut = ttl.scrollWidth > ttl.clientWidth;
        ttl.value = '';
        return { isNodeCut, isTtlCut };";

    for width in [320, 390] {
        browser.set_viewport(width, 768);
        let expected = json!({ "isNodeCut": false, "isTtlCut": false });
        assert_eq!(browser.run(CUT_OFF), expected, "at {width} pixels");
    }
}

#[test]
#[ignore = "drives a browser"]
fn the_page_asks_to_log_in_again_after_a_change_of_password_but_not_after_a_pause() {
    let Some(browser) = Browser::start() else { return };
    let mut node = Node::memory().env("KVSTORE_PASSWORD", "old").start();
    let port = node.port;
    browser.open_at(&format!("http://default:old@127.0.0.1:{port}/"));
    browser.wait_for_text("#state", "ready");

    // The node resumes while the page is finding out why its poll has timed out.
    browser.run(
        "window.states = [];
         new MutationObserver(() => states.push(byId('state').textContent))
           .observe(byId('state'), { childList: true });",
    );
    node.set_paused(true);
    browser.wait_until("localNode.error === 'timed out'");
    node.set_paused(false);
    browser.wait_until("localNode.error === ''");
    assert_eq!(browser.eval("states.includes('logged out')"), false);

    node.kill();
    let _restarted = Node::memory().on_port(port).env("KVSTORE_PASSWORD", "new").start();

    browser.wait_for_text("#state", "logged out");
    assert_has(browser.text("#alerts"), "log in again");
    assert!(!browser.text("#data").contains("unreachable"));

    browser.open_at(&format!("http://default:new@127.0.0.1:{port}/"));
    browser.wait_for_text("#state", "ready");
}
