//! The editor of a node's page beside another client, tested in a real browser. Put, Delete and
//! Undo spare a value that the user has not seen, and the form follows the other client's writes.

use serde_json::json;

use super::editor_page::EditorPage;
use crate::common::browser::Browser;
use crate::common::{RaftCluster, Server, assert_has, assert_like, start_in_memory, wait_for_text};

#[test]
#[ignore = "drives a browser"]
fn a_single_node_loses_no_write_of_another_client() {
    let Some(browser) = Browser::start() else { return };
    let server = Server::start(&[]);
    let mut page = EditorPage::with_ports(browser, server.port, server.port);

    check_every_mode(&mut page);
    check_that_a_write_just_before_the_request_survives(&mut page);
    check_that_a_busy_key_is_deleted_with_a_current_copy_or_with_consent(&mut page);
    check_that_a_resent_delete_keeps_its_copy(&mut page);
    check_that_a_delete_without_a_copy_spares_a_newer_value(&mut page);
    check_that_an_expiry_is_not_called_a_delete(&mut page);
    check_that_a_typo_in_the_key_does_not_detach_the_form(&mut page);
    check_that_a_binary_value_follows_the_key(&mut page);
    check_that_the_time_to_live_counts_down(&mut page);
}

/// The requests go through the proxy of the page's node, to a follower.
#[test]
#[ignore = "drives a browser"]
fn raft_mode_loses_no_write_of_another_client() {
    let Some(browser) = Browser::start() else { return };
    let cluster = RaftCluster::start_together(2, &["--election-timeout=2500"]);
    let mut page = EditorPage::with_ports(browser, cluster[0].port, cluster[1].port);

    check_every_mode(&mut page);
    check_that_a_write_just_before_the_request_survives(&mut page);
    check_that_a_busy_key_is_deleted_with_a_current_copy_or_with_consent(&mut page);
}

#[test]
#[ignore = "drives a browser"]
fn eventual_mode_reads_again_before_it_overwrites() {
    let Some(browser) = Browser::start() else { return };
    let nodes = start_in_memory::<2>(&[]);
    let mut page = EditorPage::with_ports(browser, nodes[0].port, nodes[1].port);

    check_every_mode(&mut page);

    // A node that cannot be read may still accept a write.
    show_old_value(&mut page);
    page.enter("value", "mine");
    page.click_and_hold("put", "GET", "fails");
    page.release();
    assert_like(page.take_questions(), "“k” could not be read (no leader)…Store it anyway?");
    page.remote.expect_value("k", "old");
    page.enter("value", "old");
}

/// The page's write would be the later one, and so would win once the link is healed.
#[test]
#[ignore = "drives a browser"]
fn no_button_silently_destroys_a_newer_value_behind_a_cut_link() {
    let Some(mut page) = EditorPage::start() else { return };
    page.reset();
    page.remote.set("k", "theirs");
    let holder = page.browser.eval("nameOf(nodes.find(node => node !== localNode))");
    let problem = format!("“k” has a newer value on {}", holder.as_str().unwrap());

    for button in ["put", "delete"] {
        page.press(button);
        assert_has(page.take_questions(), &problem);
        page.local.expect_value("k", "old");
    }

    // Undo brings back the value that the cluster would have kept.
    page.agree_to("Delete it anyway?");
    page.press("delete");
    page.press("undo");
    page.local.expect_value("k", "theirs");
    page.take_questions();

    // The other node's value is the older one now.
    page.press("delete");
    assert_eq!(page.take_questions(), "");

    page.remote.set("k", "newest");
    page.press("undo");
    assert_has(page.messages(), "Could not restore “k”: the key has a newer value on");
    page.local.check("GET k -> nil");

    page.agree_to("Overwrite it?");
    page.enter("value", "mine");
    page.press("put");
    assert_like(page.take_questions(), format!("{problem}…Overwrite it?"));
    page.local.expect_value("k", "mine");

    // The user has seen this value, so its newer version is no reason to ask.
    page.remote.set("k", "mine");
    page.press("delete");
    assert_eq!(page.take_questions(), "");
    page.local.check("GET k -> nil");
}

