//! The methods of `Client`, `Configuration`, `Error`, `Node` and `NodeServer` that only the
//! reference documents, and the types that a caller of them has to name.

use std::fs;
use std::sync::Arc;
use std::time::Duration;

use kvstore::client::{Response, SILENCE_TIMEOUT};
use kvstore::command::Args;
use kvstore::command::args::OwnedArgs;
use kvstore::command::operation::{
    Action, CurrentValue, Expiry, ExpiryCondition, Mutation, OpResult, Operation, ResultKind,
};
use kvstore::config::DialPolicy;
use kvstore::error::{Code, Result};
use kvstore::node::databases::{ScanOptions, ScanPage, prefix_keys};
use kvstore::node::peer_requests::PeerSession;
use kvstore::node::shutdown::GracefulStop;
use kvstore::node::statistics::Statistic;
use kvstore::node::status::{Leadership, PeerCommand, Status};
use kvstore::node::transaction::{FoundValue, OpResults, Watched};
use kvstore::node::{ConnectionState, MultiReadCallback, RaftPeer, Record, Version};
use kvstore::passwords::Passwords;
use kvstore::store::Size;
use kvstore::{Client, Configuration, Error, Node, NodeServer};
use tempfile::TempDir;

use super::{any_port, connect, raft_node, start, start_when_ready, wait_until};

#[test]
fn a_client_sends_raw_requests() -> Result<()> {
    let server = start(any_port())?;
    let address = server.address.to_string();

    for connect in [Client::connect_any, Client::connect_spread] {
        let mut client = connect(vec![address.clone()], None, SILENCE_TIMEOUT)?;
        assert_eq!(client.address(), address);
        assert_eq!(client.request(&[b"GET", b"name"])?, Response::Null);
        assert!(matches!(client.request(&[b"NONSENSE"])?, Response::Error(..)));
        assert!(matches!(client.request_checked(&[b"NONSENSE"]), Err(Error::Refused(_))));
        assert_eq!(client.take_notice(), None);
    }
    server.stop()
}

#[test]
fn errors_can_be_built_and_matched() {
    assert_eq!(Error::refused("no").refusal().code, Code::General);
    assert_eq!(Error::refused_as(Code::Loading, "later").to_string(), "later");
    assert!(matches!(Error::protocol("garbled"), Error::Protocol(_)));
    assert!(matches!(Error::from(std::io::Error::other("broken")), Error::Io(_)));
    assert_eq!(Error::Fatal("the end".into()).to_string(), "the end");

    let _codes_that_a_client_can_get = [
        Code::BecameReadOnly,
        Code::ClusterDown,
        Code::NoPassword,
        Code::NoScript,
        Code::NoSuchVersion,
        Code::OutcomeUnknown,
        Code::TooManyPasswords,
        Code::TransactionAborted,
        Code::WrongPassword,
    ];
}

#[test]
fn a_configuration_describes_itself() -> Result<()> {
    let scratch = TempDir::new()?;
    let directory = scratch.path();
    let mut configuration = any_port();
    assert_eq!(configuration.data_dir_display(), "");
    assert_eq!(configuration.redis_mode(), "standalone");
    assert!(matches!(configuration.dial_policy(), DialPolicy::ThisMachineAnd(_)));

    let file = directory.join("password");
    fs::write(&file, "correct horse\n")?;
    configuration.passwords = Passwords::read(Some(&file))?;
    assert!(configuration.passwords.is_set());
    assert!(matches!(configuration.dial_policy(), DialPolicy::Everybody));

    let node = Node::new(configuration);
    assert!(node.is_password(b"correct horse") && !node.is_password(b"wrong"));
    assert!(!node.is_durable());
    Ok(())
}

