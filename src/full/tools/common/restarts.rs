//! Notices that another server process has answered some of a tool's requests.
//!
//! A restore has written half of its keys to a Redis master when that master fails. A replica that
//! lacks the last thousand keys takes over the address. The client reconnects silently, and every
//! `SET` gets its `OK`, although those keys are gone. Likewise, an export misses keys if a load
//! balancer moves it to a node for which the cursor of its scan means something else.
//!
//! Each process reports its own *run id* in `INFO`. The tools read it:
//!
//! - on every new connection, because the client may go from process A to B and back to A;
//! - at the end, because a proxy can switch servers and keep the client's connection open.
//!
//! A tool begins with [`Client::record_connections`], and ends with [`find_scan_gap`] or
//! [`confirm_writes`].
//!
//! ## Rules
//!
//! A change of process is reported only if it can have cost the tool keys.
//!
//! - A restore needs the last process to have the writes of each process that acknowledged any.
//! - A scan needs the first process to have answered everything, including the checks at its end.
//! - So a client may reconnect to the same process, and try servers that refuse it, any number of
//!   times.
//!
//! A Redis master can also lose writes while it keeps running: it may evict keys, or be demoted
//! (see [`super::demotions`]). Both show as a change in its `INFO`. The baseline for that is the
//! first `INFO` of the same process, because another process has other counters.
//!
//! ## What is left out
//!
//! A failover after the last check goes unnoticed.

use super::demotions::{ReplicationState, TakeoverSign};
use super::server_info::{
    EvictionCounter, info, info_field, info_number, is_kvstore, parse_info, reply_text,
};
use crate::base::error::{Error, Result};
use crate::client::commands::unexpected_reply_error;
use crate::client::recording::ConnectionUse;
use crate::client::{Client, Response};

/// The processes that a client has reached.
struct ProcessHistory {
    /// One item for each connection, in order.
    visits: Vec<Visit>,
    /// The process that answers now.
    last_process: ServerProcess,
}

/// One connection, and the process that answered when it began.
struct Visit {
    process: ServerProcess,
    /// What the process said in `INFO` at that time.
    server_info: String,
    usage: ConnectionUse,
}

/// What a server says about itself in `INFO server`.
#[derive(PartialEq, Eq)]
struct ServerProcess {
    run_id: Option<String>,
    /// `None` unless the server is a node of this store. A node keeps its id in its data directory,
    /// so the id outlasts a restart only if the directory does.
    node_id: Option<String>,
}

impl ServerProcess {
    fn parse(server_info: &str) -> ServerProcess {
        let run_id = info_field(server_info, "run_id").map(str::to_string);

        let mut node_id = None;
        if is_kvstore(server_info) {
            node_id = info_field(server_info, "node_id").map(str::to_string);
        }
        ServerProcess { run_id, node_id }
    }

    fn is_kvstore(&self) -> bool {
        self.node_id.is_some()
    }
}

/// Ends the recording of a client that has scanned the keys, and may have deleted some. Returns
/// what it may have missed, in words that continue "It is missing …".
pub(crate) fn find_scan_gap(client: &mut Client) -> Result<Option<&'static str>> {
    let history = ProcessHistory::take(client)?;

    // Another process may lack keys, and the scan's cursor may not mean the same to it.
    let first_process = history.visits.first().map(|visit| &visit.process);
    let has_moved = first_process != Some(&history.last_process)
        || !history.find_earlier_processes(ConnectionUse::Read).is_empty();
    if has_moved {
        return Ok(Some(
            "any keys that were skipped when the server restarted, or when a new connection \
             led to another node: try again",
        ));
    }

    let takeover = history.find_takeover_after_writes(client)?;
    Ok(takeover.map(|sign| match sign {
        TakeoverSign::Demoted => {
            "any keys that came back when a replica took over from the server: try again on \
             the new master"
        }
        TakeoverSign::LostReplica => {
            "any keys that come back if a failover has begun, because the server has lost a \
             replica: find out which server is the master, and try again there"
        }
    }))
}

/// Ends the recording, and fails if the server may lack a write that `client` has had acknowledged,
/// or if a silent server may still execute one. Otherwise returns how many keys the server has
/// evicted since the client first reached it.
pub(crate) fn confirm_writes(client: &mut Client) -> Result<u64> {
    let history = ProcessHistory::take(client)?;

    let writers = history.find_earlier_processes(ConnectionUse::Written);
    if !writers.is_empty() && !has_writes_of(&history.last_process, &writers, client)? {
        let message = "the server was restarted or replaced during the restore, and may have \
                       lost the keys that were written before that; run the restore again";
        return Err(Error::Fatal(message.into()));
    }

    if let Some(sign) = history.find_takeover_after_writes(client)? {
        let address = client.address();
        return Err(Error::Fatal(match sign {
            TakeoverSign::Demoted => format!(
                "a replica took over from the master {address} during the restore, and may \
                 have lost the keys that were written before that; run the restore again"
            ),
            TakeoverSign::LostReplica => format!(
                "the master {address} has lost a replica during the restore. If that replica \
                 was promoted, it lacks keys; find out which server is the master, and run \
                 the restore again"
            ),
        }));
    }

    // This comes after the other checks, because a restart also looks like an abandoned batch.
    client.check_no_abandoned_writes()?;

    match history.find_baseline() {
        Some(baseline) => EvictionCounter::since(baseline)?.count(client),
        None => Ok(0),
    }
}