/// A reload would move the caret to the end of the other client's text, and `mine` would follow it.
#[test]
#[ignore = "drives a browser"]
fn a_change_of_the_key_does_not_garble_what_is_typed_next() {
    let Some(browser) = Browser::start() else { return };
    let server = Server::start(&[]);
    let mut page = EditorPage::with_ports(browser, server.port, server.port);

    // The user selects the text before the page notices the change, or while it reads the key.
    for is_reload_running in [false, true] {
        show_old_value(&mut page);
        let select_text = "byId('value').focus(); byId('value').select()";
        if is_reload_running {
            page.browser.run("holdNext('GET', 'succeeds')");
            page.remote.set("k", "theirs");
            page.browser.wait_until("window.release !== null");
            page.browser.run(select_text);
            page.release();
        } else {
            page.browser.run(select_text);
            page.remote.set("k", "theirs");
        }
        wait_for_text("The key has changed", || page.messages());

        page.browser.devtools("Input.insertText", &json!({ "text": "mine" }));
        assert_eq!(page.field("value"), "mine");
        page.press("put");
        assert_has(page.take_questions(), "Overwrite it?");

        // The form follows the key again once the user has left it unchanged.
        page.enter("value", "old");
        page.browser.run("byId('value').blur()");
        page.browser.wait_for_value("theirs");
    }
}

fn check_every_mode(page: &mut EditorPage) {
    check_that_a_write_just_before_the_click_is_asked_about(page);
    check_that_a_write_during_a_question_is_asked_about(page);
    check_that_undo_spares_a_write_during_its_question(page);
    check_that_the_users_own_writes_are_not_asked_about(page);
    check_that_an_empty_form_follows_the_key(page);
    check_that_delete_asks_once_after_a_reload(page);
    check_that_edits_keep_the_exact_deadline(page);
}

fn check_that_a_write_just_before_the_click_is_asked_about(page: &mut EditorPage) {
    for (button, question, result) in
        [("put", "Overwrite it?", "'mine'"), ("delete", "Delete it anyway?", "nil")]
    {
        show_old_value(page);
        if button == "put" {
            page.enter("value", "mine");
        }

        press_after_another_write(page, button);
        assert_eq!(page.take_questions(), format!("“k” has changed since you read it. {question}"));
        page.remote.expect_value("k", "theirs");

        page.agree_to(question);
        press_after_another_write(page, button);
        assert_eq!(page.remote.query("GET k"), result);
    }

    // Undo brings back the value that was deleted, and not the one that the form showed.
    page.press("undo");
    page.remote.expect_value("k", "theirs");

    page.enter("name", "unread");
    press_after_another_write(page, "put");
    assert_has(page.take_questions(), "“unread” has a value that you have not read.");
    page.remote.expect_value("unread", "theirs");
}

/// The user agrees to store a missing key, which is no consent to overwriting a value.
fn check_that_a_write_during_a_question_is_asked_about(page: &mut EditorPage) {
    let store_theirs = "() => sendAtOnce('PUT', urlOf(currentTarget()), 'theirs')";
    let miss_the_deadline = "() => advanceClock(2000)";

    for (during_questions, result) in [
        (String::new(), "mine"),
        (store_theirs.to_string(), "theirs"),
        (miss_the_deadline.to_string(), "mine"),
        (format!("{miss_the_deadline}, {store_theirs}"), "theirs"),
    ] {
        show_old_value(page);
        page.enter("ttl", "1000");
        page.press("put");
        page.enter("value", "mine");
        page.agree_to("Store it again?");
        page.agree_to("Store it so that it never expires?");

        page.browser.run(&format!(
            "duringQuestions = [{during_questions}];
             sendAtOnce('DELETE', urlOf(currentTarget()));
             byId('put').click();"
        ));
        page.wait_until_idle();

        page.remote.expect_value("k", result);
        let is_asked = page.take_questions().contains("“k” has a value that you have not read.");
        assert_eq!(is_asked, result == "theirs", "{during_questions}");
    }
}

/// The user agrees to restore the value without its expiry, and not to overwrite another one.
fn check_that_undo_spares_a_write_during_its_question(page: &mut EditorPage) {
    show_old_value(page);
    page.enter("ttl", "1000");
    page.press("put");
    page.press("delete");

    page.agree_to("Restore it so that it never expires?");
    page.browser.run(
        "advanceClock(2000);
         duringQuestions = [() => sendAtOnce('PUT', urlOf(currentTarget()), 'theirs')];",
    );
    page.press("undo");

    page.remote.expect_value("k", "theirs");
    assert_has(page.messages(), "Could not restore “k”: the key has a new value");
}

