//! Cuts the power at each disk operation of a random workload, and checks what the node recovers.
//! Each cut is also tried as a kill of the process, after which the power fails in the restart.
//!
//! With `--fsync always`, every acknowledged entry must survive. With any policy, the node must
//! remember its term and its vote, and must not recover an entry that no leader sent.

use std::assert_matches;
use std::ops::Range;
use std::sync::Mutex;

use super::snapshots::{Moment, compact_around};
use super::*;
use crate::base::uneven::uneven_len;
use crate::consensus::applier::APPLY_BATCH_BYTES;
use crate::durability::recovery::replay::BATCH_BYTES;

const WORKLOAD_STEPS: usize = 25;

/// `Err` describes a promise that the node has broken.
type CheckResult = std::result::Result<(), String>;

/// Plays a series of leaders against one follower, and records what the follower promises them.
struct Workload {
    disk: ModelDisk,
    policy: FsyncPolicy,
    node: TestNode,
    /// If set, the values have this length on average. Each entry then writes a key of its own, so
    /// that no later entry can hide the loss of an earlier one.
    mean_value_len: Option<usize>,

    /// The newest term that the follower has acknowledged, and its vote in that term.
    acked_term: Term,
    acked_vote: Option<NodeId>,
    /// The entries, from index 1, that the follower has acknowledged and no leader has replaced.
    acked_log: Vec<Arc<Entry>>,
    /// How many of them are committed.
    committed_len: usize,

    /// The newest term, and all entries, that were ever sent to the follower.
    sent_term: Term,
    sent_entries: BTreeMap<EntryId, Arc<Entry>>,
    /// The leader's log, all of it committed, while its state transfer is being written to disk.
    installing: Vec<Arc<Entry>>,

    /// How often a full disk has ended without a snapshot.
    resumptions: usize,
}

/// The steps of the workload. Each fails when the power is cut.
impl Workload {
    fn start(disk: &ModelDisk, policy: FsyncPolicy) -> Result<Workload> {
        Ok(Workload {
            disk: disk.clone(),
            policy,
            node: TestNode::open(disk, policy)?,
            mean_value_len: None,
            acked_term: 0,
            acked_vote: None,
            acked_log: Vec::new(),
            committed_len: 0,
            sent_term: 0,
            sent_entries: BTreeMap::new(),
            installing: Vec::new(),
            resumptions: 0,
        })
    }

    fn run(&mut self, random: &mut Random) -> Result<()> {
        for _ in 0..WORKLOAD_STEPS {
            match random.below(11) {
                0 => self.request_vote()?,
                1 => self.node.compact()?,
                2 => self.append_with_failing_fsync(random)?,
                3 => self.transfer_state(random)?,
                4 => self.append_during_compaction(random)?,
                5 => self.append_on_full_disk(random)?,
                _ => {
                    let request = self.next_request(random);
                    self.append(&request)?;
                }
            }
        }

        // End with a graceful stop. A request can still arrive before the process exits.
        self.node.consensus.driver.wal().finish()?;
        let request = self.next_request(random);
        self.append(&request)
    }

    fn request_vote(&mut self) -> Result<()> {
        self.sent_term += 1;
        let is_granted = self.node.vote(self.sent_term, VoteKind::Vote)?;
        assert!(is_granted, "the node has not voted in this term yet");

        self.acked_term = self.sent_term;
        self.acked_vote = Some(leader_of(self.sent_term));
        Ok(())
    }

    /// Returns the next AppendEntries. It sometimes comes from a new leader, which replaces some of
    /// the uncommitted entries.
    fn next_request(&mut self, random: &mut Random) -> AppendEntries {
        let is_new_leader = self.acked_term == 0 || random.one_in(4);
        if is_new_leader {
            self.sent_term += 1;
            let uncommitted = self.uncommitted_len();
            let kept = random.below(uncommitted + 1) as usize;

            // Once this request is sent, the follower may drop the rest.
            self.acked_log.truncate(self.committed_len + kept);
        }

        let prev_log = last_id(&self.acked_log);
        let count = 1 + random.below(3);
        let entries = self.draw_entries(prev_log.index + 1, count, random);
        for entry in &entries {
            self.sent_entries.insert(EntryId::of(entry), Arc::clone(entry));
        }

        // The commit index advances at most to the first of the new entries.
        let leader_commit = self.committed_len as Index + random.below(self.uncommitted_len() + 2);
        append_request(self.sent_term, prev_log, leader_commit, &entries)
    }

