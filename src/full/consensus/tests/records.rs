//! The encoding of WAL records, and their replay.

use std::time::Duration;

use super::*;
use crate::base::processor_time::measure_processor_time;
use crate::consensus::wal_format::{encode_commit, encode_snapshot_header, encode_snapshot_marker};

fn u64_bytes(value: u64) -> [u8; 8] {
    value.to_le_bytes()
}

fn encoded(record: &WalRecord) -> Vec<u8> {
    let mut bytes = Vec::new();
    wal_format::encode(record, &mut bytes);
    bytes
}

#[test]
fn each_kind_of_record_has_the_documented_encoding() {
    let voted = [&[1, 16, 0, 0, 0][..], &u64_bytes(7), &u64_bytes(2)].concat();
    assert_eq!(encoded(&WalRecord::HardState { term: 7, voted_for: Some(2) }), voted);

    let not_voted = [&[1, 16, 0, 0, 0][..], &u64_bytes(7), &u64_bytes(0)].concat();
    assert_eq!(encoded(&WalRecord::HardState { term: 7, voted_for: None }), not_voted);

    let entry = Arc::new(Entry { index: 3, term: 2, payload: Payload::Noop });
    let entry_bytes = [&[2, 21, 0, 0, 0][..], &u64_bytes(3), &u64_bytes(2), &[0; 5]].concat();
    assert_eq!(encoded(&WalRecord::Entry(Arc::clone(&entry))), entry_bytes);

    assert_eq!(encode_snapshot_marker(5), [&[3, 8, 0, 0, 0][..], &u64_bytes(5)].concat());

    let state = PersistentState {
        term: 7,
        voted_for: Some(2),
        base: EntryId { index: 2, term: 1 },
        members: Arc::new(Membership::single_voter(0x5EED, 2, "localhost:2")),
        entries: vec![entry],
        commit_index: 0,
    };
    let members_text = "cluster 0000000000005eed\nvoter 0000000000000002 localhost:2\n";
    let base_header = [4, 16 + members_text.len() as u8, 0, 0, 0];
    let base = [&base_header[..], &u64_bytes(2), &u64_bytes(1), members_text.as_bytes()].concat();
    assert_eq!(encode_snapshot_header(&state), [base, voted, entry_bytes].concat());
}

#[test]
fn a_store_record_in_a_snapshot_has_its_own_header() {
    let disk = ModelDisk::default();
    let node = TestNode::start(&disk);
    let entries = [put_entry(1, 1, "name", "Dylan")];
    node.append(&append_request(1, LOG_START, 1, &entries)).expect("accepted");

    node.compact().expect("the snapshot is written");

    let Payload::Command(record) = &entries[0].payload else {
        panic!("the entry holds a record");
    };
    let expected = [&[5, record.len() as u8, 0, 0, 0][..], record].concat();
    let snapshot = disk.contents("0000000002.raftsnapshot");
    assert!(snapshot.windows(expected.len()).any(|window| window == expected), "{snapshot:?}");
}

/// Writes a random WAL, and keeps the state that its replay must arrive at.
struct RandomWal {
    random: Random,
    state: PersistentState,
    records: Vec<u8>,
}

impl RandomWal {
    fn new(seed: u64) -> RandomWal {
        let state = PersistentState { term: 1, ..PersistentState::default() };
        RandomWal { random: Random(seed), state, records: Vec::new() }
    }

    fn write_records(&mut self, count: usize) {
        for _ in 0..count {
            match self.random.below(10) {
                0 => self.replace_uncommitted_entries(),
                1 => self.set_hard_state(self.state.term, Some(2)),
                2 => self.commit(),
                3 => self.repeat_entry(),
                _ => self.append_entry(),
            }
        }
    }

    fn set_hard_state(&mut self, term: Term, voted_for: Option<NodeId>) {
        self.state.term = term;
        self.state.voted_for = voted_for;
        self.records.extend(encoded(&WalRecord::HardState { term, voted_for }));
    }

    fn append_entry(&mut self) {
        let index = self.state.last().index + 1;
        let term = self.state.term;

        let entry = if self.random.one_in(8) {
            let members = Arc::new(Membership::single_voter(term, index, "localhost:1"));
            Arc::new(Entry { index, term, payload: Payload::Membership(members) })
        } else {
            put_entry(index, term, &format!("k{}", index % 7), &term.to_string())
        };
        encode_entry(&entry, &mut self.records);
        self.state.entries.push(entry);
    }

