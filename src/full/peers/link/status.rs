//! The state of a link, as other threads and operators see it.
//!
//! When an operator runs `PEERS`, the link's thread may be blocked on a dead connection, and cannot
//! be asked anything. So the thread publishes its state in a [`PeerHandle`]. Other threads read the
//! handle to build a [`PeerStatus`], and use it to wake or interrupt the link.

use std::collections::BTreeSet;
use std::fmt;
use std::mem;
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use log::{info, warn};

use super::hang_ups::HangUp;
use super::machines::Machines;
use crate::base::clock::ClusterClock;
use crate::base::limits::escape_text;
use crate::base::locks::{Latch, Waker, lock};
use crate::base::log_limiter::LogLimiter;
use crate::base::metrics;
use crate::base::reason::{Cause, Reason};
use crate::base::types::{Index, NodeId, RunId};
use crate::peers::handshake::verdict::Verdict;
use crate::peers::identity::{Incarnation, LinkId};
use crate::peers::messages::hello::Hello;

/// A link may flap all night. It logs this many changes of state in a burst, and after that one per
/// [`LOG_INTERVAL`].
const LOG_BURST: u32 = 20;
const LOG_INTERVAL: Duration = Duration::from_secs(60);

// The words in `PEERS` for the roles that vote. Other programs match on them.
pub(crate) const LEADER: &str = "leader";
pub(crate) const VOTER: &str = "voter";

/// The state of the link to a peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PeerState {
    /// Not connected. Holds the reason for the last failure, if there has been one.
    Connecting(Option<Reason>),
    /// Connected, but the peer may still be missing data.
    Syncing,
    /// The peer has caught up, and changes are sent as they happen.
    Live,
    /// Cut off by `PARTITION`.
    Partitioned,
    /// One of the two nodes refuses the other, or the peer refuses some records. The link keeps
    /// trying.
    Refused(Reason),
}

impl Default for PeerState {
    fn default() -> Self {
        PeerState::Connecting(None)
    }
}

impl PeerState {
    /// Creates a [`PeerState::Refused`] with [`Cause::Other`].
    pub fn refused(reason: &str) -> Self {
        PeerState::Refused(Reason::other(reason))
    }

    /// Returns the state of a link whose peer accepts only deletes.
    pub(crate) fn full_disk() -> Self {
        PeerState::Refused(Reason::new(Cause::FullDisk, "full disk"))
    }

    /// Returns whether the link is refused, and for this cause.
    pub(crate) fn is_refused_for(&self, cause: Cause) -> bool {
        matches!(self, PeerState::Refused(reason) if reason.cause() == cause)
    }

    /// Returns whether the handshake failed because another process may be using this node's id.
    pub fn suspects_duplicate_id(&self) -> bool {
        self.is_refused_for(Cause::DuplicateId) || self.is_refused_for(Cause::DuplicateCheck)
    }
}

/// The text of [`PeerStatus::state`]. Other programs match on these words.
impl fmt::Display for PeerState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            PeerState::Connecting(_) => f.write_str("connecting"),
            PeerState::Syncing => f.write_str("syncing"),
            PeerState::Live => f.write_str("live"),
            PeerState::Partitioned => f.write_str("partitioned"),
            PeerState::Refused(reason) => write!(f, "refused: {reason}"),
        }
    }
}

/// A snapshot of one link: a row of `PEERS`.
#[derive(Clone, Debug, Default)]
pub struct PeerStatus {
    /// The address that the link dialed last. For a Raft member, its address in the log.
    pub address: String,
    /// The peer's node id, or `None` for a seed that has not responded.
    pub id: Option<NodeId>,
    /// `connecting`, `syncing`, `live`, `partitioned` or `refused: reason`.
    pub state: String,
    /// The state from which that text was made. The node's own decisions use this one.
    pub(crate) link_state: PeerState,
    /// While the state is `connecting`, why the last attempt or connection failed.
    pub error: Option<String>,
    /// The version of the peer's program, once it has responded.
    pub version: Option<String>,
    /// The number of writes that are waiting to be sent. A key that is written twice counts twice.
    pub queued_keys: usize,
    /// The age of the oldest change that the peer has not acknowledged, or 0 if there is none.
    pub lag_ms: u64,
    /// The time since the last complete anti-entropy round, or `None` if there has been none.
    pub last_sync_ms: Option<u64>,
    /// The bytes sent on this node's link to the peer.
    pub sent_bytes: u64,
    /// The bytes received on this node's link to the peer.
    pub received_bytes: u64,
    /// How far the peer's clock was ahead of this machine's at the last heartbeat. Negative if it
    /// was behind.
    pub clock_ahead_ms: i64,
    /// Whether this peer keeps old tombstones from being dropped.
    pub holds_tombstones: bool,
    /// The peer's state in a Raft cluster.
    pub raft: Option<RaftPeer>,
}

