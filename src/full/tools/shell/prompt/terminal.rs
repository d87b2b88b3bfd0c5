//! Connects the editor to a real terminal. All of the editor's I/O with the user happens here.
//!
//! The terminal stays in raw mode while a command runs. In its normal mode, it would edit the input
//! itself, and silently truncate any long line of a paste that is still arriving.

use std::collections::VecDeque;
use std::env;
use std::io::{self, BufRead, ErrorKind, IsTerminal};
use std::time::Duration;

use super::completion::{Completion, complete, hint};
use super::editor::{Editor, EditorAction};
use super::history::{HistoryFile, LineHistory};
use super::keys::{KeyDecoder, KeyPress};
use super::render::{CLEAR_SCREEN, Renderer, ScreenSize, format_columns};
use super::{PromptInput, print};
use crate::base::error::Result;
use crate::base::platform::{self, RawMode, RawTerminal};
use crate::config::Limits;
use crate::tools::stdio;

/// The size to assume if a terminal does not know its own, as on a serial line.
const DEFAULT_SIZE: ScreenSize = ScreenSize { columns: 80, rows: 24 };

/// Input that follows within this time was pasted, because no one types that fast.
const PASTE_GAP_MAX: Duration = Duration::from_millis(10);

/// The rest of an escape sequence arrives within this time after its `ESC`.
const SEQUENCE_GAP_MAX: Duration = Duration::from_millis(100);

/// A terminal on which the user edits lines.
pub(super) struct EditingTerminal {
    raw_terminal: RawTerminal,
    decoder: KeyDecoder,
    /// Keys that have been read but not handled, such as the remaining lines of a paste.
    pending_keys: VecDeque<KeyPress>,
    /// The number of bytes that arrived together with the pending keys.
    last_read_len: usize,
    /// Whether the next read returns input that arrived before the terminal was in raw mode.
    has_early_input: bool,
    /// Why the current line may be incomplete, and must not be executed.
    doubt: Option<String>,
    /// Whether the editor has waited for a key while the current line was empty.
    has_waited_on_empty_line: bool,
    prompt: String,
    editor: Editor,
    renderer: Renderer,
    history_file: Option<HistoryFile>,
}

impl EditingTerminal {
    /// Takes over the terminal, or returns `None` if it does not support editing.
    pub(super) fn open() -> Option<EditingTerminal> {
        let is_dumb = env::var_os("TERM").is_some_and(|name| name == "dumb");
        if is_dumb || !io::stdout().is_terminal() {
            return None;
        }
        let raw_terminal = RawTerminal::enable().ok()?;

        let history_file = HistoryFile::locate();
        let history = match &history_file {
            Some(file) => file.load().unwrap_or_default(),
            None => LineHistory::default(),
        };

        Some(EditingTerminal {
            raw_terminal,
            decoder: KeyDecoder::default(),
            pending_keys: VecDeque::new(),
            last_read_len: 0,
            has_early_input: platform::wait_for_stdin(Duration::ZERO).unwrap_or(true),
            doubt: None,
            has_waited_on_empty_line: false,
            prompt: String::new(),
            editor: Editor::new(history, Limits::default().line_bytes_max),
            renderer: Renderer::default(),
            history_file,
        })
    }

    /// Lets the user edit a line.
    pub(super) fn read_line(&mut self, prompt: String) -> Result<PromptInput> {
        self.prompt = prompt;
        self.has_waited_on_empty_line = false;
        self.raw_terminal.set_mode(RawMode::Editing)?;
        let line = self.edit_line()?;

        // Ctrl-C must be able to end a command that blocks, such as `WAIT`.
        self.raw_terminal.set_mode(RawMode::Interruptible)?;
        Ok(line)
    }

    /// Returns whether the user was shown an empty prompt while editing the last line. If so, none
    /// of its text was pasted or typed ahead together with an earlier line.
    pub(super) fn was_line_begun_at_prompt(&self) -> bool {
        self.has_waited_on_empty_line
    }

    /// Returns whether keys are waiting, or arrive within `timeout`.
    pub(super) fn wait_for_keys(&mut self, timeout: Duration) -> Result<bool> {
        // Decode what arrives, because the end marker of a paste is input but not a key.
        while self.pending_keys.is_empty() && platform::wait_for_stdin(timeout)? {
            if !self.read_keys()? {
                break;
            }
        }
        Ok(!self.pending_keys.is_empty() || self.decoder.is_in_paste())
    }

    fn edit_line(&mut self) -> Result<PromptInput> {
        while let Some(key) = self.next_key()? {
            match self.editor.handle_key(key) {
                EditorAction::Continue => {}
                EditorAction::Submit(line) => {
                    self.leave_on_screen(&line)?;
                    if let Some(reason) = self.doubt.take() {
                        return Ok(PromptInput::Refused { line, reason });
                    }
                    self.remember(&line);
                    return Ok(PromptInput::Line(line));
                }
                EditorAction::Cancel(line) => {
                    self.doubt = None;
                    self.leave_on_screen(&[&line[..], b"^C"].concat())?;
                }
                EditorAction::RejectTooLong => {
                    self.leave_on_screen(b"")?;
                    let bytes_max = Limits::default().line_bytes_max;
                    let reason =
                        format!("the line is longer than {bytes_max} bytes, and was not sent");
                    return Ok(PromptInput::Refused { line: Vec::new(), reason });
                }
                EditorAction::ListCandidates(words) => {
                    self.leave_current_line_on_screen()?;
                    print(&format_columns(&words, screen_size()))?;
                }
                EditorAction::ClearScreen => self.clear_screen()?,
                EditorAction::Suspend => {
                    self.leave_current_line_on_screen()?;
                    platform::suspend_self()?;
                }
                EditorAction::Exit => {
                    self.leave_on_screen(b"")?;
                    break;
                }
            }
        }
        Ok(PromptInput::End)
    }

