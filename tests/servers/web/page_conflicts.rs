//! A node's page on one side of a cut link, tested in a real browser. Whatever the page does, it
//! destroys no write that it has shown, or could have read, unless it asks first or can undo that.

use super::editor_page::EditorPage;
use crate::common::browser::Browser;
use crate::common::{FAULT_INJECTION, assert_has, assert_like, start_in_memory, wait_until};

/// Expressions for the page's models of the two nodes.
const LOCAL: &str = "localNode";
const REMOTE: &str = "nodes.find(node => node !== localNode)";

#[test]
#[ignore = "drives a browser"]
fn a_write_during_a_question_is_asked_about_or_can_be_restored() {
    let Some(mut page) = EditorPage::start() else { return };

    // `second` causes Delete's question, and `third` arrives while that is open.
    for (second_at, third_at) in [(REMOTE, LOCAL), (LOCAL, REMOTE), (REMOTE, REMOTE)] {
        page.reset();
        page.agree_to("Delete it anyway?");
        store_during_next_question(&page, third_at, "third");
        page.browser.run(&format!("{}; byId('delete').click()", store(second_at, "second")));
        page.wait_until_idle();
        page.local.check("GET k -> nil");

        page.press("undo");
        page.local.expect_value("k", "third");
    }

    // The user agrees to lose `old` for good, because it cannot be read.
    page.reset();
    page.agree_to("Undo cannot restore it");
    store_during_next_question(&page, LOCAL, "theirs");
    page.click_and_hold("delete", "GET", "fails");
    page.release();
    assert_has(page.take_questions(), "differs from what you read");
    page.local.expect_value("k", "theirs");

    // The user agrees to store a deleted key again, but not to overwrite a value.
    for (deleted_at, theirs_at) in [(REMOTE, LOCAL), (LOCAL, REMOTE)] {
        page.reset();
        page.enter("value", "mine");
        page.agree_to("Store it again?");
        store_during_next_question(&page, theirs_at, "theirs");
        page.browser.run(&format!(
            "sendAtOnce('DELETE', {deleted_at}.proxyPath + '/keys/k'); byId('put').click()"
        ));
        page.wait_until_idle();

        assert_like(page.take_questions(), "…Store it again?…Overwrite it?");
        assert_eq!(page.sent_values(), "");
    }
}

#[test]
#[ignore = "drives a browser"]
fn a_write_that_the_page_has_shown_is_asked_about_although_its_node_hangs() {
    let Some(mut page) = EditorPage::start() else { return };

    // The page notices only after a timeout that a node hangs. Until then, its status looks fine.
    for failing_paths in [r"/^\/nodes\/\w+\/(records|previews|keys)/", r"/^\/nodes\//"] {
        page.reset();
        page.remote.set("k", "theirs");
        wait_until_shown(&page, "theirs");
        fail_requests(&page, failing_paths);

        for button in ["put", "delete"] {
            page.press(button);
            assert_has(page.take_questions(), "“k” has a newer value on");
            page.local.expect_value("k", "old");
        }
    }

    // The editor's own node may be the slow one.
    page.reset();
    page.remote.set("k", "theirs");
    fail_requests(&page, r"/^\/records/");
    page.press("put");
    assert_has(page.take_questions(), "“k” has a newer value on");

    check_that_a_value_in_the_table_counts_too(&mut page);
    check_that_a_silent_node_causes_no_other_question(&mut page);
}

/// The page's first look at the other node finds nothing, and its own node is then slow to reply.
#[test]
#[ignore = "drives a browser"]
fn a_write_that_the_page_shows_while_a_button_waits_is_asked_about() {
    let Some(mut page) = EditorPage::start() else { return };

    for button in ["put", "delete"] {
        for node in [REMOTE, LOCAL] {
            page.reset();
            page.click_and_hold(button, "GET", "succeeds");
            store_and_release(&page, node, "precious");

            assert_has(page.take_questions(), "“k” has a newer value on");
            page.local.expect_value("k", if node == LOCAL { "precious" } else { "old" });
        }
    }

    // After a yes, Delete asks no more, so its copy must be of the last value.
    page.reset();
    page.remote.set("k", "theirs");
    page.agree_to("Delete it anyway?");
    page.click_and_hold("delete", "GET", "succeeds");
    store_and_release(&page, REMOTE, "precious");
    page.press("undo");
    page.local.expect_value("k", "precious");

    page.press("delete");
    page.click_and_hold("undo", "GET", "succeeds");
    store_and_release(&page, LOCAL, "newest");
    page.local.expect_value("k", "newest");
}

