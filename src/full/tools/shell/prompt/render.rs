//! Draws the line that is being edited.
//!
//! A terminal cannot be asked to replace a line. To redraw one that wraps over several rows, the
//! renderer moves the cursor up to the first row, writes the text again, and moves the cursor to
//! its place. For that it has to predict where the terminal wraps, which [`ScreenPosition`] does.
//!
//! The cursor cannot move up into rows that have scrolled off the screen. So of a line that is
//! taller than the screen, only a *window* around the cursor is drawn. This also bounds the cost of
//! a redraw, however long the line is.
//!
//! The functions here do no I/O. They return the text to write to the terminal.

use std::ops::Range;

use super::line::{Glyph, LineBuffer};
use super::width::char_width;

pub(super) const CLEAR_SCREEN: &str = "\x1b[H\x1b[2J";
const ERASE_BELOW_CURSOR: &str = "\x1b[J";
const DIM: &str = "\x1b[2m";
const NORMAL: &str = "\x1b[0m";

/// Stands for the text before or after the window.
const HIDDEN_TEXT_MARKER: &str = "...";

/// The size of a terminal, in characters. Neither number is 0.
#[derive(Clone, Copy, Debug)]
pub(super) struct ScreenSize {
    pub(super) columns: usize,
    pub(super) rows: usize,
}

/// A position relative to the start of the prompt.
///
/// After a character is written to the last column, a terminal does not wrap until the next one
/// arrives. In that state, `column` equals the width of the screen.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct ScreenPosition {
    row: usize,
    column: usize,
}

impl ScreenPosition {
    /// Returns the position after writing `text` from here.
    fn after(mut self, text: &str, columns: usize) -> ScreenPosition {
        for width in text.chars().map(char_width) {
            self = self.wrapped_for(width, columns);
            self.column += width;
        }
        self
    }

    /// Returns where a character of this `width` goes. A wide one is never split between rows.
    fn wrapped_for(self, width: usize, columns: usize) -> ScreenPosition {
        if self.column + width > columns {
            return ScreenPosition { row: self.row + 1, column: 0 };
        }
        self
    }
}

/// The text on the screen, from the start of the prompt.
#[derive(Debug, Default)]
struct DrawnText {
    before_cursor: String,
    after_cursor: String,
}

impl DrawnText {
    fn cursor_position(&self, columns: usize) -> ScreenPosition {
        let position = ScreenPosition::default().after(&self.before_cursor, columns);
        match self.after_cursor.chars().next() {
            Some(under_cursor) => position.wrapped_for(char_width(under_cursor).max(1), columns),
            None => position,
        }
    }
}

/// Remembers what is on the screen, in order to replace it.
#[derive(Debug, Default)]
pub(super) struct Renderer {
    drawn: DrawnText,
    /// The offset in the line at which the window begins.
    window_start: usize,
}

impl Renderer {
    /// Returns the output that shows `line`, followed by as much of `hint` as fits into its row.
    pub(super) fn draw(
        &mut self,
        prompt: &str,
        line: &LineBuffer,
        hint: &str,
        size: ScreenSize,
    ) -> String {
        let mut output = self.return_to_start(size);
        self.drawn = self.visible_text(prompt, line, size);

        let text = format!("{}{}", self.drawn.before_cursor, self.drawn.after_cursor);
        let mut end = ScreenPosition::default().after(&text, size.columns);
        output.push_str(&overwrite_with(&text));

        // Make the terminal wrap, so that the cursor has a cell to stand on.
        if end.column >= size.columns {
            output.push_str(" \r");
            self.drawn.after_cursor.push(' ');
            end = ScreenPosition { row: end.row + 1, column: 0 };
        }

        // The hint stays clear of the last column, so it never wraps. It is ASCII.
        let hint = &hint[..hint.len().min(size.columns - end.column - 1)];
        if !hint.is_empty() {
            output.push_str(&format!("{DIM}{hint}{NORMAL}"));
            self.drawn.after_cursor.push_str(hint);
        }

        let cursor = self.drawn.cursor_position(size.columns);
        if cursor != end || !hint.is_empty() {
            output.push_str(&move_cursor(end.row - cursor.row, cursor.column));
        }
        output
    }

    /// Returns the output that leaves all of `text` on the screen, without a hint, and moves to the
    /// next row. The next call to [`Renderer::draw`] begins there.
    pub(super) fn finish(&mut self, prompt: &str, text: &[u8], size: ScreenSize) -> String {
        let start = self.return_to_start(size);
        *self = Renderer::default();

        let text = format!("{prompt}{}", printable(text));
        format!("{start}{}\r\n", overwrite_with(&text))
    }