    /// Returns the next key, or `None` if the terminal has been closed.
    fn next_key(&mut self) -> Result<Option<KeyPress>> {
        while self.pending_keys.is_empty() {
            if platform::take_was_stopped() {
                self.recover_from_stop()?;
            }

            // If nothing follows `ESC`, it was the Escape key. Only a search reacts to that key, so
            // at other times the decoder can wait for the next byte.
            let is_searching = self.editor.search_prompt().is_some();
            if is_searching
                && self.decoder.is_after_escape()
                && !platform::wait_for_stdin(SEQUENCE_GAP_MAX)?
            {
                self.decoder = KeyDecoder::default();
                return Ok(Some(KeyPress::CancelSearch));
            }

            // Redraw only before waiting, so that a paste is not drawn once for each of its pieces.
            if !platform::wait_for_stdin(Duration::ZERO)? {
                self.redraw()?;
                let is_empty = self.editor.line().text().is_empty();
                self.has_waited_on_empty_line |= is_empty && !self.decoder.is_in_paste();
            }
            if platform::wait_for_stdin_or_stop()? && !self.read_keys()? {
                return Ok(None);
            }
        }

        let key = self.pending_keys.pop_front();
        if key == Some(KeyPress::Tab) && self.is_tab_pasted()? {
            return Ok(Some(KeyPress::Text(b"\t".to_vec())));
        }
        Ok(key)
    }

    /// Reads once, and decodes what has arrived. Returns `false` if the terminal has been closed.
    fn read_keys(&mut self) -> Result<bool> {
        let mut input = stdio::stdin();
        let bytes = match input.fill_buf() {
            Ok([]) => return Ok(false),
            Ok(bytes) => bytes,
            Err(error) if error.kind() == ErrorKind::Interrupted => return Ok(true),
            Err(error) => return Err(error.into()),
        };

        // A terminal cuts only the first line that waits. After that, it makes the writer wait.
        if std::mem::take(&mut self.has_early_input) {
            let first_line = bytes.split(|&byte| byte == b'\n').next().unwrap_or_default();
            if stdio::may_be_cut_by_terminal(first_line) {
                self.doubt = Some(format!("{}. Paste it again now", stdio::CUT_LINE_ERROR));
            }
        }

        // Empty the buffer, because `wait_for_stdin` cannot see what is in it.
        self.last_read_len = bytes.len();
        self.pending_keys.extend(self.decoder.decode(bytes));
        input.consume(self.last_read_len);
        Ok(true)
    }

    /// Takes the terminal back from the shell, which has written to it and may have read from it.
    fn recover_from_stop(&mut self) -> Result<()> {
        // After `bg`, this stops the process again, until `fg`.
        self.raw_terminal.set_mode(RawMode::Editing)?;
        self.renderer = Renderer::default();

        self.has_early_input = platform::wait_for_stdin(Duration::ZERO)?;
        if self.decoder.is_in_paste() {
            let reason = "the client was stopped during a paste, so this line may be incomplete, \
                          and was not sent";
            self.doubt = Some(reason.into());
        }
        self.decoder = KeyDecoder::default();
        Ok(())
    }

    /// Returns whether the tab that ended the last read is part of a paste without markers,
    /// which not every terminal supports.
    fn is_tab_pasted(&self) -> io::Result<bool> {
        if platform::wait_for_stdin(PASTE_GAP_MAX)? {
            return Ok(true);
        }

        // The rest of the paste may be late. But a slow connection also delivers typed keys
        // together, so the tab still completes a word if it can.
        Ok(self.last_read_len > 1 && complete(self.editor.line()) == Completion::Nothing)
    }

    fn redraw(&mut self) -> Result<()> {
        let line = self.editor.line();
        let output = match self.editor.search_prompt() {
            Some(prompt) => self.renderer.draw(&prompt, line, "", screen_size()),
            None => self.renderer.draw(&self.prompt, line, &hint(line), screen_size()),
        };
        print(&output)
    }

    /// Replaces the line that is being edited with `text`, and continues below it.
    fn leave_on_screen(&mut self, text: &[u8]) -> Result<()> {
        print(&self.renderer.finish(&self.prompt, text, screen_size()))
    }

    fn leave_current_line_on_screen(&mut self) -> Result<()> {
        let text = self.editor.line().text().to_vec();
        self.leave_on_screen(&text)
    }

    pub(super) fn clear_screen(&mut self) -> Result<()> {
        self.renderer = Renderer::default();
        print(CLEAR_SCREEN)
    }

    fn remember(&mut self, line: &[u8]) {
        if self.editor.history.add(line)
            && let Some(file) = &self.history_file
        {
            // The home directory may be read-only. The history then lasts for this session only.
            let _ = file.append(line);
        }
    }
}

/// Returns the current size of the terminal, which the user can change at any time.
fn screen_size() -> ScreenSize {
    ScreenSize {
        columns: platform::terminal_width().unwrap_or(DEFAULT_SIZE.columns),
        rows: platform::terminal_height().unwrap_or(DEFAULT_SIZE.rows),
    }
}
