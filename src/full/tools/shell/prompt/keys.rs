//! Decodes the bytes that a terminal sends into key presses.
//!
//! A terminal has no notion of a key event. It sends a letter as UTF-8, Ctrl-A as the byte 1, and
//! the left arrow as the *escape sequence* `ESC [ D`. Over a slow connection, such a sequence can
//! arrive in pieces, so the decoder is a state machine that keeps its state between reads.
//!
//! If a key sends a sequence that begins with `ESC [` or `ESC O`, none of it becomes text, even if
//! the key is unknown. Otherwise, pressing F5 would put `[15~` into a value. But Alt-X sends
//! `ESC x`, exactly like Escape followed by X. So an Alt key without a binding inserts its letter.
//!
//! In pasted text, every byte but a line break is text, so that a value is stored exactly. The
//! terminal tells it from typed keys by putting markers around a *bracketed paste*.

/// The first byte of every escape sequence.
pub(super) const ESCAPE: u8 = 0x1b;

/// What most terminals send for Backspace.
const DELETE: u8 = 0x7f;

/// The marker that ends a bracketed paste.
const PASTE_END: &[u8] = b"\x1b[201~";

/// No key has a longer escape sequence than this, so a longer one is text.
const SEQUENCE_BYTES_MAX: usize = 24;

/// What the user asked for with a key press.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum KeyPress {
    /// Bytes to insert. They may end in the middle of a UTF-8 character.
    Text(Vec<u8>),
    Enter,
    Tab,
    /// Moves the cursor.
    Move(Motion),
    /// Deletes the text that the cursor would move over.
    Delete(Motion),
    /// Like `Delete`, but keeps the text for `Yank`.
    Cut(Motion),
    /// Ctrl-Y: inserts the text that was cut last.
    Yank,
    Up,
    Down,
    /// Ctrl-R: searches the history.
    Search,
    /// Ctrl-G or Escape: abandons a search.
    CancelSearch,
    /// Ctrl-C.
    Interrupt,
    /// Ctrl-D.
    DeleteOrExit,
    /// Ctrl-L.
    ClearScreen,
    /// Ctrl-Z.
    Suspend,
}

/// A position in the line, relative to the cursor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Motion {
    Left,
    Right,
    WordLeft,
    WordRight,
    LineStart,
    LineEnd,
}

#[derive(Debug, Default)]
enum DecoderState {
    #[default]
    Text,
    /// After `ESC`. A second `ESC` before it stands for Alt.
    AfterEscape { has_alt: bool },
    /// After `ESC [` or `ESC O`. The `sequence` has all bytes since the `ESC`.
    InSequence { sequence: Vec<u8>, has_alt: bool },
    /// In a bracketed paste, whose last `marker_len` bytes may be the start of [`PASTE_END`].
    InPaste { marker_len: usize },
}

/// Turns a stream of bytes into [`KeyPress`]es.
#[derive(Debug, Default)]
pub(super) struct KeyDecoder {
    state: DecoderState,
}

impl KeyDecoder {
    /// Decodes the next bytes of the stream. Consecutive text becomes a single key press.
    pub(super) fn decode(&mut self, bytes: &[u8]) -> Vec<KeyPress> {
        let mut keys = Vec::new();
        for (index, &byte) in bytes.iter().enumerate() {
            // Even without markers, a tab with more input right after it has been pasted.
            let is_pasted_tab = byte == b'\t' && index + 1 < bytes.len();

            self.state = match std::mem::take(&mut self.state) {
                DecoderState::InPaste { marker_len } => decode_pasted(marker_len, byte, &mut keys),
                _ if is_pasted_tab => {
                    push_text(byte, &mut keys);
                    DecoderState::Text
                }
                DecoderState::Text => decode_typed(byte, &mut keys),
                DecoderState::AfterEscape { has_alt } => {
                    decode_after_escape(has_alt, byte, &mut keys)
                }
                DecoderState::InSequence { sequence, has_alt } => {
                    decode_in_sequence(sequence, has_alt, byte, &mut keys)
                }
            };
        }
        keys
    }

    /// Returns whether the end of a bracketed paste has yet to arrive.
    pub(super) fn is_in_paste(&self) -> bool {
        matches!(self.state, DecoderState::InPaste { .. })
    }

    /// Returns whether the last byte was `ESC`. That is either the Escape key or the start of a
    /// sequence, and only a pause after it tells which.
    pub(super) fn is_after_escape(&self) -> bool {
        matches!(self.state, DecoderState::AfterEscape { .. })
    }
}

// Each of the next four functions decodes one byte in one state, and returns the next state.

fn decode_typed(byte: u8, keys: &mut Vec<KeyPress>) -> DecoderState {
    match byte {
        ESCAPE => return DecoderState::AfterEscape { has_alt: false },
        b'\r' | b'\n' => push_line_end(byte, keys),
        _ if byte.is_ascii_control() => keys.extend(control_key(byte)),
        _ => push_text(byte, keys),
    }
    DecoderState::Text
}