    /// Returns the output that moves the cursor to the start of the prompt.
    ///
    /// The row is computed for the current width, which may differ from the width at the last
    /// redraw. Most terminals wrap their text anew when their window is resized.
    fn return_to_start(&self, size: ScreenSize) -> String {
        move_cursor(self.drawn.cursor_position(size.columns).row, 0)
    }

    fn visible_text(&mut self, prompt: &str, line: &LineBuffer, size: ScreenSize) -> DrawnText {
        let prompt = printable(prompt.as_bytes());

        // A wide character can leave the last column of a row empty.
        let usable_cells = size.rows * (size.columns - 1);
        let reserved_cells = prompt.len() + 2 * HIDDEN_TEXT_MARKER.len() + 1;
        let window = self.scroll_to_cursor(line, usable_cells.saturating_sub(reserved_cells));

        let text = line.text();
        let start_marker = if window.start > 0 { HIDDEN_TEXT_MARKER } else { "" };
        let end_marker = if window.end < text.len() { HIDDEN_TEXT_MARKER } else { "" };
        let before = printable(&text[window.start..line.cursor()]);
        let after = printable(&text[line.cursor()..window.end]);
        DrawnText {
            before_cursor: format!("{prompt}{start_marker}{before}"),
            after_cursor: format!("{after}{end_marker}"),
        }
    }

    /// Returns a range of the line that contains the cursor and takes at most `cells`. The window
    /// moves only when the cursor leaves it.
    fn scroll_to_cursor(&mut self, line: &LineBuffer, cells: usize) -> Range<usize> {
        let text = line.text();
        if fitting_prefix_len(text, cells) == text.len() {
            self.window_start = 0;
            return 0..text.len();
        }

        let window_at = |start: usize| start..start + fitting_prefix_len(&text[start..], cells);
        let cursor = line.cursor();
        if cursor <= self.window_start || cursor > window_at(self.window_start).end {
            self.window_start = cursor - fitting_suffix_len(line.before_cursor(), cells / 2);
        }

        // The cursor can be inside a character whose remaining bytes are still on their way.
        let window = window_at(self.window_start);
        window.start..window.end.max(cursor)
    }
}

/// Returns the output that writes `text` from the start of a row, and erases everything after it.
fn overwrite_with(text: &str) -> String {
    // Erasing last would remove a character in the last column. Erasing first, in the top left
    // corner, would make tmux copy the screen to its scrollback on every key press. So erase after
    // the first word of the prompt.
    let (first_word, rest) = text.split_at(text.find(' ').map_or(0, |space| space + 1));
    format!("{first_word}{ERASE_BELOW_CURSOR}{rest}")
}

fn move_cursor(rows_up: usize, column: usize) -> String {
    // To a terminal, a distance of 0 means 1.
    let mut output = String::from("\r");
    if rows_up > 0 {
        output.push_str(&format!("\x1b[{rows_up}A"));
    }
    if column > 0 {
        output.push_str(&format!("\x1b[{column}C"));
    }
    output
}

/// Returns text that is safe to write to a terminal: a tab becomes `^I`, and a stray byte `<e9>`.
fn printable(mut text: &[u8]) -> String {
    let mut output = String::new();
    while let Some(glyph) = Glyph::first_of(text) {
        match glyph {
            Glyph::Char(control) if control.is_ascii_control() => {
                output.push('^');
                output.push(char::from(control as u8 ^ 0x40));
            }
            Glyph::Char(control) if control.is_control() => {
                output.push_str(&format!("<{:02x}>", u32::from(control)));
            }
            Glyph::Char(character) => output.push(character),
            Glyph::Invalid(byte) => output.push_str(&format!("<{byte:02x}>")),
        }
        text = &text[glyph.byte_len()..];
    }
    output
}

/// Returns how many cells of the window a glyph uses up. A combining character counts as one, or a
/// window could hold any number of them.
fn cell_cost(glyph: Glyph) -> usize {
    match glyph {
        Glyph::Char(character) if character.is_ascii_control() => "^I".len(),
        Glyph::Char(character) if !character.is_control() => char_width(character).max(1),
        _ => "<e9>".len(),
    }
}

/// Returns the length in bytes of the longest start of `text` that fits into `cells`.
fn fitting_prefix_len(text: &[u8], mut cells: usize) -> usize {
    let mut len = 0;
    while let Some(glyph) = Glyph::first_of(&text[len..])
        && cell_cost(glyph) <= cells
    {
        cells -= cell_cost(glyph);
        len += glyph.byte_len();
    }
    len
}

/// Returns the length in bytes of the longest end of `text` that fits into `cells`.
fn fitting_suffix_len(text: &[u8], mut cells: usize) -> usize {
    let mut len = 0;
    while let Some(glyph) = Glyph::last_of(&text[..text.len() - len])
        && cell_cost(glyph) <= cells
    {
        cells -= cell_cost(glyph);
        len += glyph.byte_len();
    }
    len
}

