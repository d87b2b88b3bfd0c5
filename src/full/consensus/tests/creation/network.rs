//! Carries the surveys and the links' requests from one process to another, by function calls.
//!
//! The shipped [`Dialer`] decides where a link connects and what it sends, and the shipped
//! handshake decides who is accepted. A request to a paused process waits until that process
//! resumes, or until the link gives up. Lost and reordered messages are left to the simulation.

use std::cell::RefCell;
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::machine::{Machine, MachineIndex, Process};
use crate::base::clock::cluster_time_ms;
use crate::base::error::{Error, Result};
use crate::base::random::Random;
use crate::consensus::Consensus;
use crate::consensus::creation::survey::{Answer, Survey};
use crate::consensus::link_protocol::RaftLinkProtocol;
use crate::node::mode::RaftQueries;
use crate::peers::anti_entropy::version_list::VersionCache;
use crate::peers::anti_entropy::{bucket_digests, shard_digests};
use crate::peers::handshake::accept_hello;
use crate::peers::identity::{Incarnation, LinkId};
use crate::peers::link::dialer::Dialer;
use crate::peers::link::inbound::{InboundPeer, Socket};
use crate::peers::link::protocol::Step;
use crate::peers::link::status::PeerHandle;
use crate::peers::messages::hello::Hello;
use crate::peers::messages::requests::{PeerReply, PeerRequest};
use crate::peers::messages::survey::SurveyReport;

/// The default of `Limits::link_reply_timeout`.
const REPLY_TIMEOUT_MS: u64 = 5_000;

/// The most requests that a link sends in one turn. With so few, a fault can fall between any two.
const EXCHANGES_PER_TURN_MAX: u64 = 4;

/// A message that has reached a process, and that the checks have to know about.
pub(super) struct Delivery {
    pub(super) to: MachineIndex,
    pub(super) message: Message,
}

pub(super) enum Message {
    Hello(Hello),
    Survey(SurveyReport),
    AppendEntries,
}

/// The other machines, as one process sees them during its turn.
pub(super) struct Network<'a> {
    machines: &'a [Machine],
    deliveries: RefCell<Vec<Delivery>>,
}

impl<'a> Network<'a> {
    pub(super) fn new(machines: &'a [Machine]) -> Self {
        Network { machines, deliveries: RefCell::default() }
    }

    pub(super) fn into_deliveries(self) -> Vec<Delivery> {
        self.deliveries.into_inner()
    }

    /// Stands in for [`Survey::ask`].
    pub(super) fn ask(&self, survey: &Survey, seeds: &[&str]) -> Vec<Answer> {
        let mut answers = Vec::new();
        for &seed in seeds {
            let report = self.ask_seed(survey.own, seed).map_err(|error| error.to_string());
            answers.push(Answer { seed: seed.into(), report });
        }
        answers
    }

    fn ask_seed(&self, asker: &SurveyReport, seed: &str) -> Result<SurveyReport> {
        let (machine, process) = self.find_process(seed)?;
        if process.is_paused {
            return Err(io_error(ErrorKind::TimedOut));
        }

        self.record(machine, Message::Survey(asker.clone()));
        process.consensus().answer_survey(asker)
    }

    fn connect(&self, address: &str) -> Result<Connection> {
        let (machine, process) = self.find_process(address)?;
        let incarnation = process.incarnation;
        Ok(Connection { machine, incarnation, socket: Arc::default(), inbound: None })
    }

    fn find_process(&self, address: &str) -> Result<(MachineIndex, &'a Process)> {
        let index = self.machines.iter().position(|machine| machine.address == address);
        let index = index.expect("nodes dial only the addresses that they were given");

        match &self.machines[index].process {
            Some(process) => Ok((index, process)),
            None => Err(io_error(ErrorKind::ConnectionRefused)),
        }
    }