    /// Returns `count` consecutive entries with random writes. Entry 1 always holds the membership.
    fn draw_entries(&self, first: Index, count: u64, random: &mut Random) -> Vec<Arc<Entry>> {
        let term = self.sent_term;
        let mut entries = Vec::new();
        for index in first..first + count {
            let key = format!("k{}", random.below(4));
            entries.push(match (self.mean_value_len, random.below(10)) {
                _ if index == 1 => first_entry(term),
                (Some(mean_len), _) => {
                    let value = ".".repeat(uneven_len(index as usize, mean_len));
                    put_entry(index, term, &format!("{index} of {term}"), &value)
                }
                (None, 0) => flush_all_entry(index, term),
                (None, 1 | 2) => delete_entry(index, term, &key),
                (None, _) => put_entry(index, term, &key, &format!("{index} of {term}")),
            });
        }
        entries
    }

    fn uncommitted_len(&self) -> u64 {
        (self.acked_log.len() - self.committed_len) as u64
    }

    fn append(&mut self, request: &AppendEntries) -> Result<()> {
        let outcome = self.node.append(request)?;
        self.record_reply(request, outcome);
        Ok(())
    }

    /// Sends a request while a snapshot is being written. Its entries write the keys that the
    /// snapshot copies, and may replace entries that the snapshot includes.
    fn append_during_compaction(&mut self, random: &mut Random) -> Result<()> {
        let request = self.next_request(random);
        let moment = if random.one_in(2) { Moment::BeforeMarker } else { Moment::AfterMarker };

        let reply = Mutex::new(None);
        let compaction = compact_around(&self.node, moment, || {
            *reply.lock().unwrap() = self.node.append(&request).ok();
        });

        // The reply is a promise even if the power is lost before the snapshot is complete.
        if let Some(outcome) = reply.into_inner().unwrap() {
            self.record_reply(&request, outcome);
        }
        compaction
    }

    fn record_reply(&mut self, request: &AppendEntries, outcome: AppendOutcome) {
        assert_eq!(outcome, AppendOutcome::Accepted(request.last_index()));

        if request.term > self.acked_term {
            self.acked_term = request.term;
            self.acked_vote = None;
        }
        self.acked_log.extend_from_slice(&request.entries);
        self.committed_len = self.committed_len.max(request.leader_commit as usize);
    }

    /// Sends a request while fsync is failing, and again after the node has healed.
    fn append_with_failing_fsync(&mut self, random: &mut Random) -> Result<()> {
        let request = self.next_request(random);

        self.disk.set_faults(failing_fsync());
        let result = self.node.append(&request);
        self.disk.set_faults(Faults::default());

        // With a weak fsync policy, the request may not have needed an fsync.
        if result.is_err() {
            self.node.consensus.new_ticker().update_disk_health();
            assert!(self.node.append(&request).is_err(), "the failed-disk rule");
            self.node.heal()?;
        }
        self.append(&request)
    }

    /// Sends a request while the disk is full, and again once the WAL has resumed.
    fn append_on_full_disk(&mut self, random: &mut Random) -> Result<()> {
        // Preallocated zeros would take the write, so begin a segment that has none yet.
        let wal = Arc::clone(self.node.consensus.driver.wal());
        wal.rotate(wal.reserve_numbers())?;
        let request = self.next_request(random);

        let faults = self.disk.faults();
        self.disk.set_faults(Faults { free_bytes: Some(random.below(40) as usize), ..faults });
        let _ = self.node.append(&request);
        if random.one_in(2) {
            // The marker of a failed snapshot stays in the buffer, and reaches the old segment.
            let _ = self.node.compact();
        }
        if random.one_in(2) {
            let _ = wal.resume_if_intact();
        }
        self.disk.set_faults(faults);

        if wal.backlog_bytes().is_some() {
            wal.resume_if_intact()?;
            self.resumptions += 1;
        }
        self.node.consensus.new_ticker().update_disk_health();
        self.append(&request)
    }

