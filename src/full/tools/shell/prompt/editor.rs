//! The editing logic: what each key does to the line.
//!
//! The editor does no I/O. It receives a [`KeyPress`], changes its state, and returns an
//! [`EditorAction`] for anything that involves the outside world. So a test is just a string of
//! keys and the line that they should produce.

use super::completion::{Completion, complete};
use super::history::LineHistory;
use super::keys::{KeyPress, Motion};
use super::line::{Glyph, LineBuffer};

/// The longest text that can be searched for. It is shown in the prompt, which has to stay short.
const QUERY_BYTES_MAX: usize = 64;

/// What the caller has to do after a key press.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum EditorAction {
    /// Nothing, apart from showing the new state.
    Continue,
    /// Execute this line.
    Submit(Vec<u8>),
    /// Leave this line on the screen without executing it.
    Cancel(Vec<u8>),
    /// Report that the line was discarded, because it exceeded the limit.
    RejectTooLong,
    ListCandidates(Vec<&'static str>),
    ClearScreen,
    Suspend,
    Exit,
}

/// A search of the history, which is in progress after Ctrl-R.
#[derive(Debug, Default)]
struct HistorySearch {
    query: Vec<u8>,
    has_failed: bool,
    /// The editor's `line` and `recalled` from before the search, in case it is cancelled.
    previous_line: LineBuffer,
    previous_recalled: Option<usize>,
}

/// The state of the line editor.
#[derive(Debug)]
pub(super) struct Editor {
    pub(super) history: LineHistory,
    line: LineBuffer,
    line_bytes_max: usize,
    /// Whether text was dropped because the line was full. What remains must not be executed.
    has_overflowed: bool,
    /// The index of the history entry that is shown, or `None` for a new line.
    recalled: Option<usize>,
    /// The new line, while a history entry is shown in its place.
    draft: LineBuffer,
    /// The text that was cut last.
    clipboard: Vec<u8>,
    search: Option<HistorySearch>,
}

impl Editor {
    pub(super) fn new(history: LineHistory, line_bytes_max: usize) -> Editor {
        Editor {
            history,
            line: LineBuffer::default(),
            line_bytes_max,
            has_overflowed: false,
            recalled: None,
            draft: LineBuffer::default(),
            clipboard: Vec::new(),
            search: None,
        }
    }

    pub(super) fn line(&self) -> &LineBuffer {
        &self.line
    }

    /// Returns the text that replaces the prompt during a search of the history.
    pub(super) fn search_prompt(&self) -> Option<String> {
        let search = self.search.as_ref()?;
        let label = if search.has_failed { "no match" } else { "search" };
        Some(format!("({label}: {}) ", String::from_utf8_lossy(&search.query)))
    }

    pub(super) fn handle_key(&mut self, key: KeyPress) -> EditorAction {
        // A key that has no meaning in a search ends it, and applies to the line that was found.
        if let Some(search) = self.search.take()
            && self.continue_search(search, &key)
        {
            return EditorAction::Continue;
        }

        let is_empty = self.line.text().is_empty() && !self.has_overflowed;
        match key {
            KeyPress::Text(text) => self.insert(&text),
            KeyPress::Move(motion) => self.line.move_cursor(motion),
            KeyPress::Delete(motion) => {
                self.line.remove(motion);
            }
            KeyPress::Cut(motion) => self.cut(motion),
            KeyPress::Yank => self.insert(&self.clipboard.clone()),
            KeyPress::Up => self.recall_older(),
            KeyPress::Down => self.recall_newer(),
            KeyPress::Search => self.begin_search(),
            KeyPress::CancelSearch => {}
            KeyPress::Interrupt | KeyPress::DeleteOrExit if is_empty => return EditorAction::Exit,
            KeyPress::DeleteOrExit => {
                self.line.remove(Motion::Right);
            }
            KeyPress::Interrupt => return EditorAction::Cancel(self.finish_line()),
            KeyPress::Enter if self.has_overflowed => {
                self.finish_line();
                return EditorAction::RejectTooLong;
            }
            KeyPress::Enter => return EditorAction::Submit(self.finish_line()),
            KeyPress::Tab => return self.complete_word(),
            KeyPress::ClearScreen => return EditorAction::ClearScreen,
            KeyPress::Suspend => return EditorAction::Suspend,
        }
        EditorAction::Continue
    }

    fn insert(&mut self, text: &[u8]) {
        if self.line.text().len() + text.len() > self.line_bytes_max {
            self.has_overflowed = true;
        } else {
            self.line.insert(text);
        }
    }

