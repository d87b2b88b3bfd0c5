//! The limits that end every run of a script soon.
//!
//! A client sends `while true do end`. The evaluator charges a cost for each step and each new
//! string, and ends the script when the costs reach [`COST_MAX`]. That bounds its memory, and it
//! stops the same script at the same step on every machine.
//!
//! But costs only estimate time. Formatting `1e308` takes a hundred times as long as formatting
//! `1`, and a cost that covered the worst case would refuse ordinary scripts. So the budget also
//! measures the *processor time* of the script's thread. Unlike the time of day, that stands still
//! while the process is paused, waits for a peer, or waits for its turn on a busy machine.

use std::time::Duration;

use crate::base::error::{Error, Result};
use crate::base::platform::thread_processor_time;

/// The total cost that one run of a script may incur. One unit stands for roughly one byte of
/// memory: creating a string costs its length. Comparing or parsing a long one has a cost too.
const COST_MAX: usize = 64 * 1024 * 1024;

/// The processor time that one run may take. With optimization, an empty loop reaches [`COST_MAX`]
/// much sooner.
pub(super) const TIME_MAX: Duration = Duration::from_secs(1);

/// How much work is done between two readings of the clock, in units of cost. A reading is a system
/// call, and most scripts end before their first.
const WORK_PER_READING: usize = 64 * 1024;

/// How much work a conversion between a number and a string counts as.
const CONVERSION_WORK: usize = 1024;

/// It takes at least this many readings to use up the time. A single long interval may not be the
/// script's fault: its thread has applied another client's large write, or the clock has counted a
/// pause of the virtual machine.
const READINGS_MIN: u32 = 4;

/// What one run of a script has used so far.
pub(super) struct Budget {
    cost: usize,
    time: Duration,
    time_max: Duration,
    work_since_reading: usize,
    last_reading: Option<Duration>,
    has_hit_limit: bool,
}

impl Budget {
    pub fn new(time_max: Duration) -> Self {
        Budget {
            cost: 0,
            time: Duration::ZERO,
            time_max,
            work_since_reading: 0,
            last_reading: None,
            has_hit_limit: false,
        }
    }

    /// Charges a cost. Fails, which ends the script, once the budget is used up.
    #[inline]
    pub fn charge(&mut self, cost: usize) -> Result<()> {
        self.cost = self.cost.saturating_add(cost);
        if self.cost > COST_MAX {
            return Err(self.exhausted_error());
        }
        self.count_work(cost)
    }

    /// Fails if the time is used up. A step that converts any number of values between numbers and
    /// strings calls this for each of them, or that one step could take many seconds.
    pub fn count_conversion(&mut self) -> Result<()> {
        self.count_work(CONVERSION_WORK)
    }

    /// Records that the script has exceeded a limit, and returns the error that ends it.
    pub fn limit_error(&mut self, message: &str) -> Error {
        self.has_hit_limit = true;
        Error::refused(message)
    }

    /// Whether [`Budget::limit_error`] has ended the script.
    pub fn has_hit_limit(&self) -> bool {
        self.has_hit_limit
    }

    #[inline]
    fn count_work(&mut self, work: usize) -> Result<()> {
        self.work_since_reading += work;
        if self.work_since_reading < WORK_PER_READING {
            return Ok(());
        }

        self.work_since_reading = 0;
        self.check_time()
    }

    #[cold]
    fn check_time(&mut self) -> Result<()> {
        let Some(reading) = thread_processor_time() else {
            return Ok(());
        };
        if let Some(last_reading) = self.last_reading.replace(reading) {
            let interval = reading.saturating_sub(last_reading);
            self.time += interval.min(self.time_max / READINGS_MIN);
        }

        if self.time >= self.time_max {
            return Err(self.exhausted_error());
        }
        Ok(())
    }

    fn exhausted_error(&mut self) -> Error {
        self.limit_error("the script takes too long or uses too much memory")
    }
}