/// Arranges words in as many columns as fit on the screen.
pub(super) fn format_columns(words: &[&str], size: ScreenSize) -> String {
    let width = words.iter().map(|word| word.len()).max().unwrap_or(0) + 2;
    let words_per_row = (size.columns / width).max(1);

    let mut output = String::new();
    for row in words.chunks(words_per_row) {
        let row: String = row.iter().map(|word| format!("{word:width$}")).collect();
        output.push_str(&format!("{}\r\n", row.trim_end()));
    }
    output
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::keys::Motion;
    use super::*;

    const SIZE: ScreenSize = ScreenSize { columns: 10, rows: 4 };

    /// Draws a line in which `|` marks the cursor. In the output, `␛` stands for `ESC`.
    fn draw(renderer: &mut Renderer, text: &str, hint: &str, size: ScreenSize) -> String {
        let (before, after) = text.split_once('|').unwrap();
        let mut line = LineBuffer::new(after.into());
        line.move_cursor(Motion::LineStart);
        line.insert(before.as_bytes());

        renderer.draw("> ", &line, hint, size).replace(ERASE_BELOW_CURSOR, "").replace('\x1b', "␛")
    }

    fn draw_first(text: &str) -> String {
        draw(&mut Renderer::default(), text, "", SIZE)
    }

    #[test]
    fn the_cursor_is_placed_by_width_and_not_by_length() {
        assert_eq!(draw_first("ab|"), "\r> ab");
        assert_eq!(draw_first("漢e\u{301}|x"), "\r> 漢e\u{301}x\r␛[5C");
        assert_eq!(draw_first("a|bcdefghij"), "\r> abcdefghij\r␛[1A␛[3C");
    }

    #[test]
    fn a_full_row_puts_the_cursor_on_the_next_one() {
        assert_eq!(draw_first("12345678|"), "\r> 12345678 \r");
    }

    #[test]
    fn a_wide_character_does_not_fit_into_the_last_column() {
        assert_eq!(draw_first("1234567|漢"), "\r> 1234567漢\r");
        assert_eq!(draw_first("1234567漢|x"), "\r> 1234567漢x\r␛[2C");
    }

    #[test]
    fn a_redraw_starts_at_the_prompt_even_after_a_resize() {
        let mut renderer = Renderer::default();
        draw(&mut renderer, "123456789012|", "", SIZE);
        assert!(draw(&mut renderer, "123456789012|", "", SIZE).starts_with("\r␛[1A> "));

        let narrow = ScreenSize { columns: 6, rows: 9 };
        assert_eq!(draw(&mut renderer, "1|", "", narrow), "\r␛[2A> 1");

        // If the text happens to fill its last row after a resize, the cursor stays in that row.
        draw(&mut renderer, "1234567890|", "", SIZE);
        assert_eq!(draw(&mut renderer, "1|", "", narrow), "\r␛[1A> 1");
    }

    #[test]
    fn a_hint_is_dim_and_ends_before_the_margin() {
        let output = draw(&mut Renderer::default(), "PUT|", " key value", SIZE);
        assert_eq!(output, "\r> PUT␛[2m key␛[0m\r␛[5C");
    }

    #[test]
    fn control_characters_and_stray_bytes_are_made_visible() {
        assert_eq!(printable(b"a\t\x1b[2J\x7f\xe9\xc2\x9b"), "a^I^[[2J^?<e9><9b>");
    }

    #[test]
    fn a_line_taller_than_the_screen_is_shown_around_the_cursor() {
        let text = format!("{}|{}", "a".repeat(100_000), "b".repeat(100_000));
        let expected = format!("\r> ...{}{}...\r␛[2A␛[8C", "a".repeat(13), "b".repeat(14));
        assert_eq!(draw_first(&text), expected);
    }

    proptest! {
        #[test]
        fn the_drawn_text_is_never_taller_than_the_screen(
            texts in prop::collection::vec("[a漢\t\u{301}]{0,40}\\|[a漢\t\u{301}]{0,40}", 1..4),
            columns in 1..12usize,
        ) {
            let size = ScreenSize { columns, rows: 4 };
            let mut renderer = Renderer::default();
            for text in texts {
                draw(&mut renderer, &text, " hint", size);

                // On an even narrower screen, the prompt and the markers alone are too much.
                let DrawnText { before_cursor, after_cursor } = &renderer.drawn;
                let drawn = format!("{before_cursor}{after_cursor}");
                let end = ScreenPosition::default().after(&drawn, columns);
                prop_assert!(end.row < size.rows || columns < 4);
            }
        }
    }
}
