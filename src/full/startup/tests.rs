//! Tests of an assembled node without a server: what changes when its first member joins, and which
//! data directories it refuses.

use std::assert_matches;
use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, LazyLock};
use std::thread;
use std::time::Duration;

use tempfile::TempDir;

use super::raft_log::recover_raft_log;
use crate::base::error::{Code, Error, Result};
use crate::base::types::{Index, NodeId};
use crate::command::operation::{Action, Mutation, OpResult, Operation};
use crate::config::{Configuration, Limits};
use crate::consensus::log_budget::retained_log_bytes;
use crate::consensus::wal_format::{encode, encode_commit, encode_snapshot_header};
use crate::durability::format::segment::{SegmentKind, SegmentName};
use crate::durability::recovery::replay::RecordBatch;
use crate::durability::{Durability, RecoveryTarget};
use crate::node::peer_requests::PeerSession;
use crate::node::statistics::help_text;
use crate::node::transaction::Watched;
use crate::node::{ConnectionState, Node, PeerStatus};
use crate::peers::messages::hello::{Hello, HelloRecipient};
use crate::peers::messages::requests::PeerRequest;
use crate::protocol::resp::Parser;
use crate::raft::{Entry, EntryId, Membership, Payload, PersistentState, WalRecord};
use crate::store::record::Record;
use crate::store::version::Version;

/// The address that the node under test is told it listens on. No test connects to it.
const OWN_ADDRESS: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 1);

/// The id of the peer that the tests play.
const PEER_ID: NodeId = 3;

/// Returns the client's end of a new connection, and the listener that keeps it open.
fn connect_to_self() -> (TcpStream, TcpListener) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let stream = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
    (stream, listener)
}

/// Returns the address of the peer, at which the node's attempts to dial back are refused. It is
/// the client's end of a connection, so the port is taken, but nothing listens on it.
fn peer_address() -> String {
    static CONNECTION: LazyLock<(TcpStream, TcpListener)> = LazyLock::new(connect_to_self);

    let (stream, _) = &*CONNECTION;
    stream.local_addr().unwrap().to_string()
}

fn start_node() -> Arc<Node> {
    let node = Arc::new(Node::new(Configuration::default()));
    node.start(OWN_ADDRESS).unwrap();
    node
}

/// Returns the peer's handshake for `node`.
fn peer_hello(node: &Node, recipient: HelloRecipient) -> Hello {
    Hello {
        cluster: node.configuration.replication.cluster.clone(),
        node_id: PEER_ID,
        address: peer_address(),
        recipient,
        ..Hello::default()
    }
}

/// Passes `request` to `node` as if it had arrived on the connection of `session`.
fn send(
    node: &Node,
    request: &PeerRequest,
    session: &mut PeerSession,
    socket: Option<&Arc<TcpStream>>,
) -> Result<OpResult> {
    let bytes = request.encode();
    let mut parser = Parser::default();
    parser.parse(&bytes, &Limits::default()).unwrap();

    node.handle_peer_request(parser.args(&bytes), session, socket, &mut ConnectionState::default())
}

/// Makes an empty peer join `node`.
fn join(node: &Node) {
    let hello = Hello {
        standing: crate::peers::messages::hello::Standing::Searching,
        ..peer_hello(node, HelloRecipient::Anyone)
    };
    send(node, &PeerRequest::Hello(hello), &mut PeerSession::default(), None).unwrap();
}

fn increment(key: &[u8]) -> Operation<'_> {
    Operation { key, action: Action::IncrBy(1) }
}

/// Returns the value of a counter, or 0 if it does not exist.
fn read_counter(node: &Node, key: &[u8]) -> u64 {
    let value =
        node.get(key, &mut ConnectionState::default(), |current| Some(current?.value.to_vec()));
    match value.unwrap() {
        Some(bytes) => String::from_utf8(bytes).unwrap().parse().unwrap(),
        None => 0,
    }
}