    fn cut(&mut self, motion: Motion) {
        let text = self.line.remove(motion);
        if !text.is_empty() {
            self.clipboard = text;
        }
    }

    /// Returns the text of the line, and starts a new one.
    fn finish_line(&mut self) -> Vec<u8> {
        self.has_overflowed = false;
        self.recalled = None;
        self.draft = LineBuffer::default();
        std::mem::take(&mut self.line).text().to_vec()
    }

    fn complete_word(&mut self) -> EditorAction {
        match complete(&self.line) {
            Completion::Nothing => {}
            Completion::Insert(text) => self.insert(text.as_bytes()),
            Completion::Ambiguous(candidates) => return EditorAction::ListCandidates(candidates),
        }
        EditorAction::Continue
    }

    fn recall_older(&mut self) {
        let current = self.recalled.unwrap_or(self.history.len());
        if current > 0 {
            self.recall(current - 1);
        }
    }

    fn recall_newer(&mut self) {
        let Some(current) = self.recalled else { return };

        if current + 1 < self.history.len() {
            self.recall(current + 1);
        } else {
            self.recalled = None;
            self.line = std::mem::take(&mut self.draft);
        }
    }

    /// Replaces the line with a copy of a history entry.
    fn recall(&mut self, index: usize) {
        let entry = LineBuffer::new(self.history.entry(index).to_vec());
        let previous = std::mem::replace(&mut self.line, entry);
        if self.recalled.is_none() {
            self.draft = previous;
        }
        self.recalled = Some(index);
    }

    fn begin_search(&mut self) {
        self.search = Some(HistorySearch {
            previous_line: self.line.clone(),
            previous_recalled: self.recalled,
            ..HistorySearch::default()
        });
    }

