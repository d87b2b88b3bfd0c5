//! What a node tells operators, refused clients and the demo. No rule of Raft depends on it.
//!
//! | file | job |
//! |---|---|
//! | `unavailable` | the errors for requests that the cluster cannot serve |
//! | [`status`], `replacement` | `/readyz`, `PEERS`, and advice on a voter that has lost its data |
//! | `leadership` | the log line for a new role, term or leader |
//! | `steps` | the lines of `--verbose` |
//! | `lost_majority` | the advice in the log of a node that has lost its majority |
//! | `recorder`, `recorded_link`, `trace` | what the demo's page is told |

pub(super) mod leadership;
pub(super) mod lost_majority;
pub(super) mod recorded_link;
pub(super) mod recorder;
pub(super) mod replacement;
pub mod status;
pub(super) mod steps;
pub(super) mod trace;
pub(super) mod unavailable;
