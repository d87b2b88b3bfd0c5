//! Checks whether a node has all the data that an export of it should contain.
//!
//! Suppose that a node has just restarted empty and is still receiving data from its peers. An
//! export would copy every key that the node has, and yet miss most of the cluster's keys. The
//! checks here detect such cases from `INFO replication`. They wait a few seconds for the node to
//! catch up, and then describe what is missing, in words that continue "It is missing …".
//!
//! A ready node in eventual mode may be cut off from a member that still accepts writes. So each
//! member must be connected, be stopped or replaced, or say that it accepts no writes. An export
//! also needs the node to have seen a member with a directory stop.
//! `tests/servers/tools/node_states.rs` has the verdict for each state of a node.
//!
//! A member that has just reconnected needs a moment to send the keys that it accepted meanwhile.
//! The checks wait for it, as a flush does. After the wait, it counts as a gap only if its keys are
//! still arriving. A member that cannot dial back would otherwise fail every export. But if no peer
//! can dial the node, it turns unready after a few seconds, and then only `--stale` succeeds.
//!
//! A node that has synced can fall behind again. In eventual mode, a node whose disk is full or has
//! failed still serves reads, but stores none of the values that its peers accept. It cannot tell
//! whether there are any, so its export counts as incomplete, and so does a `--delete-prefix`.
//!
//! ## What is left out
//!
//! A server that does not report one of these facts, such as Redis, is trusted. And a node takes
//! some seconds to notice that a link has been cut. The keys of a member that has reconnected, but
//! sends none of them within the wait, are missed.

use std::time::Duration;

use crate::base::error::{Error, LOG_DIVERGED, Result};
use crate::base::locks::poll;
use crate::base::types::Index;
use crate::client::Client;
use crate::tools::common::server_info::{info, info_field, info_number};

/// How long to wait for the node to catch up. This leaves time for a leader election.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(3);

/// What a read-only node with peers may lack.
const MISSED_PEER_WRITES: &str = "any writes that other nodes have accepted since this node \
                                  became read-only: its /readyz says why";

/// The check for a normal export: the node must be ready, and must be able to receive and store its
/// peers' writes. Returns what is missing.
pub(super) fn find_export_gaps(client: &mut Client) -> Result<Vec<String>> {
    let find_missing = |section: &str| {
        find_missing_data(section).or_else(|| find_absent_members(section, "stopped_members"))
    };
    let section = wait_for_all_data(client, find_missing)?;

    let mut gaps = Vec::new();
    if let Some(missing) = find_missing(&section) {
        gaps.push(format!("{missing}. To save only this node's own data, try --stale"));
    }
    if is_read_only_with_peers(client, &section)? {
        gaps.push(format!(
            "{MISSED_PEER_WRITES}. Export from a healthy node. If there is none, keep this backup, \
             which --salvage can restore"
        ));
    }
    Ok(gaps)
}

/// Waits until `find_missing` finds nothing and every returning member has synced, or until the
/// time is up. Returns the last `INFO replication`.
fn wait_for_all_data(
    client: &mut Client,
    find_missing: impl Fn(&str) -> Option<String>,
) -> Result<String> {
    poll_replication_info(client, |section| {
        let awaits_member = info_field(section, "awaits_returning_member") == Some("1");
        find_missing(section).is_none() && !awaits_member
    })
}

/// Returns what the node may lack, given its `INFO replication`.
fn find_missing_data(section: &str) -> Option<String> {
    if let Some(reason) = not_synced_reason(section) {
        return Some(describe_missing_data(reason));
    }

    // An in-memory node without `--peer` is ready at once, before a former peer has dialed it.
    if info_field(section, "awaits_former_peers") == Some("1") {
        return Some(describe_missing_data("this node has only just started"));
    }

    if let Some(sender) = info_field(section, "sending_member")
        && !sender.is_empty()
    {
        return Some(format!(
            "any keys that {sender} may have yet to send. That member is still sending, though \
             perhaps only values that have expired. Retry shortly"
        ));
    }

    find_absent_members(section, "silent_members")
}

/// Returns what the node may lack because of the members that the field `name` lists.
fn find_absent_members(section: &str, name: &str) -> Option<String> {
    let members = info_field(section, name).filter(|list| !list.is_empty())?;
    Some(format!(
        "any writes at peers that do not answer this node: {members}. Start or reconnect them. If \
         one is gone for good, run PEER FORGET with its id"
    ))
}

/// Returns whether the node is read-only and has peers, given the `INFO replication`.
///
/// A disk that fails later withholds only writes that are newer than the start of the tool, which
/// does not promise to find those.
fn is_read_only_with_peers(client: &mut Client, section: &str) -> Result<bool> {
    // A Raft node needs no such check, because it refuses a read that could miss a write.
    let is_raft_mode = info_field(section, "raft_role").is_some();
    let has_peers = info_number(section, "peers")?.is_some_and(|count| count > 0);
    if is_raft_mode || !has_peers {
        return Ok(false);
    }

    let persistence = info(client, "persistence")?;
    Ok(info_field(&persistence, "read_only").is_some_and(|flag| flag != "0"))
}

