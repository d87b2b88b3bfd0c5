//! Nodes of every role are stopped and removed, while clients count on all nodes.
//!
//! The clients of each node increment a counter of their own. Afterwards, every counter must lie
//! between the acknowledged increments, and those plus the ones in doubt. Where the manual promises
//! that a departure leaves no write in doubt, the counter must equal the acknowledged increments.
//!
//! The seed decides the size of the cluster, the order of the departures, whether a follower is
//! slow or hung during each, and the size of the writes. Set `SEED` to run a single seed.

use std::io::{self, BufRead, BufReader, Write};
use std::net::TcpStream;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use kvstore::internals::base::Random;

use crate::common::{
    NIL, Node, RaftCluster, Server, WAIT_TIMEOUT, pick, query, seed_or, under_load, wait_until,
};

/// In these, the leader leaves while its clients pipeline reads, beside a slow follower that is
/// needed, and beside a hung one.
const SEEDS: [u64; 3] = [1, 22, 27];

/// Only a departure is meant to leave a write in doubt, so no request may time out.
const OPTIONS: [&str; 2] = ["--election-timeout=2000", "--request-timeout=60"];

const LARGE_VALUE_BYTES: usize = 2 * 1024 * 1024;
const PIPELINE_LEN: usize = 3;

/// A follower that is paused for longer than this may be taken for hung.
const SLOW_PAUSE_MAX: Duration = Duration::from_millis(1_200);

/// Keeps clients that are being refused from taking the processor away from the nodes.
const PAUSE_AFTER_REFUSAL: Duration = Duration::from_millis(5);

