//! A follower times out during a state transfer, and the leader's INSTALL arrives afterwards.
//!
//! The follower lacks the base of the transfer, which is committed, so it normally loses its
//! election. But after a power loss without `--fsync always`, a voter may lack that entry too.

use kvstore::internals::raft::SnapshotMeta;

use crate::cluster::{Cluster, append_entries, entry_id};

/// Returns a cluster whose node 2 has timed out during a transfer from node 1, and the delayed
/// INSTALL. Node 3 has lost the base.
fn time_out_during_transfer() -> (Cluster, SnapshotMeta) {
    let mut cluster = Cluster::with_logs(&["1 1 2", "1", "1"]);
    let follower = cluster.node_mut(2);
    let install = SnapshotMeta { base: entry_id(3, 2), members: follower.members().clone() };

    follower.handle_append_entries(1, &append_entries(2, install.base, &[], 3)).unwrap();
    follower.begin_receiving(1).unwrap();
    cluster.time_out(2);
    (cluster, install)
}

#[test]
fn a_node_that_has_been_elected_refuses_the_install() {
    let (mut cluster, install) = time_out_during_transfer();
    cluster.elect(2, &[3]);

    let leader = cluster.node_mut(2);
    leader.handle_install(1, install).expect_err("the snapshot would replace the leader's log");

    assert!(leader.is_leader() && !leader.is_installing());
}

#[test]
fn a_vote_that_arrives_after_the_install_elects_nobody() {
    let (mut cluster, install) = time_out_during_transfer();
    assert!(cluster.request_vote(2, 3), "the pre-vote is granted");
    let request = cluster.node_mut(2).next_request_vote(3).unwrap();
    let vote = cluster.node_mut(3).handle_request_vote(2, &request).unwrap();
    assert!(vote.vote_granted);

    let candidate = cluster.node_mut(2);
    candidate.handle_install(1, install).unwrap();
    candidate.handle_request_vote_reply(3, &request, &vote);

    assert!(candidate.is_installing() && !candidate.is_leader());
}

/// On a slow link, a follower's timer can expire although its leader is alive. If that aborted the
/// transfer, the follower might never catch up.
#[test]
fn a_timeout_alone_does_not_abort_the_transfer() {
    let (mut cluster, install) = time_out_during_transfer();
    let base = install.base;

    let follower = cluster.node_mut(2);
    follower.handle_install(1, install).unwrap();
    follower.begin_snapshot();

    assert_eq!(follower.handle_snapshot_written(), Some(base.index));
}