fn describe_missing_data(reason: &str) -> String {
    format!("any data that only other nodes have: {reason}")
}

/// The check for `--delete-prefix`: the node must be ready to serve all of the cluster's data, and
/// must be able to store its peers' writes. Returns what is missing, or `None` if nothing is.
pub(crate) fn find_sync_gap(client: &mut Client) -> Result<Option<String>> {
    let section = wait_for_all_data(client, find_missing_data)?;

    if let Some(missing) = find_missing_data(&section) {
        return Ok(Some(missing));
    }
    if is_read_only_with_peers(client, &section)? {
        return Ok(Some(format!("{MISSED_PEER_WRITES} (run this again at a healthy node)")));
    }
    Ok(None)
}

/// Returns why the node may be missing data, given its `INFO replication`.
fn not_synced_reason(section: &str) -> Option<&str> {
    // A Raft follower's reads include everything that its leader has committed. That also holds if
    // it is not ready for another reason, such as not having a vote yet (a *learner*).
    let is_follower = info_field(section, "role") == Some("slave");
    if is_follower {
        return None;
    }

    info_field(section, "not_ready").filter(|reason| !reason.is_empty())
}

/// The check for `--stale`: the node must have joined its cluster, and have applied every Raft log
/// entry that it knows of when the export begins. Returns what is missing, or `None` if nothing is.
///
/// A node applies an entry to its store only when it knows that the entry is committed. Without a
/// leader, its log may therefore end with acknowledged writes that no read returns. Outside Raft
/// mode there is no such log, and the check always passes.
pub(super) fn find_log_gap(client: &mut Client) -> Result<Option<String>> {
    let section = poll_replication_info(client, |section| !awaits_first_copy(section))?;
    if awaits_first_copy(&section) {
        return Ok(Some(describe_missing_data(
            "this node is joining the cluster, and is still receiving its data. Try again later, \
             or export from another node",
        )));
    }
    if info_field(&section, "raft_role").is_none() {
        return Ok(None);
    }

    // Determine the target only once, or new writes would keep moving it.
    let target = RaftLogInfo::parse(&section)?.highest_known_index();

    let section = poll_replication_info(client, |section| {
        RaftLogInfo::parse(section).is_ok_and(|log| log.unapplied_up_to(target) == 0)
    })?;
    let log = RaftLogInfo::parse(&section)?;
    let unapplied = log.unapplied_up_to(target);
    if unapplied == 0 {
        return Ok(None);
    }

    let reason = unapplied_reason(&log, target);
    let entries = if unapplied == 1 { "entry".into() } else { format!("{unapplied} entries") };
    Ok(Some(format!("the last {entries} of the log, {reason}")))
}

/// Returns whether the node is still receiving its first copy of a Raft cluster's data. Its log
/// does not show that: after a restart, it looks complete until a leader says otherwise.
fn awaits_first_copy(section: &str) -> bool {
    let is_joining = info_field(section, "raft_joining").is_some_and(|flag| flag != "0");
    is_joining && !has_diverged(section)
}

/// Returns whether the node has stopped following the leader, whose log contradicts its own. Such a
/// node is exported for what only it has.
fn has_diverged(section: &str) -> bool {
    info_field(section, "not_ready").is_some_and(|reason| reason.contains(LOG_DIVERGED))
}

/// Explains why the node has not applied the log up to `target`, and what the user can do about it.
fn unapplied_reason(log: &RaftLogInfo, target: Index) -> &'static str {
    if log.has_diverged {
        "because the log diverged before this node learned what is committed. Keep its data \
         directory, which has the whole log, and see 'Rejoining a cluster' in the manual"
    } else if log.entries_missing > 0 {
        "which this node has not received yet: try again later, or export from another node"
    } else if log.has_unwritten_entries_up_to(target) {
        "because this node cannot write them to its disk: free up disk space, or export from \
         another node"
    } else {
        "because only a leader knows what is committed. Start or reconnect the other nodes, and \
         export again. If they are gone for good, keep this node's data directory, which has the \
         whole log, and see 'Losing a majority' in the manual"
    }
}

/// The state of a node's Raft log, as `INFO replication` reports it.
struct RaftLogInfo {
    last_index: Index,
    durable_index: Index,
    commit_index: Index,
    applied_index: Index,
    /// How many entries the leader has committed beyond this node's `commit_index`.
    entries_missing: u64,
    has_diverged: bool,
}

