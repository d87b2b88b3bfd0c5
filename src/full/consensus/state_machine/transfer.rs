//! How the store reaches a follower that needs compacted entries.
//!
//! Follower B was offline for an hour, in which ten of a million keys have changed. The paper's
//! InstallSnapshot would send it all keys (paper §7). Here the leader sends only the differences,
//! which it finds with a round of [anti-entropy](crate::peers::anti_entropy), as in eventual mode.
//! [`crate::raft::state_transfer`] decides when a step is sent, and explains why this is safe.
//!
//! ```text
//! leader                                          follower
//!   DIGESTS, VERSIONS: what differs? ───────────► describes its store
//!   MERGE: records, and deletes of extra keys ──► writes them to its store
//!   INSTALL: the base ──────────────────────────► writes a snapshot
//! ```
//!
//! The leader keeps applying writes meanwhile, so the follower may receive changes from entries
//! after the base. These entries arrive again through the log, which is harmless because applying
//! an entry is idempotent. Likewise, a key that was deleted after the base may stay on the follower
//! until that entry arrives.
//!
//! A transfer does not resume after a broken connection. The next one starts a new anti-entropy
//! round, which finds only the remaining differences. The follower writes a full snapshot each
//! time, however little has changed.

use std::sync::Arc;

use crate::base::error::{Error, Result};
use crate::peers::anti_entropy::AntiEntropyRound;
use crate::peers::link::batch_size::BatchSizer;
use crate::peers::messages::requests::{PeerReply, PeerRequest, unexpected_reply_error};
use crate::raft::{EntryId, Membership, SnapshotMeta, TransferOutcome};
use crate::store::KeyValueStore;
use crate::store::record::Record;
use crate::store::version::Version;

/// The size limit for the records of one MERGE. [`BatchSizer`] lowers it on a slow connection.
pub(in crate::consensus) const BATCH_BYTES_MAX: usize = 1024 * 1024;

/// The version of a delete in a transfer. It is higher than that of any log entry, so the delete
/// removes whatever the follower has. If that value was written after the base, the log will bring
/// it back. The store keeps no tombstones in Raft mode, so this version is never stored.
const TRANSFER_DELETE_VERSION: Version = Version { time: u64::MAX, origin: u64::MAX };

/// Decodes the fields of an INSTALL request.
pub fn decode_install(base: EntryId, members: &[u8]) -> Result<SnapshotMeta> {
    let members = Arc::new(Membership::decode(members)?);
    Ok(SnapshotMeta { base, members })
}

fn encode_install(meta: &SnapshotMeta) -> PeerRequest {
    PeerRequest::Install { base: meta.base, members: meta.members.encode().into_bytes() }
}

/// Produces the requests of the leader's transfers to one peer.
///
/// This is separate from the replica, so that the caller can scan the store without holding the
/// replica's lock.
#[derive(Debug, Default)]
pub struct StateTransfer {
    active: Option<ActiveTransfer>,
    batch_sizer: BatchSizer,
    /// The bytes of records sent by the current transfer, or by the last one.
    pub sent_bytes: usize,
}

#[derive(Debug)]
struct ActiveTransfer {
    /// What the leader had applied when the transfer began.
    meta: SnapshotMeta,
    round: AntiEntropyRound,
}

impl ActiveTransfer {
    /// Removes about `bytes_max` worth of the keys that the follower must delete, and returns them
    /// as encoded tombstones.
    fn take_deletes(&mut self, bytes_max: usize) -> Vec<u8> {
        let mut tombstones = Vec::new();
        while tombstones.len() < bytes_max
            && let Some(key) = self.round.pop_key_to_delete()
        {
            let version = TRANSFER_DELETE_VERSION;
            Record { version, key: &key, value: None, expiry_ms: None }.encode(&mut tombstones);
        }
        tombstones
    }
}

impl StateTransfer {
    /// Whether a transfer has begun and not yet ended.
    pub fn is_active(&self) -> bool {
        self.active.is_some()
    }

    /// Returns the requests of the next step, which the caller sends together. If no transfer is
    /// active, this begins one for `meta`. Otherwise `meta` is ignored.
    pub fn next_requests(
        &mut self,
        meta: SnapshotMeta,
        store: &KeyValueStore,
        now_ms: u64,
    ) -> Vec<PeerRequest> {
        let transfer = self.active.get_or_insert_with(|| {
            self.sent_bytes = 0;
            ActiveTransfer { meta, round: AntiEntropyRound::exact_copy() }
        });

        // Deletes go first. The follower may have a write that the cluster has lost, with a higher
        // version than the leader's record. It would ignore that record unless the key is deleted
        // first.
        let limits = self.batch_sizer.limits(BATCH_BYTES_MAX);
        let deletes = transfer.take_deletes(limits.bytes);
        let requests = if deletes.is_empty() {
            transfer.round.next(store, &limits)
        } else {
            vec![PeerRequest::Merge(deletes)]
        };

        // The anti-entropy round is complete, and all differences have been sent.
        if requests.is_empty() {
            return vec![encode_install(&transfer.meta)];
        }

        if let [PeerRequest::Merge(records)] = requests.as_slice() {
            self.batch_sizer.on_sent(now_ms, records.len());
            self.sent_bytes += records.len();
        }
        requests
    }

    /// Handles the replies to the requests from [`StateTransfer::next_requests`].
    pub fn handle_replies(
        &mut self,
        requests: &[PeerRequest],
        replies: &[PeerReply],
        store: &KeyValueStore,
        now_ms: u64,
    ) -> Result<TransferOutcome> {
        self.batch_sizer.on_acknowledged(now_ms, BATCH_BYTES_MAX);

        for (request, reply) in requests.iter().zip(replies) {
            if let PeerReply::Error(refusal) = reply {
                return Err(Error::Refused(refusal.clone()));
            }

            if matches!((request, reply), (PeerRequest::Install { .. }, PeerReply::Installed)) {
                let finished = self.active.take().ok_or_else(unexpected_reply_error)?;
                return Ok(TransferOutcome::Installed(finished.meta.base));
            }

            let Some(transfer) = &mut self.active else {
                return Err(unexpected_reply_error());
            };
            transfer.round.handle_reply(request, reply, store)?;
        }

        match requests {
            [PeerRequest::Merge(_)] => Ok(TransferOutcome::Merged),
            _ => Ok(TransferOutcome::Compared),
        }
    }

    /// Abandons the active transfer, if any. If a MERGE has got no reply, the connection may have
    /// broken because that batch was too large, so later batches will be smaller.
    pub fn abort(&mut self) {
        self.active = None;
        self.batch_sizer.on_disconnect();
    }
}
