//! A node with a data directory keeps what it has acknowledged, or says that it cannot.
//!
//! - A write is in the log before any client learns of it, and survives a restart: `log.rs`.
//! - That holds at whatever moment the process is killed, and across compactions: `crashes.rs`.
//! - A full or hanging disk stops writes until it recovers, but loses nothing: `full_disks.rs`.
//! - Damaged or missing files are reported, and never served as data: `damage.rs`.
//! - Only one server uses a directory, and it touches nothing outside it: `directory.rs`.
//! - A file system without `fsync` or `flock` is worked around or refused: `file_systems.rs`.
//! - A backup made of hard links stays intact: `copies.rs`.
//! - A lack of threads or descriptors is not taken for a fault of the disk: `resources.rs`.
//!
//! Killing a process leaves the page cache intact, so these tests cannot show what a power loss
//! does. `src/full/durability/tests/power_loss.rs` does that with a simulated disk.
//!
//! `sample_data.rs` has the helpers that several of these files share.

mod copies;
mod crashes;
mod damage;
mod directory;
mod file_systems;
mod full_disks;
mod log;
mod resources;
mod sample_data;
