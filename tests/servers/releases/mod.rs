//! What earlier releases promised keeps working.
//!
//! - Their options and commands still exist: `interface.rs`, `promised.txt`.
//! - Their data directories open with all their data: `formats.rs`.
//! - A cluster can be upgraded and rolled back as the manual says: `mixed_versions.rs`.

mod formats;
mod interface;
mod mixed_versions;
