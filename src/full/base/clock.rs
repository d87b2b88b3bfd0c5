//! Cluster time: the wall-clock time on which most nodes agree.
//!
//! Suppose that nodes A, B and C form a cluster, and an operator sets C's clock a day ahead by
//! mistake. If C believed its clock, it would expire values a day early, and its writes would win
//! over every write that A and B accept during that day.
//!
//! So a node does not use its wall clock directly. It keeps time with its *monotonic* clock, which
//! never jumps, and regularly asks its peers what their wall clocks read. Each clock that answers
//! has one vote, and the node adopts the time on which a majority of them agree. In the example, C
//! sees that A and B agree, uses their time, and logs a warning. This is a simple relative of NTP's
//! clock selection, which discards "falsetickers" in the same way. The rules are in `samples`.
//!
//! While the local clock is within [`TOLERANCE_MS`] of the result, the node uses the local clock.
//! On machines that NTP keeps in sync, this module therefore changes nothing.
//!
//! # Jumps and suspended machines
//!
//! Every reading compares the wall clock with the monotonic clock. If the wall clock has jumped,
//! either it was set, or the machine was suspended, which stops the monotonic clock. The node
//! cannot tell which, so it discards its samples and asks its peers again.
//!
//! After a jump, and after startup, the time is *unconfirmed*, and the node removes no expired
//! values. That lasts until half of the members (at least two) agree, all have answered, or a
//! minute has passed.
//!
//! Until a peer's clock settles the question, the node keeps its old time, which after a suspend
//! of eight hours is eight hours too early. A value stored then with `EX 3600` would expire as soon
//! as the time is corrected. So such a write first calls [`ClusterClock::wait_while_lagging`].
//! And a value that expired during those hours would still look live. So a read that finds a value
//! whose expiry is between the two times ([`TimeBounds`]) waits too.
//!
//! # What is left out
//!
//! This module never sets the machine's clock, and cannot help if most clocks are wrong in the same
//! way. Cluster time can move backwards. Writes are ordered by the hybrid logical clock of the
//! store, which takes cluster time as its input.

mod samples;

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::sync::{Arc, LazyLock, Mutex};
use std::thread;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use log::{info, warn};

use crate::base::error::{Code, Error, Result};
use crate::base::locks::lock;
use crate::base::types::{
    Timestamp, timestamp_from_duration, timestamp_from_millis, timestamp_to_millis,
};
use samples::ClockSamples;

/// Two clocks agree if they differ by at most this much. It is more than the error that NTP leaves,
/// and less than a user would notice.
pub const TOLERANCE_MS: i64 = 1_000;

/// The wall clock may drift this far from the monotonic clock before the offsets are updated. An
/// update takes a lock, so without this margin, mere rounding errors would slow down readings.
const DRIFT_MAX_MS: i64 = 10;

/// How long a node waits for its peers' clocks after startup, and after its own clock has jumped.
const CONFIRMATION_TIMEOUT_MS: i64 = 60_000;

/// For how long after a jump requests wait for a peer's clock. This is enough for a link to notice
/// the jump, and to dial its peer again. Later requests are refused at once.
const LAG_WAIT_MS: i64 = 3_000;

/// How often such a request checks whether a peer has answered.
const LAG_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Why such a request is refused.
const UNKNOWN_TIME: &str = "its clock has jumped ahead, as after a suspend, and no peer has \
                            confirmed the time; use another node, or retry in a minute";

/// The value of `ClusterClock::confirmation_deadline_ms` while the time is confirmed. The monotonic
/// clock never reaches it, so a reading needs no separate check for this case.
const NO_DEADLINE: i64 = i64::MAX;

/// A peer's reading is capped at this value, so that arithmetic on offsets cannot overflow.
const SAMPLE_MAX_MS: u64 = 1 << 60;

/// A clock's reading minus the reading of this machine's monotonic clock, in milliseconds.
///
/// Both clocks advance at the same rate, so an offset stays valid as time passes. Samples taken at
/// different moments can therefore be compared directly.
type ClockOffset = i64;