/// The state of a peer in a Raft cluster.
#[derive(Clone, Debug)]
pub struct RaftPeer {
    /// `leader`, `voter`, `learner`, `stranger` for a node that is not a member, or `unknown` for a
    /// seed that has not answered.
    pub role: &'static str,
    /// The peer's match index: its log is known to match the leader's up to this entry. Only the
    /// leader knows this.
    pub matched: Option<Index>,
    /// Whether the peer needs a state transfer, or is still installing one, because the leader has
    /// discarded entries that it lacks. Only the leader knows this.
    pub is_behind: bool,
}

/// [`RaftPeer::role`] is text, because it is part of the public interface.
impl RaftPeer {
    pub(crate) fn is_leader(&self) -> bool {
        self.role == LEADER
    }

    pub(crate) fn can_vote(&self) -> bool {
        matches!(self.role, LEADER | VOTER)
    }
}

impl PeerStatus {
    pub(crate) fn is_live(&self) -> bool {
        self.link_state == PeerState::Live
    }

    pub(crate) fn is_refused(&self) -> bool {
        matches!(self.link_state, PeerState::Refused(_))
    }

    /// Returns whether the peer refuses values because of its own disk.
    pub(crate) fn has_full_disk(&self) -> bool {
        self.link_state.is_refused_for(Cause::FullDisk)
    }
}

/// The part of a link that its thread shares with other threads.
pub struct PeerHandle {
    /// The id of the link.
    pub link_id: LinkId,
    /// The bytes of all requests sent, including those of failed exchanges.
    pub sent_bytes: AtomicU64,
    /// The bytes of all replies received.
    pub received_bytes: AtomicU64,
    /// Opens when the first attempt has failed, or has got as far as the first heartbeat. A
    /// starting node waits for this.
    pub first_attempt: Latch,
    /// Wakes the link's thread.
    pub waker: Waker,
    /// The number of attempts that ended without a successful handshake.
    failures: AtomicU64,
    info: Mutex<ConnectionInfo>,
    log_limiter: LogLimiter,
    /// The open socket, so that [`Self::interrupt`] can close it while the thread is blocked on it.
    socket: Mutex<Option<Arc<TcpStream>>>,
}

/// What a link knows about its current or last connection.
pub(in crate::peers) struct ConnectionInfo {
    /// The address that the link dialed last. After a failed search, the preferred address.
    pub(in crate::peers) address: String,
    /// The IP addresses to which that address resolves.
    pub(in crate::peers) machines: Machines,
    /// The address that the peer advertised. The cluster clock uses it to tell machines apart.
    pub(in crate::peers) advertised: String,
    state: PeerState,
    /// The incarnation at the other end, from a successful handshake until the connection ends.
    connected: Option<Incarnation>,
    /// Whether the link has begun an attempt that has neither failed nor completed a handshake.
    pub(super) is_attempt_in_flight: bool,
    duplicate_check: Option<DuplicateCheck>,
    /// The version of the peer's program.
    pub(super) version: Option<String>,
    /// The peer's addresses, if it has dialed this node since the link last began an attempt.
    pub(in crate::peers) announced_addresses: Option<Vec<String>>,
    /// The peer's own addresses at which the link's last attempt or connection has timed out.
    pub(in crate::peers) silent_addresses: BTreeSet<String>,
    /// Whether the link's last attempt at the peer's preferred address has found the port closed.
    pub(super) is_preferred_port_closed: bool,
    /// Whether the link has been connected, and has not been cut off since. If not, the peer may
    /// have been running out of reach.
    pub(super) has_kept_track: bool,
    /// A connection that a Raft peer has opened for this link, and the peer's own addresses.
    offer: Option<(Arc<TcpStream>, Vec<String>)>,
}

impl ConnectionInfo {
    /// Returns whether the link is looking for its peer at one address, although the peer has since
    /// turned up at another.
    fn is_searching_elsewhere(&self) -> bool {
        let Some(announced) = &self.announced_addresses else { return false };
        self.connected.is_none() && !announced.contains(&self.address)
    }
}

/// A second incarnation of the connected node has turned up: see
/// [`crate::peers::handshake::verdict`].
#[derive(Clone, Copy, PartialEq, Eq)]
enum DuplicateCheck {
    /// It is not known yet whether the connected incarnation is still alive.
    Pending(RunId),
    /// The connected incarnation has replied since then, so the one with this run id is a copy.
    Confirmed(RunId),
}