fn check_that_the_users_own_writes_are_not_asked_about(page: &mut EditorPage) {
    show_old_value(page);

    page.enter("value", "first");
    page.click_and_hold("put", "PUT", "succeeds");
    page.agree_to("Discard them?");
    page.click("delete");
    page.enter("value", "second");
    page.click("put");
    page.enter("value", "third");
    page.click("put");
    page.release();

    assert_eq!(page.take_questions(), "Your changes have not been stored. Discard them?");
    page.remote.expect_value("k", "third");
}

fn check_that_an_empty_form_follows_the_key(page: &mut EditorPage) {
    show_old_value(page);

    page.press("delete");
    assert_eq!(page.messages(), "Deleted.");
    page.remote.set("k", "back");
    page.browser.wait_for_value("back");
    assert_like(page.messages(), "The key has changed…4 bytes");

    page.enter("name", "late");
    page.press("get");
    assert_has(page.messages(), "no such key");
    page.remote.set("late", "here");
    page.browser.wait_for_value("here");
}

/// The form may have been reloaded an instant before the click.
fn check_that_delete_asks_once_after_a_reload(page: &mut EditorPage) {
    show_old_value(page);
    page.remote.set("k", "theirs");
    page.browser.wait_for_value("theirs");
    assert_has(page.messages(), "The key has changed");

    assert_delete_asks(page);
    page.remote.expect_value("k", "theirs");

    page.press("delete");
    assert_eq!(page.take_questions(), "");
    page.remote.check("GET k -> nil");
}

fn check_that_a_typo_in_the_key_does_not_detach_the_form(page: &mut EditorPage) {
    show_old_value(page);
    page.enter("ttl", "1000");
    page.press("put");
    let deadline = page.remote.query("PEXPIRETIME k");

    // The edit keeps the expiry, and replaces a value that the user has seen.
    page.enter("value", "mine");
    page.enter("name", "kx");
    page.enter("name", "k");
    page.press("put");
    assert_eq!(page.take_questions(), "");
    assert_eq!(page.remote.query("PEXPIRETIME k"), deadline);

    page.enter("name", "kx");
    page.remote.set("k", "theirs");
    page.enter("name", "k");
    page.browser.wait_for_value("theirs");
    assert_delete_asks(page);
}

fn check_that_a_binary_value_follows_the_key(page: &mut EditorPage) {
    page.remote.set("k", b"\xff\x01");
    page.open();
    page.load("k");

    page.remote.set("k", b"\xff\x02");

    wait_for_text("not text: ff 02", || page.messages());
    assert_delete_asks(page);
}

fn check_that_the_time_to_live_counts_down(page: &mut EditorPage) {
    page.remote.check("SET k old EX 900 -> +OK");
    page.open();
    page.load("k");

    page.browser.run("advanceClock(450); render()");

    // The test itself takes a few seconds.
    assert_like(page.messages(), "3 bytes, expires in 4… s");

    page.enter("ttl", "900");
    page.press("put");
    page.browser.run("advanceClock(450); render()");
    assert_like(page.messages(), "Stored, expires in 4… s");
}

#[track_caller]
fn assert_delete_asks(page: &EditorPage) {
    page.press("delete");
    assert_eq!(page.take_questions(), "“k” has changed since you read it. Delete it anyway?");
}

fn check_that_edits_keep_the_exact_deadline(page: &mut EditorPage) {
    show_old_value(page);
    page.enter("ttl", "1000");
    page.press("put");
    let deadline = page.remote.query("PEXPIRETIME k");

    // The first edit has the deadline from a write, and the second has it from a read.
    for value in ["first", "second"] {
        page.enter("value", value);
        page.press("put");
        page.remote.expect_value("k", value);
        assert_eq!(page.remote.query("PEXPIRETIME k"), deadline);
        page.press("get");
    }
    page.press("delete");
    page.press("undo");
    assert_eq!(page.remote.query("PEXPIRETIME k"), deadline);

    // The latest time that a node stores is more than a number in JavaScript holds exactly.
    page.remote.check(&format!("SET k old PXAT {} -> +OK", i64::MAX));
    page.press("get");
    page.enter("value", "far");
    page.press("put");
    page.remote.expect_value("k", "far");
    page.remote.check(&format!("PEXPIRETIME k -> :{}", i64::MAX));
}

