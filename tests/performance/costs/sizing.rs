//! Real servers stay within the rule of "Sizing a machine" in `src/book/manual/limits.md`.
//!
//! Most tests fill a cluster until it refuses writes, and delete a tenth of the keys. Connections
//! then take turns to rewrite the rest with values of other lengths, which is hard on an allocator.
//! At the end, no node may ever have had more resident memory than the rule allows. The other
//! tests check a burst of writes, a restart, the cache of scripts, and Raft's largest messages.
//!
//! Without optimization, these tests take minutes, so run them with `--profile checks`. Add
//! `-- --nocapture` to see the figures.

use std::ops::Range;
use std::time::Duration;

use kvstore::internals::base::Random;
use kvstore::internals::protocol::encode_request;
use kvstore::internals::raft::RETAINED_LOG_BYTES;

use crate::common::delayed_nodes::start_behind_proxies;
use crate::common::disk::sum_file_sizes;
use crate::common::{
    MIB, Node, RaftCluster, RawConnection, WAIT_TIMEOUT, lock_measurements, peak_resident_bytes,
    start_linked, test_cases, wait_for_reply, wait_until,
};

/// About how many bytes a connection sends before it reads the replies.
const PIPELINE_BYTES: usize = 64 * 1024;

/// What a request has besides its value, roughly.
const REQUEST_OVERHEAD_BYTES: usize = 40;

/// The rule's rows for the program, for each key, and for each peer.
const PROGRAM_BYTES: usize = 32 * MIB;
const BYTES_PER_KEY: usize = 64;
const BYTES_PER_PEER: usize = 10 * MIB;

/// The data of one test.
struct Workload {
    memory_mib: usize,
    value_bytes: Range<usize>,
    /// How many connections rewrite the data, one after another. They all stay open.
    connections: usize,
}

/// Even this limit has room for 400,000 keys, which take a while to rewrite.
const TINY: Workload = Workload { memory_mib: 16, value_bytes: 1..16, connections: 2 };
const ORDINARY: Workload = Workload { memory_mib: 48, value_bytes: 200..4_000, connections: 6 };
const LARGE: Workload =
    Workload { memory_mib: 48, value_bytes: 100_000..1_000_000, connections: 6 };
const BURST: Workload = Workload { memory_mib: 16, value_bytes: 90_000..100_000, connections: 1 };

test_cases! {
    #[cfg_attr(debug_assertions, ignore = "takes long: add --profile checks")]
    tiny_values_fit_in_eventual_mode => check_eventual_mode(&TINY);
    #[cfg_attr(debug_assertions, ignore = "takes long: add --profile checks")]
    ordinary_values_fit_in_eventual_mode => check_eventual_mode(&ORDINARY);
    #[cfg_attr(debug_assertions, ignore = "takes long: add --profile checks")]
    large_values_fit_in_eventual_mode => check_eventual_mode(&LARGE);

    #[cfg_attr(debug_assertions, ignore = "takes long: add --profile checks")]
    tiny_values_fit_in_raft_mode => check_raft_mode(&TINY);
    #[cfg_attr(debug_assertions, ignore = "takes long: add --profile checks")]
    ordinary_values_fit_in_raft_mode => check_raft_mode(&ORDINARY);
    #[cfg_attr(debug_assertions, ignore = "takes long: add --profile checks")]
    large_values_fit_in_raft_mode => check_raft_mode(&LARGE);

    #[cfg_attr(debug_assertions, ignore = "takes long: add --profile checks")]
    a_burst_fits_in_eventual_mode => check_burst_in_eventual_mode();
    #[cfg_attr(debug_assertions, ignore = "takes long: add --profile checks")]
    a_burst_fits_in_raft_mode => check_burst_in_raft_mode();

    #[ignore = "takes long"]
    the_largest_messages_fit_with_three_nodes => check_largest_messages(3);
    #[ignore = "takes long"]
    the_largest_messages_fit_with_five_nodes => check_largest_messages(5);

    #[cfg_attr(debug_assertions, ignore = "takes long: add --profile checks")]
    a_restart_fits_after_small_values_have_expired => check_restart(64, Removal::Expiry);
    #[cfg_attr(debug_assertions, ignore = "takes long: add --profile checks")]
    a_restart_fits_after_large_values_have_expired => check_restart(50_000, Removal::Expiry);
    #[cfg_attr(debug_assertions, ignore = "takes long: add --profile checks")]
    a_restart_fits_after_small_values_were_deleted => check_restart(64, Removal::Delete);
    #[cfg_attr(debug_assertions, ignore = "takes long: add --profile checks")]
    a_restart_fits_after_large_values_were_deleted => check_restart(50_000, Removal::Delete);
}

