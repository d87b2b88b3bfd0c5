//! The world outside the nodes: virtual time, random numbers, and the messages in flight.
//!
//! When node A sends a message to B, the simulation draws a delay and puts the message in a queue
//! that is sorted by time of arrival. It then advances the clock in steps, and hands B the message
//! once it is due. Nothing ever sleeps, and messages with different delays overtake each other.
//!
//! A run is reproducible only if all of its time and randomness come from here.
//!
//! The queue itself is reliable. Each simulation decides which messages to lose, delay or
//! duplicate before it queues them, and must ask [`Network::can_reach`] about partitions.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

use kvstore::internals::base::Random;

use crate::coverage::{Coverage, Event};

/// A node's position in the simulation's list of nodes. This is not its node id.
pub type NodeIndex = usize;

/// When a message arrives. The derived order compares the fields from top to bottom.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Arrival {
    pub time_ms: u64,
    /// Keeps messages that arrive in the same millisecond in the order in which they were sent.
    sequence: u64,
}

/// The environment of one run, which carries messages of type `M` between its nodes.
pub struct Network<M> {
    random: Random,
    /// The virtual time since the run began. Only the simulation's main loop advances it.
    pub now_ms: u64,
    pub in_flight: BTreeMap<Arrival, M>,
    last_id: u64,
    /// The partitions, as `(sender, receiver)` pairs. Each pair blocks one direction.
    pub blocked: BTreeSet<(NodeIndex, NodeIndex)>,
    /// Tells the simulation to stop losing and delaying messages.
    pub is_healthy: bool,
    pub coverage: Coverage,
}

// Deriving this would require `M: Default`.
impl<M> Default for Network<M> {
    fn default() -> Self {
        Network::new(0)
    }
}

impl<M> Network<M> {
    pub fn new(seed: u64) -> Self {
        Network {
            random: Random(seed),
            now_ms: 0,
            in_flight: BTreeMap::new(),
            last_id: 0,
            blocked: BTreeSet::new(),
            is_healthy: false,
            coverage: Coverage::default(),
        }
    }

    /// Draws a number in `0..bound`.
    pub fn below(&mut self, bound: u64) -> u64 {
        self.random.below(bound)
    }

    /// Draws `true` with a probability of 1 in `n`.
    pub fn one_in(&mut self, n: u64) -> bool {
        self.random.one_in(n)
    }

    /// Draws an index into a list of length `len`.
    pub fn pick_index(&mut self, len: usize) -> usize {
        self.below(len as u64) as usize
    }

    /// Draws one of `choices`.
    pub fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.pick_index(choices.len())]
    }

    /// Draws a time that is less than `duration_ms` from now.
    pub fn time_within(&mut self, duration_ms: u64) -> u64 {
        self.now_ms + self.below(duration_ms)
    }

    /// Returns a number that is greater than 0 and than all that it has returned before.
    pub fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    /// Returns whether no partition blocks messages in this direction.
    pub fn can_reach(&self, from: NodeIndex, to: NodeIndex) -> bool {
        !self.blocked.contains(&(from, to))
    }

    /// Blocks both directions between `node` and each of `others`, which may include `node` itself.
    pub fn partition(&mut self, node: NodeIndex, others: impl IntoIterator<Item = NodeIndex>) {
        for other in others {
            if other != node {
                self.count(Event::PairPartitioned);
                self.blocked.insert((node, other));
                self.blocked.insert((other, node));
            }
        }
    }

    /// Queues a message that arrives `delay_ms` from now.
    pub fn deliver_after(&mut self, delay_ms: u64, message: M) {
        let arrival = Arrival { time_ms: self.now_ms + delay_ms, sequence: self.next_id() };
        self.in_flight.insert(arrival, message);
    }

    /// Removes and returns the earliest message, if it has arrived by now.
    pub fn take_arrived(&mut self) -> Option<M> {
        let earliest = self.in_flight.first_entry()?;
        if earliest.key().time_ms > self.now_ms {
            return None;
        }
        Some(earliest.remove())
    }

    /// Adds one occurrence of `event` to the run's coverage.
    pub fn count(&mut self, event: Event) {
        self.coverage.record(event);
    }

    /// Counts `event` if it has occurred.
    pub fn count_if(&mut self, event: Event, has_occurred: bool) {
        if has_occurred {
            self.count(event);
        }
    }

    /// Prints `line` with the virtual time, if the environment variable `TRACE` is set.
    pub fn trace(&self, line: std::fmt::Arguments) {
        static IS_ENABLED: LazyLock<bool> = LazyLock::new(|| std::env::var_os("TRACE").is_some());
        if *IS_ENABLED {
            println!("{} {line}", self.now_ms);
        }
    }
}
