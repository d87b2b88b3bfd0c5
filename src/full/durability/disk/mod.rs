//! The data directory as a set of files. Nothing here knows the format of a file.
//!
//! A disk can lose power, fill up or hang, and a second process can open the same directory. Each
//! module deals with one of these, so that the other parts of durability can rely on a few rules.
//!
//! | module | question |
//! |---|---|
//! | [`files`] (start here) | Which changes survive a power loss? |
//! | [`reserve`] | Where does a snapshot go when the disk is full? |
//! | [`stall`] | How does a node notice a write that never returns? |
//! | [`directory_lock`] | What keeps a second server out? |

pub mod directory_lock;
pub mod files;
pub mod reserve;
pub mod stall;