    /// Applies a key to a search. Returns `false` if the key has no meaning there.
    fn continue_search(&mut self, mut search: HistorySearch, key: &KeyPress) -> bool {
        // Only the entries before this index are searched.
        let mut end = self.history.len();

        match key {
            KeyPress::Text(text) => {
                search.query.extend_from_slice(text);
                search.query.truncate(QUERY_BYTES_MAX);
            }
            KeyPress::Delete(Motion::Left) => {
                let last_len = Glyph::last_of(&search.query).map_or(0, Glyph::byte_len);
                search.query.truncate(search.query.len() - last_len);
            }
            KeyPress::Search => end = self.recalled.unwrap_or(end),
            KeyPress::CancelSearch => {
                self.line = search.previous_line;
                self.recalled = search.previous_recalled;
                return true;
            }
            _ => return false,
        }

        let found = self.history.find_before(end, &search.query);
        if let Some(index) = found {
            self.recall(index);
        }
        search.has_failed = found.is_none();
        self.search = Some(search);
        true
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::keys::KeyDecoder;
    use super::*;

    const LEFT: &str = "\x1b[D";
    const RIGHT: &str = "\x1b[C";
    const UP: &str = "\x1b[A";
    const DOWN: &str = "\x1b[B";
    const BACKSPACE: &str = "\x7f";
    const ESCAPE: &str = "\x1b";
    const CTRL_A: &str = "\x01";
    const CTRL_C: &str = "\x03";
    const CTRL_D: &str = "\x04";
    const CTRL_E: &str = "\x05";
    const CTRL_G: &str = "\x07";
    const CTRL_K: &str = "\x0b";
    const CTRL_R: &str = "\x12";
    const CTRL_U: &str = "\x15";
    const CTRL_W: &str = "\x17";
    const CTRL_Y: &str = "\x19";
    const ALT_D: &str = "\x1bd";

    const LINE_BYTES_MAX: usize = 40;

    fn new_editor() -> Editor {
        let mut history = LineHistory::default();
        for line in ["PUT colour red", "GET colour", "DBSIZE"] {
            history.add(line.as_bytes());
        }
        Editor::new(history, LINE_BYTES_MAX)
    }

    /// Presses keys, and returns the action for the last one.
    fn press(editor: &mut Editor, keys: &[u8]) -> EditorAction {
        let mut action = EditorAction::Continue;
        for key in KeyDecoder::default().decode(keys) {
            action = editor.handle_key(key);
        }
        action
    }

    /// Checks the line after some keys. In `expected`, `|` marks the cursor.
    #[track_caller]
    fn assert_edits(keys: &[&str], expected: &str) {
        let mut editor = new_editor();
        press(&mut editor, keys.concat().as_bytes());

        let line = [editor.line.before_cursor(), editor.line.after_cursor()].join(&b'|');
        assert_eq!(String::from_utf8_lossy(&line), expected);
    }

    #[test]
    fn text_is_inserted_at_the_cursor() {
        assert_edits(&["PUT k helo", LEFT, "l"], "PUT k hell|o");
        assert_edits(&["b", CTRL_A, LEFT, "a", CTRL_E, RIGHT, "c"], "abc|");
    }

    #[test]
    fn a_letter_and_its_accents_are_one_character() {
        assert_edits(&["漢🦀", BACKSPACE], "漢|");
        assert_edits(&["ae\u{301}\u{323}", LEFT], "a|e\u{301}\u{323}");
        assert_edits(&["e\u{301}x", CTRL_A, RIGHT], "e\u{301}|x");
        assert_edits(&["e\u{301}x", CTRL_A, CTRL_D], "|x");
    }

    #[test]
    fn invalid_utf8_is_submitted_unchanged() {
        let action = press(&mut new_editor(), b"caf\xe9\xe9\x7f\r");
        assert_eq!(action, EditorAction::Submit(b"caf\xe9".to_vec()));
    }

    #[test]
    fn cut_text_can_be_inserted_again() {
        assert_edits(&["PUT a:b  ", CTRL_W], "PUT |");
        assert_edits(&["abc", LEFT, CTRL_U], "|c");
        assert_edits(&["abc", LEFT, CTRL_K], "ab|");
        assert_edits(&["one two", CTRL_A, ALT_D, CTRL_E, CTRL_K, CTRL_Y], " twoone|");
    }

    #[test]
    fn browsing_the_history_keeps_the_new_line() {
        assert_edits(&["new", UP], "DBSIZE|");
        assert_edits(&[UP, UP, UP, UP, DOWN], "GET colour|");
        assert_edits(&["new", LEFT, UP, UP, DOWN, DOWN, DOWN], "ne|w");
        assert_edits(&[UP, BACKSPACE, UP, DOWN], "DBSIZE|");
    }

    #[test]
    fn a_search_finds_the_newest_match_first() {
        assert_edits(&[CTRL_R, "COL"], "GET colour|");
        assert_edits(&[CTRL_R, "col", CTRL_R, CTRL_R, LEFT, "a"], "PUT colour rea|d");
        assert_edits(&[CTRL_R, "rex", BACKSPACE], "PUT colour red|");

        let mut editor = new_editor();
        press(&mut editor, [CTRL_R, "blue"].concat().as_bytes());
        assert_eq!(editor.search_prompt().unwrap(), "(no match: blue) ");
    }

    #[test]
    fn a_cancelled_search_brings_back_the_line_from_before_it() {
        for cancel in [CTRL_G, ESCAPE] {
            assert_edits(&["GET ", CTRL_R, "col", cancel, "k"], "GET k|");
            assert_edits(&[UP, CTRL_R, "red", cancel, "!", UP], "GET colour|");
            assert_edits(&["x", cancel, "y"], "xy|");
        }
    }

    #[test]
    fn ctrl_c_clears_a_line_and_exits_on_an_empty_one() {
        let mut editor = new_editor();
        press(&mut editor, b"FLUSHALL");

        assert_eq!(press(&mut editor, CTRL_C.as_bytes()), EditorAction::Cancel("FLUSHALL".into()));
        assert_eq!(press(&mut editor, CTRL_C.as_bytes()), EditorAction::Exit);
        assert_eq!(press(&mut editor, CTRL_D.as_bytes()), EditorAction::Exit);
    }

    #[test]
    fn a_line_that_lost_text_is_never_submitted() {
        let mut editor = new_editor();
        press(&mut editor, b"PUT k start");
        press(&mut editor, &[b'x'; LINE_BYTES_MAX]);

        assert_eq!(press(&mut editor, b"end\r"), EditorAction::RejectTooLong);
        assert_eq!(press(&mut editor, b"PING\r"), EditorAction::Submit("PING".into()));
    }

    proptest! {
        #[test]
        fn any_input_keeps_the_line_within_its_limit(
            keys in prop::collection::vec(prop_oneof![0..32u8, any::<u8>()], 0..80)
        ) {
            let mut editor = new_editor();
            press(&mut editor, &keys);
            prop_assert!(editor.line.text().len() <= LINE_BYTES_MAX);
        }
    }
}