impl RaftLogInfo {
    fn parse(section: &str) -> Result<Self> {
        Ok(RaftLogInfo {
            last_index: required_number(section, "raft_last_index")?,
            durable_index: required_number(section, "raft_durable_index")?,
            commit_index: required_number(section, "raft_commit_index")?,
            applied_index: required_number(section, "raft_applied_index")?,
            entries_missing: required_number(section, "raft_entries_missing")?,
            has_diverged: has_diverged(section),
        })
    }

    /// Returns the index of the last entry that the node either has or has heard of.
    fn highest_known_index(&self) -> Index {
        // A diverged node will never get the leader's entries.
        if self.has_diverged {
            return self.last_index;
        }

        let leader_commit_index = self.commit_index + self.entries_missing;
        leader_commit_index.max(self.last_index)
    }

    /// Returns how many of the entries up to `target` have not been applied yet.
    fn unapplied_up_to(&self, target: Index) -> u64 {
        // A new leader may have truncated the log. The entries that it removed were not committed,
        // and will never be applied.
        let target = target.min(self.highest_known_index());
        target.saturating_sub(self.applied_index)
    }

    /// Returns whether an entry up to `target` is in the log, but not on the disk. Later entries
    /// do not count: they may have only just arrived, and a healthy disk takes a moment too.
    fn has_unwritten_entries_up_to(&self, target: Index) -> bool {
        self.durable_index < target.min(self.last_index)
    }
}

fn required_number(section: &str, name: &str) -> Result<u64> {
    let number = info_number(section, name)?;
    number.ok_or_else(|| Error::Corrupt(format!("unexpected reply to INFO: {name} is missing")))
}

/// Requests `INFO replication` until `is_caught_up` accepts it, the request fails, or
/// [`CATCH_UP_TIMEOUT`] has passed. Returns the last result.
fn poll_replication_info(
    client: &mut Client,
    is_caught_up: impl Fn(&str) -> bool,
) -> Result<String> {
    poll(
        CATCH_UP_TIMEOUT,
        || info(client, "replication"),
        |result| match result {
            Ok(section) => is_caught_up(section),
            Err(_) => true,
        },
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_node_that_is_neither_ready_nor_a_follower_may_be_missing_data() {
        assert_eq!(not_synced_reason("role:master\r\nnot_ready:starting\r\n"), Some("starting"));
        assert_eq!(not_synced_reason("role:slave\r\nnot_ready:starting\r\n"), None);
        assert_eq!(not_synced_reason("role:master\r\nnot_ready:\r\n"), None);
    }

    #[test]
    fn a_node_that_has_diverged_while_joining_can_be_rescued() {
        assert!(awaits_first_copy("raft_joining:1\r\nnot_ready:the disk is failing\r\n"));
        assert!(!awaits_first_copy(&format!("raft_joining:1\r\nnot_ready:{LOG_DIVERGED}\r\n")));
    }

    #[test]
    fn a_diverged_node_does_not_wait_for_the_entries_of_its_leader() {
        const NUMBERS: &str = "raft_last_index:10\nraft_durable_index:8\nraft_commit_index:6\n\
                               raft_applied_index:5\nraft_entries_missing:7";

        for (reason, highest_index) in [("no leader", 13), (LOG_DIVERGED, 10)] {
            let section = format!("{NUMBERS}\nnot_ready:this node says: {reason}. Do something");

            assert_eq!(RaftLogInfo::parse(&section).unwrap().highest_known_index(), highest_index);
        }
    }

    /// A log of ten entries, of which eight are on the disk, six committed and five applied.
    const LOG: RaftLogInfo = RaftLogInfo {
        last_index: 10,
        durable_index: 8,
        commit_index: 6,
        applied_index: 5,
        entries_missing: 0,
        has_diverged: false,
    };

    #[test]
    fn a_stale_export_needs_every_entry_that_the_node_has_or_will_get() {
        let behind = RaftLogInfo { entries_missing: 7, ..LOG };
        let diverged = RaftLogInfo { has_diverged: true, ..behind };

        assert_eq!(LOG.highest_known_index(), 10);
        assert_eq!(behind.highest_known_index(), 13);
        assert_eq!(diverged.highest_known_index(), 10);
    }

    #[test]
    fn an_entry_is_unapplied_until_it_is_applied_or_truncated() {
        assert_eq!(LOG.unapplied_up_to(5), 0);
        assert_eq!(LOG.unapplied_up_to(6), 1);
        assert_eq!(LOG.unapplied_up_to(12), 5);
    }

    #[test]
    fn the_disk_is_blamed_only_for_entries_that_the_export_needs() {
        assert!(!LOG.has_unwritten_entries_up_to(8));
        assert!(LOG.has_unwritten_entries_up_to(9));

        let truncated = RaftLogInfo { last_index: 8, ..LOG };
        assert!(!truncated.has_unwritten_entries_up_to(9));
    }
}
