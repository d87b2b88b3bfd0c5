//! Checks what the task of one chapter demands beyond Raft's promises. You need not read this.
//!
//! A node that never compacts its log is safe and makes progress, so it passes the simulation. But
//! it does not solve the task of chapter 13. So a chapter can have checks of its own, which drive
//! the simulation's cluster in two ways:
//!
//! - `search.rs` tests each event of random runs, for a demand that must hold at all times.
//! - `scenario.rs` plays a fixed script, for what no random run has, such as a hundred writes.
//!
//! A check demands only what the task's statement does. It must accept any format of the file and
//! of the messages, so a node gets only those that the learner's own code has produced.
//!
//! Each chapter has another version of the store, so these files do not compile where they are.
//! `task.sh` copies them into the task's folder, where the chapter's file becomes `chapter.rs`. It
//! declares them as a module of that folder's simulation, whose private items they can then use.

mod chapter;
// No chapter uses everything in these two modules.
#[allow(dead_code)]
mod scenario;
#[allow(dead_code)]
mod search;

use std::panic;

use super::{Violation, watchdog};

type Verdict<T = ()> = Result<T, Failure>;

enum Failure {
    /// `demand` is in the words of the task's statement. `details` is printed after a "But".
    Demand { demand: &'static str, details: String },
    /// One of the simulation's own checks has failed.
    Property(Violation),
}

impl From<Violation> for Failure {
    fn from(violation: Violation) -> Failure {
        Failure::Property(violation)
    }
}

fn fail<T>(demand: &'static str, details: String) -> Verdict<T> {
    Err(Failure::Demand { demand, details })
}

#[test]
fn the_demands_of_the_task_are_met() -> Result<(), &'static str> {
    watchdog::start();

    match chapter::check() {
        Ok(()) => return Ok(()),
        Err(Failure::Demand { demand, details }) => {
            println!("\nThe task demands: {demand}.\nBut {details}");
        }
        Err(Failure::Property(Violation { property, details, .. })) => {
            println!("\n{property} is violated: {details}");
        }
    }
    Err("the task is not solved")
}

/// Runs `action` without printing the messages of the panics that it catches.
fn silence_panics<T>(action: impl FnOnce() -> T) -> T {
    let panic_hook = panic::take_hook();
    panic::set_hook(Box::new(|_| {}));
    let result = action();
    panic::set_hook(panic_hook);
    result
}
