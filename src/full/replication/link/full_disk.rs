//! Replication to a peer whose disk is full.
//!
//! Node B's disk fills up, and an operator deletes keys on node A to make room. If A's link gave up
//! on B, those deletes would never arrive. So the link stays connected, and sends only deletes.
//!
//! [`DiskSpace`] makes the decisions at both ends of that link. It is a plain value, so it needs no
//! lock.
//!
//! | step | decided by |
//! |---|---|
//! | 1. B merges only the deletes of a batch, and refuses a batch that has values too. | [`DiskSpace::accepted_records`] |
//! | 2. B refuses `PEER STABLE`, which A sends on each new connection. The error says that B's disk is full. | [`DiskSpace::from_poll_reply`] |
//! | 3. A's link sends only deletes. | [`DiskSpace::restrict`] |
//! | 4. B merges them in memory, but replies with an error, because they are not durable. A sends the next batch anyway. | [`DiskSpace::expects_refusal`] |
//! | 5. The link is not live, so it acknowledges no write. `PEERS` on A shows `refused: full disk`. | [`DiskSpace::refusal`] |
//! | 6. That refusal does not make A unready. | `majority_refused_reason` in `replicator.rs` |
//! | 7. A keeps polling between anti-entropy rounds. Once B answers, a round starts at once, and sends the values that were left out. | `Link::set_peer_disk` |
//!
//! Three things follow for other code. After step 2, B answers A's anti-entropy requests without
//! the usual fsync, so that A can find the deletes that B lacks. A does not announce such a round
//! as the end of a sync. And a graceful stop of A waits only until B has replied to every batch,
//! since no acknowledgement will come.
//!
//! # Limitations
//!
//! If B recovers during a round of deletes, the values wait until that round has finished.

use crate::base::error::{Code, Refusal};
use crate::base::reason::Cause;
use crate::peers::link::batch_size::BatchLimits;
use crate::peers::link::protocol::SyncState;
use crate::peers::messages::requests::{PeerReply, PeerRequest};
use crate::store::expiry_update::decode_log;

/// Whether the node at the receiving end of a link has room for values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DiskSpace {
    Available,
    /// The node accepts only deletes, and may hold records in memory only.
    Full,
}

impl DiskSpace {
    /// Returns the part of an encoded batch that the receiver merges. A full disk's part ends at
    /// the first malformed record.
    pub(crate) fn accepted_records(self, batch: Vec<u8>) -> Vec<u8> {
        if self == DiskSpace::Available {
            return batch;
        }

        let mut deletes = Vec::new();
        for update in decode_log(&batch).map_while(Result::ok) {
            if update.record.value.is_none() {
                update.encode(&mut deletes);
            }
        }
        deletes
    }

    /// Returns what the reply to `PEER STABLE` says about the peer's disk. The peer must fsync its
    /// log before it reports, so it refuses if its disk is full.
    pub(super) fn from_poll_reply(replies: &[PeerReply]) -> Self {
        match replies.first() {
            Some(PeerReply::Error(refusal)) if reports_full_disk(refusal) => DiskSpace::Full,
            _ => DiskSpace::Available,
        }
    }

    /// Returns the limits for a batch to this peer.
    pub(super) fn restrict(self, limits: BatchLimits) -> BatchLimits {
        BatchLimits { only_deletes: self == DiskSpace::Full, ..limits }
    }

    /// Returns whether `refusal` only says what the link already knows: the peer has
    /// merged a batch, but cannot write it to its log.
    pub(super) fn expects_refusal(self, request: &PeerRequest, refusal: &Refusal) -> bool {
        let is_batch = matches!(request, PeerRequest::Merge(_));
        self == DiskSpace::Full && is_batch && reports_full_disk(refusal)
    }

    /// Returns the state that a link reports where it would otherwise be live. Even equal stores
    /// prove nothing about a peer with a full disk, because a restart may take its records away.
    pub(super) fn refusal(self) -> Option<SyncState> {
        match self {
            DiskSpace::Available => None,
            DiskSpace::Full => Some(SyncState::FullDisk),
        }
    }
}

fn reports_full_disk(refusal: &Refusal) -> bool {
    refusal.code == Code::ForPeer(Cause::FullDisk)
}