#[test]
fn a_node_accepts_read_modify_writes_until_it_has_a_member() {
    let node = start_node();
    let mut state = ConnectionState::default();
    let mut watched = Watched::default();
    let transaction = [increment(b"n"), increment(b"m")].map(Mutation::Key);

    // While the node is alone, counters and `WATCH` work.
    assert_eq!(node.execute(&increment(b"n"), &mut state).unwrap(), OpResult::Integer(1));

    node.watch([&b"n"[..]].into_iter(), &mut watched, &mut state).unwrap();
    let results = node.execute_watched(&watched, &transaction, &mut state).unwrap();
    assert_eq!(results, Some(vec![OpResult::Integer(2), OpResult::Integer(1)]));

    let results = node.execute_watched(&watched, &transaction, &mut state).unwrap();
    assert_eq!(results, None, "the first transaction changed the watched key");
    assert_eq!(node.execute(&Operation::delete(b"m"), &mut state).unwrap(), OpResult::Integer(1));

    // With a member, they are refused and change nothing.
    join(&node);
    assert!(node.execute(&increment(b"n"), &mut state).is_err());

    let error = node.execute_watched(&Watched::default(), &transaction, &mut state).unwrap_err();
    assert_matches!(error, Error::Refused(refusal) if refusal.code == Code::TransactionAborted);
    assert_eq!(read_counter(&node, b"n"), 2);

    // Blind writes still work.
    node.execute(&Operation::put(b"n", b"7"), &mut state).unwrap();
    node.execute(&Operation::delete(b"n"), &mut state).unwrap();

    // `m` has a tombstone too, because a node that has just started cannot be sure it is alone.
    assert_eq!(node.size().tombstones, 2, "the new member may have older values");
}

#[test]
fn a_concurrent_join_loses_no_increment_and_splits_no_transaction() {
    for round in 0..20 {
        let node = start_node();
        let increments = AtomicU64::new(0);
        let transactions = AtomicU64::new(0);

        // The writers run until the join makes the node refuse them.
        thread::scope(|scope| {
            for _ in 0..2 {
                scope.spawn(|| {
                    let mut state = ConnectionState::default();
                    while node.execute(&increment(b"n"), &mut state).is_ok() {
                        increments.fetch_add(1, Ordering::Relaxed);
                    }
                });
                scope.spawn(|| {
                    let mut state = ConnectionState::default();
                    let both = [increment(b"x"), increment(b"y")].map(Mutation::Key);
                    while node.execute_watched(&Watched::default(), &both, &mut state).is_ok() {
                        transactions.fetch_add(1, Ordering::Relaxed);
                    }
                });
            }
            scope.spawn(|| assert_x_equals_y_during_join(&node));

            thread::sleep(Duration::from_millis(round % 5));
            join(&node);
        });

        let transactions = transactions.into_inner();
        assert_eq!(read_counter(&node, b"n"), increments.into_inner());
        assert_eq!(read_counter(&node, b"x"), transactions);
        assert_eq!(read_counter(&node, b"y"), transactions);
    }
}

/// Keeps reading `x` and `y` atomically, until it has done so 100 times since a peer joined.
fn assert_x_equals_y_during_join(node: &Node) {
    let mut state = ConnectionState::default();
    let mut reads_since_join = 0;

    while reads_since_join < 100 {
        let mut values = Vec::new();
        node.get_many(&[b"x", b"y"], &mut state, &mut |index, current| {
            if index == 0 {
                values.clear();
            }
            values.push(current.map(|current| current.value.to_vec()));
            Ok(())
        })
        .unwrap();
        assert_eq!(values[0], values[1], "a read saw half of a transaction");

        if !node.peers().is_empty() {
            reads_since_join += 1;
        }
    }
}

#[test]
fn a_raft_node_that_was_joining_refuses_to_start_without_a_seed() {
    let directory = TempDir::new().unwrap();
    let data_dir = Some(directory.path().into());
    let mut configuration = Configuration { port: 0, data_dir, ..Configuration::default() };
    configuration.raft.is_on = true;

    // Leave a log that has a leader's term, but no entries.
    let target = RecoveryTarget::ReplicatedLog(&|_| Ok(()));
    let durability = Durability::open(directory.path(), &configuration, target).unwrap();
    let mut record = Vec::new();
    encode(&WalRecord::HardState { term: 2, voted_for: None }, &mut record);
    durability.log.append(&record);
    durability.log.fsync().unwrap();
    drop(durability);

    // `--check` predicts the error of a real start.
    let check_error = Node::check(&configuration).unwrap_err().to_string();
    let open_error = Node::open(configuration.clone()).unwrap_err().to_string();
    assert!(check_error.starts_with("this node was stopped while joining"), "{check_error}");
    assert_eq!(open_error, check_error);

    configuration.replication.seeds = vec![peer_address()];
    Node::check(&configuration).expect("with a seed, the node can resume joining");
}

