//! A node's page shows keys and values as they are stored, tested in a real browser. Neither the
//! end of a preview, a narrow cell nor a translator changes what they seem to be.

use serde_json::json;

use crate::common::browser::Browser;
use crate::common::{assert_has, start_and_connect, wait_for_text};

/// How much of a value the table shows.
const PREVIEW_BYTES: usize = 64;

/// An escape at the end would say that the value has a stray character there. Characters that are
/// stray wherever the value ends must still be shown.
#[test]
#[ignore = "drives a browser"]
fn a_preview_neither_adds_nor_hides_an_escape_where_it_is_cut() {
    let Some(browser) = Browser::start() else { return };
    let (server, mut connection) = start_and_connect(&[]);

    // Each case has the end of the preview, the rest of the value, and how that end is shown.
    let cases = [
        ("two ", "words", "two …"),
        ("two   ", "words", "two …"),
        ("👩\u{200d}", "🔬", "👩 …"),
        ("می\u{200c}", "خواهم", "می …"),
        ("❤\u{fe0f}\u{200d}", "🔥", "❤\u{fe0f} …"),
        ("line\n  ", "indented", r"line\n   …"),
        ("stray\u{200b}", "more", r"stray\xe2\x80\x8b …"),
        ("stray\u{200d}\u{200d}", "more", r"stray\xe2\x80\x8d\xe2\x80\x8d …"),
        ("stray ", "", r"stray\x20"),
        ("stray\u{200d}", "", r"stray\xe2\x80\x8d"),
    ];
    for (index, (end, rest, _)) in cases.iter().enumerate() {
        let padding = "x".repeat(PREVIEW_BYTES - end.len());
        connection.set(format!("key{index}"), format!("{padding}{end}{rest}"));
    }
    connection.set("blank", format!("{}hello", " ".repeat(PREVIEW_BYTES)));
    browser.open(server.port);
    browser.set_viewport(1366, 768);

    let only_spaces = format!(r"\x20{}…", " ".repeat(PREVIEW_BYTES));
    assert_eq!(wait_for_text("…", || browser.text("#keys [data-key=blank] code")), only_spaces);

    for (index, (_, _, shown)) in cases.iter().enumerate() {
        // The page reads only the rows that are in view.
        let row = format!("#keys [data-key=key{index}]");
        browser.run(&format!("document.querySelector('{row}').scrollIntoView()"));

        let preview = wait_for_text("xxx", || browser.text(&format!("{row} code")));
        assert_eq!(preview.trim_start_matches('x'), *shown);
    }
}

#[test]
#[ignore = "drives a browser"]
fn a_narrow_cell_shows_the_start_of_a_value_in_either_direction() {
    /// Tells for each cell whether its first letter is visible, and whether its text is too long.
    const FIRST_LETTERS: &str = "
        return [...document.querySelectorAll('#keys code')].map(code => {
          const range = new Range();
          range.setStart(code.firstChild, 0);
          range.setEnd(code.firstChild, 1);
          const letter = range.getBoundingClientRect();
          const box = code.getBoundingClientRect();
          const isVisible = letter.left >= box.left - 1 && letter.right <= box.right + 1;
          return { isVisible, overflows: code.scrollWidth > code.clientWidth };
        });";

    let Some(browser) = Browser::start() else { return };
    let (server, mut connection) = start_and_connect(&[]);
    for (key, word) in [("arabic", "مرحبا 1 2 "), ("english", "hello "), ("hebrew", "שלום 1 2 ")]
    {
        connection.set(key, word.repeat(20));
    }

    browser.open(server.port);
    browser.set_viewport(320, 844);
    browser.wait_until("document.querySelectorAll('#keys code').length === 3");

    let expected = json!({ "isVisible": true, "overflows": true });
    assert_eq!(browser.run(FIRST_LETTERS), json!([expected, expected, expected]));
}

/// A browser takes a text's direction from its first letter, wherever that is.
#[test]
#[ignore = "drives a browser"]
fn a_right_to_left_word_reverses_neither_a_list_nor_an_escape() {
    /// Defines a function that tells whether `pair` is drawn from left to right in an element.
    const IS_IN_ORDER: &str = "
        window.isInOrder = (selector, pair) => {
          const element = document.querySelector(selector);
          const texts = [element, ...element.children].flatMap(parent => [...parent.childNodes]);
          const text = texts.find(child => child.data?.includes(pair));
          const [first, second] = [0, 1].map(offset => {
            const range = new Range();
            range.setStart(text, text.data.indexOf(pair) + offset);
            range.setEnd(text, range.startOffset + 1);
            return range.getBoundingClientRect().left;
          });
          return first < second;
        };";

    let Some(browser) = Browser::start() else { return };
    let (server, mut connection) = start_and_connect(&[]);
    browser.open(server.port);
    browser.set_viewport(1366, 768);
    browser.run(IS_IN_ORDER);

    // Each case has a text that is both the key and the value, and two characters of its display.
    for (text, pair) in [("[1,2,\"שלום\"]", "[1"), ("שלום\rעולם", r"\r")] {
        connection.set(text, text);
        browser.select_first_key(&text.replace('\r', r"\r"));

        for selector in ["#keys button span", "#keys code", "#records pre"] {
            wait_for_text(pair, || browser.text(selector));
            let is_in_order = browser.eval(&format!("isInOrder({selector:?}, {pair:?})"));
            assert_eq!(is_in_order, true, "{text:?} in {selector}");
        }
        assert_eq!(browser.eval("document.querySelector('#editor :dir(rtl)')"), json!(null));

        connection.check("FLUSHALL -> +OK");
    }
}

/// A key that is listed as "couleur" could not be read by that name. No translator runs here: the
/// browser tells which texts it would offer to one.
#[test]
#[ignore = "drives a browser"]
fn keys_values_and_commands_are_not_offered_for_translation() {
    let Some(browser) = Browser::start() else { return };
    let (server, mut connection) = start_and_connect(&[]);

    // The space makes the editor name the key in a notice too.
    connection.set("colour ", "sunflower");
    browser.open(server.port);
    browser.select_first_key(r"colour\x20");
    browser.wait_for_text("#keys code", "sunflower");
    browser.wait_for_text("#records pre", "sunflower");
    browser.wait_for_value("sunflower");
    assert_eq!(translatable_texts(&browser, "colour|sunflower|run_"), "");

    browser.press("#delete", "Deleted.");
    browser.wait_until("byId('undo').checkVisibility()");
    assert_eq!(translatable_texts(&browser, "colour|sunflower|run_"), "");

    assert_has(translatable_texts(&browser, "Seconds"), "Seconds to live");
}

/// Returns the texts and tooltips that match the regular expression, and may be translated.
fn translatable_texts(browser: &Browser, pattern: &str) -> String {
    let texts = browser.run(&format!(
        "const texts = [];
         for (const element of document.querySelectorAll('main *')) {{
           if (element.translate) {{
             const ownTexts = [...element.childNodes].filter(child => child instanceof Text);
             texts.push(element.title, ...ownTexts.map(text => text.data));
           }}
         }}
         return texts.filter(text => /{pattern}/.test(text)).join();"
    ));
    texts.as_str().unwrap().to_string()
}
