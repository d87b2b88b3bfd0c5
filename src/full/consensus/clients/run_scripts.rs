//! How the leader runs the scripts that a follower has [forwarded](super::forward_script).
//!
//! Follower B sends leader A one message with a `SET` and two scripts. A first appends the `SET`,
//! and marks the two scripts as deferred in its reply. Then A runs each script, appends its writes
//! as a transaction, and replaces the mark with the script's outcome. So whatever goes wrong here,
//! the reply stays true.
//!
//! A script may be slow, so no lock is held while it runs, and heartbeats go on. But B's link
//! carries one message at a time, so B's other requests wait. A therefore starts no further run
//! after [`TIME_SLICE`]. It never interrupts a run, or a slow script could not complete. Scripts
//! take turns: one that meets a conflict goes behind the others of its message.
//!
//! A message can thus take that slice plus the time limit of one run. A request of B waits for the
//! previous message and for its own, and fails if that takes more than about `--request-timeout`.
//! The limit of a run counts processor time, so on an overloaded A, a run can outlast the link's
//! timeout of 5 s. The script's outcome is then unknown.
//!
//! # Invariants
//!
//! - **A script is appended here or not at all.** A node that no longer leads does not pass it on.
//!   Otherwise a replaced leader could run a script long after its client has given up on it.
//! - **All entries of a reply have one term,** because the reply names only one.
//! - **Every reply of a script waits for a new entry,** even if the script has only read or has
//!   failed. It may have seen values that are not committed yet.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use crate::base::clock::cluster_time_ms;
use crate::base::error::{Error, Result};
use crate::base::types::Term;
use crate::command::operation::{Mutation, OpResult, Operation, ResultKind};
use crate::config::VALUE_BYTES_MAX;
use crate::consensus::driver::Driver;
use crate::consensus::state_machine::evaluate::Proposed;
use crate::consensus::state_machine::request::{
    AtomicRequest, FORWARD_BYTES_MAX, ProposalContent, decode_proposals,
};
use crate::peers::link::inbound::InboundPeer;
use crate::peers::messages::raft_messages::{AppendedRange, ForwardReply};
use crate::protocol::script::{ScriptCall, ScriptOutcome, ScriptResult, ScriptWrite, WatchAndGet};
use crate::store::KeyValueStore;
use crate::store::version::Version;

/// For how long the leader starts runs for one message. That is enough for a full message of
/// ordinary scripts, and far less than a request's timeout.
pub(crate) const TIME_SLICE: Duration = Duration::from_millis(100);

/// Runs a script once, without storing anything. Returns `None` to leave it to the follower.
pub(crate) type Interpreter<'a> =
    dyn Fn(&ScriptCall, &mut WatchAndGet) -> Option<ScriptResult> + 'a;

/// A follower's connection, with the parts that its scripts need. It has no state of its own.
pub(crate) struct ScriptRunner<'a> {
    pub(crate) from: &'a InboundPeer,
    pub(crate) driver: &'a Driver,
    pub(crate) store: &'a KeyValueStore,
    pub(crate) interpreter: &'a Interpreter<'a>,
    pub(crate) time_slice: Duration,
}

impl ScriptRunner<'_> {
    /// Runs the scripts among `proposals`, and puts their outcomes into `reply`, which is this
    /// node's reply to those proposals so far.
    pub(crate) fn run_all(&self, proposals: &[u8], reply: &mut ForwardReply) -> Result<()> {
        let mut waiting = find_scripts(proposals, reply)?;
        if waiting.is_empty() {
            return Ok(());
        }

        // Small scripts can have large replies, so the size of the message needs a limit too.
        let mut result_bytes: usize = reply.results.iter().map(OpResult::size_bytes).sum();
        let started_at = Instant::now();

        while result_bytes <= FORWARD_BYTES_MAX
            && let Some((position, call)) = waiting.pop_front()
        {
            let outcome = self.run_and_append(&call, reply)?;
            if outcome == ScriptOutcome::Conflicted {
                waiting.push_back((position, call));
            }

            reply.results[position] = outcome.into_result();
            result_bytes += reply.results[position].size_bytes();

            if started_at.elapsed() >= self.time_slice {
                break;
            }
        }
        Ok(())
    }

    /// Runs a script, appends its transaction, and extends the entries of `reply` to that entry.
    fn run_and_append(&self, call: &ScriptCall, reply: &mut ForwardReply) -> Result<ScriptOutcome> {
        let mut reads = ScriptReads::new(self.driver, self.store, reply.term);
        let Some(result) = (self.interpreter)(call, &mut |key| reads.watch_and_get(key)) else {
            return Ok(ScriptOutcome::Declined);
        };

        // Check the sizes now. Once the writes are appended, the reply has to be delivered.
        let transaction = reads.to_transaction(&result.writes);
        if result.reply.len() > VALUE_BYTES_MAX || transaction.check_length().is_err() {
            return Ok(ScriptOutcome::Declined);
        }

        // The follower may have replaced this connection during the run.
        let proposed = self.from.while_current(|| Ok(self.append(&transaction, reply.term)))?;
        let Some(proposed) = proposed else {
            return Ok(ScriptOutcome::Declined);
        };
        let first_index = reply.appended.map_or(proposed.entry.index, |range| range.first_index);
        reply.appended = Some(AppendedRange { first_index, last_index: proposed.entry.index });

        match proposed.result {
            OpResult::List(_) => Ok(ScriptOutcome::Appended(result.reply)),
            OpResult::Null => Ok(ScriptOutcome::Conflicted),
            // The transaction has turned out to be too large, and has written nothing.
            _ => Ok(ScriptOutcome::Declined),
        }
    }

    /// Adds `transaction` to the log, unless this node has stopped accepting proposals in `term`.
    ///
    /// The follower's reserve is not checked again. Newer writes of the same message may have used
    /// it up since the script was accepted, and they must not crowd the script out.
    fn append(&self, transaction: &AtomicRequest, term: Term) -> Option<Proposed> {
        self.driver.with_store_replica(|store_replica| {
            let is_same_term = store_replica.raft.term() == term;
            if !is_same_term || !store_replica.can_append() {
                return None;
            }

            let proposed = store_replica.add_to_open_entry(
                self.from.id(),
                transaction,
                cluster_time_ms(),
                self.store,
            );
            store_replica.raft.notify_on_commit(self.from.id(), proposed.entry.index);
            Some(proposed)
        })
    }
}