#[test]
#[ignore = "stops and removes nodes of several clusters"]
fn a_node_that_leaves_puts_no_write_in_doubt() {
    let seeds = if std::env::var_os("SEED").is_some() { vec![seed_or(0)] } else { SEEDS.to_vec() };
    for seed in seeds {
        run_departures(seed);
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Departure {
    StopLeader,
    StopFollower,
    RemoveLeader,
    RemoveFollower,
}

/// The state of one of the followers that stay.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Health {
    Healthy,
    /// Paused just before the departure, and resumed after this time.
    Slow(Duration),
    /// Paused until the node has left, and the others accept writes again.
    Hung,
}

/// One departure. The nodes are given by their index in the cluster.
#[derive(Debug)]
struct Round {
    seed: u64,
    departure: Departure,
    leaving: usize,
    /// The follower to which `health` applies.
    troubled: usize,
    health: Health,
    /// A node that is neither leaving nor troubled.
    bystander: usize,
    has_large_writes: bool,
}

fn run_departures(seed: u64) {
    let mut random = Random(seed);
    let node_count = if seed.is_multiple_of(2) { 3 } else { 5 };
    let mut cluster = RaftCluster::founders(node_count, &OPTIONS);
    cluster.start_stopped();

    let mut departures = vec![
        Departure::StopLeader,
        Departure::StopFollower,
        Departure::RemoveLeader,
        Departure::RemoveFollower,
    ];
    while !departures.is_empty() {
        cluster.wait_until_ready();
        cluster.wait_for_voters(node_count);
        cluster.wait_until_converged();

        let departure = departures.swap_remove(random.below(departures.len() as u64) as usize);
        let round = Round::choose(seed, departure, &cluster, &mut random);
        println!("{node_count} nodes: {round:?}");
        round.run(&mut cluster);

        if round.is_removal() {
            cluster[round.leaving].restart_empty();
        } else {
            cluster[round.leaving].restart();
        }
    }
}

impl Round {
    fn choose(seed: u64, departure: Departure, cluster: &RaftCluster, random: &mut Random) -> Self {
        let node_count = cluster.nodes.len();
        let leader = cluster.leader();
        let troubled = (leader + 1) % node_count;
        let follower = (leader + 2) % node_count;
        let (leaving, bystander) = match departure {
            Departure::StopLeader | Departure::RemoveLeader => (leader, follower),
            Departure::StopFollower | Departure::RemoveFollower => (follower, leader),
        };

        // Of three nodes, the two that stay are both needed for a majority. So neither may hang,
        // but one may be slow for longer than it takes to give up on a follower that is not needed.
        let health = if node_count == 3 {
            let pause = Duration::from_millis(random.below(2_500));
            pick(random, &[Health::Healthy, Health::Slow(pause), Health::Slow(pause)])
        } else {
            let pause = Duration::from_millis(random.below(800));
            pick(random, &[Health::Healthy, Health::Slow(pause), Health::Hung])
        };

        let has_large_writes = random.one_in(2);
        Round { seed, departure, leaving, troubled, health, bystander, has_large_writes }
    }

    fn is_removal(&self) -> bool {
        matches!(self.departure, Departure::RemoveLeader | Departure::RemoveFollower)
    }

    fn run(&self, cluster: &mut RaftCluster) {
        let ports: Vec<u16> = cluster.nodes.iter().map(|node| node.port).collect();
        let counters: Vec<Counter> =
            (0..ports.len()).map(|index| Counter::new(self.departure, index)).collect();
        let mut leaving = cluster[self.leaving].take();

        // Each node has two clients. The second one pipelines reads and writes, or writes a large
        // value.
        let mut paused_for = Duration::ZERO;
        under_load(
            2 * ports.len(),
            |client, should_continue| {
                let counter = &counters[client / 2];
                let request = match client % 2 {
                    0 => Request::increment(&counter.key),
                    _ if self.has_large_writes => Request::large_transaction(&counter.key),
                    _ => Request::pipeline(&counter.key),
                };
                counter.count(ports[client / 2], &request, should_continue);
            },
            || {
                wait_until("all nodes count", || counters.iter().all(Counter::has_begun));
                paused_for = self.leave_beside_troubled_follower(cluster, &mut leaving);
            },
        );

        let is_troubled_needed = ports.len() == 3;
        let may_seem_hung = self.health == Health::Hung || paused_for > SLOW_PAUSE_MAX;
        for (index, counter) in counters.iter().enumerate() {
            let is_given_up = index == self.troubled && may_seem_hung && !is_troubled_needed;
            let is_cut_off = index == self.leaving && self.departure == Departure::RemoveFollower;

            let value = counter.read(&cluster[self.bystander]);
            let context = format!("SEED={}: the counter is {value}, {counter:?}", self.seed);
            let acknowledged = counter.acknowledged.load(Ordering::SeqCst);
            let unknown = counter.unknown.load(Ordering::SeqCst);
            let unanswered = counter.unanswered.load(Ordering::SeqCst);

            if is_given_up || is_cut_off {
                let possible = acknowledged..=acknowledged + unknown + unanswered;
                assert!(possible.contains(&value), "{context}");
            } else {
                // A request that the leaving node has not answered must have had no effect.
                assert!(value == acknowledged && unknown == 0, "{context}");
                assert!(index == self.leaving || unanswered == 0, "{context}");
            }
        }
    }

    /// Carries out the departure, and returns for how long the troubled follower was paused.
    fn leave_beside_troubled_follower(
        &self,
        cluster: &RaftCluster,
        leaving: &mut Server,
    ) -> Duration {
        let troubled = &cluster[self.troubled];
        let bystander = &cluster[self.bystander];
        let paused_at = Instant::now();
        if self.health != Health::Healthy {
            troubled.set_paused(true);
        }

        thread::scope(|scope| {
            let departure = scope.spawn(|| self.leave(leaving, bystander));
            match self.health {
                Health::Healthy => return Duration::ZERO,
                Health::Slow(pause) => thread::sleep(pause),
                // If the departure fails, the clients of this follower still have to end.
                Health::Hung => wait_until("the node has left", || departure.is_finished()),
            }
            troubled.set_paused(false);
            paused_at.elapsed()
        })
    }

    /// Removes the node if this is a removal, stops it, and waits until the others accept writes.
    fn leave(&self, leaving: &mut Server, bystander: &Node) {
        if self.is_removal() {
            // A removal is refused while it would leave no majority that responds.
            let forget = format!("PEER FORGET localhost:{}", leaving.port);
            wait_until("the removal is accepted", || {
                // Behind large writes, the reply can take longer than the library's client waits.
                let reply = bystander.connect().query(&forget);
                assert!(reply == "+OK" || reply.contains("reachable"), "{self:?}: {reply}");
                reply == "+OK"
            });
        }

        leaving.connect().send("SHUTDOWN\n");
        assert_eq!(leaving.exit_code(), Some(0));

        // A removed follower may wait in vain to hear what has become of its clients' writes.
        let log = leaving.log();
        let has_timed_out = log.contains("stopping, although");
        assert!(!has_timed_out || self.departure == Departure::RemoveFollower, "{self:?}: {log}");

        assert_eq!(bystander.connect().query("SET after departure"), "+OK", "{self:?}");
    }
}

/// What a client sends at once.
struct Request {
    bytes: Vec<u8>,
    /// The commands that end with a number, a value or an error, in order.
    steps: Vec<Step>,
}

#[derive(Clone, Copy, PartialEq)]
enum Step {
    Increment,
    Read,
}

impl Request {
    fn increment(key: &str) -> Self {
        Request { bytes: encode(&["INCR", key]), steps: vec![Step::Increment] }
    }

    /// Returns increments with reads in front of, between and behind them.
    fn pipeline(key: &str) -> Self {
        let read = encode(&["GET", key]);
        let increment = encode(&["INCR", key]);

        let mut request = Request { bytes: read.clone(), steps: vec![Step::Read] };
        for _ in 0..PIPELINE_LEN {
            request.bytes.extend(increment.iter().chain(&read));
            request.steps.extend([Step::Increment, Step::Read]);
        }
        request
    }

    /// Returns a transaction that stores a large value, and increments `key`.
    fn large_transaction(key: &str) -> Self {
        let value = "x".repeat(LARGE_VALUE_BYTES);
        let commands: [&[&str]; 4] =
            [&["MULTI"], &["SET", "large", &value], &["INCR", key], &["EXEC"]];
        Request { bytes: commands.map(encode).concat(), steps: vec![Step::Increment] }
    }
}

fn encode(args: &[&str]) -> Vec<u8> {
    let mut encoded = format!("*{}\r\n", args.len());
    for arg in args {
        encoded += &format!("${}\r\n{arg}\r\n", arg.len());
    }
    encoded.into_bytes()
}

/// A key, and what the clients of one node were told about their increments of it.
#[derive(Debug, Default)]
struct Counter {
    key: String,
    acknowledged: AtomicU64,
    /// The increments that ended with `outcome unknown`.
    unknown: AtomicU64,
    /// The increments whose connection was closed before their reply.
    unanswered: AtomicU64,
}

impl Counter {
    fn new(departure: Departure, node_index: usize) -> Self {
        Counter { key: format!("{departure:?}:{node_index}"), ..Counter::default() }
    }

    fn has_begun(&self) -> bool {
        self.acknowledged.load(Ordering::SeqCst) > 0
    }

    fn read(&self, node: &Node) -> u64 {
        let value = query(node, &format!("GET {}", self.key));
        if value == NIL { 0 } else { value.parse().expect("a number") }
    }

    /// Repeats `request` until `should_continue` returns false, or the node closes the connection.
    fn count(&self, port: u16, request: &Request, should_continue: &dyn Fn() -> bool) {
        let Ok(mut stream) = TcpStream::connect(("127.0.0.1", port)) else {
            return;
        };
        stream.set_read_timeout(Some(WAIT_TIMEOUT)).expect("set a timeout");
        let mut replies = BufReader::new(stream.try_clone().expect("clone the socket"));

        while should_continue() {
            // If this fails, so does the read below.
            let _ = stream.write_all(&request.bytes);

            let mut is_open = true;
            for &step in &request.steps {
                is_open = is_open && self.record_next_outcome(step, &mut replies).is_ok();
                if !is_open && step == Step::Increment {
                    self.unanswered.fetch_add(1, Ordering::SeqCst);
                }
            }
            if !is_open {
                return;
            }
        }
    }

    /// Reads up to the value of the counter or an error, past the other replies of a transaction.
    fn record_next_outcome(&self, step: Step, replies: &mut impl BufRead) -> io::Result<()> {
        loop {
            let mut line = String::new();
            if replies.read_line(&mut line)? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }

            if step == Step::Read {
                // The length of a value is on a line of its own. A missing value has the length -1.
                if line.starts_with('$') && !line.starts_with("$-1") {
                    continue;
                }
                assert!(!line.contains("outcome unknown"), "{line}");
            } else if line.starts_with(':') {
                self.acknowledged.fetch_add(1, Ordering::SeqCst);
            } else if line.contains("outcome unknown") {
                self.unknown.fetch_add(1, Ordering::SeqCst);
            } else if line.starts_with('-') {
                assert!(line.contains("not stored"), "{line}");
                thread::sleep(PAUSE_AFTER_REFUSAL);
            } else {
                continue;
            }
            return Ok(());
        }
    }
}
