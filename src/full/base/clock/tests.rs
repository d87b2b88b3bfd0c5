//! Scenarios with one clock, followed by a randomized simulation of a whole cluster.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use super::*;
use crate::base::random::Random;

const HOUR_MS: i64 = 3_600_000;

/// How often a simulated node asks its peers for the time.
const SAMPLE_INTERVAL_MS: i64 = 5_000;

/// A machine whose clocks only move when the test says so. Clones share the same clocks.
#[derive(Clone, Debug, Default)]
struct TestMachine {
    wall_ms: Arc<AtomicU64>,
    monotonic_ms: Arc<AtomicU64>,
}

impl TimeSource for TestMachine {
    fn wall_ms(&self) -> u64 {
        self.wall_ms.load(Ordering::Relaxed)
    }

    fn monotonic_ms(&self) -> u64 {
        self.monotonic_ms.load(Ordering::Relaxed)
    }
}

impl TestMachine {
    /// Lets time pass while the machine is running.
    fn advance(&self, ms: i64) {
        self.monotonic_ms.fetch_add(ms as u64, Ordering::Relaxed);
        self.jump(ms);
    }

    /// Moves only the wall clock, as a suspend does, or an operator who sets the clock.
    fn jump(&self, ms: i64) {
        // The addition wraps around, so a negative `ms` moves the clock back.
        self.wall_ms.fetch_add(ms as u64, Ordering::Relaxed);
    }

    /// Returns what a wall clock reads that is `skew_ms` ahead of this one.
    fn skewed_ms(&self, skew_ms: i64) -> u64 {
        self.wall_ms().wrapping_add_signed(skew_ms)
    }
}

/// Records the reply of a peer that was asked after the clock's last jump.
fn add_sample(clock: &ClusterClock, address: &str, wall_ms: u64) {
    clock.record_sample(address, wall_ms, clock.jumps());
}

/// Returns a machine and its clock, whose peers "1", "2", … have all reported the same time.
fn clock_with_peers(peer_count: u64) -> (TestMachine, ClusterClock) {
    let machine = TestMachine::default();
    machine.jump(1_000 * HOUR_MS);

    let clock = ClusterClock::new(Box::new(machine.clone()));
    for peer in 1..=peer_count {
        add_sample(&clock, &peer.to_string(), machine.wall_ms());
    }
    (machine, clock)
}

#[test]
fn a_sample_from_before_a_suspend_does_not_confirm_the_old_time() {
    let (machine, clock) = clock_with_peers(1);
    let jumps = clock.jumps();
    let peer_ms = machine.wall_ms();

    machine.jump(HOUR_MS);
    clock.record_sample("1", peer_ms, jumps);

    assert!(!clock.is_reliable());
}

#[test]
fn after_a_suspend_one_peer_corrects_the_time_and_half_of_the_members_confirm_it() {
    for peer_count in 1..8 {
        let (machine, clock) = clock_with_peers(peer_count);
        machine.jump(HOUR_MS);
        assert_eq!(clock.now_ms(), machine.skewed_ms(-HOUR_MS));

        for answered in 1..=peer_count {
            assert_eq!(clock.upper_bound_ms(), machine.wall_ms());
            add_sample(&clock, &answered.to_string(), machine.wall_ms());
            assert_eq!(clock.now_ms(), machine.wall_ms(), "{answered} of {peer_count}");
            assert_eq!(clock.is_confirmed(), answered >= (peer_count / 2).max(1));
        }

        // This time the local clock was merely set, as the first sample shows.
        machine.jump(-HOUR_MS);
        add_sample(&clock, "1", machine.skewed_ms(HOUR_MS));
        assert_eq!(clock.now_ms(), machine.skewed_ms(HOUR_MS));
    }
}

/// Two processes on one machine. Each has rounded its offset differently, but a client that writes
/// at one and then at the other must get timestamps in that order.
#[test]
fn a_correct_clock_orders_readings_within_one_millisecond() {
    let start_process =
        || ClusterClock::new(Box::new(SystemTimeSource { started_at: Instant::now() }));
    let clocks = [start_process(), start_process()];

    for clock in clocks.iter().cycle().take(100) {
        let before = clock.source.wall();
        let reading = clock.now();
        assert!((before..=clock.source.wall()).contains(&reading));
    }
}

