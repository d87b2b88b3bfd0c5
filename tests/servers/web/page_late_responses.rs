//! An action of the editor applies to the key and the node that were chosen at its click, whatever
//! the user does while a response is late.
//!
//! Each case clicks a button for the key `k`, whose value is `old`, and holds back one response.
//! Meanwhile, the user chooses another key or node, types `typed`, clicks again, or resubmits,
//! which is to type and then click. Before Put, the user has typed `new`, and before Undo, `k` has
//! been deleted.

use super::editor_page::EditorPage;
use crate::common::{assert_has, assert_like, split_args, transcript_steps};

/// The results are the value of `k` on the chosen node, the form, and the key that Undo offers.
/// After a change of node, a form without unsaved text may follow that node, so `…` is any value.
const CASES: &str = "
    # button request outcome   meanwhile -> stored form        undo
    get      GET     succeeds  key       -> old    other=safe  -
    get      GET     succeeds  node      -> old    k=…         -
    get      GET     succeeds  typing    -> old    k=old       -
    get      GET     succeeds  click     -> old    k=old       -
    get      GET     fails     key       -> old    other=safe  -
    get      GET     fails     node      -> old    k=…         -
    get      GET     fails     typing    -> old    k=          -
    get      GET     fails     click     -> old    k=old       -

    put      PUT     succeeds  key       -> new    other=safe  -
    put      PUT     succeeds  node      -> new    k=…         -
    put      PUT     succeeds  typing    -> new    k=typed     -
    put      PUT     succeeds  click     -> new    k=new       -
    put      PUT     fails     key       -> old    other=safe  -
    put      PUT     fails     node      -> old    k=new       -
    put      PUT     fails     typing    -> old    k=typed     -
    put      PUT     fails     click     -> old    k=new       -
    put      PUT     fails     resubmit  -> typed  k=typed     -

    delete   GET     succeeds  key       -> nil    other=safe  k
    delete   GET     succeeds  node      -> nil    k=…         k
    delete   GET     succeeds  typing    -> nil    k=typed     k
    delete   GET     succeeds  click     -> nil    k=          k
    delete   GET     fails     key       -> old    other=safe  -
    delete   GET     fails     node      -> old    k=…         -
    delete   GET     fails     typing    -> old    k=typed     -
    delete   GET     fails     click     -> old    k=old       -

    delete   DELETE  succeeds  key       -> nil    other=safe  k
    delete   DELETE  succeeds  node      -> nil    k=…         k
    delete   DELETE  succeeds  typing    -> nil    k=typed     k
    delete   DELETE  succeeds  click     -> nil    k=          k
    delete   DELETE  fails     key       -> old    other=safe  k
    delete   DELETE  fails     node      -> old    k=…         k
    delete   DELETE  fails     typing    -> old    k=typed     k
    delete   DELETE  fails     click     -> old    k=old       k

    undo     GET     succeeds  key       -> old    other=safe  -
    undo     GET     succeeds  node      -> old    k=…         -
    undo     GET     succeeds  typing    -> old    k=typed     -
    undo     GET     succeeds  click     -> old    k=old       -
    undo     GET     fails     key       -> nil    other=safe  k
    undo     GET     fails     node      -> nil    k=…         k
    undo     GET     fails     typing    -> nil    k=typed     k
    undo     GET     fails     click     -> nil    k=          k

    undo     PUT     succeeds  key       -> old    other=safe  -
    undo     PUT     succeeds  node      -> old    k=…         -
    undo     PUT     succeeds  typing    -> old    k=typed     -
    undo     PUT     succeeds  click     -> old    k=old       -
    undo     PUT     fails     key       -> nil    other=safe  k
    undo     PUT     fails     node      -> nil    k=…         k
    undo     PUT     fails     typing    -> nil    k=typed     k
    undo     PUT     fails     click     -> nil    k=          k
";

