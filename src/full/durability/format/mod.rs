//! What each file of a data directory holds, and how it is read and written.
//!
//! A directory outlives the program that wrote it: every release must open the directories of all
//! earlier ones. So each format has one module, with its layout, its encoder and its decoder side
//! by side. Nothing here has a lock or a thread, or decides when a file is written.
//!
//! Start with [`segment`].
//!
//! | file | what it holds | module |
//! |---|---|---|
//! | `0000000003.log`, `0000000002.snapshot` | the data, in [frames](frame) | [`segment`], and [`open_segment`] to write one |
//! | `segments` | which logs must exist, and how long they must be | [`manifest`] |
//! | `recent` | evidence of the latest writes | [`recent_frames`] |
//! | `node` | the node's id, and the members | [`node_file`] |
//! | `seeds` | the cluster id, and what became of the `--peer` addresses | [`seeds_file`] |

pub mod frame;
pub mod manifest;
pub mod node_file;
pub mod open_segment;
pub mod recent_frames;
pub mod seeds_file;
pub mod segment;
