//! The text that is being edited, and the cursor in it.
//!
//! The text is bytes instead of a `String`. Keys and values may be any bytes, so what a terminal
//! with another encoding than UTF-8 sends is stored unchanged.

use std::ops::Range;

use super::keys::Motion;
use super::width::char_width;

/// The longest UTF-8 encoding of a character.
const CHAR_BYTES_MAX: usize = 4;

/// The smallest unit of text that the editor handles.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Glyph {
    Char(char),
    /// A byte that is not part of valid UTF-8.
    Invalid(u8),
}

impl Glyph {
    /// Returns the glyph with which `text` begins.
    pub(super) fn first_of(text: &[u8]) -> Option<Glyph> {
        let start = &text[..text.len().min(CHAR_BYTES_MAX)];
        match start.utf8_chunks().next()?.valid().chars().next() {
            Some(character) => Some(Glyph::Char(character)),
            None => Some(Glyph::Invalid(text[0])),
        }
    }

    /// Returns the glyph with which `text` ends.
    pub(super) fn last_of(text: &[u8]) -> Option<Glyph> {
        let end = &text[text.len().saturating_sub(CHAR_BYTES_MAX)..];
        let chunk = end.utf8_chunks().last()?;
        match chunk.invalid().last() {
            Some(&byte) => Some(Glyph::Invalid(byte)),
            None => chunk.valid().chars().next_back().map(Glyph::Char),
        }
    }

    pub(super) fn byte_len(self) -> usize {
        match self {
            Glyph::Char(character) => character.len_utf8(),
            Glyph::Invalid(_) => 1,
        }
    }

    /// Returns whether the glyph is drawn over the one before it, like an accent.
    fn is_combining(self) -> bool {
        matches!(self, Glyph::Char(character) if char_width(character) == 0)
    }
}

/// A line of text with a cursor.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct LineBuffer {
    text: Vec<u8>,
    /// The number of bytes before the cursor.
    cursor: usize,
}

impl LineBuffer {
    /// Creates a line with the cursor at its end.
    pub(super) fn new(text: Vec<u8>) -> LineBuffer {
        LineBuffer { cursor: text.len(), text }
    }

    pub(super) fn text(&self) -> &[u8] {
        &self.text
    }

    pub(super) fn cursor(&self) -> usize {
        self.cursor
    }

    pub(super) fn before_cursor(&self) -> &[u8] {
        &self.text[..self.cursor]
    }

    pub(super) fn after_cursor(&self) -> &[u8] {
        &self.text[self.cursor..]
    }

    /// Inserts `text` before the cursor.
    pub(super) fn insert(&mut self, text: &[u8]) {
        self.text.extend_from_slice(text);
        self.text[self.cursor..].rotate_right(text.len());
        self.cursor += text.len();
    }

    pub(super) fn move_cursor(&mut self, motion: Motion) {
        self.cursor = self.target_of(motion);
    }

    /// Removes the text between the cursor and the target of `motion`, and returns it.
    pub(super) fn remove(&mut self, motion: Motion) -> Vec<u8> {
        let target = self.target_of(motion);
        let range = Range { start: target.min(self.cursor), end: target.max(self.cursor) };

        self.cursor = range.start;
        self.text.drain(range).collect()
    }

    fn target_of(&self, motion: Motion) -> usize {
        match motion {
            Motion::LineStart => 0,
            Motion::LineEnd => self.text.len(),
            Motion::Left => self.previous_character(),
            Motion::Right => self.next_character(),
            Motion::WordLeft => {
                let before = self.before_cursor().trim_ascii_end();
                before.iter().rposition(u8::is_ascii_whitespace).map_or(0, |space| space + 1)
            }
            Motion::WordRight => {
                let after = self.after_cursor().trim_ascii_start();
                let word_len = after.iter().take_while(|byte| !byte.is_ascii_whitespace()).count();
                self.text.len() - after.len() + word_len
            }
        }
    }

    /// Returns where the character before the cursor begins. A letter and its accents count as one
    /// character, because that is what the user sees.
    fn previous_character(&self) -> usize {
        let mut position = self.cursor;
        while let Some(glyph) = Glyph::last_of(&self.text[..position]) {
            position -= glyph.byte_len();
            if !glyph.is_combining() {
                break;
            }
        }
        position
    }

    /// Returns where the character after the cursor ends, including its accents.
    fn next_character(&self) -> usize {
        let mut position = self.cursor;
        while let Some(glyph) = Glyph::first_of(&self.text[position..]) {
            if position > self.cursor && !glyph.is_combining() {
                break;
            }
            position += glyph.byte_len();
        }
        position
    }
}