/// Stores `value` under `k` on `node`, and ends the page's wait once it shows that value.
fn store_and_release(page: &EditorPage, node: &str, value: &str) {
    page.browser.run(&format!("{}; pollAllNodesNow()", store(node, value)));
    page.browser.wait_until(&format!("byId('records').textContent.includes('{value}')"));
    page.release();
}

/// The key is opened only when its other node no longer replies.
fn check_that_a_value_in_the_table_counts_too(page: &mut EditorPage) {
    page.reset();
    page.remote.set("other", "theirs");
    page.browser.wait_until("byId('keys').textContent.includes('theirs')");
    fail_requests(page, r"/^\/nodes\//");

    page.load("other");
    page.press("put");

    assert_has(page.take_questions(), "“other” has a newer value on");
}

fn check_that_a_silent_node_causes_no_other_question(page: &mut EditorPage) {
    page.reset();
    fail_requests(page, r"/^\/nodes\//");
    page.remote.set("far", "never shown");

    for key in ["k", "far"] {
        page.enter("name", key);
        for button in ["put", "delete", "undo"] {
            page.press(button);
        }
        page.local.expect_value(key, "old");
    }
    assert_eq!(page.take_questions(), "");
}

#[test]
#[ignore = "drives a browser"]
fn put_asks_before_it_undoes_a_newer_delete() {
    let Some(mut page) = EditorPage::start() else { return };
    page.reset();
    page.remote.check("DEL k -> :1");
    page.enter("value", "mine");

    page.press("put");
    assert_like(page.take_questions(), "“k” has been deleted or has expired on …Store it again?");
    page.local.expect_value("k", "old");

    wait_until_shown(&page, "deleted or expired");
    fail_requests(&page, r"/^\/nodes\//");
    page.agree_to("Store it again?");
    page.press("put");
    assert_eq!(page.take_questions().matches("Store it again?").count(), 1);
    page.local.expect_value("k", "mine");

    // A user who has seen that the key is missing undoes no delete by surprise.
    page.reset();
    page.press("delete");
    page.remote.check("DEL k -> :1");
    page.press("put");
    assert_eq!(page.take_questions(), "");
}

#[test]
#[ignore = "drives a browser"]
fn an_experiment_asks_before_it_heals_the_users_own_cut() {
    let Some(browser) = Browser::start() else { return };
    let nodes = start_in_memory::<2>(&[FAULT_INJECTION]);
    let mut page = EditorPage::with_ports(browser, nodes[0].port, nodes[1].port);
    page.reset();
    page.browser.wait_for_text("#conflict-experiment", "Conflict experiment");
    page.browser.run("return setLinks(linksOf(localNode), 'cut')");
    page.browser.wait_for_text("#state", "links cut");
    page.local.set("k", "red");
    page.remote.set("k", "blue");

    page.click("conflict-experiment");
    assert_has(page.take_questions(), "only the last write will survive");
    assert_eq!(page.browser.eval("byId('experiment').hidden"), true);
    page.local.expect_value("k", "red");

    page.agree_to("healing all cut links");
    page.click("conflict-experiment");
    wait_until("the link works", || page.local.query("GET k") == "'blue'");
}

/// Returns a statement with which another client stores `value` under `k` on `node`.
fn store(node: &str, value: &str) -> String {
    format!("sendAtOnce('PUT', {node}.proxyPath + '/keys/k', '{value}')")
}

fn store_during_next_question(page: &EditorPage, node: &str, value: &str) {
    page.browser.run(&format!("duringQuestions = [() => {}]", store(node, value)));
}

/// Waits until "Stored versions" and the table show `text`. No older reply is on its way then.
fn wait_until_shown(page: &EditorPage, text: &str) {
    page.browser.wait_until(&format!(
        "['records', 'keys'].every(id => byId(id).textContent.includes('{text}'))"
    ));
}

/// Fails the requests whose path matches `pattern`, and waits until a poll has met that failure.
fn fail_requests(page: &EditorPage, pattern: &str) {
    page.browser.run(&format!("failRequests({pattern}); pollAllNodesNow()"));
    page.browser.wait_until("nodes.some(node => isUnreachable(node) || node.record === undefined)");
}
