//! Lets a unit test see the warnings that it causes.
//!
//! A process has only one logger, but runs many tests at once, each on a thread of its own. So this
//! logger passes a warning to the handler of the thread that has logged it.

use std::cell::RefCell;
use std::sync::Once;

use log::{Level, LevelFilter, Log, Metadata, Record};

type Handler = Box<dyn Fn(String)>;

thread_local! {
    static HANDLER: RefCell<Option<Handler>> = RefCell::default();
}

/// From now on, calls `handler` with each warning of this thread, at the moment when it is logged.
pub(crate) fn on_warning(handler: impl Fn(String) + 'static) {
    static INSTALLATION: Once = Once::new();
    INSTALLATION.call_once(|| {
        log::set_logger(&TestLogger).expect("no test installs another logger");
        log::set_max_level(LevelFilter::Warn);
    });

    HANDLER.set(Some(Box::new(handler)));
}

struct TestLogger;

impl Log for TestLogger {
    fn enabled(&self, metadata: &Metadata) -> bool {
        metadata.level() == Level::Warn
    }

    fn log(&self, record: &Record) {
        HANDLER.with_borrow(|handler| {
            if let Some(handler) = handler
                && self.enabled(record.metadata())
            {
                handler(record.args().to_string());
            }
        });
    }

    fn flush(&self) {}
}
