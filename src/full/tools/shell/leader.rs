//! The line under the table of `PEERS` that says who the Raft leader is.
//!
//! The reply to `PEERS` has no row for the node itself. So a leader's table shows no leader, and a
//! cluster of one has no table at all. The shell gets the answer from `INFO` instead.

use super::request_and_show_notice;
use crate::base::invisible::escape_control_chars;
use crate::client::{Client, Response};
use crate::tools::common::server_info::info_field;

/// Asks the server who leads. Returns `None` in eventual mode, and if the server does not tell.
pub(super) fn describe_leader(client: &mut Client) -> Option<String> {
    let reply = request_and_show_notice(client, &[b"INFO", b"replication"]);
    let Ok(Response::Bulk(info)) = reply else { return None };
    let info = String::from_utf8_lossy(&info);

    if info_field(&info, "raft_role")? == "leader" {
        return Some("this node is the leader".into());
    }
    match info_field(&info, "raft_leader")? {
        "" => Some("this node knows of no leader".into()),
        leader => Some(format!("the leader is {}", escape_control_chars(leader))),
    }
}
