//! Tests of a single manager, without threads or sockets. Each test plays the other nodes itself.

mod absent_nodes;
mod advice;
mod bootstrap;
mod client_requests;
mod cluster_ids;
mod durable_node;
mod full_disk;
mod full_peer;
mod graceful_stop;
mod interrupted_flushes;
mod lagging_members;
mod link_schedule;
mod locked_keys;
mod membership;
mod peer_requests;
mod random_requests;
mod refusals;
mod rescue;
mod saved_state;
mod stalled_disk;
mod strangers;
mod tombstones;

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::host::{Host, SystemHost};
use super::link::handle::LinkHandle;
use super::member_storage::SaveFunction;
use super::{EventualLinkProtocol, MembershipStorage, ReplicationManager, SavedMembership};
use crate::base::clock::{ClusterClock, TimeSource};
use crate::base::error::{Error, Result};
use crate::base::locks::lock;
use crate::base::types::{LogPosition, NodeId, Timestamp, timestamp_from_millis};
use crate::config::{Configuration, SeedSource};
use crate::peers::handshake::{accept_hello, handle_hello_reply};
use crate::peers::identity::Incarnation;
use crate::peers::link::dialer::Dialer;
use crate::peers::link::failure::LinkError;
use crate::peers::link::inbound::InboundPeer;
use crate::peers::link::inbound::tests::NoSocket;
use crate::peers::messages::hello::{Hello, HelloRecipient};
use crate::store::KeyValueStore;

/// The node under test.
const OWN: Incarnation = Incarnation { node_id: 1, run_id: 2 };

/// The wall-clock time at which the node under test starts.
const START_MS: u64 = 1 << 40;
const START: Timestamp = timestamp_from_millis(START_MS);

/// A clock that moves only when the test advances it.
#[derive(Clone, Debug, Default)]
struct ManualClock {
    uptime_ms: Arc<AtomicU64>,
}

impl TimeSource for ManualClock {
    fn wall_ms(&self) -> u64 {
        START_MS + self.monotonic_ms()
    }

    fn monotonic_ms(&self) -> u64 {
        self.uptime_ms.load(Ordering::Relaxed)
    }
}

/// The ways in which a test can disturb a [`TestHost`].
#[derive(Default)]
struct HostFaults {
    /// Whether starting a link fails, as it does when the process may have no more threads.
    cannot_start_links: AtomicBool,
    /// See [`TestNode::interrupt_next_uptime_read`].
    interruption: Mutex<Option<Box<dyn FnOnce() + Send>>>,
}

/// A host with a [`ManualClock`], which runs no links.
struct TestHost {
    time: ManualClock,
    faults: Arc<HostFaults>,
    clock: Arc<ClusterClock>,
    /// The real host, if the node has a log to wait for.
    system: Option<SystemHost>,
}

impl Host for TestHost {
    fn uptime_ms(&self) -> u64 {
        let interruption = lock(&self.faults.interruption).take();
        if let Some(action) = interruption {
            action();
        }
        self.time.monotonic_ms()
    }

    fn clock(&self) -> &Arc<ClusterClock> {
        &self.clock
    }

    fn start(&self, _: Dialer<EventualLinkProtocol>) -> Result<()> {
        if self.faults.cannot_start_links.load(Ordering::Relaxed) {
            return Err(Error::refused("no thread can be started"));
        }
        Ok(())
    }

    fn persist_log(&self, position: LogPosition) -> Result<()> {
        self.system.as_ref().map_or(Ok(()), |system| system.persist_log(position))
    }
}

/// A manager together with its clock. It starts without seeds or members.
struct TestNode {
    manager: Arc<ReplicationManager>,
    time: ManualClock,
    host_faults: Arc<HostFaults>,
}

impl TestNode {
    fn in_memory() -> Self {
        TestNode::new(None)
    }

    /// Creates a node that saves its membership by calling `save`.
    fn on_disk(save: impl Fn(&SavedMembership) -> Result<()> + Send + Sync + 'static) -> Self {
        let save: Box<SaveFunction> = Box::new(move |on_disk, new| {
            save(new)?;
            on_disk.clone_from(new);
            Ok(())
        });
        let storage = MembershipStorage { last_saved: Mutex::default(), max_timestamp: 0, save };
        TestNode::new(Some(storage))
    }

    fn on_full_disk() -> Self {
        TestNode::on_disk(|_| Err(Error::refused("the disk is full")))
    }

