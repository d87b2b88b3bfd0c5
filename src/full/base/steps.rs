//! The lines of `kvstore server --verbose`, each of which tells one step of a write.
//!
//! A user types `PUT name Dylan` at node A, and wants to see the write reach node B. So A logs
//! `stored "name"`, and B logs `received "name" from A`. A line may name a key, but never a value.
//! `replication::steps` and `consensus::report::steps` word the lines of the two modes.
//!
//! A benchmark makes a million writes a second, and must not be slower because of lines that no
//! person could read. So each line uses up one unit of a *budget*, which the thread `steps` renews
//! once a second. While the budget is empty, a write only reads that one number. It takes no lock,
//! reads no clock, and writes to no memory that other processors have in their caches. Without
//! `--verbose`, the budget is always empty, so a skipped line costs as little as a disabled one.
//!
//! After a second in which the budget ran out, only the first few units buy a line. The other units
//! are *silent*: a write spends them without a line. If they run out too, the load is still there.
//! A budget of only five units could not tell: three writes a second exhaust it, as a flood does.
//!
//! Beyond the budget, skipped lines are not counted, because all threads would compete for the
//! counter. One line says that some are missing.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;
use std::{io, thread};

use log::info;

use crate::base::invisible::{escape_for_terminal, escape_invisible};
use crate::base::key_prefix::split_stored_key;
use crate::base::limits::shorten;
use crate::base::locks::spawn;
use crate::base::log_queue::LogQueue;

/// The target of the log messages. It does not begin with the crate's name, so the messages do not
/// become [events](crate::base::events), and the web page learns no keys from them.
pub const TARGET: &str = "steps";

/// How often the budget is renewed.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(1);

/// The budget for a second. It is enough for a user who pastes a few commands at once.
const FULL_BUDGET: usize = 50;

/// How many lines are logged if the previous budget ran out: about as many as a person can read.
const LINES_UNDER_LOAD: usize = 5;

/// How much of a key is shown.
const KEY_BYTES_MAX: usize = 120;

static BUDGET: Budget = Budget::empty();

static ARE_ON: AtomicBool = AtomicBool::new(false);

/// Turns the lines on for the rest of the process. `log` is the queue to which the logger writes.
pub fn turn_on(log: LogQueue) -> io::Result<()> {
    ARE_ON.store(true, Ordering::Relaxed);
    BUDGET.fill(0);
    spawn("steps", move || renew_budget(&log))
}

/// Returns whether [`turn_on`] has been called.
pub(crate) fn are_on() -> bool {
    ARE_ON.load(Ordering::Relaxed)
}

/// The thread `steps`.
fn renew_budget(log: &LogQueue) {
    loop {
        thread::sleep(RENEWAL_INTERVAL);

        // Do not renew the budget while the log is stuck, as when Ctrl-S has paused the terminal.
        // More steps would fill the queue, which would then drop warnings too.
        if log.count_queued_lines() < FULL_BUDGET {
            BUDGET.renew();
        }
    }
}

/// Returns whether any budget is left. Ask this before doing any work for a line.
#[inline(always)]
pub(crate) fn has_budget() -> bool {
    BUDGET.units_left() > 0
}

/// Like [`has_budget`], for a line that takes much work even before [`show`]. If the next unit is
/// silent, the caller skips `show`, so this function spends that unit, and returns `false`.
#[inline(always)]
pub(crate) fn is_worth_preparing() -> bool {
    has_budget() && !BUDGET.spend_if_silent()
}

/// Logs one step, if the budget allows it. `describe` is called only if its line is logged.
#[inline(always)]
pub(crate) fn show(describe: impl FnOnce() -> String) {
    if has_budget() {
        spend_budget(describe);
    }
}

#[cold]
#[inline(never)]
fn spend_budget(describe: impl FnOnce() -> String) {
    match BUDGET.spend() {
        Line::Step => info!(target: TARGET, "{}", describe()),
        Line::SkipNotice => info!(target: TARGET, "(too many writes to show; skipping some lines)"),
        Line::Nothing => {}
    }
}

/// The units that lines may spend until the next renewal. It reads no clock.
struct Budget {
    units_left: AtomicUsize,
    /// How many of the last units are spent without a line.
    silent_units: AtomicUsize,
}

/// What a unit of the budget buys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Line {
    Step,
    /// The last line before the next renewal, which says that steps are missing.
    SkipNotice,
    Nothing,
}

impl Budget {
    const fn empty() -> Budget {
        Budget { units_left: AtomicUsize::new(0), silent_units: AtomicUsize::new(0) }
    }

    #[inline(always)]
    fn units_left(&self) -> usize {
        self.units_left.load(Ordering::Relaxed)
    }

    /// Begins the next second.
    fn renew(&self) {
        let is_under_load = self.units_left() == 0;
        self.fill(if is_under_load { FULL_BUDGET - LINES_UNDER_LOAD } else { 0 });
    }

    fn fill(&self, silent_units: usize) {
        self.silent_units.store(silent_units, Ordering::Relaxed);
        self.units_left.store(FULL_BUDGET, Ordering::Relaxed);
    }

    /// Spends a unit, unless other threads have just taken the last ones.
    fn spend(&self) -> Line {
        let take_one = |units: usize| units.checked_sub(1);
        let update = self.units_left.try_update(Ordering::Relaxed, Ordering::Relaxed, take_one);
        let Ok(units_before) = update else { return Line::Nothing };

        let lines_left = units_before.saturating_sub(self.silent_units.load(Ordering::Relaxed));
        match lines_left {
            0 => Line::Nothing,
            1 => Line::SkipNotice,
            _ => Line::Step,
        }
    }