#[test]
fn a_node_opens_and_stops_in_each_way() -> Result<()> {
    let scratch = TempDir::new()?;
    let directory = scratch.path();
    let configuration = Configuration { data_dir: Some(directory.join("data")), ..any_port() };
    let _report: String = Node::check(&configuration)?;
    assert_eq!(Node::placeholder(any_port()).size().keys, 0);

    let server = NodeServer::open(configuration.clone(), Node::open, || {})?;
    connect(&server)?.put("name", "Dylan")?;
    assert!(server.node.is_durable());
    assert_eq!(server.node.uncommitted_bytes(), 0);
    assert_eq!(server.node.read_only_reason(), None);
    server.drain()?;
    server.stop()?;

    let stop = GracefulStop::default();
    let server = NodeServer::open_with_stop(configuration, stop.clone(), Node::open, || {})?;
    assert_eq!(server.node.size().keys, 1);
    assert!(!stop.is_requested());
    stop.request();
    assert!(server.node.stop.wait(Duration::ZERO));
    server.stop()?;

    // A node also works without a server.
    let node = Arc::new(Node::new(any_port()));
    node.start(server.address)?;
    node.execute(&Operation::put(b"name", b"Dylan"), &mut ConnectionState::default())?;
    node.close()
}

#[test]
fn a_node_executes_operations_on_one_key() -> Result<()> {
    let server = start(any_port())?;
    let (node, state) = (&server.node, &mut ConnectionState::default());
    let copy = |current: Option<CurrentValue>| current.map(|current| current.value.to_vec());
    let version = |record: Option<Record>| record.map(|record| record.version);

    let changed = node.subscribe(b"n");
    assert!(node.allows_blocking()?);
    let answer = ResultKind::Flag;
    let expiry = Expiry::After(3_600_000);
    for (action, result) in [
        (Action::Set { value: b"1", expiry: Expiry::Never, must_exist: Some(false), answer }, 1),
        (Action::IncrBy(2), 3),
        (Action::Append(b"0"), 2),
        (Action::SetRange { offset: 0, value: b"4" }, 2),
        (Action::SetExpiry { expiry, only: ExpiryCondition::IfUnset, answer }, 1),
        (Action::Delete { only: Some(b"other"), answer }, 0),
        (Action::Read(ResultKind::Length), 2),
    ] {
        let operation = Operation { key: b"n", action };
        assert_eq!(node.execute(&operation, state)?, OpResult::Integer(result), "{action:?}");
    }
    node.commit(state)?;
    assert!(changed.wait_timeout(Duration::ZERO));
    assert_eq!(node.get(b"n", state, copy)?, Some(b"40".to_vec()));
    assert_eq!(connect(&server)?.get("n")?, Some(b"40".to_vec()));

    let first: Option<Version> = node.get_record(b"n", state, version)?;
    assert_eq!(node.inspect_record(b"n", state, version), first);
    assert!(node.execute_if_version(first, &Operation::set(b"n", b"5", Expiry::Keep), state)?);
    assert!(!node.execute_if_version(first, &Operation::delete(b"n"), state)?);
    assert_ne!(node.commit_and_get(b"n", state, version)?, first);

    let read = Operation::read(b"n", ResultKind::OldValue);
    assert_eq!(node.execute(&read, state)?, OpResult::Bytes(b"5".to_vec()));
    node.depend_on_whole_log(state);
    node.commit(state)?;
    server.stop()
}

#[test]
fn a_node_reads_lists_and_flushes_several_keys() -> Result<()> {
    let server = start(any_port())?;
    let (node, state) = (&server.node, &mut ConnectionState::default());

    let puts = [b"a", b"b"].map(|key| Mutation::Key(Operation::put(key, b"1")));
    assert_eq!(node.execute_many(&puts, true, state)?, [OpResult::Ok, OpResult::Ok]);

    let keys: [&[u8]; 2] = [b"a", b"missing"];
    node.prefetch(keys.into_iter());
    let mut found = [false; 2];
    let visit: &mut MultiReadCallback = &mut |index, current| {
        found[index] = current.is_some();
        Ok(())
    };
    node.get_many(&keys, state, visit)?;
    assert_eq!(found, [true, false]);

    assert_eq!(node.keys(b"a*", state)?, [Box::from(&b"a"[..])]);
    let page: ScanPage = node.list(ScanOptions::scan(0, 1000, None), state)?;
    assert_eq!((page.keys.len(), page.next), (2, 0));
    let size: Size = node.size();
    assert_eq!((size.keys, size.expiring), (2, 0));
    node.check_flush(state)?;

    // The key of another database needs a prefix.
    state.database = node.parse_database(b"3")?;
    let request: OwnedArgs = prefix_keys([&b"GET"[..], b"c"].into_iter(), state.database);
    node.execute(&Operation::put(request.as_args().get(1), b"1"), state)?;
    assert_eq!(node.count_keys(state)?, 1);
    assert_eq!(node.databases().into_keys().collect::<Vec<u8>>(), [0, 3]);
    node.flush_database(state)?;
    assert_eq!(node.size().keys, 2);

    node.execute_many(&[Mutation::FlushAll], false, state)?;
    node.commit(state)?;
    assert_eq!(node.size().keys, 0);
    server.stop()
}