fn decode_pasted(marker_len: usize, byte: u8, keys: &mut Vec<KeyPress>) -> DecoderState {
    if byte == PASTE_END[marker_len] {
        let marker_len = marker_len + 1;
        let has_ended = marker_len == PASTE_END.len();
        return if has_ended { DecoderState::Text } else { DecoderState::InPaste { marker_len } };
    }

    // What began like the marker was text after all.
    for &held in &PASTE_END[..marker_len] {
        push_text(held, keys);
    }
    match byte {
        ESCAPE => return DecoderState::InPaste { marker_len: 1 },
        b'\r' | b'\n' => push_line_end(byte, keys),
        _ => push_text(byte, keys),
    }
    DecoderState::InPaste { marker_len: 0 }
}

fn decode_after_escape(has_alt: bool, byte: u8, keys: &mut Vec<KeyPress>) -> DecoderState {
    if byte == ESCAPE {
        return DecoderState::AfterEscape { has_alt: true };
    }
    if byte == b'[' || byte == b'O' {
        return DecoderState::InSequence { sequence: vec![byte], has_alt };
    }
    if let Some(key) = alt_key(byte) {
        keys.push(key);
        return DecoderState::Text;
    }

    // The Escape key was pressed by itself, and this byte is the next key.
    keys.push(KeyPress::CancelSearch);
    decode_typed(byte, keys)
}

fn decode_in_sequence(
    mut sequence: Vec<u8>,
    has_alt: bool,
    byte: u8,
    keys: &mut Vec<KeyPress>,
) -> DecoderState {
    // The sequence was cut short. Keys such as Enter and Ctrl-C must still work.
    if !byte.is_ascii_graphic() {
        return decode_typed(byte, keys);
    }
    sequence.push(byte);

    // No key sends a sequence that ends in `m` or `K`, but coloured output is full of them. So this
    // one is text, which was pasted into a terminal without bracketed paste.
    let is_colour = sequence[0] == b'[' && matches!(byte, b'm' | b'K');
    if is_colour || sequence.len() > SEQUENCE_BYTES_MAX {
        push_text(ESCAPE, keys);
        for byte in sequence {
            push_text(byte, keys);
        }
        return DecoderState::Text;
    }

    // The Linux console sends `ESC [ [ A` for F1, and rxvt ends some sequences with `$`.
    let is_parameter = matches!(byte, b'0'..=b'?') || sequence == b"[[";
    if is_parameter {
        return DecoderState::InSequence { sequence, has_alt };
    }
    if sequence == b"[200~" {
        return DecoderState::InPaste { marker_len: 0 };
    }

    keys.extend(sequence_key(&sequence, has_alt));
    DecoderState::Text
}

/// Adds an `Enter`, unless `byte` may be the second half of a pasted CR LF. The terminal passes
/// that on as two line feeds, so it looks like a blank line, which would only show one more prompt.
fn push_line_end(byte: u8, keys: &mut Vec<KeyPress>) {
    let is_second_half = byte == b'\n' && keys.last() == Some(&KeyPress::Enter);
    if !is_second_half {
        keys.push(KeyPress::Enter);
    }
}

fn push_text(byte: u8, keys: &mut Vec<KeyPress>) {
    match keys.last_mut() {
        Some(KeyPress::Text(text)) => text.push(byte),
        _ => keys.push(KeyPress::Text(vec![byte])),
    }
}

/// Returns the key for a control character. The bindings are those of Emacs and most shells.
fn control_key(byte: u8) -> Option<KeyPress> {
    // Holding Ctrl clears this bit of a capital letter.
    const LETTER_BIT: u8 = 0x40;

    let key = match byte | LETTER_BIT {
        b'A' => KeyPress::Move(Motion::LineStart),
        b'B' => KeyPress::Move(Motion::Left),
        b'C' => KeyPress::Interrupt,
        b'D' => KeyPress::DeleteOrExit,
        b'E' => KeyPress::Move(Motion::LineEnd),
        b'F' => KeyPress::Move(Motion::Right),
        b'G' => KeyPress::CancelSearch,
        b'H' | DELETE => KeyPress::Delete(Motion::Left),
        b'I' => KeyPress::Tab,
        b'K' => KeyPress::Cut(Motion::LineEnd),
        b'L' => KeyPress::ClearScreen,
        b'N' => KeyPress::Down,
        b'P' => KeyPress::Up,
        b'R' => KeyPress::Search,
        b'U' => KeyPress::Cut(Motion::LineStart),
        b'W' => KeyPress::Cut(Motion::WordLeft),
        b'Y' => KeyPress::Yank,
        b'Z' => KeyPress::Suspend,
        _ => return None,
    };
    Some(key)
}

/// Returns the key for `ESC` and one more byte, which is how a terminal sends Alt with a key.
fn alt_key(byte: u8) -> Option<KeyPress> {
    match byte {
        b'b' => Some(KeyPress::Move(Motion::WordLeft)),
        b'f' => Some(KeyPress::Move(Motion::WordRight)),
        b'd' => Some(KeyPress::Cut(Motion::WordRight)),
        DELETE => Some(KeyPress::Cut(Motion::WordLeft)),
        _ => None,
    }
}