/// Each body is long, and stresses another part of a syntax tree.
#[test]
#[cfg_attr(debug_assertions, ignore = "takes long: add --profile checks")]
fn a_full_cache_of_long_scripts_fits_and_each_still_runs() {
    const SCRIPT_COUNT: usize = 500;
    const TREE_BYTES: usize = 24 * MIB;

    let _alone = lock_measurements();
    let bodies = [
        format!("local list = {{{}}}", "1,".repeat(10_000)),
        format!("local list = {{{}}}", r#""","#.repeat(10_000)),
        format!("local a {}", " a,a=1".repeat(3_000)),
    ];
    let node = Node::memory().start();
    let mut connection = node.connect();

    let mut source_bytes = 0;
    let mut hashes = Vec::new();
    for number in 0..SCRIPT_COUNT {
        let source = format!("{} return {number}", bodies[number % bodies.len()]);
        hashes.push(connection.query(&format!("SCRIPT LOAD '{source}'")));
        source_bytes += source.len();
    }

    for (number, hash) in hashes.iter().enumerate() {
        connection.check(&format!("SCRIPT EXISTS {hash}; EVALSHA {hash} 0 -> [:1]; :{number}"));
    }

    let keys = 0;
    assert_within_rule(&[node], keys, PROGRAM_BYTES + source_bytes + TREE_BYTES);
}

fn check_eventual_mode(workload: &Workload) {
    let _alone = lock_measurements();
    let limit = workload.memory_option();
    let nodes = start_linked([Node::disk().with(&[&limit]), Node::disk().with(&[&limit])]);

    let keys = workload.run(&nodes[0]);

    let log_bytes = 0;
    assert_within_rule(&nodes, keys, workload.allowed_bytes(keys, log_bytes));
}

fn check_raft_mode(workload: &Workload) {
    let _alone = lock_measurements();
    let cluster = workload.start_raft_cluster();

    let keys = workload.run(&cluster[cluster.leader()]);

    let log_bytes = workload.raft_log_bytes();
    assert_within_rule(&cluster.nodes, keys, workload.allowed_bytes(keys, log_bytes));
}

fn check_burst_in_eventual_mode() {
    let _alone = lock_measurements();
    let node = Node::disk().with(&[&BURST.memory_option()]).start();
    let keys = BURST.run(&node);

    send_burst(&node, "APPEND 0 x");

    let log_bytes = 0;
    assert_within_rule(&[node], keys, BURST.allowed_bytes(keys, log_bytes));
}

fn check_burst_in_raft_mode() {
    let _alone = lock_measurements();
    let cluster = BURST.start_raft_cluster();
    let keys = BURST.run(&cluster[cluster.leader()]);

    for node in &cluster.nodes {
        send_burst(node, "EXPIRE 0 3600");
    }

    assert_within_rule(&cluster.nodes, keys, BURST.allowed_bytes(keys, BURST.raft_log_bytes()));
}

/// Sends a long pipeline of a `request` that is short, but makes the node log a whole value.
fn send_burst(node: &Node, request: &str) {
    const BURST_LEN: usize = 2_000;

    for reply in node.connect().pipeline(&vec![request; BURST_LEN].join("; ")) {
        assert!(reply.starts_with(':'), "{reply}");
    }
}

/// Lets a minority of the nodes fall behind and catch up, so that the leader sends them the largest
/// AppendEntries that it can.
///
/// The whole rule has enough slack to hide those messages. So there is only one key and one client,
/// and the log stays within its ordinary budget. The test's limit leaves out the disk's buffers,
/// and large messages to the followers that keep up.
fn check_largest_messages(node_count: usize) {
    const MESSAGE_BYTES_MAX: usize = 8 * MIB;
    const RAFT_LOG_BYTES_MAX: usize = 256 * MIB;

    let _alone = lock_measurements();
    let timeout = format!("--election-timeout={}", WAIT_TIMEOUT.as_millis());
    let mut cluster = RaftCluster::founders(node_count, &[&timeout, "--request-timeout=60"]);
    let proxies = start_behind_proxies(&mut cluster.nodes, Duration::ZERO);

    let leader = cluster.leader();
    let followers = (0..node_count).filter(|&node| node != leader);
    let minority: Vec<usize> = followers.take(node_count / 2).collect();
    overwrite_one_key(&cluster[leader], RETAINED_LOG_BYTES);

    // On a busy machine, the replies of one attempt may be too slow.
    wait_until("the messages reach their limit", || {
        cluster.wait_until_converged();
        for &node in &minority {
            cluster[node].set_paused(true);
        }
        overwrite_one_key(&cluster[leader], RETAINED_LOG_BYTES * 7 / 8);
        for &node in &minority {
            cluster[node].set_paused(false);
        }
        cluster.wait_until_converged();

        let nearly_full = MESSAGE_BYTES_MAX * 9 / 10;
        minority
            .iter()
            .all(|&node| proxies[node].link.traffic.longest_request_bytes() > nearly_full)
    });

    let keys = 1;
    let peers = (node_count - 1) * BYTES_PER_PEER;
    let messages = minority.len() * raft_message_bytes(RAFT_LOG_BYTES_MAX);
    assert_within_rule(&cluster.nodes, keys, PROGRAM_BYTES + RETAINED_LOG_BYTES + peers + messages);
}

/// Adds about `total_bytes` to the log, but hardly anything to the store.
fn overwrite_one_key(leader: &Node, total_bytes: usize) {
    const VALUE_BYTES: usize = 250_000;

    let request = encode_request(&[b"SET", b"key", &vec![b'v'; VALUE_BYTES]]);
    let mut connection = leader.connect();
    for _ in 0..total_bytes / VALUE_BYTES {
        connection.assert_reply(&request, "+OK\r\n");
    }
}

/// What the rule adds for each peer in Raft mode, if its row for the Raft log has `log_bytes`.
fn raft_message_bytes(log_bytes: usize) -> usize {
    log_bytes / 8
}

/// How a key leaves the store. Either way, a restart finds it in the log.
#[derive(Clone, Copy)]
enum Removal {
    Expiry,
    Delete,
}

/// Restarts a node at the worst moment: it is nearly full, and keys that have come and gone have
/// taken its files to almost twice its data, at which size a snapshot would be due.
fn check_restart(value_bytes: usize, removal: Removal) {
    let _alone = lock_measurements();
    let workload =
        Workload { memory_mib: 64, value_bytes: value_bytes..value_bytes + 1, connections: 1 };
    let mut node = Node::disk().with(&[&workload.memory_option()]).start();
    let mut connection = node.connect();

    let full_keys = workload.fill(&mut connection, &mut Random(1));
    let live_keys = full_keys - count_deleted(full_keys);
    for pipeline in workload.split_into_pipelines(live_keys..full_keys) {
        delete_keys(&mut connection, pipeline);
    }

    // A tenth of the data is gone, so no snapshot is due below 1.8 times the limit.
    let limit_bytes = workload.memory_mib * MIB;
    let target_bytes = limit_bytes as u64 * 178 / 100;
    let value = "v".repeat(value_bytes);
    for pipeline in workload.split_into_pipelines(full_keys..usize::MAX) {
        write_and_remove(&mut connection, pipeline, &value, removal);
        assert_eq!(sum_file_sizes(&node.directory(), ".snapshot"), 0, "the worst moment is over");
        if sum_file_sizes(&node.directory(), ".log") > target_bytes {
            break;
        }
    }

    node.restart();

    let data_and_keys = limit_bytes * 5 / 4 + BYTES_PER_KEY * full_keys;
    assert_within_rule(&[node], full_keys, PROGRAM_BYTES + 2 * data_and_keys);
}

fn write_and_remove(
    connection: &mut RawConnection,
    keys: Range<usize>,
    value: &str,
    removal: Removal,
) {
    let mut requests = Vec::new();
    for key in keys {
        requests.push(match removal {
            Removal::Expiry => format!("SET {key} {value} PX 1"),
            Removal::Delete => format!("SET {key} {value}; DEL {key}"),
        });
    }

    // Until the expired values are removed, they may leave no room for further ones.
    let pipeline = requests.join("; ");
    wait_until("the node has room", || connection.pipeline(&pipeline)[0] == "+OK");
}

/// Waits until each node has the data, and checks the most memory that it has used.
fn assert_within_rule(nodes: &[Node], keys: usize, allowed_bytes: usize) {
    for node in nodes {
        wait_for_reply(node, "DBSIZE", keys - count_deleted(keys));

        let peak_bytes = peak_resident_bytes(node.pid()) as usize;
        let figures = format!("{} MiB of {} MiB", peak_bytes / MIB, allowed_bytes / MIB);
        println!("{:?} with {keys} keys: {figures}", node.options);
        assert!(peak_bytes <= allowed_bytes, "the node has used {figures}");
    }
}

/// Returns how many keys a workload deletes, to make room for values that grow.
fn count_deleted(keys: usize) -> usize {
    keys / 10
}

impl Workload {
    fn memory_option(&self) -> String {
        format!("--max-memory={}MiB", self.memory_mib)
    }

    fn start_raft_cluster(&self) -> RaftCluster {
        // An election would fail some writes, and a busy machine can cause one.
        let timeout = format!("--election-timeout={}", WAIT_TIMEOUT.as_millis());
        RaftCluster::start_together(2, &[&self.memory_option(), &timeout, "--request-timeout=60"])
    }

    /// What the rule allows for the Raft log, and for its copies on the way to the disk and a peer.
    fn raft_log_bytes(&self) -> usize {
        let log_bytes = self.memory_mib.clamp(32, 256) * MIB;
        log_bytes + log_bytes / 2 + raft_message_bytes(log_bytes)
    }

    /// The manual's rule. The deleted keys still count as keys, which covers their tombstones.
    fn allowed_bytes(&self, keys: usize, log_bytes: usize) -> usize {
        let data = self.memory_mib * MIB * 5 / 4;
        let key_overhead = BYTES_PER_KEY * keys;
        let open_connections = 20 * 1024 * self.connections;
        // The connections take turns, but each counts as busy for a second after its turn.
        let busy_connections = (MIB / 2 + 4 * self.value_bytes.end) * self.connections;
        let peer = BYTES_PER_PEER;

        PROGRAM_BYTES + data + key_overhead + open_connections + busy_connections + peer + log_bytes
    }

    /// Fills the node, deletes some keys and rewrites the others. Returns how many keys it had when
    /// it was full.
    fn run(&self, node: &Node) -> usize {
        let mut random = Random(1);
        let mut pool: Vec<RawConnection> = (0..self.connections).map(|_| node.connect()).collect();

        let keys = self.fill(&mut pool[0], &mut random);
        let remaining = keys - count_deleted(keys);
        for pipeline in self.split_into_pipelines(remaining..keys) {
            delete_keys(&mut pool[0], pipeline);
        }

        for connection in &mut pool {
            for pipeline in self.split_into_pipelines(0..remaining) {
                self.write_keys(connection, pipeline, &mut random);
            }
        }
        keys
    }

    /// Writes the keys from 0 on until one is refused, and returns that key.
    fn fill(&self, connection: &mut RawConnection, random: &mut Random) -> usize {
        for pipeline in self.split_into_pipelines(0..usize::MAX) {
            if let Some(refused) = self.write_keys(connection, pipeline.clone(), random) {
                // A later, shorter value may still have fitted.
                delete_keys(connection, refused..pipeline.end);
                return refused;
            }
        }
        unreachable!("the node is full before the keys run out")
    }

    fn split_into_pipelines(&self, keys: Range<usize>) -> impl Iterator<Item = Range<usize>> {
        let len = PIPELINE_BYTES.div_ceil(REQUEST_OVERHEAD_BYTES + self.value_bytes.start);
        let end = keys.end;
        keys.step_by(len).map(move |first| first..end.min(first + len))
    }

    /// Gives each key a value of a random length. Returns the first key for which there is no room.
    fn write_keys(
        &self,
        connection: &mut RawConnection,
        keys: Range<usize>,
        random: &mut Random,
    ) -> Option<usize> {
        let mut requests = Vec::new();
        for key in keys.clone() {
            let extra_bytes = random.next_u64() as usize % self.value_bytes.len();
            let value = vec![b'v'; self.value_bytes.start + extra_bytes];
            requests.extend(encode_request(&[b"SET", key.to_string().as_bytes(), &value]));
        }
        connection.send(requests);

        let mut first_refused = None;
        for key in keys {
            let reply = connection.read_reply();
            if reply != "+OK" {
                assert!(reply.starts_with("-OOM"), "{reply}");
                first_refused.get_or_insert(key);
            }
        }
        first_refused
    }
}

fn delete_keys(connection: &mut RawConnection, keys: Range<usize>) {
    let names: Vec<String> = keys.map(|key| key.to_string()).collect();
    let reply = connection.query(&format!("DEL {}", names.join(" ")));
    assert!(reply.starts_with(':'), "{reply}");
}