/// Returns the scripts that the leader has accepted, each with the position of its result.
fn find_scripts<'p>(
    proposals: &'p [u8],
    reply: &ForwardReply,
) -> Result<VecDeque<(usize, ScriptCall<'p>)>> {
    let mut scripts = VecDeque::new();

    // Most messages have no script. Do not decode those a second time.
    if !reply.results.contains(&ScriptOutcome::Deferred.into_result()) {
        return Ok(scripts);
    }

    // A proposal that has no result was not accepted, and the follower will send it again.
    let accepted = decode_proposals(proposals)?.into_iter().take(reply.results.len());
    for (position, content) in accepted.enumerate() {
        if let ProposalContent::Script(call) = content {
            scripts.push_back((position, call));
        }
    }
    Ok(scripts)
}

/// The keys that one run of a script has read on the leader.
struct ScriptReads<'a> {
    driver: &'a Driver,
    store: &'a KeyValueStore,
    /// The term in which this node, as its leader, has accepted the script.
    term: Term,
    watched: Vec<(Vec<u8>, Option<Version>)>,
    expired_keys: Vec<Vec<u8>>,
}

impl<'a> ScriptReads<'a> {
    fn new(driver: &'a Driver, store: &'a KeyValueStore, term: Term) -> Self {
        ScriptReads { driver, store, term, watched: Vec::new(), expired_keys: Vec::new() }
    }

    /// Watches `key`, and returns the value and the expiry that it has at the end of the log.
    fn watch_and_get(&mut self, key: &[u8]) -> Result<Option<(Vec<u8>, Option<u64>)>> {
        self.driver.with_store_replica(|store_replica| {
            // On any other node, a state transfer may have taken the store ahead of the log.
            if store_replica.raft.leader_term() != Some(self.term) {
                return Err(Error::refused("this node is no longer the leader"));
            }

            store_replica.with_latest_record(key, self.store, |record| {
                let version = record.and_then(|record| record.live_version(cluster_time_ms()));
                self.watched.push((key.to_vec(), version));

                let Some(current) = record.and_then(|record| record.current()) else {
                    return Ok(None);
                };
                let has_expired = version.is_none();
                if has_expired {
                    self.expired_keys.push(key.to_vec());
                    return Ok(None);
                }
                Ok(Some((current.value.to_vec(), current.expiry_ms)))
            })
        })
    }

    /// Returns the transaction that stores `writes`, unless a key that was read has changed.
    fn to_transaction<'t>(&'t self, writes: &'t [ScriptWrite]) -> AtomicRequest<'t> {
        // A request that wants its results gets an entry even if it writes nothing.
        let mut transaction = AtomicRequest { wants_results: true, ..AtomicRequest::default() };
        for (key, version) in &self.watched {
            transaction.watched.push((key, *version));
        }

        // The script was told that these values are gone. Evaluating a read deletes them, so that
        // they cannot return under a leader with a slower clock.
        for key in &self.expired_keys {
            transaction.mutations.push(Mutation::Key(Operation::read(key, ResultKind::Flag)));
        }

        transaction.mutations.extend(writes.iter().map(ScriptWrite::to_mutation));
        transaction
    }
}