#[test]
fn a_node_executes_watched_transactions() -> Result<()> {
    let server = start(any_port())?;
    let (node, state) = (&server.node, &mut ConnectionState::default());
    let put = [Mutation::Key(Operation::put(b"a", b"1"))];

    let mut watched = Watched::default();
    node.watch([&b"a"[..]].into_iter(), &mut watched, state)?;
    let results: OpResults = node.execute_watched(&watched, &put, state)?;
    assert_eq!(results, Some(vec![OpResult::Ok]));

    let mut watched = Watched::default();
    let found: Option<FoundValue> = node.watch_and_get(b"a", &mut watched, state)?;
    assert_eq!(found, Some((b"1".to_vec(), None)));
    connect(&server)?.put("a", "2")?;
    assert_eq!(node.execute_watched(&watched, &put, state)?, None);
    node.commit(state)?;
    server.stop()
}

#[test]
fn a_node_reports_and_cuts_its_links() -> Result<()> {
    let mut configuration = any_port();
    configuration.replication.fault_injection = true;
    let a = start(configuration.clone())?;
    configuration.replication.seeds.push(a.address.to_string());
    let b = start_when_ready(configuration)?;
    let (node, state) = (&b.node, &mut ConnectionState::default());
    let is_in_state = |word: &str| node.peers().iter().any(|peer| peer.state == word);

    wait_until("the link is live", || is_in_state("live"));
    node.execute(&Operation::put(b"name", b"Dylan"), state)?;
    node.commit(state)?;
    assert_eq!(node.wait_for_peers(state, 1, Duration::from_secs(60)), 1);
    assert_eq!(connect(&a)?.get("name")?, Some(b"Dylan".to_vec()));

    let status: Status = node.status();
    assert_eq!((status.role, status.peers.len()), ("master", 1));
    assert!(node.peers_by_address()[0].address.ends_with(&format!(":{}", a.address.port())));
    assert_eq!((node.cluster_id(), node.clock_warnings()), (None, String::new()));

    let sections = node.statistics(b.address, |_| true);
    let mut statistics = sections.iter().flat_map(|(_, statistics)| statistics);
    assert!(statistics.any(|Statistic { field, value, .. }| *field == "role" && value == "master"));

    node.run_peer_command(PeerCommand::Partition, "*")?;
    wait_until("the link is cut", || is_in_state("partitioned"));
    node.run_peer_command(PeerCommand::Heal, "*")?;
    wait_until("the link is live again", || is_in_state("live"));
    node.run_peer_command(PeerCommand::Forget, "00c0ffee00c0ffee")?;

    let mut request = OwnedArgs::default();
    request.push(b"PEER");
    request.push(b"VERSION");
    let args: Args = request.as_args();
    let reply = node.handle_peer_request(args, &mut PeerSession::default(), None, state)?;
    assert!(matches!(reply, OpResult::Bytes(_)));
    node.record_refused_peer(&a.address.to_string(), "only an example");

    b.stop()?;
    a.stop()
}

#[test]
fn a_raft_node_reports_its_leader() -> Result<()> {
    let scratch = TempDir::new()?;
    let directory = scratch.path();
    let leader = start_when_ready(raft_node(&directory.join("a"), None))?;
    let follower = start_when_ready(raft_node(&directory.join("b"), Some(&leader)))?;
    assert!(leader.node.cluster_id().is_some());
    assert_eq!(leader.node.cluster_id(), follower.node.cluster_id());

    wait_until("the follower knows its leader", || {
        let Status { leadership, peers, .. } = follower.node.status();
        let is_led = matches!(leadership, Some(Leadership { role: "follower", is_led: true, .. }));
        is_led && matches!(peers[0].raft, Some(RaftPeer { role: "leader", .. }))
    });

    follower.stop()?;
    leader.stop()
}