/// The two clocks of a machine. Simulations provide their own implementation.
pub trait TimeSource: Debug + Send + Sync {
    /// Returns the milliseconds since 1970. This clock may be wrong, and may jump.
    fn wall_ms(&self) -> u64;

    /// Reads the same clock, with the fraction of the millisecond if it has one.
    fn wall(&self) -> Timestamp {
        timestamp_from_millis(self.wall_ms())
    }

    /// Returns the milliseconds since an arbitrary moment. This clock never jumps, but it stops
    /// while the machine is suspended.
    fn monotonic_ms(&self) -> u64;
}

/// The real clocks of the machine on which this process runs.
#[derive(Debug)]
struct SystemTimeSource {
    started_at: Instant,
}

impl TimeSource for SystemTimeSource {
    fn wall_ms(&self) -> u64 {
        timestamp_to_millis(self.wall())
    }

    fn wall(&self) -> Timestamp {
        timestamp_from_duration(SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default())
    }

    fn monotonic_ms(&self) -> u64 {
        self.started_at.elapsed().as_millis() as u64
    }
}

static GLOBAL_CLOCK: LazyLock<Arc<ClusterClock>> = LazyLock::new(|| {
    Arc::new(ClusterClock::new(Box::new(SystemTimeSource { started_at: Instant::now() })))
});

/// Returns the clock that all threads of this process share.
pub fn global() -> &'static Arc<ClusterClock> {
    &GLOBAL_CLOCK
}

/// Returns the cluster time of the [`global`] clock, in milliseconds since 1970: the wall-clock
/// time on which most members agree.
pub fn cluster_time_ms() -> u64 {
    GLOBAL_CLOCK.now_ms()
}

/// Returns the cluster time of the [`global`] clock, as the timestamp for a write.
pub fn now() -> Timestamp {
    GLOBAL_CLOCK.now()
}

/// The two times that may be correct after a suspend. Otherwise, both are the cluster time.
#[derive(Clone, Copy, Debug)]
pub struct TimeBounds {
    /// The cluster time, which is correct if this machine's clock was set ahead.
    pub cluster_ms: u64,
    /// The time that is correct if this machine was suspended.
    pub latest_ms: u64,
}

impl TimeBounds {
    /// Returns whether a value with this expiry has expired by one of the two times only.
    #[inline]
    pub fn is_in_doubt(self, expiry_ms: Option<u64>) -> bool {
        expiry_ms.is_some_and(|ms| self.cluster_ms < ms && ms <= self.latest_ms)
    }
}

/// One node's view of cluster time.
///
/// Requests read the time, so the outcome of the vote is published in atomics. They are written
/// only while `samples` is locked, and an ordinary reading takes no lock.
#[derive(Debug)]
pub struct ClusterClock {
    source: Box<dyn TimeSource>,

    /// The offset of this machine's wall clock, when it was last measured.
    local_offset: AtomicI64,
    /// The offset of cluster time.
    cluster_offset: AtomicI64,
    /// The offset of the latest plausible time. See [`ClusterClock::upper_bound_ms`].
    upper_offset: AtomicI64,
    /// The monotonic time at which the node stops waiting for its peers' clocks, or
    /// [`NO_DEADLINE`] if it is not waiting.
    ///
    /// [`NO_DEADLINE`] means that the offsets above are confirmed. So it is stored after them with
    /// `Release`, and [`ClusterClock::is_confirmed`] loads it with `Acquire`. With `Relaxed`, a
    /// processor such as ARM could show a thread the confirmation together with the offset from
    /// before the vote. That thread would then expire values by the wrong clock.
    confirmation_deadline_ms: AtomicI64,
    /// See [`ClusterClock::may_lag`]. It is stored with `Release` for the same reason.
    may_lag: AtomicBool,

    samples: Mutex<ClockSamples>,
}

