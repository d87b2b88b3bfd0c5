//! Measures what a Raft cluster does with more writes than it can commit.
//!
//! An overloaded cluster should serve as many writes as a busy one, and refuse the surplus. Its log
//! can grow at full speed while no client gets an `OK`, so this counts the clients' replies. It
//! compares any builds of `kvstore`, which take turns:
//!
//! ```text
//! cargo bench --profile dev --bench overload -- OLD_BINARY target/release/kvstore
//! ```
//!
//! `--help` lists the options, and `extract_commit.sh` provides the sources of an old build.
//!
//! Each measurement has three new nodes. `strace` delays their fsyncs, and proxies delay their
//! links. These delays set the pace, as long as the machine has processor time to spare.
//!
//! Each client waits for its replies before it sends more, and never gives up. All write the same
//! key, so that the data fits into a small `--max-memory`. So the scripts also conflict.

#[path = "../common/mod.rs"]
mod common;

use std::io::{self, BufRead, BufReader, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::Duration;
use std::{mem, thread};

use clap::{Parser, ValueEnum, value_parser};
use kvstore::internals::protocol::encode_request;

use crate::common::delayed_nodes::start_behind_proxies;
use crate::common::{Node, RaftCluster, command_from, have, median, replication_number};

const VALUE_BYTES: usize = 500_000;

/// The clients start one by one during this time, so that their deadlines do not come in waves.
const RAMP_UP: Duration = Duration::from_secs(3);

/// The time after the ramp-up in which the backlog builds up, and replies do not count.
const WARM_UP: Duration = Duration::from_secs(7);

/// Prints acknowledged / refused / doubtful writes per second, as medians of the rounds
#[derive(Parser)]
struct Options {
    /// The kvstore programs to compare
    #[arg(default_value = env!("CARGO_BIN_EXE_kvstore"))]
    builds: Vec<PathBuf>,
    /// The node to which all clients connect
    #[arg(long, value_delimiter = ',', default_value = "leader,follower")]
    at: Vec<Role>,
    /// What each client sends
    #[arg(long, value_delimiter = ',', default_value = "set,pipeline,script")]
    workloads: Vec<Workload>,
    /// The loads, as numbers of clients
    #[arg(long, value_delimiter = ',', default_value = "16,64,256")]
    clients: Vec<u32>,
    /// How often each build is measured
    #[arg(long, default_value_t = 1, value_parser = value_parser!(u32).range(1..))]
    rounds: u32,
    /// How long the replies are counted
    #[arg(long, default_value_t = 12, value_parser = value_parser!(u64).range(1..))]
    seconds: u64,
    /// The delay that is added to each fsync
    #[arg(long, default_value_t = 60)]
    fsync_ms: u64,
    /// The delay that is added to each round trip between nodes
    #[arg(long, default_value_t = 20)]
    round_trip_ms: u64,
    /// Options for the nodes
    #[arg(long, default_value = "--max-memory=32MiB", allow_hyphen_values = true)]
    server_options: String,
    /// Cargo passes this to every benchmark.
    #[arg(long, hide = true)]
    bench: bool,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Role {
    Leader,
    Follower,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Workload {
    /// One SET of 500 kB
    Set,
    /// Three of those at once, each of which counts
    Pipeline,
    /// A script with one such SET
    Script,
}

impl Workload {
    fn requests(self) -> Vec<Vec<u8>> {
        let value = vec![b'v'; VALUE_BYTES];
        let set = encode_request(&[b"SET", b"k", &value]);
        let script = b"return redis.call('SET', KEYS[1], ARGV[1])";

        match self {
            Workload::Set => vec![set],
            Workload::Pipeline => vec![set; 3],
            Workload::Script => vec![encode_request(&[b"EVAL", script, b"1", b"k", &value])],
        }
    }
}

/// One row of the results.
#[derive(Clone, Copy)]
struct Load {
    role: Role,
    workload: Workload,
    clients: u32,
}

/// How many writes have got each kind of reply.
#[derive(Default)]
struct Replies {
    acknowledged: u32,
    refused: u32,
    in_doubt: u32,
}

fn main() {
    let options = Options::parse();
    assert!(have("strace", "strace"), "the benchmark needs strace");

    println!("Writes per second, acknowledged / refused / in doubt, for {:?}", options.builds);
    for &role in &options.at {
        for &workload in &options.workloads {
            for &clients in &options.clients {
                compare_builds(Load { role, workload, clients }, &options);
            }
        }
    }
}

fn compare_builds(load: Load, options: &Options) {
    let mut results: Vec<Vec<Replies>> = options.builds.iter().map(|_| Vec::new()).collect();
    for _ in 0..options.rounds {
        for (build, rounds) in options.builds.iter().zip(&mut results) {
            rounds.push(measure(build, load, options));
        }
    }

    print!("{:<34}", format!("{:?}, {:?}, {} clients", load.role, load.workload, load.clients));
    for rounds in &results {
        let acknowledged = median_rate(rounds, options, |replies| replies.acknowledged);
        let refused = median_rate(rounds, options, |replies| replies.refused);
        let in_doubt = median_rate(rounds, options, |replies| replies.in_doubt);
        print!(" | {acknowledged:5.1} / {refused:5.1} / {in_doubt:5.1}");
    }
    println!();
}

fn median_rate(rounds: &[Replies], options: &Options, count: fn(&Replies) -> u32) -> f64 {
    let counts = rounds.iter().map(|replies| f64::from(count(replies)));
    median(counts.collect()) / options.seconds as f64
}

fn measure(build: &Path, load: Load, options: &Options) -> Replies {
    let cluster = start_cluster(build, options);
    let node = match load.role {
        Role::Leader => cluster.leader(),
        Role::Follower => cluster.follower(),
    };
    let port = cluster[node].port;
    let term = replication_number(&cluster[node], "raft_term");
    let requests = load.workload.requests();
    let replies = Mutex::new(Replies::default());

    thread::scope(|scope| {
        let mut clients = Vec::new();
        for _ in 0..load.clients {
            clients.push(scope.spawn(|| run_client(port, &requests, &replies)));
            thread::sleep(RAMP_UP / load.clients);
        }
        thread::sleep(WARM_UP);

        *replies.lock().unwrap() = Replies::default();
        thread::sleep(Duration::from_secs(options.seconds));
        let counted = mem::take(&mut *replies.lock().unwrap());

        for client in clients {
            assert!(!client.is_finished(), "a client has failed: {:?}", client.join());
        }
        assert_eq!(replication_number(&cluster[node], "raft_term"), term, "there was an election");

        // This kills the nodes, which ends the clients.
        drop(cluster);
        counted
    })
}

fn start_cluster(build: &Path, options: &Options) -> RaftCluster {
    let server_options: Vec<&str> = options.server_options.split_whitespace().collect();

    let mut nodes = Vec::new();
    for _ in 0..3 {
        // With `-D`, the node keeps the id of the started process, so it can be killed.
        let mut program = command_from("strace -D -f --seccomp-bpf -o /dev/null");
        // `strace` stops a new thread at every system call until it makes a traced one. Each thread
        // begins with `sigaltstack`.
        program.arg("--trace=fsync,fdatasync,sigaltstack");
        program.arg(format!("--inject=fsync,fdatasync:delay_exit={}ms", options.fsync_ms));
        program.arg(build);

        let node = Node::raft().with_program(program).with(&server_options);
        nodes.push(node.with(&["--bootstrap-expect=3", "--election-timeout=60000"]));
    }

    start_behind_proxies(&mut nodes, Duration::from_millis(options.round_trip_ms));
    RaftCluster { nodes }
}

/// Repeats `requests`, and counts their replies, until the connection breaks.
fn run_client(port: u16, requests: &[Vec<u8>], replies: &Mutex<Replies>) -> io::Result<()> {
    let mut stream = TcpStream::connect(("127.0.0.1", port))?;
    let mut lines = BufReader::new(stream.try_clone()?).lines();

    loop {
        for request in requests {
            stream.write_all(request)?;
        }

        for _ in requests {
            let reply = lines.next().ok_or(io::ErrorKind::UnexpectedEof)??;
            let mut replies = replies.lock().unwrap();
            if reply == "+OK" {
                replies.acknowledged += 1;
            } else if reply.contains("outcome unknown") {
                replies.in_doubt += 1;
            } else if reply.contains("not stored") || reply.contains("nothing was changed") {
                replies.refused += 1;
            } else {
                return Err(io::Error::other(reply));
            }
        }
    }
}