/// Returns the key for an escape sequence. Terminals disagree, so some keys have several.
fn sequence_key(sequence: &[u8], has_alt: bool) -> Option<KeyPress> {
    let key = match sequence {
        // The modifier 3 is Alt, and 5 is Ctrl. With Ctrl, rxvt sends a lower-case letter instead.
        b"[1;3C" | b"[1;5C" | b"Oc" => KeyPress::Move(Motion::WordRight),
        b"[1;3D" | b"[1;5D" | b"Od" => KeyPress::Move(Motion::WordLeft),
        b"[C" | b"OC" if has_alt => KeyPress::Move(Motion::WordRight),
        b"[D" | b"OD" if has_alt => KeyPress::Move(Motion::WordLeft),
        b"[A" | b"OA" => KeyPress::Up,
        b"[B" | b"OB" => KeyPress::Down,
        b"[C" | b"OC" => KeyPress::Move(Motion::Right),
        b"[D" | b"OD" => KeyPress::Move(Motion::Left),
        b"[H" | b"OH" | b"[1~" | b"[7~" => KeyPress::Move(Motion::LineStart),
        b"[F" | b"OF" | b"[4~" | b"[8~" => KeyPress::Move(Motion::LineEnd),
        b"[3~" => KeyPress::Delete(Motion::Right),
        _ => return None,
    };
    Some(key)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn decode(bytes: &str) -> Vec<KeyPress> {
        KeyDecoder::default().decode(bytes.as_bytes())
    }

    fn text(text: &str) -> KeyPress {
        KeyPress::Text(text.into())
    }

    #[test]
    fn an_escape_sequence_may_arrive_in_pieces() {
        let mut decoder = KeyDecoder::default();
        assert_eq!(decoder.decode(b"ab\x1b"), [text("ab")]);
        assert_eq!(decoder.decode(b"[1;"), []);
        assert_eq!(decoder.decode(b"5Dc"), [KeyPress::Move(Motion::WordLeft), text("c")]);
    }

    #[test]
    fn home_is_recognized_from_every_common_terminal() {
        for sequence in ["\x1b[H", "\x1bOH", "\x1b[1~", "\x1b[7~", "\x01"] {
            assert_eq!(decode(sequence), [KeyPress::Move(Motion::LineStart)], "{sequence:?}");
        }
    }

    #[test]
    fn moving_by_a_word_is_recognized_from_every_common_terminal() {
        for sequence in ["\x1b[1;5D", "\x1b[1;3D", "\x1bOd", "\x1b\x1b[D", "\x1bb"] {
            assert_eq!(decode(sequence), [KeyPress::Move(Motion::WordLeft)], "{sequence:?}");
        }
        for sequence in ["\x1b[1;5C", "\x1b[1;3C", "\x1bOc", "\x1b\x1b[C", "\x1bf"] {
            assert_eq!(decode(sequence), [KeyPress::Move(Motion::WordRight)], "{sequence:?}");
        }
    }

    #[test]
    fn colours_are_text_even_without_paste_markers() {
        let coloured = format!("\x1b[31mfailed\x1b[m\x1b[K\x1b[{}m", "1;".repeat(100));
        assert_eq!(decode(&coloured), [text(&coloured)]);
    }

    proptest! {
        #[test]
        fn a_pasted_line_is_decoded_exactly(line in "(\x1b|\x1b\\[20|[^\r\n~]){1,20}") {
            let keys = decode(&format!("\x1b[200~{line}\x1b[201~\r"));
            prop_assert_eq!(keys, [text(&line), KeyPress::Enter]);
        }
    }

    #[test]
    fn an_unknown_key_leaves_no_text() {
        for key in ["\x1b[15~", "\x1bOP", "\x1b[[A", "\x1b[3$", "\x1b[d", "\x0f"] {
            assert_eq!(decode(&format!("x{key}y")), [text("xy")], "{key:?}");
        }
    }

    #[test]
    fn enter_works_after_an_incomplete_sequence() {
        assert_eq!(decode("\x1b[1\r"), [KeyPress::Enter]);
    }

    #[test]
    fn each_kind_of_line_end_is_one_enter() {
        for line_end in ["\r", "\n", "\r\n", "\n\n"] {
            assert_eq!(decode(&format!("a{line_end}b")), [text("a"), KeyPress::Enter, text("b")]);
        }
    }

    #[test]
    fn a_tab_is_a_key_only_at_the_end_of_the_input() {
        assert_eq!(decode("a\t\tb\t"), [text("a\t\tb"), KeyPress::Tab]);
    }

    #[test]
    fn pasted_control_characters_are_text() {
        let keys = decode("\x1b[200~a\tb\x15\rc\x1b[201~\t");
        assert_eq!(keys, [text("a\tb\x15"), KeyPress::Enter, text("c"), KeyPress::Tab]);
    }
}