/// The snapshot is from the time when the node was alone. If it went back to that list of members,
/// it would elect itself, and acknowledge writes that the rest of its cluster never sees.
#[test]
fn a_salvage_keeps_a_change_of_members_between_the_snapshot_and_a_gap() {
    let alone = Arc::new(Membership::single_voter(1, 1, "a:1"));
    let mut grown = Membership::clone(&alone);
    grown.nodes.extend(Membership::single_voter(1, PEER_ID, "b:1").nodes);
    let grown = Arc::new(grown);

    let base = EntryId { index: 1, term: 1 };
    let snapshot = PersistentState { term: 1, base, members: alone, ..PersistentState::default() };
    let mut log = Vec::new();
    for (index, payload) in [(2, Payload::Membership(Arc::clone(&grown))), (4, Payload::Noop)] {
        encode(&WalRecord::Entry(Arc::new(Entry { index, term: 1, payload })), &mut log);
    }
    let segments = [
        (
            SegmentName { number: 1, kind: SegmentKind::RaftSnapshot },
            encode_snapshot_header(&snapshot),
        ),
        (SegmentName { number: 2, kind: SegmentKind::RaftLog }, log),
    ];

    let configuration = Configuration { salvage: true, ..Configuration::default() };
    let (state, ()) = recover_raft_log(&Arc::default(), &configuration, |target| {
        let RecoveryTarget::ReplicatedLog(replay) = target else { unreachable!("this is Raft") };
        for (name, records) in segments {
            replay(Some(&RecordBatch { name, offset: 0, records }))?;
        }
        replay(None)
    })
    .unwrap();

    assert_eq!(state.last().index, 4);
    assert_eq!(state.members, grown);
}

/// The help texts in `/metrics` come from the manual, so its table must match the code.
#[test]
fn the_manual_explains_every_metric_and_no_other() {
    let directory = TempDir::new().unwrap();
    let mut raft_configuration = Configuration::default();
    raft_configuration.raft.is_on = true;
    raft_configuration.data_dir = Some(directory.path().into());

    let mut statistics = PeerStatus::default().statistics();
    for node in [Node::new(Configuration::default()), Node::open(raft_configuration).unwrap()] {
        for (_, section) in node.statistics(OWN_ADDRESS, |_| true) {
            statistics.extend(section);
        }
    }

    // The latency histogram is the one metric that is not a `Statistic`.
    let mut names = BTreeSet::from(["kvstore_command_duration_seconds".to_string()]);
    for statistic in statistics {
        if statistic.metric.starts_with("process_") {
            names.insert(statistic.metric);
        } else if !statistic.metric.is_empty() {
            names.insert(format!("kvstore_{}", statistic.metric));
        }
    }

    for name in &names {
        assert!(!help_text(name).is_empty(), "src/book/manual/metrics.md does not explain {name}");
    }

    let page = include_str!("../../book/manual/metrics.md");
    let row_count = page.lines().filter(|line| line.starts_with("| `")).count();
    assert_eq!(
        row_count,
        names.len(),
        "src/book/manual/metrics.md explains a metric that does not exist"
    );
}

/// The peak of a restart counts too when a machine is sized.
#[test]
fn a_raft_node_with_a_memory_limit_recovers_less_of_its_log_into_memory() {
    const ENTRY_COUNT: Index = 6;

    let configuration = Configuration { memory_bytes_max: 1, ..Configuration::default() };
    let value = vec![0; retained_log_bytes(&configuration) / 2];

    let mut records = Vec::new();
    encode(&WalRecord::HardState { term: 1, voted_for: None }, &mut records);
    for index in 1..=ENTRY_COUNT {
        let version = Version::from_raft(index, 0, 1);
        let mut command = Vec::new();
        Record { version, key: b"k", value: Some(&value), expiry_ms: None }.encode(&mut command);

        let entry = Entry { index, term: 1, payload: Payload::Command(command) };
        encode(&WalRecord::Entry(Arc::new(entry)), &mut records);
        records.extend(encode_commit(index));
    }
    let name = SegmentName { number: 1, kind: SegmentKind::RaftLog };
    let batch = RecordBatch { name, offset: 0, records };

    let (state, ()) = recover_raft_log(&Arc::default(), &configuration, |target| match target {
        RecoveryTarget::ReplicatedLog(replay) => replay(Some(&batch)),
        _ => unreachable!("a Raft node replays its log"),
    })
    .unwrap();

    // Recovery lets the log grow to twice the budget.
    let entry_count = state.entries.len();
    assert!(entry_count < 4, "{entry_count} entries are in memory");
}
