//! Keeps the most recent log messages in memory, for the web page and for `GET /events`.
//!
//! When a node wins an election, it logs that with `info!`, and the same line appears on the page.
//! An *event* is simply a log message from this crate at level `info` or above, so no code has to
//! report anything twice.
//!
//! The `log` crate allows one logger per process, so the list of events is global too.

use std::collections::VecDeque;
use std::sync::Mutex;
use std::time::SystemTime;

use log::{Level, LevelFilter, Log, Metadata, Record};

use crate::base::locks::lock;

/// How many events are kept. Each further one evicts the oldest.
const EVENTS_MAX: usize = 200;

static EVENTS: Mutex<VecDeque<Event>> = Mutex::new(VecDeque::new());

/// A recorded log message.
#[derive(Clone, Debug)]
pub struct Event {
    /// The sequence number of the event within this process, starting at 1.
    pub number: u64,
    /// When the message was logged.
    pub at: SystemTime,
    /// The severity of the message.
    pub level: Level,
    /// The path of the module that logged the message.
    pub module: String,
    /// The message itself.
    pub text: String,
}

/// Returns the sequence number of the newest event, or 0 if there is none.
pub fn last_number() -> u64 {
    lock(&EVENTS).back().map_or(0, |event| event.number)
}

/// Returns the events that are still kept, oldest first.
pub fn recent() -> Vec<Event> {
    lock(&EVENTS).iter().cloned().collect()
}

/// Installs `logger` as the process's logger, and starts recording events. `filter` is the most
/// verbose level that `logger` writes.
///
/// If a logger is already installed, it stays, and no events are recorded.
pub fn install(logger: impl Log + 'static, filter: LevelFilter) {
    // Events are recorded even if `logger` only wants warnings.
    log::set_max_level(filter.max(LevelFilter::Info));
    let _ = log::set_boxed_logger(Box::new(EventLogger { inner: logger }));
}

/// A logger that records events, and passes every message on to another logger.
struct EventLogger<L> {
    inner: L,
}

impl<L: Log> Log for EventLogger<L> {
    fn enabled(&self, metadata: &Metadata) -> bool {
        is_event(metadata) || self.inner.enabled(metadata)
    }

    fn log(&self, record: &Record) {
        if is_event(record.metadata()) {
            record_event(record);
        }

        // The inner logger applies its own filter.
        self.inner.log(record);
    }

    fn flush(&self) {
        self.inner.flush();
    }
}

fn is_event(metadata: &Metadata) -> bool {
    // More severe levels compare as smaller.
    metadata.level() <= Level::Info && metadata.target().starts_with(env!("CARGO_PKG_NAME"))
}

fn record_event(record: &Record) {
    // Format the message before taking the lock that all threads share.
    let module = record.target().to_string();
    let text = record.args().to_string();
    let at = SystemTime::now();

    let mut events = lock(&EVENTS);
    let number = events.back().map_or(1, |newest| newest.number + 1);
    events.push_back(Event { number, at, level: record.level(), module, text });
    if events.len() > EVENTS_MAX {
        events.pop_front();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn log_message(level: Level, target: &str, text: &str) {
        let logger = EventLogger { inner: log::logger() };
        let mut record = Record::builder();
        logger.log(&record.level(level).target(target).args(format_args!("{text}")).build());
    }

    #[test]
    fn only_the_newest_info_messages_of_this_crate_are_kept() {
        log_message(Level::Debug, "kvstore::node", "too detailed");
        log_message(Level::Error, "another::package", "from another crate");
        for number in 1..=EVENTS_MAX + 5 {
            log_message(Level::Info, "kvstore::node", &number.to_string());
        }

        let events = recent();
        assert_eq!(events.len(), EVENTS_MAX);
        assert_eq!(events[0].text, "6");
        assert_eq!(events[0].number, 6);
        assert_eq!(last_number(), EVENTS_MAX as u64 + 5);
    }
}