impl ClusterClock {
    /// Creates a clock that knows no peers yet, and therefore follows the wall clock of `source`.
    pub fn new(source: Box<dyn TimeSource>) -> Self {
        let local_offset = source.wall_ms() as i64 - source.monotonic_ms() as i64;
        let samples = ClockSamples::new(source.monotonic_ms() as i64);

        ClusterClock {
            source,
            local_offset: AtomicI64::new(local_offset),
            cluster_offset: AtomicI64::new(local_offset),
            upper_offset: AtomicI64::new(local_offset),
            confirmation_deadline_ms: AtomicI64::new(NO_DEADLINE),
            may_lag: AtomicBool::new(false),
            samples: Mutex::new(samples),
        }
    }

    /// Returns the cluster time, in milliseconds since 1970.
    pub fn now_ms(&self) -> u64 {
        timestamp_to_millis(self.now())
    }

    /// Returns the cluster time, with the fraction of the millisecond.
    ///
    /// While the wall clock is correct, this is its very reading. Two nodes that share a clock
    /// then order even writes that are microseconds apart. The offsets are too coarse for that:
    /// each process has rounded its own.
    pub fn now(&self) -> Timestamp {
        let (monotonic_ms, wall) = self.read_clocks();
        self.to_cluster_time(monotonic_ms, wall)
    }

    /// Like [`Self::now_ms`], but allows for a suspend that no peer has confirmed or ruled out.
    pub fn now_bounds(&self) -> TimeBounds {
        let (monotonic_ms, wall) = self.read_clocks();

        // Load the flag before the offset. In the other order, a vote in between would make the
        // old time look reliable.
        let may_lag = self.may_lag();
        let cluster_ms = timestamp_to_millis(self.to_cluster_time(monotonic_ms, wall));

        let latest_ms = if may_lag { timestamp_to_millis(wall) } else { cluster_ms };

        // Until the vote, the flag is also set after a jump backwards.
        TimeBounds { cluster_ms, latest_ms: latest_ms.max(cluster_ms) }
    }

    #[inline]
    fn to_cluster_time(&self, monotonic_ms: i64, wall: Timestamp) -> Timestamp {
        let cluster_ms = self.cluster_offset.load(Ordering::Relaxed) + monotonic_ms;

        let is_wall_correct = (timestamp_to_millis(wall) as i64 - cluster_ms).abs() <= DRIFT_MAX_MS;
        if is_wall_correct { wall } else { timestamp_from_millis(cluster_ms as u64) }
    }

    /// Returns the latest time that may be correct. A timestamp far beyond it must come from a
    /// wrong clock.
    ///
    /// This is normally the cluster time, but it can be later while no majority agrees. If four
    /// clocks are split two against two, for example, writes from both halves must be accepted.
    pub fn upper_bound_ms(&self) -> u64 {
        let monotonic_ms = self.read_monotonic();
        (self.upper_offset.load(Ordering::Relaxed) + monotonic_ms) as u64
    }

    /// Returns this machine's uncorrected wall-clock time, which is its vote when a peer asks.
    pub fn local_ms(&self) -> u64 {
        self.source.wall_ms()
    }

    /// Returns how far this machine's wall clock is ahead of cluster time.
    pub fn local_skew_ms(&self) -> i64 {
        self.read_monotonic();
        self.local_offset.load(Ordering::Relaxed) - self.cluster_offset.load(Ordering::Relaxed)
    }

    /// Returns how far a peer's wall clock is ahead of this machine's, or 0 if that is unknown.
    pub fn ahead_ms(&self, address: &str) -> i64 {
        let Some(peer_offset) = lock(&self.samples).peer_offset(address) else {
            return 0;
        };
        peer_offset - self.local_offset.load(Ordering::Relaxed)
    }

    /// Returns how often this machine's wall clock has jumped. A link that sees this number change
    /// must ask its peer for the time again.
    pub fn jumps(&self) -> u64 {
        self.read_monotonic();
        lock(&self.samples).jumps
    }