impl ProcessHistory {
    /// Ends the client's recording of its connections.
    fn take(client: &mut Client) -> Result<ProcessHistory> {
        // This request may reconnect too, so it comes before the end of the recording.
        let last_process = ServerProcess::parse(&info(client, "server")?);

        let mut visits = Vec::new();
        for connection in client.take_recorded_connections() {
            let server_info = parse_info(&connection.server_info)?;
            let process = ServerProcess::parse(&server_info);
            visits.push(Visit { process, server_info, usage: connection.usage });
        }
        Ok(ProcessHistory { visits, last_process })
    }

    /// Returns the first `INFO` of the last process. There is none if a proxy has switched to that
    /// process in the middle of a connection.
    fn find_baseline(&self) -> Option<&str> {
        let first_visit = self.visits.iter().find(|visit| visit.process == self.last_process)?;
        Some(&first_visit.server_info)
    }

    /// Returns the sign, if any, that the last process is a Redis that loses the client's writes.
    fn find_takeover_after_writes(&self, client: &mut Client) -> Result<Option<TakeoverSign>> {
        let has_written = self.visits.iter().any(|visit| visit.usage == ConnectionUse::Written);
        if !has_written || self.last_process.is_kvstore() {
            return Ok(None);
        }

        let earlier = ReplicationState::parse(self.find_baseline().unwrap_or_default())?;
        let current = ReplicationState::parse(&info(client, "replication")?)?;
        Ok(current.find_takeover(&earlier))
    }

    /// Returns the processes that have had at least `usage`, and that may not be the last one.
    fn find_earlier_processes(&self, usage: ConnectionUse) -> Vec<&ServerProcess> {
        let mut processes = Vec::new();
        for (index, visit) in self.visits.iter().enumerate() {
            // If a server reports no run id, any new connection may lead to another process.
            let has_reconnected = index + 1 < self.visits.len();
            let is_unidentified = has_reconnected && visit.process.run_id.is_none();

            let may_differ = is_unidentified || visit.process != self.last_process;
            if may_differ && visit.usage >= usage {
                processes.push(&visit.process);
            }
        }
        processes
    }
}

/// Returns whether `server`, to which `client` is connected, is known to have every write that the
/// `writers` have acknowledged.
fn has_writes_of(
    server: &ServerProcess,
    writers: &[&ServerProcess],
    client: &mut Client,
) -> Result<bool> {
    // A Redis that has restarted from its append-only file looks like a promoted replica.
    if !server.is_kvstore() {
        return Ok(false);
    }

    let is_same_directory = writers.iter().all(|writer| writer.node_id == server.node_id);
    if is_same_directory {
        return Ok(true);
    }

    // Raft replicates a write before it acknowledges it. Eventual mode does so afterwards.
    let replication = info(client, "replication")?;
    let voters = info_number(&replication, "raft_voters")?;
    let is_raft_cluster = voters.is_some_and(|voters| voters > 1);
    if !is_raft_cluster {
        return Ok(false);
    }

    // The address may have moved here from a standalone node, or from another cluster.
    let mut member_ids = list_other_members(client)?;
    member_ids.extend(info_field(&replication, "node_id").map(str::to_string));

    let is_member = |process: &ServerProcess| {
        process.node_id.as_ref().is_some_and(|id| member_ids.contains(id))
    };
    Ok(is_member(server) && writers.iter().all(|writer| is_member(writer)))
}

/// Returns the node ids of the other members of the server's Raft cluster, even if they are down.
fn list_other_members(client: &mut Client) -> Result<Vec<String>> {
    let reply = client.request_checked(&[b"PEERS"])?;
    let Response::Array(peers) = &reply else {
        return Err(unexpected_reply_error(b"PEERS", &reply));
    };

    let mut ids = Vec::new();
    for peer in peers {
        let line = reply_text(b"PEERS", peer)?;
        let field = |prefix: &str| line.split(' ').find_map(|word| word.strip_prefix(prefix));

        // `PEERS` also lists seeds, which need not be members.
        if matches!(field("role="), Some("leader" | "voter" | "learner")) {
            ids.extend(field("id=").map(str::to_string));
        }
    }
    Ok(ids)
}