/// The methods that any thread may call.
impl PeerHandle {
    /// Creates the handle of a link that has not dialed yet.
    pub fn new(link_id: LinkId, address: &str) -> Self {
        let info = ConnectionInfo {
            address: address.into(),
            machines: Machines::default(),
            advertised: String::new(),
            state: PeerState::Connecting(None),
            connected: None,
            is_attempt_in_flight: false,
            duplicate_check: None,
            version: None,
            announced_addresses: None,
            silent_addresses: BTreeSet::new(),
            is_preferred_port_closed: false,
            has_kept_track: false,
            offer: None,
        };

        PeerHandle {
            link_id,
            sent_bytes: AtomicU64::new(0),
            received_bytes: AtomicU64::new(0),
            first_attempt: Latch::default(),
            waker: Waker::default(),
            failures: AtomicU64::new(0),
            info: Mutex::new(info),
            log_limiter: LogLimiter::new(LOG_BURST, LOG_INTERVAL),
            socket: Mutex::new(None),
        }
    }

    /// Returns a row of `PEERS`. The caller adds the fields that depend on the replication mode.
    pub fn status(&self, id: Option<NodeId>, clock: &ClusterClock) -> PeerStatus {
        let info = self.info();
        let error = match &info.state {
            PeerState::Connecting(Some(reason)) => Some(reason.to_string()),
            _ => None,
        };

        PeerStatus {
            address: info.address.clone(),
            id,
            state: info.state.to_string(),
            link_state: info.state.clone(),
            error,
            version: info.version.clone(),
            clock_ahead_ms: clock.ahead_ms(&info.advertised),
            sent_bytes: metrics::read(&self.sent_bytes),
            received_bytes: metrics::read(&self.received_bytes),
            ..PeerStatus::default()
        }
    }

    /// Returns the state of the link.
    pub fn state(&self) -> PeerState {
        self.info().state.clone()
    }

    /// Returns the address that the link dialed last.
    pub fn address(&self) -> String {
        self.info().address.clone()
    }

    /// Returns whether `address` is the one that the link dialed last, or that the peer advertised.
    pub fn is_at(&self, address: &str) -> bool {
        let info = self.info();
        info.address == address || info.advertised == address
    }

    /// Returns the peer's node id if the link is connected and has completed the handshake.
    pub fn connected_id(&self) -> Option<NodeId> {
        self.info().connected.map(|incarnation| incarnation.node_id)
    }

    /// Like [`Self::connected_id`], but also tells the processes of one node apart.
    pub(crate) fn connected_incarnation(&self) -> Option<Incarnation> {
        self.info().connected
    }

    /// Returns the number of attempts that ended without a successful handshake.
    pub fn failures(&self) -> u64 {
        self.failures.load(Ordering::SeqCst)
    }

    /// Returns [`Self::failures`], and whether an attempt is in flight that may yet add to them.
    pub(crate) fn attempts(&self) -> (u64, bool) {
        let info = self.info();
        (self.failures(), info.is_attempt_in_flight)
    }

    /// Wakes the link's thread, so that it checks what has changed.
    pub fn wake(&self) {
        self.waker.wake();
    }

    /// Closes the connection and wakes the link's thread. An exchange in flight fails.
    pub fn interrupt(&self) {
        if let Some(socket) = &*lock(&self.socket) {
            let _ = socket.shutdown(Shutdown::Both);
        }
        self.wake();
    }

    /// Tells the link that its peer has just dialed this node, and is at one of `addresses`. The
    /// link stops backing off, and abandons an attempt at any other address.
    pub(crate) fn redirect(&self, addresses: Vec<String>) {
        let mut info = self.info();
        info.announced_addresses = Some(addresses);
        let is_searching_elsewhere = info.is_searching_elsewhere();
        drop(info);

        if is_searching_elsewhere {
            self.interrupt();
        } else {
            self.wake();
        }
    }

    /// Lets a link that has failed use `socket` instead of its next dial to one of `addresses`.
    pub(crate) fn offer(&self, socket: &Arc<TcpStream>, addresses: Vec<String>) {
        let mut info = self.info();
        if info.connected.is_none() && matches!(info.state, PeerState::Connecting(Some(_))) {
            info.offer = Some((Arc::clone(socket), addresses));
            self.wake();
        }
    }