    /// Whether the node is sure enough of the time to remove expired values.
    ///
    /// A machine may boot with a clock that is far ahead. Acting on that clock would delete values
    /// that every other node still considers live. A node without peers has no other clock to wait
    /// for, so its time always counts as confirmed.
    pub fn is_confirmed(&self) -> bool {
        self.read_monotonic();
        self.confirmation_deadline_ms.load(Ordering::Acquire) == NO_DEADLINE
    }

    /// Whether cluster time may be too early, because the machine may have been suspended and no
    /// peer's clock has told since.
    ///
    /// This reads no clock, so it knows only of the jumps that an earlier reading has found.
    #[inline]
    pub fn may_lag(&self) -> bool {
        self.may_lag.load(Ordering::Acquire)
    }

    /// The opposite of [`Self::may_lag`], after a new reading of the clocks.
    pub fn is_reliable(&self) -> bool {
        self.read_monotonic();
        !self.may_lag()
    }

    /// Blocks until an expiry can be computed from cluster time, or fails if no peer reports its
    /// time soon enough. The caller must hold no lock.
    pub fn wait_while_lagging(&self) -> Result<()> {
        while !self.is_reliable() {
            // Counting from the jump lets all requests of a pipeline share one wait.
            let jumped_at_ms = lock(&self.samples).wait_started_ms();
            if self.read_monotonic() >= jumped_at_ms + LAG_WAIT_MS {
                let cause = format!("this node cannot compute an expiry, because {UNKNOWN_TIME}");
                return Err(Error::not_stored(Code::ClusterDown, cause));
            }
            thread::sleep(LAG_POLL_INTERVAL);
        }
        Ok(())
    }

    /// Like [`Self::wait_while_lagging`], for a read that has found an expiry
    /// [in doubt](TimeBounds::is_in_doubt). The read must then start over.
    #[cold]
    pub fn wait_to_check_expiry(&self) -> Result<()> {
        self.wait_while_lagging().map_err(|_| {
            let cause = format!("this node cannot check an expiry, because {UNKNOWN_TIME}");
            Error::refused_as(Code::ClusterDown, cause)
        })
    }

    /// Records that the wall clock of the peer at `address` reads `wall_ms` right now.
    ///
    /// `jumps` is the result of [`Self::jumps`] from before the peer was asked. After another jump
    /// the sample is ignored, because a reading from before a suspend would confirm the old time.
    pub fn record_sample(&self, address: &str, wall_ms: u64, jumps: u64) {
        let offset = wall_ms.min(SAMPLE_MAX_MS) as i64 - self.read_monotonic();
        self.update(|samples| {
            if samples.jumps == jumps {
                samples.record(address, offset);
            }
        });
    }

    /// Discards the sample of a peer that has disconnected. The peer still counts as a member.
    pub fn clear_sample(&self, address: &str) {
        self.update(|samples| samples.clear(address));
    }

    /// Sets the addresses of the other members, each of which has one vote.
    pub fn set_members(&self, members: &BTreeSet<&str>) {
        self.update(|samples| samples.set_members(members));
    }

    /// Like [`Self::read_clocks`], without the wall clock. Some callers only want the side effect.
    fn read_monotonic(&self) -> i64 {
        let (monotonic_ms, _wall) = self.read_clocks();
        monotonic_ms
    }

    /// Reads the monotonic clock and the wall clock. First brings the offsets up to date, if the
    /// wall clock has moved or the wait for confirmation has timed out.
    fn read_clocks(&self) -> (i64, Timestamp) {
        let monotonic_ms = self.source.monotonic_ms() as i64;
        let wall = self.source.wall();
        let local_offset = timestamp_to_millis(wall) as i64 - monotonic_ms;

        // These loads only choose the slow path, which takes the lock. For `Acquire`, see there.
        let drift_ms = (local_offset - self.local_offset.load(Ordering::Acquire)).abs();
        if drift_ms > DRIFT_MAX_MS
            || monotonic_ms > self.confirmation_deadline_ms.load(Ordering::Relaxed)
        {
            return self.handle_jump();
        }
        (monotonic_ms, wall)
    }

