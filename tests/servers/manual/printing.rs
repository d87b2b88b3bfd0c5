//! A printed page of the book is whole, and the rules for paper leave a phone's screen alone.

use serde_json::json;

use crate::common::browser::Browser;
use crate::common::{repository, skip};

/// A window of this width opens the sidebar.
const WINDOW_WIDTH: u32 = 1366;

/// A4 with margins of a centimetre.
const PAPER_WIDTH: u32 = 718;

const PHONE_WIDTH: u32 = 390;
const HEIGHT: u32 = 900;

/// Between them, these have folded answers, long lines of output, and the widest table.
const PAGES: [&str; 3] = ["chapters/03_first_store", "manual/http", "glossary"];

/// Returns the start of each text that is folded, beyond the edge, or in a box that scrolls.
const FIND_MISSING_TEXT: &str = "
    const blocks = document.querySelectorAll('main :is(p, pre > code, samp, .table-wrapper)');
    const missing = [...blocks].filter(block => !block.checkVisibility()
        || block.getBoundingClientRect().right > innerWidth
        || block.scrollWidth > block.clientWidth + 1);
    return missing.map(block => block.textContent.slice(0, 40));";

#[test]
#[ignore = "drives a browser, and needs the output of src/book/build.sh"]
fn a_printed_page_is_whole_and_a_drawing_keeps_its_shape_on_a_phone() {
    let book = repository().join("target/book/html/src/book");
    if !book.exists() {
        skip("the book is not built; run src/book/build.sh");
        return;
    }
    let Some(browser) = Browser::start() else { return };

    for page in PAGES {
        emulate(&browser, "screen", WINDOW_WIDTH);
        browser.open_at(&format!("file://{}/{page}.html", book.display()));
        let has_sidebar = "document.querySelector('.sidebar').checkVisibility()";
        assert_eq!(browser.eval(has_sidebar), true, "{page}");

        emulate(&browser, "print", PAPER_WIDTH);
        assert_eq!(browser.eval(has_sidebar), false, "{page}");
        assert_eq!(browser.run(FIND_MISSING_TEXT), json!([]), "{page}");

        emulate(&browser, "screen", PHONE_WIDTH);
        let keeps_shape = "[...document.querySelectorAll('samp')]
            .every(drawing => getComputedStyle(drawing).whiteSpace === 'pre')";
        assert_eq!(browser.eval(keeps_shape), true, "{page}");
    }
}

fn emulate(browser: &Browser, media: &str, width: u32) {
    browser.devtools("Emulation.setEmulatedMedia", &json!({ "media": media }));
    browser.set_viewport(width, HEIGHT);
}