    /// Returns whether `address` belongs to the peer, and did not respond when the link last tried.
    pub(crate) fn has_timed_out_at(&self, address: &str) -> bool {
        self.info().silent_addresses.contains(address)
    }

    /// Returns whether the peer's port is closed, which shows that no process is running there. A
    /// timeout shows nothing of the kind: the peer may be paused or cut off.
    pub(crate) fn is_port_closed(&self) -> bool {
        let info = self.info();
        let is_dialing = matches!(info.state, PeerState::Connecting(_));
        is_dialing && info.is_preferred_port_closed && info.silent_addresses.is_empty()
    }

    /// Returns whether the peer's port is closed, and the link was in touch with it until then.
    pub(crate) fn has_seen_stop(&self) -> bool {
        self.is_port_closed() && self.info().has_kept_track
    }

    /// Returns whether the link's last attempt has timed out or found no route, which leaves open
    /// whether the peer is running.
    pub(crate) fn is_silent(&self) -> bool {
        let PeerState::Connecting(Some(reason)) = self.state() else { return false };
        matches!(reason.cause(), Cause::Timeout | Cause::Other) && !self.is_port_closed()
    }

    /// If the link dials a name with several IP addresses, returns those that have never answered.
    pub(crate) fn unanswered_machines(&self) -> Vec<SocketAddr> {
        self.info().machines.unanswered()
    }

    /// Pretends that the link has connected to the first of the IP addresses behind its name.
    #[cfg(test)]
    pub(crate) fn pretend_dial(&self, machines: Vec<SocketAddr>) {
        self.info().machines.record_dial(machines);
    }

    /// Returns a verdict on `peer` if this link is connected to another incarnation of that node.
    ///
    /// The first call starts a liveness check of the connected incarnation. If that one replies,
    /// the next handshake of `peer` is refused as a duplicate. If it is dead, the connection fails,
    /// and the next handshake finds nothing here.
    pub(in crate::peers) fn check_duplicate(&self, peer: &Hello) -> Option<Verdict> {
        let mut info = self.info();
        let connected = info.connected?;
        if connected.node_id != peer.node_id || connected.run_id == peer.run_id {
            return None;
        }

        if info.duplicate_check == Some(DuplicateCheck::Confirmed(peer.run_id)) {
            return Some(Verdict::PeerIsDuplicate);
        }
        info.duplicate_check = Some(DuplicateCheck::Pending(peer.run_id));
        drop(info);

        self.wake();
        Some(Verdict::PossibleDuplicate)
    }

    /// Sets the state of the link, and logs the change.
    pub fn set_state(&self, state: PeerState) {
        let mut info = self.info();
        if info.state == state {
            return;
        }
        let previous = mem::replace(&mut info.state, state.clone());
        let address = info.address.clone();
        drop(info);

        self.log_transition(&address, &previous, &state);
    }

    fn log_transition(&self, address: &str, previous: &PeerState, state: &PeerState) {
        let is_first_attempt = *previous == PeerState::Connecting(None);

        // Log only the first of a series of failures, because the reason may differ every time.
        let is_still_connecting = matches!(previous, PeerState::Connecting(_))
            && matches!(state, PeerState::Connecting(_));
        if is_still_connecting && !is_first_attempt {
            return;
        }
        let Some(suppressed) = self.log_limiter.try_acquire() else { return };

        if *previous == PeerState::Partitioned {
            info!("peer {address} is no longer partitioned");
        }
        match state {
            PeerState::Connecting(None) => {}
            // Nodes start in any order, so a peer that is not up yet is no cause for a warning.
            PeerState::Connecting(Some(reason)) if is_first_attempt => {
                if reason.cause() == Cause::NotListening {
                    info!(
                        "peer {address} is not listening yet; it can start at any time{suppressed}"
                    );
                } else {
                    info!("peer {address} is not reachable yet; retrying: {reason}{suppressed}");
                }
            }
            PeerState::Connecting(Some(reason)) if self.connected_id().is_none() => {
                warn!("cannot connect to peer {address}: {reason}{suppressed}")
            }
            PeerState::Connecting(Some(reason)) => {
                warn!("lost the connection to peer {address}: {reason}{suppressed}")
            }
            PeerState::Syncing => info!("peer {address} is connected; syncing{suppressed}"),
            PeerState::Live => info!("peer {address} is live{suppressed}"),
            PeerState::Partitioned => warn!("peer {address} is cut off by PARTITION{suppressed}"),
            // If this node is a copy, the peer logs a warning, and `/readyz` here says so.
            PeerState::Refused(reason) if reason.cause() == Cause::DuplicateCheck => {
                info!("peer {address} is checking that this node has restarted{suppressed}");
            }
            PeerState::Refused(reason) => warn!("peer {address} refused: {reason}{suppressed}"),
        }
    }