    /// Transfers the state of a new leader, whose log shares only the committed entries.
    fn transfer_state(&mut self, random: &mut Random) -> Result<()> {
        self.sent_term += 1;
        let term = self.sent_term;
        let mut leader_log = self.acked_log[..self.committed_len].to_vec();
        let count = 2 + random.below(3);
        leader_log.extend(self.draw_entries(self.committed_len as Index + 1, count, random));
        let base = last_id(&leader_log);

        let outcome = self.node.append(&append_request(term, base, 0, &[]))?;
        assert_matches!(outcome, AppendOutcome::Conflict(_));
        self.acked_term = term;
        self.acked_vote = None;

        self.node.receive_transfer(term, &leader_log, base)?;
        self.installing = leader_log;

        if random.one_in(3) {
            self.disk.set_faults(failing_fsync());
            let result = self.node.compact();
            self.disk.set_faults(Faults::default());
            if result.is_err() {
                self.node.heal()?;
            }
        } else {
            self.node.compact()?;
        }

        self.acked_log = mem::take(&mut self.installing);
        self.committed_len = self.acked_log.len();
        Ok(())
    }
}

/// The checks after a power loss.
impl Workload {
    /// Restarts the node on `disk`, and checks that it has kept its promises.
    fn check_recovery(&self, disk: &ModelDisk) -> CheckResult {
        let node = TestNode::open(disk, self.policy).map_err(|error| error.to_string())?;
        if let Some(damage) = &node.short_log {
            return Err(format!("a member would refuse to start: {damage}"));
        }
        let state = &node.recovered;

        if !(self.acked_term..=self.sent_term).contains(&state.term) {
            return Err(format!("term {} instead of {}", state.term, self.acked_term));
        }
        let must_remember_vote = state.term == self.acked_term && self.acked_vote.is_some();
        if must_remember_vote && state.voted_for != self.acked_vote {
            return Err(format!("the vote of term {} is forgotten", self.acked_term));
        }
        for entry in &state.entries {
            if self.sent_entries.get(&EntryId::of(entry)) != Some(entry) {
                return Err(format!("no leader sent entry {}", entry.index));
            }
        }
        if state.base.index > 0 && state.members != members() {
            return Err("the membership is wrong".into());
        }

        // Only this policy promises that entries survive.
        if self.policy != FsyncPolicy::Always {
            return Ok(());
        }

        // An interrupted state transfer must have taken effect either completely or not at all.
        let is_installed = !self.installing.is_empty() && last_id(&self.installing) == state.base;
        if is_installed {
            check_log(&node, &self.installing, self.installing.len())
        } else {
            check_log(&node, &self.acked_log, self.committed_len)
        }
    }
}

/// Checks that a restarted node has all of `log`, and that its store is right once it learns that
/// the first `committed_len` entries are committed.
fn check_log(node: &TestNode, log: &[Arc<Entry>], committed_len: usize) -> CheckResult {
    let state = &node.recovered;
    let base = state.base;
    let commit_index = committed_len as Index;
    if base.index > commit_index {
        return Err(format!("entry {} is applied, but {commit_index} is committed", base.index));
    }

    for entry in log {
        let is_present = if entry.index > base.index {
            let offset = (entry.index - base.index - 1) as usize;
            state.entries.get(offset) == Some(entry)
        } else {
            entry.index < base.index || EntryId::of(entry) == base
        };
        if !is_present {
            return Err(format!("entry {} is lost; the base is {}", entry.index, base.index));
        }
    }

    let term = state.term + 1;
    let heartbeat = append_request(term, last_id(log), commit_index, &[]);
    node.append(&heartbeat).map_err(|error| error.to_string())?;

    let contents = contents_of(node.consensus.applier.store());
    let expected = expected_contents(&log[..committed_len]);
    if contents != expected {
        return Err(format!("{contents:?} instead of {expected:?}"));
    }
    Ok(())
}

