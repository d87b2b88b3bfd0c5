//! The directory in which one run of the judge keeps the nodes' files and the transcript.
//!
//! Several judges may run at once, as when a teacher grades a class. If they shared a directory,
//! one would delete the data of another's nodes, and a correct store would seem to lose writes. So
//! each run has a directory of its own. A run that prints a report leaves its directory for the
//! learner, and a later run deletes it once it is old.

use std::hash::{BuildHasher, RandomState};
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

/// How long the files of a run are kept. A running judge changes its directory in every step, so
/// that directory never gets this old.
const RETENTION: Duration = Duration::from_secs(24 * 60 * 60);

const NAME_PREFIX: &str = "run-";

/// Creates a new directory inside `parent`, and deletes those of old runs.
pub fn create(parent: &Path) -> io::Result<PathBuf> {
    fs::create_dir_all(parent)?;
    delete_old_runs(parent)?;

    // A process id would not be unique among containers that share a checkout.
    let random = RandomState::new().hash_one(0) as u32;
    let work_dir = parent.join(format!("{NAME_PREFIX}{random:08x}"));
    fs::create_dir(&work_dir)?;
    Ok(work_dir)
}

fn delete_old_runs(parent: &Path) -> io::Result<()> {
    for entry in fs::read_dir(parent)?.flatten() {
        let is_run = entry.file_name().to_string_lossy().starts_with(NAME_PREFIX);

        // Another judge may be deleting the same directory, so errors mean nothing here.
        if is_run
            && let Ok(modified_at) = entry.metadata().and_then(|metadata| metadata.modified())
            && modified_at.elapsed().is_ok_and(|age| age > RETENTION)
        {
            let _ = fs::remove_dir_all(entry.path());
        }
    }
    Ok(())
}
