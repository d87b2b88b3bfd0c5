//! What an export, a restore and the deletion of a prefix share. Each of them visits many keys of a
//! server, which may be Redis, and must notice if it has missed some.
//!
//! | file | question |
//! |---|---|
//! | [`sources`] | Which servers have the keys? |
//! | [`redis_cluster`] | Which master of a Redis Cluster has which keys? |
//! | [`restarts`] | Has another server process taken over in the meantime? |
//! | [`demotions`] | Has a Redis master become a replica, and discarded writes? |
//! | [`server_info`] | What does the server report, and has it evicted keys? |
//! | [`missing_keys`] | Which keys were left out, and why? |

mod demotions;
pub(super) mod missing_keys;
pub(super) mod redis_cluster;
pub(super) mod restarts;
pub(super) mod server_info;
pub(super) mod sources;