    /// Spends a unit if only silent ones are left, and returns whether that is so.
    #[cold]
    #[inline(never)]
    fn spend_if_silent(&self) -> bool {
        let is_silent = self.units_left() <= self.silent_units.load(Ordering::Relaxed);
        if is_silent {
            self.spend();
        }
        is_silent
    }
}

/// Returns a key of the store as its client knows it, such as `"name"` or `"name" in database 3`.
pub(crate) fn quote_key(stored_key: &[u8]) -> String {
    match split_stored_key(stored_key) {
        (0, key) => format!("\"{}\"", escape_key(key)),
        (database, key) => format!("\"{}\" in database {database}", escape_key(key)),
    }
}

/// Escapes a key as the prompt does, for use inside double quotes. A long key is cut short.
fn escape_key(key: &[u8]) -> String {
    shorten(key, KEY_BYTES_MAX, |shown| {
        escape_invisible(&escape_for_terminal(shown)).replace('"', "\\\"")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND_MS: u64 = 1_000;

    /// A budget, with a clock that the test advances in place of the thread `steps`.
    struct TimedBudget {
        budget: Budget,
        now_ms: u64,
    }

    impl TimedBudget {
        fn new() -> TimedBudget {
            let budget = Budget::empty();
            budget.fill(0);
            TimedBudget { budget, now_ms: 0 }
        }

        fn advance(&mut self, elapsed_ms: u64) {
            for _ in 0..elapsed_ms {
                self.now_ms += 1;
                if u128::from(self.now_ms).is_multiple_of(RENEWAL_INTERVAL.as_millis()) {
                    self.budget.renew();
                }
            }
        }

        /// Takes `count` steps at once, and returns the lines that they log.
        fn take_steps(&self, count: usize) -> Vec<Line> {
            let mut lines: Vec<Line> = (0..count).map(|_| self.budget.spend()).collect();
            lines.retain(|line| *line != Line::Nothing);
            lines
        }
    }

    #[test]
    fn three_writes_a_second_are_shown_in_full_within_two_seconds_of_a_burst() {
        // A leader of three nodes appends a write, gets two acknowledgments, and applies it.
        const STEPS_PER_WRITE: usize = 4;

        for burst_at_ms in [0, 1, 500, 999] {
            let mut timed = TimedBudget::new();
            timed.advance(burst_at_ms);
            assert_eq!(timed.take_steps(1_000).last(), Some(&Line::SkipNotice));

            while timed.now_ms < burst_at_ms + 10 * SECOND_MS {
                timed.advance(SECOND_MS / 3);
                let lines = timed.take_steps(STEPS_PER_WRITE);

                if timed.now_ms >= burst_at_ms + 2 * SECOND_MS {
                    assert_eq!(lines, [Line::Step; STEPS_PER_WRITE], "at {} ms", timed.now_ms);
                }
            }
        }
    }

    #[test]
    fn a_flood_gets_five_lines_a_second() {
        let mut timed = TimedBudget::new();
        assert_eq!(timed.take_steps(1_000).len(), FULL_BUDGET);

        for _ in 0..10 {
            timed.advance(SECOND_MS);

            let expected = [Line::Step, Line::Step, Line::Step, Line::Step, Line::SkipNotice];
            assert_eq!(timed.take_steps(1_000), expected);
        }
    }

    /// A node that only receives batches reaches `show` for none of the silent units. If those
    /// stayed unspent, every other second would look quiet, and get the full number of lines.
    #[test]
    fn a_flood_of_batches_is_prepared_only_for_its_five_lines() {
        let mut timed = TimedBudget::new();
        timed.take_steps(1_000);

        for _ in 0..10 {
            timed.advance(SECOND_MS);

            let mut prepared_count = 0;
            for _ in 0..1_000 {
                if !timed.budget.spend_if_silent() {
                    prepared_count += 1;
                    timed.take_steps(1);
                }
            }
            assert_eq!(prepared_count, LINES_UNDER_LOAD);
        }
    }

    #[test]
    fn a_key_stays_readable_but_hides_nothing() {
        for (key, expected) in [
            ("größe 名前 it's".as_bytes(), "größe 名前 it's"),
            ("👩\u{200d}🔬".as_bytes(), "👩\u{200d}🔬"),
            (b"a\nb\x1b[2J\\\"", r#"a\nb\x1b[2J\\\""#),
            ("\u{9b}2J".as_bytes(), r"\xc2\x9b2J"),
            ("user\u{200b}".as_bytes(), r"user\xe2\x80\x8b"),
            ("\u{202e}resu".as_bytes(), r"\xe2\x80\xaeresu"),
            ("a\u{2028}b".as_bytes(), r"a\xe2\x80\xa8b"),
            (b"gr\xf6\xdfe", r"gr\xf6\xdfe"),
        ] {
            assert_eq!(escape_key(key), expected);
        }
    }

    #[test]
    fn a_long_key_is_cut_between_two_characters() {
        let longest = "a".repeat(KEY_BYTES_MAX);
        assert_eq!(escape_key(longest.as_bytes()), longest);

        // The emoji has four bytes, of which none to three would fit.
        for fitting_bytes in 0..4 {
            let start = "a".repeat(KEY_BYTES_MAX - fitting_bytes);
            let key = format!("{start}🔬");

            assert_eq!(escape_key(key.as_bytes()), format!("{start}... ({} bytes)", key.len()));
        }

        let not_text = [0x80; 200];
        assert_eq!(escape_key(&not_text), r"\x80".repeat(KEY_BYTES_MAX) + "... (200 bytes)");
    }
}