#[test]
fn an_isolated_node_falls_back_to_its_local_clock_after_the_timeout() {
    let (machine, clock) = clock_with_peers(2);
    machine.jump(HOUR_MS);
    assert_eq!(clock.now_ms(), machine.skewed_ms(-HOUR_MS));

    machine.advance(CONFIRMATION_TIMEOUT_MS + 1);
    assert_eq!(clock.now_ms(), machine.wall_ms());
    assert!(clock.is_confirmed());
}

#[test]
fn only_a_jump_ahead_that_no_peer_has_explained_delays_expiries() {
    for (peer_count, jump_ms, may_lag) in
        [(2, HOUR_MS, true), (2, -HOUR_MS, false), (0, HOUR_MS, false)]
    {
        let (machine, clock) = clock_with_peers(peer_count);
        machine.jump(jump_ms);
        assert_eq!(clock.is_reliable(), !may_lag);

        machine.advance(LAG_WAIT_MS);
        assert_eq!(clock.wait_while_lagging().is_err(), may_lag);

        machine.advance(CONFIRMATION_TIMEOUT_MS);
        assert!(clock.wait_while_lagging().is_ok());
    }
}

/// A node with correct clocks is suspended again and again. Its peers answer late, or not at all.
#[test]
fn a_time_that_counts_as_reliable_is_correct_after_any_suspend() {
    for seed in 0..200 {
        let mut random = Random(seed);
        let peer_count = random.below(5);
        let (machine, clock) = clock_with_peers(peer_count);

        for _ in 0..50 {
            let peer = random.below(peer_count + 1);
            match random.below(4) {
                0 => machine.jump(2 * TOLERANCE_MS + random.below(HOUR_MS as u64) as i64),
                1 if peer > 0 => add_sample(&clock, &peer.to_string(), machine.wall_ms()),
                2 if peer > 0 => clock.clear_sample(&peer.to_string()),
                _ => machine.advance(random.below(40_000) as i64),
            }

            assert_eq!(clock.is_reliable(), clock.now_ms() == machine.wall_ms(), "seed {seed}");

            // A value that has just expired never looks live, and a live one is never in doubt.
            let now = clock.now_bounds();
            assert_eq!(now.is_in_doubt(Some(machine.wall_ms())), clock.may_lag(), "seed {seed}");
            assert!(!now.is_in_doubt(Some(machine.wall_ms() + 1)), "seed {seed}");
        }
    }
}

#[test]
fn a_tie_keeps_the_established_time_or_else_picks_the_earlier_clock() {
    for peer_skew_ms in [HOUR_MS, -HOUR_MS] {
        let (machine, established) = clock_with_peers(1);
        let just_started = ClusterClock::new(Box::new(machine.clone()));
        let earlier_ms = machine.skewed_ms(peer_skew_ms.min(0));

        add_sample(&established, "1", machine.skewed_ms(peer_skew_ms));
        add_sample(&just_started, "1", machine.skewed_ms(peer_skew_ms));
        assert_eq!(established.now_ms(), machine.wall_ms());
        assert_eq!(just_started.now_ms(), earlier_ms);

        // Both keep their choice when the peer disconnects.
        established.clear_sample("1");
        just_started.clear_sample("1");
        assert_eq!(established.now_ms(), machine.wall_ms());
        assert_eq!(just_started.now_ms(), earlier_ms);
    }
}

#[test]
fn a_single_clock_does_not_outvote_absent_members() {
    let (machine, clock) = clock_with_peers(2);
    clock.clear_sample("1");
    clock.clear_sample("2");
    machine.advance(2 * CONFIRMATION_TIMEOUT_MS);

    // A peer returns with a wrong clock.
    add_sample(&clock, "2", machine.skewed_ms(-HOUR_MS));
    assert_eq!(clock.now_ms(), machine.wall_ms());
    clock.clear_sample("2");

    // The local clock is set back. One sample shows that the machine was not suspended.
    machine.jump(-HOUR_MS);
    add_sample(&clock, "1", machine.skewed_ms(HOUR_MS));
    machine.advance(2 * CONFIRMATION_TIMEOUT_MS);
    assert_eq!(clock.now_ms(), machine.skewed_ms(HOUR_MS));
}