    fn new(storage: Option<MembershipStorage>) -> Self {
        TestNode::with_seeds(storage, &[])
    }

    fn with_seeds(storage: Option<MembershipStorage>, seeds: &[&str]) -> Self {
        let mut configuration = Configuration::default();
        configuration.replication.seeds = seeds.iter().map(|seed| seed.to_string()).collect();
        configuration.replication.tombstone_grace = Duration::from_secs(1);
        TestNode::assemble(configuration, &Arc::default(), storage, None)
    }

    fn assemble(
        configuration: Configuration,
        store: &Arc<KeyValueStore>,
        storage: Option<MembershipStorage>,
        system: Option<SystemHost>,
    ) -> Self {
        let time = ManualClock::default();
        let clock = Arc::new(ClusterClock::new(Box::new(time.clone())));
        let host_faults = Arc::new(HostFaults::default());
        let faults = Arc::clone(&host_faults);
        let host = Box::new(TestHost { time: time.clone(), faults, clock, system });

        let store = Arc::clone(store);
        let hybrid_clock = Arc::default();
        let manager = ReplicationManager::new(
            &configuration,
            SeedSource::Operator,
            OWN,
            store,
            hybrid_clock,
            storage,
            host,
        );
        manager.advertise(([127, 0, 0, 1], 1).into());

        TestNode { manager, time, host_faults }
    }

    /// Creates an in-memory node that was alone long enough to stop keeping tombstones, and was
    /// then dialed by node 3. Also returns node 3's connection.
    fn joined_by_node_3() -> (Self, InboundPeer) {
        let node = TestNode::in_memory();
        for _ in 0..100 {
            node.tick_after(1_000);
        }
        assert!(!node.manager.writer.keeps_tombstones());

        let connection = node.accept_connection(&hello_from(3));
        assert!(node.manager.writer.keeps_tombstones());
        (node, connection)
    }

    /// Advances the clock, and runs the maintenance once.
    fn tick_after(&self, elapsed_ms: u64) {
        self.time.uptime_ms.fetch_add(elapsed_ms, Ordering::Relaxed);
        self.manager.run_maintenance();
    }

    /// Calls `action` when the manager next asks for the uptime. This puts the work of a second
    /// thread into the middle of a request.
    fn interrupt_next_uptime_read(&self, action: impl FnOnce() + Send + 'static) {
        *lock(&self.host_faults.interruption) = Some(Box::new(action));
    }

    /// Delivers a HELLO without leaving a connection open.
    fn receive_hello(&self, hello: &Hello) {
        accept_hello(self.manager.clone(), hello, None, &mut None).expect("a reply");
    }

    /// Delivers a HELLO on a new connection, which stays open until the result is dropped.
    fn accept_connection(&self, hello: &Hello) -> InboundPeer {
        let mut connection = None;
        accept_hello(self.manager.clone(), hello, Some(Arc::new(NoSocket)), &mut connection)
            .expect("a reply");
        connection.expect("the handshake succeeds")
    }

    /// Delivers `reply` as the answer to the HELLO that this node sent on `link`.
    fn receive_hello_reply(&self, link: &LinkHandle, reply: &Hello) -> Result<(), LinkError> {
        handle_hello_reply(&(self.manager.clone() as _), &link.peer, reply)
    }

    fn link_to(&self, node_id: NodeId) -> Arc<LinkHandle> {
        self.manager.cluster.link_to(node_id).expect("a member")
    }

    /// Returns a state machine for the link to a member, for the test to drive.
    fn protocol_for(&self, node_id: NodeId) -> EventualLinkProtocol {
        let changes = self.manager.cluster.changes().subscribe();
        EventualLinkProtocol::new(Arc::clone(&self.manager), self.link_to(node_id), changes)
    }

    /// Runs `PEER FORGET` with a node id.
    fn forget(&self, node_id: NodeId) {
        self.manager.forget(&format!("{node_id:016x}")).expect("a member");
    }
}

/// Returns the HELLO with which an in-memory node dials the node under test. Its port is its id.
fn hello_from(node_id: NodeId) -> Hello {
    Hello {
        cluster: Configuration::default().replication.cluster,
        node_id,
        address: format!("localhost:{node_id}"),
        recipient: HelloRecipient::Node(OWN.node_id),
        ..Hello::default()
    }
}

/// Like [`hello_from`], for a node with a data directory.
fn durable_hello_from(node_id: NodeId) -> Hello {
    Hello { is_durable: true, ..hello_from(node_id) }
}