    /// Returns the process at the other end of `connection`. Fails if the connection has ended.
    fn acceptor_of(&self, connection: &Connection) -> Result<&'a Process> {
        let is_closed = connection.socket.is_closed.load(Ordering::Relaxed);
        match &self.machines[connection.machine].process {
            Some(process) if process.incarnation == connection.incarnation && !is_closed => {
                Ok(process)
            }
            _ => Err(io_error(ErrorKind::ConnectionReset)),
        }
    }

    /// Handles a request as the thread of the accepting process does.
    fn handle(&self, connection: &mut Connection, request: &PeerRequest) -> Result<PeerReply> {
        let node = &self.acceptor_of(connection)?.node;
        if let Some(inbound) = &connection.inbound {
            inbound.record_activity();
        }

        if let PeerRequest::Hello(hello) = request {
            self.record(connection.machine, Message::Hello(hello.clone()));
            let handler = node.consensus.peer_handler.clone();
            let socket = connection.socket.clone();
            let reply = accept_hello(handler, hello, Some(socket), &mut connection.inbound)?;
            return Ok(PeerReply::Hello(reply));
        }

        let inbound = connection.inbound.as_ref().ok_or(Error::refused("say PEER HELLO first"))?;
        if matches!(request, PeerRequest::Append(_)) && inbound.check_current().is_ok() {
            self.record(connection.machine, Message::AppendEntries);
        }

        let store = node.consensus.applier.store();
        match request {
            PeerRequest::Ping => {
                Ok(PeerReply::Pong { release: "1.2.3".into(), time_ms: cluster_time_ms() })
            }
            PeerRequest::ShardDigests => {
                node.consensus.applier.begin_transfer(inbound.id())?;
                Ok(PeerReply::Bytes(shard_digests(store)))
            }
            PeerRequest::BucketDigests(shard) => {
                Ok(PeerReply::Bytes(bucket_digests(store, *shard)))
            }
            PeerRequest::Versions(cursor) => {
                let page = VersionCache::default().reply(store, cursor, cursor.bytes_max());
                Ok(PeerReply::Versions(page))
            }
            _ => node.request_on(inbound, request.clone()),
        }
    }

    fn record(&self, to: MachineIndex, message: Message) {
        self.deliveries.borrow_mut().push(Delivery { to, message });
    }
}

/// Both ends of a connection. Dropping it tells the accepting process that it has ended.
struct Connection {
    machine: MachineIndex,
    incarnation: Incarnation,
    socket: Arc<ClosableSocket>,
    /// Set by a successful handshake.
    inbound: Option<InboundPeer>,
}

#[derive(Default)]
struct ClosableSocket {
    is_closed: AtomicBool,
}

impl Socket for ClosableSocket {
    fn close(&self) {
        self.is_closed.store(true, Ordering::Relaxed);
    }
}

/// Stands in for the thread of a link.
pub(super) struct Link {
    dialer: Dialer<RaftLinkProtocol>,
    connection: Option<Connection>,
    /// The requests that a paused process has not answered yet.
    unanswered: Vec<PeerRequest>,
    sent_at_ms: u64,
    pub(super) has_ended: bool,
}

impl Link {
    pub(super) fn new(consensus: &Consensus, link_id: LinkId, jitter_seed: u64) -> Link {
        let handle = Arc::new(PeerHandle::new(link_id, ""));
        let protocol = consensus.new_link_protocol(Arc::clone(&handle));
        let dialer = Dialer::new(protocol, consensus.peer_handler.clone(), handle, jitter_seed);
        Link { dialer, connection: None, unanswered: Vec::new(), sent_at_ms: 0, has_ended: false }
    }

    pub(super) fn handle(&self) -> Arc<PeerHandle> {
        Arc::clone(&self.dialer.peer)
    }

    pub(super) fn take_turn(&mut self, network: &Network, now_ms: u64, random: &mut Random) {
        let exchange_count = 1 + random.below(EXCHANGES_PER_TURN_MAX);
        if let Err(error) = self.run(network, now_ms, exchange_count) {
            self.unanswered.clear();
            self.dialer.on_disconnect(now_ms, error);
        }
        if !self.dialer.is_active() {
            self.connection = None;
        }
    }

    fn run(&mut self, network: &Network, now_ms: u64, exchange_count: u64) -> Result<()> {
        if let Some(connection) = &self.connection {
            network.acceptor_of(connection)?;
        }
        if self.unanswered.is_empty() && self.dialer.peer.waker.receiver.try_recv().is_ok() {
            self.dialer.on_wake(now_ms);
        }

        for _ in 0..exchange_count {
            while self.unanswered.is_empty() {
                match self.dialer.next(now_ms) {
                    Step::Connect(address) => self.connection = Some(network.connect(&address)?),
                    Step::Send(requests) => {
                        self.unanswered = requests;
                        self.sent_at_ms = now_ms;
                    }
                    Step::Wait { .. } => return Ok(()),
                    Step::End => {
                        self.has_ended = true;
                        return Ok(());
                    }
                }
            }
            self.exchange(network, now_ms)?;
        }
        Ok(())
    }

    /// Delivers the unanswered requests and their replies, unless the other process is paused.
    fn exchange(&mut self, network: &Network, now_ms: u64) -> Result<()> {
        let connection = self.connection.as_mut().expect("a link connects before it sends");
        if network.acceptor_of(connection)?.is_paused {
            let has_timed_out = now_ms >= self.sent_at_ms + REPLY_TIMEOUT_MS;
            return if has_timed_out { Err(io_error(ErrorKind::TimedOut)) } else { Ok(()) };
        }

        let requests = std::mem::take(&mut self.unanswered);
        let mut replies = Vec::new();
        for request in &requests {
            let result = network.handle(connection, request);
            replies.push(result.unwrap_or_else(|error| PeerReply::Error(error.refusal())));
        }
        self.dialer.handle_replies(now_ms, &requests, replies);
        Ok(())
    }
}

fn io_error(kind: ErrorKind) -> Error {
    io::Error::from(kind).into()
}