#[test]
fn a_node_that_has_long_run_alone_keeps_its_time_when_a_peer_joins() {
    let (machine, clock) = clock_with_peers(0);
    machine.advance(2 * CONFIRMATION_TIMEOUT_MS);

    add_sample(&clock, "new", machine.skewed_ms(-HOUR_MS));
    assert_eq!(clock.now_ms(), machine.wall_ms());
}

#[test]
fn the_upper_bound_covers_both_halves_of_an_even_split() {
    let (machine, clock) = clock_with_peers(3);
    let ahead_ms = machine.skewed_ms(HOUR_MS);
    add_sample(&clock, "1", ahead_ms);
    add_sample(&clock, "2", ahead_ms);

    assert_eq!(clock.now_ms(), machine.wall_ms());
    assert_eq!(clock.upper_bound_ms(), ahead_ms);
}

/// A node of a [`SimulatedCluster`].
struct SimulatedNode {
    address: String,
    machine: TestMachine,
    clock: ClusterClock,
    /// How far the machine's wall clock is ahead of the true time.
    skew_ms: i64,
    is_running: bool,
    is_suspended: bool,
    /// The value of [`ClusterClock::jumps`] when the node last sampled its peers.
    jumps_seen: u64,
    last_sampled_ms: i64,
}

impl SimulatedNode {
    fn start(index: usize, true_ms: i64, skew_ms: i64) -> Self {
        let machine = TestMachine::default();
        machine.jump(true_ms + skew_ms);

        SimulatedNode {
            address: index.to_string(),
            clock: ClusterClock::new(Box::new(machine.clone())),
            machine,
            skew_ms,
            is_running: true,
            is_suspended: false,
            jumps_seen: 0,
            last_sampled_ms: 0,
        }
    }

    fn is_reachable(&self) -> bool {
        self.is_running && !self.is_suspended
    }
}

/// Nodes whose clocks are set, and which are suspended, stopped and restarted at random.
struct SimulatedCluster {
    true_ms: i64,
    nodes: Vec<SimulatedNode>,
}

impl SimulatedCluster {
    fn start(node_count: usize) -> Self {
        let true_ms = 1_000_000 * HOUR_MS;
        let nodes = (0..node_count).map(|index| SimulatedNode::start(index, true_ms, 0)).collect();

        let cluster = SimulatedCluster { true_ms, nodes };
        cluster.announce_members();
        cluster
    }

    fn reachable_nodes(&self) -> impl Iterator<Item = &SimulatedNode> {
        self.nodes.iter().filter(|node| node.is_reachable())
    }

    /// Tells each reachable node who the other members are.
    fn announce_members(&self) {
        for node in self.reachable_nodes() {
            let mut peers: BTreeSet<&str> = self.nodes.iter().map(|peer| &*peer.address).collect();
            peers.remove(&*node.address);
            node.clock.set_members(&peers);
        }
    }

    fn run_for(&mut self, duration_ms: i64) {
        let step_ms = (duration_ms / 100).clamp(500, SAMPLE_INTERVAL_MS);
        for _ in 0..duration_ms / step_ms {
            self.true_ms += step_ms;
            for node in &self.nodes {
                if node.is_suspended {
                    node.machine.jump(step_ms);
                } else {
                    node.machine.advance(step_ms);
                }
            }

            for index in 0..self.nodes.len() {
                self.sample_peers_if_due(index);
            }
        }
    }