#[test]
#[ignore = "drives a browser"]
fn a_late_response_changes_only_what_was_chosen_at_the_click() {
    let Some(mut page) = EditorPage::start() else { return };

    for (case, expected) in transcript_steps(CASES) {
        // The output of a failed test ends with its case.
        println!("{case}");
        let [button, method, outcome, meanwhile] = split_args(case)[..] else { panic!("{case}") };
        prepare(&mut page, button);
        let remote_data = page.remote.query("MGET k other");

        page.click_and_hold(button, method, outcome);
        assert_has(page.messages(), "ing “k” …");
        act_meanwhile(&page, meanwhile, button);
        let load_count = page.browser.eval("startedLoadCount");
        page.release();

        assert_like(describe_result(&mut page), split_args(expected).join(" "));
        page.local.expect_value("other", "safe");
        assert_eq!(page.remote.query("MGET k other"), remote_data);

        let messages = page.messages();
        let has_write_failed = outcome == "fails" && button != "get";
        let failure =
            if method == "DELETE" { "“k” may have failed" } else { "“k”: no leader" };
        assert_eq!(messages.contains(failure), has_write_failed, "{messages}");
        let was_repeated = meanwhile == "resubmit";
        assert_eq!(messages.contains("A later attempt succeeded"), was_repeated, "{messages}");
        if meanwhile == "typing" && button != "get" {
            assert_eq!(page.browser.eval("isDirty()"), true, "the typed text counts as unsaved");
        }
        if meanwhile == "key" {
            // The page would take a wrong value for another client's write, and soon reload it.
            assert_eq!(page.browser.eval("startedLoadCount"), load_count, "the form is left alone");
        }
    }
}

/// A write waits for the earlier writes of its key. If every click on a node that hangs were sent,
/// each would delay a write to a healthy node by one more timeout.
#[test]
#[ignore = "drives a browser"]
fn a_put_is_ignored_only_if_it_repeats_the_last_waiting_write() {
    // While a Put of `A` with the loaded seconds is waiting, the user takes these steps.
    const STEPS_AND_SENT_VALUES: &str = "
        put put put                             -> A
        value=B value=A put                     -> A
        value=B put put value=A put put         -> A B A
        node put put                            -> A A
        ttl=50 put put ttl=60 put               -> A A A
        retype-ttl put retype-ttl put           -> A A
        ttl=50 put name=k2 name=k put           -> A A
        delete put                              -> A A
    ";
    let Some(mut page) = EditorPage::start() else { return };

    for (steps, sent_values) in transcript_steps(STEPS_AND_SENT_VALUES) {
        page.reset();
        page.agree_to("Discard them?");
        page.agree_to("Overwrite it");
        page.local.check("SET k old EX 1000 -> +OK");
        page.press("get");
        page.enter("value", "A");

        page.click_and_hold("put", "PUT", "succeeds");
        for step in split_args(steps) {
            take_step(&page, step);
        }
        page.release();

        assert_eq!(page.sent_values(), sent_values, "{steps}");
        assert_eq!(page.browser.eval("isDirty()"), false, "the form counts as stored: {steps}");
    }
}

/// A step is the id of a button, `FIELD=TEXT`, `node` or `retype-ttl`.
fn take_step(page: &EditorPage, step: &str) {
    if let Some((field, text)) = step.split_once('=') {
        page.enter(field, text);
    } else if step == "retype-ttl" {
        page.enter("ttl", &page.field("ttl"));
    } else if step == "node" {
        page.browser.run("chooseOtherNode()");
    } else {
        page.click(step);
    }
}

fn prepare(page: &mut EditorPage, button: &str) {
    page.reset();
    page.agree_to("Discard them?");

    if button == "put" {
        page.enter("value", "new");
    } else if button == "undo" {
        page.press("delete");
        page.remote.check("DEL k -> :1");
    }
}

fn act_meanwhile(page: &EditorPage, action: &str, button: &str) {
    match action {
        "key" => {
            page.choose("other");
            page.browser.wait_for_value("safe");
        }
        "node" => {
            page.browser.run("chooseOtherNode()");
        }
        "typing" => page.enter("value", "typed"),
        "click" => page.click(button),
        "resubmit" => {
            page.enter("value", "typed");
            page.click(button);
        }
        _ => panic!("unknown action: {action}"),
    }
}

fn describe_result(page: &mut EditorPage) -> String {
    let stored = page.local.query("GET k").replace('\'', "");
    let undo_keys = page.undo_keys();
    let undo = if undo_keys.is_empty() { "-" } else { &undo_keys };
    format!("{stored} {}={} {undo}", page.field("name"), page.field("value"))
}
