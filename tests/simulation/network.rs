//! Messages in flight, the time and the random numbers of one run. Each simulation decides which
//! of its messages are lost, late or duplicated.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

use kvstore::random::Random;

use crate::reached::{Event, Reached};

/// Carries messages `M` between nodes, which are known by their indexes.
pub struct Network<M> {
    random: Random,
    pub now_ms: u64,
    /// By time of arrival, and then in the order of sending.
    pub in_flight: BTreeMap<(u64, u64), M>,
    last_id: u64,
    /// Pairs of a sender and a receiver between which nothing passes.
    pub cuts: BTreeSet<(usize, usize)>,
    /// Nothing is lost or late any more.
    pub is_healthy: bool,
    pub reached: Reached,
}

impl<M> Default for Network<M> {
    fn default() -> Self {
        let (random, now_ms, in_flight, last_id, cuts, is_healthy, reached) = Default::default();
        Network { random, now_ms, in_flight, last_id, cuts, is_healthy, reached }
    }
}

impl<M> Network<M> {
    pub fn new(seed: u64) -> Self {
        Network { random: Random(seed), ..Network::default() }
    }

    pub fn below(&mut self, bound: u64) -> u64 {
        self.random.below(bound)
    }

    /// A random place in a list of this length.
    pub fn index(&mut self, len: usize) -> usize {
        self.below(len as u64) as usize
    }

    pub fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.index(choices.len())]
    }

    pub fn one_in(&mut self, n: u64) -> bool {
        self.random.one_in(n)
    }

    /// A random time within so many milliseconds from now.
    pub fn within(&mut self, ms: u64) -> u64 {
        self.now_ms + self.below(ms)
    }

    /// A number that was not given out before.
    pub fn id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    pub fn count(&mut self, event: Event) {
        self.count_if(event, true);
    }

    pub fn count_if(&mut self, event: Event, has_occurred: bool) {
        self.reached.add(event, has_occurred.into());
    }

    /// Shows what happens, if `TRACE` is set.
    pub fn trace(&self, line: std::fmt::Arguments) {
        static IS_ON: LazyLock<bool> = LazyLock::new(|| std::env::var_os("TRACE").is_some());
        if *IS_ON {
            println!("{} {line}", self.now_ms);
        }
    }

    pub fn reaches(&self, from: usize, to: usize) -> bool {
        !self.cuts.contains(&(from, to))
    }

    /// Cuts both directions between a node and each of the others.
    pub fn cut(&mut self, one: usize, others: impl IntoIterator<Item = usize>) {
        for other in others.into_iter().filter(|other| *other != one) {
            self.count(Event::Cut);
            self.cuts.extend([(one, other), (other, one)]);
        }
    }

    pub fn arrive_in(&mut self, delay_ms: u64, message: M) {
        let at = (self.now_ms + delay_ms, self.id());
        self.in_flight.insert(at, message);
    }

    /// The next message that has arrived by now.
    pub fn arrived(&mut self) -> Option<M> {
        let entry = self.in_flight.first_entry()?;
        (entry.key().0 <= self.now_ms).then(|| entry.remove())
    }
}