    /// Does what the links of a real node do: samples the peers regularly, and after each jump.
    fn sample_peers_if_due(&mut self, index: usize) {
        let node = &self.nodes[index];
        let jumps = node.clock.jumps();
        let has_jumped = jumps != node.jumps_seen;
        let is_due = has_jumped || self.true_ms >= node.last_sampled_ms + SAMPLE_INTERVAL_MS;
        if !node.is_reachable() || !is_due {
            return;
        }

        for peer in self.reachable_nodes() {
            if peer.address != node.address {
                add_sample(&node.clock, &peer.address, peer.machine.wall_ms());
            }
        }

        let node = &mut self.nodes[index];
        node.jumps_seen = jumps;
        node.last_sampled_ms = self.true_ms;
    }

    /// Closes every connection to one node.
    fn disconnect(&self, index: usize) {
        for node in &self.nodes {
            node.clock.clear_sample(&self.nodes[index].address);
        }
    }

    fn inject_random_event(&mut self, random: &mut Random) {
        let index = random.below(self.nodes.len() as u64) as usize;
        let is_running = self.nodes[index].is_running;

        match random.below(6) {
            0 if is_running => self.set_clock(index, random),
            1 if is_running => self.stop(index),
            2 if !is_running => self.restart(index, random),
            3 if is_running => self.suspend_for_an_hour(index),
            _ => self.run_for([2_000, 6_000, 30_000, 90_000][random.below(4) as usize]),
        }
    }

    fn set_clock(&mut self, index: usize, random: &mut Random) {
        let skew_ms = [0, 0, -HOUR_MS, HOUR_MS, -3_000][random.below(5) as usize];
        let node = &mut self.nodes[index];
        node.machine.jump(skew_ms - node.skew_ms);
        node.skew_ms = skew_ms;
    }

    fn stop(&mut self, index: usize) {
        self.nodes[index].is_running = false;
        self.disconnect(index);
    }

    /// Restarts a stopped node, possibly as a new member. The old member then stays in every list,
    /// because the other nodes cannot know that it will not return.
    fn restart(&mut self, index: usize, random: &mut Random) {
        let skew_ms = self.nodes[index].skew_ms;
        let is_new_member = random.one_in(2) && self.nodes.len() < 12;

        if is_new_member {
            self.nodes.push(SimulatedNode::start(self.nodes.len(), self.true_ms, skew_ms));
        } else {
            self.nodes[index] = SimulatedNode::start(index, self.true_ms, skew_ms);
        }
        self.announce_members();
    }

    fn suspend_for_an_hour(&mut self, index: usize) {
        self.nodes[index].is_suspended = true;
        self.disconnect(index);
        self.run_for(HOUR_MS);
        self.nodes[index].is_suspended = false;

        // On waking up, the node finds that its own connections are closed too.
        for peer in self.reachable_nodes() {
            self.nodes[index].clock.clear_sample(&peer.address);
        }
        self.announce_members();
    }

    /// Whether at least two reachable clocks are correct, and they outnumber the wrong ones.
    fn has_correct_majority(&self) -> bool {
        let correct = self.reachable_nodes().filter(|node| node.skew_ms == 0).count();
        correct > 1 && 2 * correct > self.reachable_nodes().count()
    }
}

#[test]
fn every_node_converges_on_the_true_time_if_most_reachable_clocks_are_correct() {
    let seed_count = if cfg!(debug_assertions) { 100 } else { 1_000 };
    let mut checked_runs = 0;

    for seed in 0..seed_count {
        let mut random = Random(seed);
        let mut cluster = SimulatedCluster::start(3 + random.below(3) as usize);
        cluster.run_for(6_000);
        for _ in 0..3 + random.below(10) {
            cluster.inject_random_event(&mut random);
        }

        // Let every wait for confirmation time out.
        cluster.run_for(75_000);
        if !cluster.has_correct_majority() {
            continue;
        }

        checked_runs += 1;
        for node in cluster.reachable_nodes() {
            for reading_ms in [node.clock.now_ms(), node.clock.upper_bound_ms()] {
                let error_ms = reading_ms as i64 - cluster.true_ms;
                let address = &node.address;
                assert!(error_ms.abs() <= TOLERANCE_MS, "seed {seed}, node {address}: {error_ms}");
            }
        }
    }

    assert!(checked_runs > seed_count * 3 / 10, "only {checked_runs} runs were checked");
}
