//! The step that a starting node is currently working on.
//!
//! A node with a large data directory can take minutes to start, and an operator needs to see that
//! it is not stuck. So each step is logged, shown by `/readyz`, and included in the `LOADING` error
//! that clients get in the meantime.

use std::borrow::Cow;
use std::sync::Mutex;

use log::info;

use crate::base::locks::lock;

/// Startup begins by loading the data, so that is the step until another one is set.
static CURRENT_STEP: Mutex<Cow<str>> = Mutex::new(Cow::Borrowed("reading the data"));

/// Logs the description of the next step, and makes it the current one.
pub fn set_step(step: String) {
    info!("{step}");
    *lock(&CURRENT_STEP) = Cow::Owned(step);
}

/// Returns the description of the current step.
pub fn current_step() -> String {
    lock(&CURRENT_STEP).to_string()
}
