//! A whole [`Node`] on a simulated disk, for the rules that connect replication with the log.

use std::sync::Arc;
use std::time::Duration;

use super::{OWN, TestNode, durable_hello_from};
use crate::base::error::Result;
use crate::base::random::Random;
use crate::base::thread_group::ThreadGroup;
use crate::base::types::NodeId;
use crate::command::operation::OpResult;
use crate::command::{DataCommand, ParsedCommand};
use crate::config::{Configuration, FsyncPolicy, Settings};
use crate::durability::Durability;
use crate::durability::tests::disk_model::ModelDisk;
use crate::durability::tests::{configuration, recover_store};
use crate::durability::write_ahead_log::WriteAheadLog;
use crate::lua::Interpreter;
use crate::node::peer_requests::PeerSession;
use crate::node::transaction::Watched;
use crate::node::{ConnectionState, Node};
use crate::peers::messages::requests::PeerRequest;
use crate::protocol::resp::Parser;
use crate::protocol::resp::client::encode_request;
use crate::replication::host::SystemHost;
use crate::replication::member_storage::membership_storage;
use crate::replication::replicator::EventualReplicator;
use crate::store::KeyValueStore;

/// How many of the possible outcomes of a power loss a test looks at.
const POWER_LOSS_COUNT: u64 = 10;

/// The node that the tests play.
pub const PEER: NodeId = 3;

pub struct DurableNode {
    pub node: Node,
    /// The node's manager and clock.
    pub replication: TestNode,
    pub disk: ModelDisk,
    pub log: Arc<WriteAheadLog>,
}

impl DurableNode {
    pub fn new(policy: FsyncPolicy) -> Self {
        DurableNode::start(ModelDisk::default(), policy)
    }

    /// Starts a node with the data on `disk`. It runs no threads.
    pub fn start(disk: ModelDisk, policy: FsyncPolicy) -> Self {
        let mut configuration = configuration(policy);
        configuration.limits.seeds_timeout = Duration::ZERO;
        DurableNode::start_with(disk, configuration)
    }

    pub fn start_with(disk: ModelDisk, configuration: Configuration) -> Self {
        let store = Arc::new(KeyValueStore::new());
        let durability = Arc::new(Durability::on_model_disk(&disk, &configuration, &store));

        let threads = ThreadGroup::default();
        let log = Arc::clone(&durability.log);
        let system = SystemHost::new(&configuration, threads.clone(), Some(Arc::clone(&log)));
        let storage = Some(membership_storage(&durability));
        let replication = TestNode::assemble(configuration.clone(), &store, storage, Some(system));

        let manager = Arc::clone(&replication.manager);
        let replicator = Arc::new(EventualReplicator::new(manager, threads));
        let settings = Settings::default();
        let node = Node::from_parts(
            configuration,
            settings,
            OWN,
            store,
            Some(durability),
            replicator,
            Box::new(Interpreter::default()),
        );
        node.serving.open();
        DurableNode { node, replication, disk, log }
    }

    /// Accepts a new connection from [`PEER`], and its handshake.
    pub fn connect_peer(&self) -> PeerSession {
        PeerSession::after_handshake(self.replication.accept_connection(&durable_hello_from(PEER)))
    }

    /// Does what a connection does with a peer's request before it sends the reply.
    pub fn serve_peer(&self, session: &mut PeerSession, request: PeerRequest) -> Result<OpResult> {
        let bytes = request.encode();
        let parser = self.parse(&bytes);

        let state = &mut ConnectionState::default();
        let reply = self.node.handle_peer_request(parser.args(&bytes), session, None, state);
        self.node.commit(state)?;
        reply
    }

    /// Does what a connection does with a client's command before it sends the reply.
    pub fn serve_client(&self, command: &str) -> Result<()> {
        let state = &mut ConnectionState::default();
        self.execute(command, state)?;
        self.node.commit(state)
    }

    /// Like [`Self::serve_client`], on a connection that has sent `READONLY`.
    pub fn serve_stale_reader(&self, command: &str) -> Result<()> {
        let state = &mut ConnectionState::default();
        state.set_allows_stale_reads(true);
        self.execute(command, state)?;
        self.node.commit(state)
    }

    /// Executes a command whose client then never gets as far as its commit.
    pub fn execute_without_commit(&self, command: &str) {
        self.execute(command, &mut ConnectionState::default()).expect("the command succeeds");
    }

    /// Executes one command, or a transaction in the form `MULTI SET a 1; DEL b`.
    fn execute(&self, command: &str, state: &mut ConnectionState) -> Result<()> {
        if let Some(commands) = command.strip_prefix("MULTI ") {
            return self.execute_transaction(commands, state);
        }

        let bytes = encode_command(command);
        let parser = self.parse(&bytes);
        let command = data_command(&parser, &bytes)?;
        match command {
            DataCommand::Get { key } => self.node.get(key, state, |_| ()),
            DataCommand::Single(operation) => self.node.execute(&operation, state).map(drop),
            _ => {
                let (mutations, _combiner) = command.into_mutations();
                let wants_results = true;
                self.node.execute_many(&mutations, wants_results, state).map(drop)
            }
        }
    }

    fn execute_transaction(&self, commands: &str, state: &mut ConnectionState) -> Result<()> {
        let requests: Vec<Vec<u8>> = commands.split("; ").map(encode_command).collect();
        let parsers: Vec<Parser> = requests.iter().map(|bytes| self.parse(bytes)).collect();

        let mut mutations = Vec::new();
        for (parser, bytes) in parsers.iter().zip(&requests) {
            let (of_command, _combiner) = data_command(parser, bytes)?.into_mutations();
            mutations.extend(of_command);
        }
        self.node.execute_watched(&Watched::default(), &mutations, state).map(drop)
    }

    fn parse(&self, request: &[u8]) -> Parser {
        let mut parser = Parser::default();
        parser.parse(request, &self.node.configuration.limits).expect("a valid request");
        parser
    }

    pub fn has_value(&self, key: &str) -> bool {
        has_value(&self.node.store, key)
    }

    /// Returns whether `key` would have a value after a power loss now, whatever that destroys.
    pub fn is_on_disk(&self, key: &str) -> bool {
        (0..POWER_LOSS_COUNT).all(|seed| {
            let disk = self.disk.after_power_loss(&mut Random(seed));
            has_value(&recover_store(&disk), key)
        })
    }
}

fn encode_command(command: &str) -> Vec<u8> {
    let args: Vec<&[u8]> = command.split(' ').map(str::as_bytes).collect();
    encode_request(&args)
}

fn data_command<'a>(parser: &'a Parser, request: &'a [u8]) -> Result<DataCommand<'a>> {
    match ParsedCommand::parse(parser.args(request))? {
        ParsedCommand::Data(command) => Ok(command),
        _ => panic!("{} is not a data command", request.escape_ascii()),
    }
}

fn has_value(store: &KeyValueStore, key: &str) -> bool {
    store.value(key.as_bytes()).is_some()
}