/// No read can notice such a write. Only the node can, by checking a condition.
fn check_that_a_write_just_before_the_request_survives(page: &mut EditorPage) {
    for (button, failure) in [("put", "store"), ("delete", "delete"), ("undo", "restore")] {
        show_old_value(page);
        if button == "undo" {
            page.press("delete");
        }

        page.browser.run("beforeNextWrite(url => sendAtOnce('PUT', url, 'theirs'))");
        page.press(button);

        page.remote.expect_value("k", "theirs");
        assert_has(page.messages(), &format!("Could not {failure} “k”: the key has changed"));
    }
}

/// The user agrees to delete a key that has changed, and it goes on changing.
fn check_that_a_busy_key_is_deleted_with_a_current_copy_or_with_consent(page: &mut EditorPage) {
    show_old_value(page);
    delete_during_writes(page, 2);
    assert_eq!(page.take_questions(), "“k” has changed since you read it. Delete it anyway?");
    page.remote.check("GET k -> nil");
    page.press("undo");
    page.remote.expect_value("k", "write 2");

    show_old_value(page);
    delete_during_writes(page, 100);
    assert_has(page.take_questions(), "so Undo may restore an older value");
    assert_has(page.messages(), "Could not delete “k”: the key changes faster than");
    assert_eq!(page.undo_keys(), "");
    page.remote.check("EXISTS k -> :1");

    show_old_value(page);
    page.agree_to("Undo may restore an older value");
    delete_during_writes(page, 100);
    assert_eq!(page.undo_keys(), "k");
    page.remote.check("GET k -> nil");
}

/// Another client writes before the click, and before each of the page's next `count` writes.
fn delete_during_writes(page: &EditorPage, count: usize) {
    page.agree_to("Delete it anyway?");
    page.browser.run(&format!(
        "let number = 0;
         beforeNextWrite(url => sendAtOnce('PUT', url, `write ${{++number}}`), {count});"
    ));
    press_after_another_write(page, "delete");
}

/// The first attempt deletes the key, so the condition of the second one fails.
fn check_that_a_resent_delete_keeps_its_copy(page: &mut EditorPage) {
    show_old_value(page);

    page.browser.run("beforeNextWrite(url => sendAtOnce('DELETE', url))");
    page.press("delete");
    page.press("undo");

    page.remote.expect_value("k", "old");
}

/// The user agrees to lose the value in the form for good, but has not seen the one after it.
fn check_that_a_delete_without_a_copy_spares_a_newer_value(page: &mut EditorPage) {
    show_old_value(page);
    page.agree_to("Undo cannot restore it. Delete it anyway?");

    page.browser.run(
        "readKey = () => Promise.reject(new Error('no reply'));
         duringQuestions = [() => sendAtOnce('PUT', urlOf(currentTarget()), 'theirs')];",
    );
    page.press("delete");

    page.remote.expect_value("k", "theirs");
    assert_has(page.messages(), "Could not delete “k”: the key has changed");
}

fn check_that_an_expiry_is_not_called_a_delete(page: &mut EditorPage) {
    show_old_value(page);

    page.enter("ttl", "1");
    page.press("put");

    page.browser.wait_for_text("#editor-message", "The value has expired.");
    assert_eq!(page.field("value"), "");
    assert_ne!(page.browser.text("#records pre"), "deleted");
}

/// Opens a fresh page, which has read `k=old` from the remote node, and sends its writes there.
fn show_old_value(page: &mut EditorPage) {
    page.remote.set("k", "old");
    page.open();
    page.browser.run("if (nodes.length > 1) { chooseOtherNode(); }");
    page.load("k");
}

/// Another client stores `theirs`. The click follows in the same script, so no poll comes between.
fn press_after_another_write(page: &EditorPage, button: &str) {
    page.browser.run(&format!(
        "sendAtOnce('PUT', urlOf(currentTarget()), 'theirs'); byId('{button}').click()"
    ));
    page.wait_until_idle();
}
