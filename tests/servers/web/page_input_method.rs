//! An input method composes a Japanese, Chinese or Korean word from several key presses. Enter
//! accepts that word, so a node's page must not act on that key meanwhile.

use serde_json::json;

use crate::common::Server;
use crate::common::browser::Browser;

/// The key code with which a browser reports a key that an input method has handled.
const INPUT_METHOD_CODE: u32 = 229;

/// A key, in the terms of Chromium's DevTools protocol.
#[derive(Clone, Copy)]
struct Key {
    name: &'static str,
    code: u32,
    /// What the key types. Enter submits a form only if it has its text.
    text: &'static str,
    modifiers: u32,
}

const ENTER: Key = Key { name: "Enter", code: 13, text: "\r", modifiers: 0 };
const CTRL_ENTER: Key = Key { text: "", modifiers: 2, ..ENTER };

#[test]
#[ignore = "drives a browser"]
fn enter_leaves_the_key_field_unless_it_ends_a_word() {
    let Some((browser, _server)) = open_editor_with_text() else { return };
    browser.click("#name");

    assert_acts_only_outside_a_word(&browser, ENTER, "document.activeElement !== byId('name')");
    assert_eq!(browser.eval("wasSubmitted"), false, "Enter must never overwrite the key");
}

#[test]
#[ignore = "drives a browser"]
fn ctrl_enter_stores_the_value_unless_it_ends_a_word() {
    let Some((browser, _server)) = open_editor_with_text() else { return };
    browser.click("#value");

    assert_acts_only_outside_a_word(&browser, CTRL_ENTER, "wasSubmitted");
}

/// Types a key and a value into the editor. The page then notes a Put in `wasSubmitted`.
fn open_editor_with_text() -> Option<(Browser, Server)> {
    let browser = Browser::start()?;
    let server = Server::start(&[]);
    browser.open(server.port);
    browser.wait_for_text("#state", "ready");

    browser.type_into("#name", "name");
    browser.type_into("#value", "Dylan");
    browser.run(
        "window.wasSubmitted = false;
         byId('editor').addEventListener('submit', () => { wasSubmitted = true; });",
    );
    Some((browser, server))
}

/// Presses `key` in the focused field: twice for an input method, and then as an ordinary key.
/// Asserts that only the last press makes the JavaScript expression `has_acted` true.
#[track_caller]
fn assert_acts_only_outside_a_word(browser: &Browser, key: Key, has_acted: &str) {
    // The standard marks a key with `isComposing`, whatever its code is.
    start_word(browser);
    press(browser, key);
    assert_eq!(browser.eval(has_acted), false, "during a word");

    // Safari ends the word first, and then marks the key only with its code.
    start_word(browser);
    browser.devtools("Input.insertText", &json!({ "text": "名" }));
    press(browser, Key { code: INPUT_METHOD_CODE, text: "", ..key });
    assert_eq!(browser.eval(has_acted), false, "at the end of a word in Safari");

    press(browser, key);
    assert_eq!(browser.eval(has_acted), true, "after the word");
}

fn start_word(browser: &Browser) {
    let composition = json!({ "text": "な", "selectionStart": 1, "selectionEnd": 1 });
    browser.devtools("Input.imeSetComposition", &composition);
}

fn press(browser: &Browser, key: Key) {
    let event = json!({
        "type": "keyDown",
        "key": key.name,
        "windowsVirtualKeyCode": key.code,
        "text": key.text,
        "modifiers": key.modifiers,
    });
    browser.devtools("Input.dispatchKeyEvent", &event);
}