/// Repeats the workload of each seed, cutting the power a little later each time, until it runs to
/// its end. Returns the first broken promise.
fn check_power_losses(policy: FsyncPolicy, faults: Faults, seeds: Range<u64>) -> CheckResult {
    for seed in seeds {
        for operation in (0..).step_by(STRIDE) {
            let disk = ModelDisk::default();
            disk.set_faults(faults);
            disk.cut_power_after(operation);

            let Ok(mut workload) = Workload::start(&disk, policy) else {
                continue;
            };
            if workload.run(&mut Random(seed)).is_ok() {
                break;
            }

            // Try two of the states that a power loss could leave, and the one that a kill leaves.
            let mut random = Random(seed << 32 | operation);
            for after_first in disk.after_crashes(2, &mut random) {
                // The power then fails during recovery, or right after it.
                after_first.cut_power_after(random.below(12));
                if let Ok(TestNode { short_log: Some(damage), .. }) =
                    TestNode::open(&after_first, policy)
                {
                    return Err(format!("seed {seed}, crash in operation {operation}: {damage}"));
                }
                let after_second = after_first.after_power_loss(&mut random);

                workload.check_recovery(&after_second).map_err(|problem| {
                    format!("seed {seed}, crash in operation {operation}: {problem}")
                })?;
            }
        }
    }
    Ok(())
}

#[test]
fn acknowledged_entries_and_votes_survive_a_power_loss() {
    assert_eq!(check_power_losses(FsyncPolicy::Always, Faults::default(), 0..2), Ok(()));
}

#[test]
fn acknowledged_entries_survive_full_disks_that_come_and_go() {
    const OUTAGE_COUNT: usize = 30;

    let mut random = Random(1);
    let disk = ModelDisk::default();
    let mut workload = Workload::start(&disk, FsyncPolicy::Always).expect("the node starts");

    for outage in 0..OUTAGE_COUNT {
        workload.append_on_full_disk(&mut random).expect("the WAL resumes");

        let recovery = workload.check_recovery(&disk.after_power_loss(&mut random));
        assert_eq!(recovery, Ok(()), "outage {outage}");
        if random.one_in(4) {
            workload.append_during_compaction(&mut random).expect("the disk has space");
        }
    }
    assert!(workload.resumptions > OUTAGE_COUNT / 2, "{} resumptions", workload.resumptions);
}

/// Each large entry ends a batch of recovery. So the entry that replaces it, or the record that
/// commits it, is in a later batch.
#[test]
fn a_log_that_is_recovered_and_applied_in_several_batches_survives_a_power_loss() {
    const REQUEST_COUNT: usize = 8;

    let mut random = Random(1);
    let disk = ModelDisk::default();
    let mut workload = Workload::start(&disk, FsyncPolicy::Always).expect("the node starts");
    workload.mean_value_len = Some(BATCH_BYTES);

    for _ in 0..REQUEST_COUNT {
        let request = workload.next_request(&mut random);
        workload.append(&request).expect("the disk works");
    }

    let committed = &workload.acked_log[..workload.committed_len];
    let committed_bytes: usize = committed.iter().map(|entry| entry.encoded_len()).sum();
    assert!(committed_bytes > APPLY_BATCH_BYTES, "only {committed_bytes} bytes are committed");
    assert!(workload.sent_entries.len() > workload.acked_log.len(), "no entry was replaced");

    if let Err(problem) = workload.check_recovery(&disk.after_power_loss(&mut random)) {
        panic!("{problem:.200}");
    }
}

#[test]
fn votes_survive_a_power_loss_with_any_fsync_policy() {
    for policy in [FsyncPolicy::Everysec, FsyncPolicy::Never] {
        assert_eq!(check_power_losses(policy, Faults::default(), 0..1), Ok(()), "{policy:?}");
    }
}

#[test]
#[ignore = "full size: minutes"]
fn promises_survive_a_power_loss_full_size() {
    for policy in [FsyncPolicy::Always, FsyncPolicy::Everysec, FsyncPolicy::Never] {
        assert_eq!(check_power_losses(policy, Faults::default(), 100..160), Ok(()), "{policy:?}");
    }
}

#[test]
fn the_checks_detect_a_disk_that_ignores_fsync() {
    for policy in [FsyncPolicy::Always, FsyncPolicy::Never] {
        let faults = Faults { fsync_skipped: true, ..Faults::default() };
        assert!(check_power_losses(policy, faults, 0..20).is_err(), "{policy:?}");
    }
}
