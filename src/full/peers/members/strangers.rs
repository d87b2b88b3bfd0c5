//! Notices that this node may have lost its data, because an unknown node expects another id here.
//!
//! Node B restarts with an empty directory, and so with a new id. It knows no members. But A still
//! dials B's address, and asks for the old id. To B, A is a [`Stranger`]. B's `/readyz` reports the
//! possible loss at once, and its log only if the two nodes stay apart.
//!
//! A node in [the script's group](super::group) starts empty every time, so it has lost nothing. It
//! only waits a moment, in case the stranger has named it with `--peer`, and then stays separate.

use log::info;

use super::list::MemberList;
use crate::base::limits::escape_text;
use crate::base::types::NodeId;
use crate::config::MEMBERS_MAX;
use crate::peers::handshake::verdict::data_loss_reason;
use crate::peers::messages::hello::Hello;

/// How many ticks, of a second each, a [`Stranger`] has to become a member. After a harmless
/// restart, one node joins the other with its next dial, which is due within a second.
const STRANGER_GRACE_TICKS: u64 = 3;

/// After this many ticks without a dial, a [`Stranger`] has stopped, or has given up.
const STRANGER_SILENCE_TICKS: u64 = 10;

/// An unknown node that dialed this node's address, and expected another node id there. That
/// suggests that this node has replaced a member and lost its data.
///
/// If the stranger is still no member after [`STRANGER_GRACE_TICKS`], the cluster has split, and
/// this node warns once. Waiting for a second dial instead would miss some splits, because a peer
/// gives up on an in-memory member as soon as it finds another node at that address.
#[derive(Debug, Default)]
pub(in crate::peers) struct Stranger {
    address: String,
    ticks_since_first_dial: u64,
    ticks_since_last_dial: u64,
    is_reported: bool,
    /// Whether this node, in the script's group, has stopped waiting for the stranger to join it.
    is_dismissed: bool,
}

/// Detecting that this node has lost its data.
impl MemberList {
    /// Records that `dialer` expected another node id at this node's address. If the dialer is a
    /// member, this node is in the right cluster anyway, and nothing is recorded.
    pub(in crate::peers) fn record_identity_mismatch(&mut self, dialer: &Hello) {
        if self.link_for_node(dialer.node_id).is_some() {
            return;
        }

        // A dialer can claim any id, so the map needs a limit.
        let dialer_id = dialer.node_id;
        if self.strangers.len() >= MEMBERS_MAX && !self.strangers.contains_key(&dialer_id) {
            self.strangers.pop_first();
        }

        // Do not restart the countdown, or a stranger that keeps dialing would never be reported.
        let stranger = self.strangers.entry(dialer_id).or_default();
        stranger.address = dialer.address.clone();
        stranger.ticks_since_last_dial = 0;
        self.latest_stranger = Some(dialer_id);
    }

    /// Counts one tick, and returns the warning about a [`Stranger`] whose time is up, if any.
    /// At most one is reported per tick, so that many strangers cannot flood the log.
    pub(crate) fn tick_strangers(&mut self) -> Option<String> {
        self.strangers.retain(|id, _| !self.bans.contains(id));
        for stranger in self.strangers.values_mut() {
            stranger.ticks_since_first_dial += 1;
            stranger.ticks_since_last_dial += 1;
        }

        let is_in_script_group = self.is_in_script_group();
        let overdue = self.strangers.values_mut().find(|stranger| {
            let is_settled = stranger.is_reported || stranger.is_dismissed;
            stranger.ticks_since_first_dial >= STRANGER_GRACE_TICKS && !is_settled
        })?;
        let address = escape_text(&overdue.address);

        if is_in_script_group {
            overdue.is_dismissed = true;

            // For a node on a neighbouring port, `crate::tools::default_seeds` logs this line.
            if !self.is_guess(&address) {
                info!(
                    "staying separate from {address}, which knew an earlier node on this port. To \
                     join it, export any keys that you need, and restart with --peer {address}"
                );
            }
            return None;
        }

        overdue.is_reported = true;
        Some(format!("refused the peer '{address}': {}", self.explain_mismatch(&address)))
    }

    /// Returns whether [`Self::tick_strangers`] has warned about the node `id`.
    pub(in crate::peers) fn is_reported_stranger(&self, id: NodeId) -> bool {
        self.strangers.get(&id).is_some_and(|stranger| stranger.is_reported)
    }

    /// Withdraws the suspicion of data loss if the new member `id` at `address` is the dialer that
    /// raised it, or has taken over that dialer's address. Either way, this node has now joined the
    /// dialer's cluster.
    pub(in crate::peers) fn clear_identity_mismatch(&mut self, id: NodeId, address: &str) {
        if self.is_reported_stranger(id) {
            info!(
                "{} and this node are now in one cluster, so the earlier warning of data loss is \
                 withdrawn, unless this node has really lost a data directory",
                escape_text(address)
            );
        }

        let is_replaced = |stranger: &Stranger| stranger.address == address;
        self.latest_stranger
            .take_if(|latest| *latest == id || self.strangers.get(latest).is_some_and(is_replaced));
        self.strangers.remove(&id);

        // Keep a reported stranger. If it dialed again, a new entry would warn a second time.
        self.strangers.retain(|_, stranger| stranger.is_reported || !is_replaced(stranger));
    }

    /// Returns whether a stranger suggests that this node has lost its data, and is still dialing.
    pub(crate) fn has_active_stranger(&self) -> bool {
        let is_active = |one: &Stranger| one.ticks_since_last_dial <= STRANGER_SILENCE_TICKS;
        self.strangers.values().any(is_active) && self.identity_mismatch_reason().is_some()
    }

    /// Returns the message for `/readyz` if an unknown node has expected another node id here.
    pub fn identity_mismatch_reason(&self) -> Option<String> {
        let id = self.latest_stranger?;
        let stranger = self.strangers.get(&id)?;
        if self.bans.contains(&id) || stranger.is_dismissed {
            return None;
        }
        Some(self.explain_mismatch(&stranger.address))
    }

    fn explain_mismatch(&self, dialer: &str) -> String {
        if self.is_in_script_group() {
            return format!("starting: {dialer} knew an earlier node here, and may join this one");
        }

        let mut reason = data_loss_reason(dialer);

        // The dialer does not say whether the member that it expected had a data directory. If not,
        // that member has ended with its process, and there is nothing to recover.
        if self.identity.is_durable {
            reason += &format!(
                ". If it has replaced a node that had no --data-dir, restart it on its current \
                 directory with --peer {dialer} to join that cluster, which merges the data of both"
            );
        }
        reason
    }
}
