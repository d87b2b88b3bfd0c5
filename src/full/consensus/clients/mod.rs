//! The writes and reads of this node's clients.
//!
//! | file | job |
//! |---|---|
//! | `batch` | holds back a connection's replies until they are safe to send |
//! | [`forward`], [`forward_queue`] | how a follower's requests reach the leader |
//! | `waiting_line` | where the leader's own writes wait while it is full |
//! | `large_mset` | a special case, which a first reading can skip |
//! | `forward_script`, `run_scripts` | another one: a follower has the leader run a script |

pub(super) mod batch;
pub mod forward;
pub mod forward_queue;
pub(crate) mod forward_script;
mod large_mset;
pub(super) mod run_scripts;
mod waiting_line;