    /// The slow path of [`ClusterClock::read_clocks`]: measures the local offset again, and repeats
    /// the vote. Returns the two readings of the measurement.
    ///
    /// This also runs after a small drift, and when the wait for confirmation times out. Only a
    /// change of more than [`TOLERANCE_MS`] counts as a jump.
    #[cold]
    fn handle_jump(&self) -> (i64, Timestamp) {
        loop {
            // A thread that is descheduled between reading the two clocks sees a jump that never
            // happened. So read the monotonic clock before and after, and start over if the two
            // readings are far apart.
            let before_ms = self.source.monotonic_ms() as i64;
            let wall = self.source.wall();
            let monotonic_ms = self.source.monotonic_ms() as i64;
            if monotonic_ms - before_ms >= DRIFT_MAX_MS {
                continue;
            }

            let new_offset = timestamp_to_millis(wall) as i64 - monotonic_ms;
            self.update(|samples| {
                let old_offset = self.local_offset.load(Ordering::Relaxed);
                if !within_tolerance(new_offset, old_offset) {
                    samples.on_local_jump(monotonic_ms);

                    // A thread that sees the new offset skips this path, and may not wait for the
                    // vote. So assume the worst until then, and publish that first.
                    self.may_lag.store(true, Ordering::Release);
                }
                self.local_offset.store(new_offset, Ordering::Release);
            });
            return (monotonic_ms, wall);
        }
    }

    /// Applies `change` to the samples, repeats the vote, and publishes the outcome.
    fn update(&self, change: impl FnOnce(&mut ClockSamples)) {
        let monotonic_ms = self.source.monotonic_ms() as i64;
        let mut samples = lock(&self.samples);

        // This comes first, because `change` may add the node's first peer.
        samples.establish_if_long_alone(monotonic_ms);
        change(&mut samples);

        let local_offset = self.local_offset.load(Ordering::Relaxed);
        let current_offset = self.cluster_offset.load(Ordering::Relaxed);
        let choice = samples.choose(local_offset, current_offset, monotonic_ms);

        // Samples are blurred by network delay, so prefer the local clock if it is close enough.
        let is_local_correct = within_tolerance(choice.cluster_offset, local_offset);
        let cluster_offset = if is_local_correct { local_offset } else { choice.cluster_offset };
        self.cluster_offset.store(cluster_offset, Ordering::Relaxed);
        self.upper_offset.store(choice.upper_offset.max(cluster_offset), Ordering::Relaxed);

        // These come last, because they publish the offsets. A jump backwards is not a suspend.
        let may_lag = samples.may_have_slept() && local_offset > cluster_offset;
        self.may_lag.store(may_lag, Ordering::Release);
        let deadline_ms = samples.confirmation_deadline_ms();
        self.confirmation_deadline_ms.store(deadline_ms.unwrap_or(NO_DEADLINE), Ordering::Release);

        // Do not blame the local clock while more votes may still arrive.
        if deadline_ms.is_none() {
            log_skew_change(&mut samples, local_offset - cluster_offset);
        }
    }
}

/// Logs one line when the node stops following its local clock, and one when it follows it again.
fn log_skew_change(samples: &mut ClockSamples, skew_ms: i64) {
    let is_skewed = skew_ms != 0;
    if is_skewed == samples.is_skew_logged {
        return;
    }
    samples.is_skew_logged = is_skewed;

    if is_skewed {
        let seconds = skew_ms / 1_000;
        warn!(
            "this machine's clock differs by {seconds} s from cluster time, so this node uses \
             cluster time instead. Check the clocks of all nodes, and correct the wrong one (NTP)"
        );
    } else {
        info!("this machine's clock agrees with cluster time again");
    }
}

/// Whether two clocks agree.
fn within_tolerance(a: ClockOffset, b: ClockOffset) -> bool {
    (a - b).abs() <= TOLERANCE_MS
}

#[cfg(test)]
mod tests;