    fn repeat_entry(&mut self) {
        let position = self.random.below(self.state.entries.len() as u64 + 1) as usize;
        if let Some(entry) = self.state.entries.get(position) {
            encode_entry(entry, &mut self.records);
        }
    }

    fn replace_uncommitted_entries(&mut self) {
        let last_kept = self.draw_index_from_commit();
        self.state.entries.retain(|entry| entry.index <= last_kept);
        self.set_hard_state(self.state.term + 1, None);
        self.append_entry();
    }

    fn commit(&mut self) {
        self.state.commit_index = self.draw_index_from_commit();
        self.records.extend(encode_commit(self.state.commit_index));
    }

    /// Draws the commit index, or a later index of the log.
    fn draw_index_from_commit(&mut self) -> Index {
        let committed = self.state.commit_index.max(self.state.base.index);
        committed + self.random.below(self.state.last().index - committed + 1)
    }

    /// Returns snapshot number 1. The records so far stay in the segment after it, before its
    /// marker. Half of the snapshots hold a transferred state, which makes those records obsolete.
    fn take_snapshot(&mut self) -> RecordBatch {
        if self.random.one_in(2) {
            self.set_hard_state(self.state.term + 1, None);
            let index = self.draw_index_from_commit() + 1;
            self.state.base = EntryId { index, term: self.state.term };
            self.state.entries.clear();
        }
        self.state.members = members();
        self.records.extend(encode_snapshot_marker(1));

        let name = SegmentName { number: 1, kind: SegmentKind::RaftSnapshot };
        RecordBatch { name, offset: 0, records: encode_snapshot_header(&self.state) }
    }
}

/// To limit its memory, recovery applies the oldest entries as it goes. It must not apply one that
/// a later record replaces, and must end with the same log as if it had kept them all.
#[test]
fn replaying_a_random_wal_restores_the_state_that_wrote_it() {
    const SEEDS: u64 = 100;
    const RETAINED_BYTES: usize = 200;

    let mut applied_count = 0;
    for seed in 0..SEEDS {
        let mut wal = RandomWal::new(seed);
        wal.write_records(15);
        let snapshot = wal.take_snapshot();
        wal.write_records(40);
        let name = SegmentName { number: 2, kind: SegmentKind::RaftLog };
        let segment = RecordBatch { name, offset: 0, records: wal.records };

        let store = KeyValueStore::new();
        let salvage = false;
        let recovery = Recovery::new(&store, RETAINED_BYTES, salvage);
        for batch in [Some(&snapshot), Some(&segment), None] {
            recovery.replay_batch(batch).expect("valid records");
        }
        let recovered = recovery.finish();

        let written = wal.state;
        assert_eq!(recovered.term, written.term, "seed {seed}");
        assert_eq!(recovered.voted_for, written.voted_for, "seed {seed}");
        assert_eq!(recovered.commit_index, written.commit_index, "seed {seed}");
        let last_committed = written.commit_index.max(written.base.index);
        assert!(recovered.base.index <= last_committed, "seed {seed} applies too much");

        let applied_len = (recovered.base.index - written.base.index) as usize;
        let (applied, unapplied) = written.entries.split_at(applied_len);
        assert_eq!(recovered.entries, unapplied, "seed {seed}");
        assert_eq!(contents_of(&store), expected_contents(applied), "seed {seed}");
        assert_eq!(recovered.members, last_membership(applied), "seed {seed}");
        applied_count += applied_len;
    }
    assert!(applied_count > 0, "recovery has kept every entry in memory");
}

/// Returns the membership after `entries`, which follow a snapshot with [`members`].
fn last_membership(entries: &[Arc<Entry>]) -> Arc<Membership> {
    for entry in entries.iter().rev() {
        if let Payload::Membership(members) = &entry.payload {
            return Arc::clone(members);
        }
    }
    members()
}

#[test]
fn salvaging_a_long_log_does_not_take_quadratic_time() {
    let mut records = encoded(&WalRecord::HardState { term: 1, voted_for: None });
    encode_entry(&first_entry(1), &mut records);
    for index in 2..=50_000 {
        encode_entry(&put_entry(index, 1, "k", "v"), &mut records);
    }

    let store = KeyValueStore::new();
    let salvage = true;
    let recovery = Recovery::new(&store, RETAINED_LOG_BYTES, salvage);
    let elapsed = measure_processor_time(|| {
        recovery.replay_batch(Some(&wal_batch(records))).expect("valid records");
        assert_eq!(recovery.finish().last().index, 50_000);
    });

    // Scanning all earlier entries for each entry would take about a minute.
    assert!(elapsed < Duration::from_secs(10), "{elapsed:?}");
}
