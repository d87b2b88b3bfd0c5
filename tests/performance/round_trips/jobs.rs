//! The jobs whose waits are counted. Each checks its result, because failing can be cheap.

use super::cluster::{Costs, DelayedCluster, Target};
use crate::common::{
    Node, RawConnection, assert_ok, evict_log_entries, export, in_threads, kvstore, own_keys,
    put_keys, query, replication_number, run, run_client, run_kvstore, wait_for_reply, wait_until,
};

const CONTENDING_CLIENTS: usize = 20;

/// The lengths of the values that a node has before it goes down, and of those that it misses.
const OLD_VALUE_BYTES: usize = 8;
const NEW_VALUE_BYTES: usize = 9;

#[derive(Clone, Copy, Debug)]
pub enum Job {
    Request(&'static str),
    /// One client sends this many copies of a request at once.
    Pipeline(usize, &'static str),
    /// Likewise, between `MULTI` and `EXEC`.
    Transaction(usize, &'static str),
    /// Twenty clients send this many copies of a request between them, each one at a time.
    Contend(usize, &'static str),
    /// This many keys expire together, and are freed.
    Expire(usize),
    /// `kvstore export` of this many keys.
    Export(usize),
    /// Likewise, while as many other keys expire one after the other.
    ExportCache(usize),
    /// The restore of a backup with this many keys.
    Restore(usize),
    /// `--delete-prefix` of this many keys.
    DeletePrefix(usize),
    /// The last node returns, after this many of its keys were overwritten.
    CatchUp(usize),
    /// Likewise, when the leader no longer has the entries that the node has missed.
    StateTransfer(usize),
}

impl Job {
    /// Returns whether the job is too slow for `cargo test`.
    pub fn is_slow(self) -> bool {
        matches!(self, Job::StateTransfer(_))
    }

    /// Runs the job, and returns its costs without those of its preparation.
    pub fn measure(self, cluster: &mut DelayedCluster, target: Target) -> Costs {
        self.prepare(cluster);

        let before = cluster.read_costs(target);
        self.run(cluster, target);
        cluster.read_costs_since(target, &before)
    }

    fn prepare(self, cluster: &mut DelayedCluster) {
        let [first, .., last] = &mut cluster.nodes[..] else { panic!("too few nodes") };

        match self {
            Job::Request(_) | Job::Pipeline(..) | Job::Transaction(..) | Job::Contend(..) => {}
            Job::Expire(_) => assert_ok(first, "FLUSHALL"),
            Job::Export(count) | Job::Restore(count) | Job::DeletePrefix(count) => {
                put_keys(first, count, OLD_VALUE_BYTES);
            }
            Job::ExportCache(count) => {
                put_keys(first, count, OLD_VALUE_BYTES);
                fill_cache(first, count);
            }
            Job::CatchUp(count) => overwrite_during_outage(first, last, count),
            Job::StateTransfer(count) => {
                overwrite_during_outage(first, last, count);

                // The node has replied within the last election timeout, so the leader keeps four
                // times as much of its log as it otherwise would.
                for _ in 0..4 {
                    evict_log_entries(first);
                }
            }
        }
    }

    fn run(self, cluster: &mut DelayedCluster, target: Target) {
        let node = cluster.node(target);
        let tool_address = &cluster.tool_proxy.address;

        match self {
            Job::Request(request) => send(&mut node.connect(), request),
            Job::Pipeline(count, request) => {
                send(&mut node.connect(), &vec![request; count].join("; "));
            }
            Job::Transaction(count, request) => {
                send_transaction(node, &vec![request.into(); count])
            }
            Job::Contend(count, request) => contend(node, count, request),
            Job::Expire(count) => expire(node, count),
            Job::Export(count) => {
                let backup = run_kvstore(format!("export {tool_address}")).success();
                assert_eq!(backup.matches("\r\nkey").count(), count);
            }
            Job::ExportCache(count) => {
                let backup = export(node, "").success();
                assert_eq!(backup.matches("\r\nkey").count(), count);
            }
            Job::Restore(_) => {
                let backup = export(node, "").success();
                run(&mut kvstore(format!("client {tool_address}")), backup).success();
            }
            Job::DeletePrefix(count) => {
                let printed = run_client(node.port, "--delete-prefix key").success();
                assert_eq!(printed.trim(), count.to_string());
            }
            Job::CatchUp(_) => {
                cluster.nodes.last_mut().unwrap().restart();
                cluster.nodes[0].connect().check("SET k v; WAIT 1 50000 -> +OK; :1");
            }
            Job::StateTransfer(_) => {
                let last = cluster.nodes.last_mut().unwrap();
                last.restart();
                wait_until("the state is installed", || {
                    replication_number(last, "raft_states_installed") == 1
                });
            }
        }
    }
}

/// Sends a pipeline, and asserts that no reply is an error.
fn send(connection: &mut RawConnection, requests: &str) {
    for reply in connection.pipeline(requests) {
        assert!(!reply.starts_with('-'), "{requests:.80} -> {reply}");
    }
}

fn send_transaction(node: &Node, requests: &[String]) {
    send(&mut node.connect(), &format!("MULTI; {}; EXEC", requests.join("; ")));
}

fn contend(node: &Node, count: usize, request: &str) {
    in_threads(CONTENDING_CLIENTS, |_| {
        let mut connection = node.connect();
        for _ in 0..count / CONTENDING_CLIENTS {
            send(&mut connection, request);
        }
    });
}

/// The costs include one commit that writes the keys.
fn expire(node: &Node, count: usize) {
    let writes: Vec<String> =
        (0..count).map(|number| format!("SET key{number} v PX 500")).collect();
    send_transaction(node, &writes);

    // `DBSIZE` counts an expired key until it is freed.
    wait_for_reply(node, "DBSIZE", 0);
}

/// Writes `count` keys, of which one expires every ten milliseconds from now on.
fn fill_cache(node: &Node, count: usize) {
    let writes: Vec<String> =
        (1..=count).map(|number| format!("SET cached{number} v PX {}", 10 * number)).collect();
    send_transaction(node, &writes);
}

/// Gives both nodes `count` keys, kills `absent`, and overwrites the keys at `source`.
fn overwrite_during_outage(source: &Node, absent: &mut Node, count: usize) {
    put_keys(source, count, OLD_VALUE_BYTES);
    let key_count: usize = query(source, "DBSIZE").parse().expect("a number");
    wait_until("the keys have arrived", || own_keys(absent) == key_count);

    absent.kill();
    put_keys(source, count, NEW_VALUE_BYTES);
}