    pub(in crate::peers) fn info(&self) -> MutexGuard<'_, ConnectionInfo> {
        lock(&self.info)
    }
}

/// The methods for the link's own thread.
impl PeerHandle {
    pub(crate) fn set_socket(&self, socket: Option<Arc<TcpStream>>) {
        let is_opening = socket.is_some();
        *lock(&self.socket) = socket;

        // If the link was redirected while it was connecting, there was no socket to close yet.
        if is_opening && self.info().is_searching_elsewhere() {
            self.interrupt();
        }
    }

    /// Returns the connection that the peer has offered. A link that is only searching at `address`
    /// gets none, or it would conclude that the peer has moved there.
    pub(in crate::peers) fn take_offer(&self, address: &str) -> Option<Arc<TcpStream>> {
        let is_own_address = |own: &Vec<String>| own.iter().any(|own| own == address);
        let (socket, _) = self.info().offer.take_if(|(_, own)| is_own_address(own))?;

        if let Some(suppressed) = self.log_limiter.try_acquire() {
            warn!(
                "cannot dial {address}, so using a connection that it has opened; check its \
                 firewall and its --advertise{suppressed}"
            );
        }
        Some(socket)
    }

    /// Returns whether the address that the link dialed resolves to several machines.
    pub(in crate::peers) fn is_service(&self) -> bool {
        self.info().machines.are_several()
    }

    /// Records a successful handshake with `peer`.
    pub(crate) fn set_connected(&self, peer: &Hello) {
        let mut info = self.info();
        info.advertised = peer.address.clone();
        info.is_attempt_in_flight = false;
        info.silent_addresses.clear();
        info.is_preferred_port_closed = false;
        info.has_kept_track = true;
        info.offer = None;

        // Repeating the handshake with the same incarnation does not end a duplicate check.
        if info.connected != Some(peer.incarnation()) {
            info.connected = Some(peer.incarnation());
            info.duplicate_check = None;
        }
    }

    /// Records that `PARTITION` has cut the link. The peer may now run on out of reach.
    pub(super) fn set_partitioned(&self) {
        self.set_state(PeerState::Partitioned);
        self.info().has_kept_track = false;
    }

    /// Like [`Self::set_state`], but leaves it to the caller to log the change.
    pub(super) fn set_state_silently(&self, state: PeerState) {
        self.info().state = state;
    }

    pub(super) fn warn_of_hang_up(&self, hang_up: &HangUp) {
        let HangUp { address, reason } = hang_up;
        if let Some(suppressed) = self.log_limiter.try_acquire() {
            warn!("lost the connection to peer {address}: {reason}{suppressed}");
        }
    }

    /// Records that no peer is connected any more.
    pub(in crate::peers) fn set_disconnected(&self) {
        let mut info = self.info();
        info.connected = None;
        info.duplicate_check = None;
    }

    /// Counts an attempt that ended without a successful handshake.
    pub(in crate::peers) fn count_failure(&self) {
        // Hold the lock for both changes, because `attempts` reads them together.
        let mut info = self.info();
        info.is_attempt_in_flight = false;
        self.failures.fetch_add(1, Ordering::SeqCst);
    }

    /// Returns whether [`Self::check_duplicate`] is waiting for a heartbeat.
    pub(in crate::peers) fn needs_liveness_check(&self) -> bool {
        matches!(self.info().duplicate_check, Some(DuplicateCheck::Pending(_)))
    }

    /// Records the reply to a heartbeat, which shows that the peer is alive.
    pub(in crate::peers) fn handle_pong(&self, release: &str) {
        let mut info = self.info();
        info.version = Some(escape_text(release));
        if let Some(DuplicateCheck::Pending(run_id)) = info.duplicate_check {
            info.duplicate_check = Some(DuplicateCheck::Confirmed(run_id));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Released tools read these words in `PEERS`, and programs read them in a [`PeerStatus`].
    #[test]
    fn states_and_roles_keep_their_released_words() {
        let states = [
            (PeerState::Connecting(None), "connecting"),
            (PeerState::Syncing, "syncing"),
            (PeerState::Live, "live"),
            (PeerState::Partitioned, "partitioned"),
            (PeerState::full_disk(), "refused: full disk"),
        ];

        for (state, text) in states {
            assert_eq!(state.to_string(), text);
        }
        assert_eq!([LEADER, VOTER], ["leader", "voter"]);
    }
}
