//! A Raft node that is cut off from the majority serves no stale read, whatever the command is and
//! whatever its connection has done before. `idle_connections.rs` has the clients.

use super::idle_connections::{IdleConnections, OPEN_FILES_NEEDED};
use crate::common::{
    FAULT_INJECTION, RaftCluster, assert_ok, have_open_files, replication_field, require,
    wait_until,
};

/// A leader that is cut off steps down after two election timeouts, and the reads have to arrive
/// before that. The others do not wait for a timeout, because they see their connections close.
const ELECTION_TIMEOUT_MS: u64 = 2_000;

/// Leader A and follower B are cut off from C, D and E, which elect a leader and overwrite the
/// data. A still believes that it leads, and B still gets A's heartbeats and read indexes. Only
/// the missing confirmation by a majority keeps them from serving their old values.
#[test]
fn no_connection_reads_stale_data_behind_a_partition() {
    require!(have_open_files(OPEN_FILES_NEEDED));

    // On a busy machine, the leader may step down too early. That proves little, so try again with
    // longer timeouts.
    for slowdown in [1, 1, 2, 4, 8] {
        let election_timeout = format!("--election-timeout={}", slowdown * ELECTION_TIMEOUT_MS);
        let request_timeout = format!("--request-timeout={slowdown}");
        let options = [FAULT_INJECTION, &election_timeout, &request_timeout];
        let mut cluster = RaftCluster::founders(5, &options);
        cluster.start_stopped();
        cluster.wait_until_ready();

        let leader = cluster.leader();
        let follower = (leader + 1) % cluster.nodes.len();
        if read_behind_partition(&cluster, [leader, follower]) {
            return;
        }
    }
    panic!("the reads have never reached a deposed leader");
}

/// Cuts `minority` off, and checks the reads of idle connections. Returns whether the first node of
/// `minority` still acted as the leader when they were sent.
fn read_behind_partition(cluster: &RaftCluster, minority: [usize; 2]) -> bool {
    let minority_addresses = minority.map(|index| cluster[index].client_address());
    let mut majority_addresses = cluster.addresses();
    majority_addresses.retain(|address| !minority_addresses.contains(address));

    // The first reads have to time out. The others are sent just before the partition ends.
    let mut refused_reads = IdleConnections::open(&minority_addresses);
    let mut delayed_reads =
        IdleConnections::open(&[minority_addresses[0].clone(), majority_addresses[0].clone()]);

    for index in minority {
        for address in &majority_addresses {
            assert_ok(&cluster[index], &format!("PARTITION {address}"));
        }
    }
    for connections in [&refused_reads, &delayed_reads] {
        wait_until("the majority writes", || connections.try_overwrite(&majority_addresses[0]));
    }

    refused_reads.send_reads();
    let was_leading = replication_field(&cluster[minority[0]], "role") == "master";
    assert_eq!(refused_reads.check_replies(), 0, "a minority has served requests");

    delayed_reads.send_reads();
    for index in minority {
        cluster[index].set_partitioned(false);
    }

    // Replies that are served show that the expected ones are right.
    let served_count = delayed_reads.check_replies();
    was_leading && served_count > 0
}
