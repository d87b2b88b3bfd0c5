//! The names that earlier releases of the library used, so that programs keep compiling.
//!
//! Suppose a program embeds a node and calls `Node::operate`, which is now `Node::execute`. The
//! program still compiles, with a warning that names the replacement. The server does not run this
//! code, so you can skip this folder when reading the source.
//!
//! Most modules below mirror a public module, which re-exports their contents with one hidden
//! `pub use`. The old methods follow the modules. How a name is kept depends on its kind:
//!
//! - A function or method forwards to its replacement, and a struct gets a type alias.
//! - An enum is re-exported under its old name, because `use Enum::*` does not work through a type
//!   alias. The compiler does not warn about a deprecated re-export.
//! - A unit variant becomes an associated constant, which also works in patterns.
//! - A tuple variant becomes an associated function, which can build a value but not match one.
//!   Programs match on `Answer` all the time, so it remains an enum of its own, and the old methods
//!   convert to it.
//! - A field cannot have two names. A misnamed public field, such as `ConnectionState::marks`,
//!   stays an ordinary field of its type, and its documentation says what it holds.
//! - A module that was renamed becomes a module here, which re-exports the items that it had.
//! - A type that must grow, but whose variants or fields are all public, leaves a frozen copy here.
//!   `requests` has the copies that parse and execute requests, and `traits` those of the traits.
//!
//! `tests/compatibility/main.rs` calls the old names, and `.ci/public-paths` checks that none is
//! lost.

#![allow(deprecated, missing_docs)]

mod requests;
mod traits;

use std::collections::BTreeSet;
use std::fmt;
use std::io::{self, BufRead};
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use self::figures::Section;
use self::operation::Answer;
use self::replicator::Order;
use crate::base::clock::ClusterClock;
use crate::base::error::{Code, Result};
use crate::base::limits::{AuthRateLimiter, Quota, QuotaGuard};
use crate::base::locks::Latch;
use crate::base::metrics::{Histogram, Metrics};
use crate::base::random::Random;
use crate::base::types::{LogPosition, Timestamp};
use crate::client::{Client, Response};
use crate::command::args::{OwnedArgs, Span};
use crate::command::operation::{
    Action, Change, CurrentValue, ExpiryCondition, OpResult, Operation, ResultKind,
};
use crate::command::{Args, Command, CommandSpec, DataCommand, ResultCombiner, ServerCommandName};
use crate::config::{Configuration, DialPolicy, Limits};
use crate::consensus::clients::forward_queue::{CompletionHandle, ForwardQueue, LeaderRequest};
use crate::node::databases::{ScanOptions, ScanPage};
use crate::node::key_read::MultiReadCallback;
use crate::node::peer_requests::{InboundPeer, PeerSession};
use crate::node::shutdown::GracefulStop;
use crate::node::{Batch, Clients, ConnectionState, Node, Record, Version};
use crate::protocol::{ReplyFormat, ReplyWriter};
use crate::server::execute::Executor;
use crate::server::session::{NextAction, Session};
use crate::server::transaction::Transaction;
use crate::server::transport::{ReadBuffer, Transport};
use crate::store::expiry_update::{EncodedUpdate, log_record};
use crate::store::multi_key::LockedShards;
use crate::store::record::Entry;
use crate::store::{KeyValueStore, Size, WriteOutcome};

pub mod client {
    use std::io;
    use std::net::TcpStream;

    #[deprecated(since = "0.4.0", note = "renamed to `encode_request`")]
    pub fn encode(args: &[&[u8]]) -> Vec<u8> {
        crate::client::encode_request(args)
    }

    #[deprecated(since = "0.4.0", note = "renamed to `is_closed_or_readable`")]
    pub fn has_ended(stream: &TcpStream) -> bool {
        crate::client::is_closed_or_readable(stream)
    }

    #[deprecated(since = "0.4.0", note = "renamed to `is_reply_type_byte`")]
    pub fn is_reply(first: u8) -> bool {
        crate::client::is_reply_type_byte(first)
    }

    #[deprecated(since = "0.4.0", note = "renamed to `not_resp_error`")]
    pub fn foreign(reply: &[u8]) -> io::Error {
        crate::client::not_resp_error(reply)
    }
}

pub mod moved_from_client {
    pub use crate::tools::shell;
}

pub mod peers {
    pub use crate::peers::anti_entropy::version_list;
    pub use crate::peers::faults::partitions;
    pub use crate::peers::handshake::{handler, rejections, verdict as membership};
    pub use crate::peers::link::{
        batch_size, dialer, inbound, protocol as link_protocol, status, wire, worker,
    };
    pub use crate::peers::members::{bans, entry as member, list as member_list};
    pub use crate::peers::messages::{hello, raft_messages, requests};
}

pub mod shell {
    #[deprecated(since = "0.4.0", note = "renamed to `print_stderr`")]
    pub fn complain(text: &str) {
        crate::tools::shell::print_stderr(text);
    }
}

pub mod clock {
    #[deprecated(since = "0.4.0", note = "renamed to `TimeSource`")]
    pub use crate::base::clock::TimeSource as Machine;

    #[deprecated(since = "0.4.0", note = "renamed to `ClusterClock`")]
    pub type Clock = crate::base::clock::ClusterClock;

    #[deprecated(since = "0.4.0", note = "renamed to `global`")]
    pub fn of_this_process() -> &'static Clock {
        crate::base::clock::global()
    }
}

pub mod config {
    #[deprecated(since = "0.4.0", note = "renamed to `DialPolicy`")]
    pub use crate::config::DialPolicy as Dials;
}

pub mod dates {
    #[deprecated(since = "0.4.0", note = "renamed to `time_reply`")]
    pub fn now_in_words() -> [String; 2] {
        crate::base::dates::time_reply()
    }
}

pub mod events {
    use log::{LevelFilter, Log};

    use crate::base::events::Event;

    #[deprecated(since = "0.4.0", note = "renamed to `install`")]
    pub fn keep(logger: impl Log + 'static, filter: LevelFilter) {
        crate::base::events::install(logger, filter);
    }

    #[deprecated(since = "0.4.0", note = "renamed to `last_number`")]
    pub fn last() -> u64 {
        crate::base::events::last_number()
    }

    #[deprecated(since = "0.4.0", note = "renamed to `recent`")]
    pub fn newest() -> Vec<Event> {
        crate::base::events::recent()
    }
}

pub mod options {
    #[deprecated(since = "0.4.0", note = "renamed to `ConnectOptions`")]
    pub type Addressee = crate::config::options::ConnectOptions;
}

pub mod command {
    use std::str::FromStr;

    pub use super::requests::{Command, ServerCommandName};
    use crate::base::error::Error;

    #[deprecated(since = "0.4.0", note = "renamed to `ResultCombiner`")]
    pub use crate::command::ResultCombiner as AnswerAs;

    #[deprecated(since = "0.4.0", note = "renamed to `ServerCommandName`")]
    pub use crate::command::ServerCommandName as OtherName;

    #[deprecated(since = "0.4.0", note = "renamed to `CommandSpec`")]
    pub type Row = crate::command::CommandSpec;

    #[deprecated(since = "0.4.0", note = "renamed to `Args`")]
    pub type Words<'a> = crate::command::Args<'a>;

    #[deprecated(since = "0.4.0", note = "renamed to `find_command`")]
    pub fn row(name: &[u8]) -> Option<&'static Row> {
        crate::command::find_command(name)
    }

    #[deprecated(since = "0.4.0", note = "renamed to `parse_unsigned`")]
    pub fn number<T: FromStr>(arg: &[u8]) -> Option<T> {
        crate::command::parse_unsigned(arg)
    }

    #[deprecated(since = "0.4.0", note = "renamed to `unknown_command_or_arity_error`")]
    pub fn no_such_command(args: Words) -> Error {
        crate::command::unknown_command_or_arity_error(args)
    }

    pub mod words {
        pub use super::Words;

        #[deprecated(since = "0.4.0", note = "moved to `command::args::Span`")]
        pub type Span = crate::command::args::Span;

        #[deprecated(since = "0.4.0", note = "renamed to `OwnedArgs`")]
        pub type KeptWords = crate::command::args::OwnedArgs;
    }
}

pub mod operation {
    use crate::command::operation::OpResult;

    #[deprecated(since = "0.4.0", note = "renamed to `ResultKind`")]
    pub use crate::command::operation::ResultKind as Shape;

    #[deprecated(since = "0.4.0", note = "renamed to `CurrentValue`")]
    pub type Current<'a> = crate::command::operation::CurrentValue<'a>;

    #[deprecated(since = "0.4.0", note = "renamed to `expire_time_or_code`")]
    pub fn expiry_of(current: Option<Current>) -> i64 {
        crate::command::operation::expire_time_or_code(current)
    }

    #[deprecated(since = "0.4.0", note = "use `OpResult`, which `Answer` converts to and from")]
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub enum Answer {
        Done,
        Null,
        Integer(i64),
        Value(Vec<u8>),
        Refused(String),
        List(Vec<Answer>),
        Word(String),
        Text(String),
        Map(Vec<(String, Answer)>),
        NoList,
        Failed(String),
    }

    impl Answer {
        pub fn cost(&self) -> usize {
            OpResult::from(self.clone()).size_bytes()
        }

        pub(crate) fn from_results(results: Vec<OpResult>) -> Vec<Answer> {
            results.into_iter().map(Answer::from).collect()
        }
    }

    impl From<OpResult> for Answer {
        fn from(result: OpResult) -> Answer {
            match result {
                OpResult::Ok => Answer::Done,
                OpResult::Null => Answer::Null,
                OpResult::Integer(number) => Answer::Integer(number),
                OpResult::Bytes(value) => Answer::Value(value),
                OpResult::Error(message) => Answer::Refused(message),
                OpResult::List(items) => Answer::List(Answer::from_results(items)),
                OpResult::Status(text) => Answer::Word(text),
                OpResult::Text(text) => Answer::Text(text),
                OpResult::Map(fields) => {
                    let fields = fields.into_iter().map(|(name, value)| (name, value.into()));
                    Answer::Map(fields.collect())
                }
                OpResult::NullList => Answer::NoList,
                OpResult::RawError(message) => Answer::Failed(message),
            }
        }
    }

    impl From<Answer> for OpResult {
        fn from(answer: Answer) -> OpResult {
            match answer {
                Answer::Done => OpResult::Ok,
                Answer::Null => OpResult::Null,
                Answer::Integer(number) => OpResult::Integer(number),
                Answer::Value(value) => OpResult::Bytes(value),
                Answer::Refused(message) => OpResult::Error(message),
                Answer::List(items) => items.into_iter().collect(),
                Answer::Word(text) => OpResult::Status(text),
                Answer::Text(text) => OpResult::Text(text),
                Answer::Map(fields) => {
                    let fields = fields.into_iter().map(|(name, value)| (name, value.into()));
                    OpResult::Map(fields.collect())
                }
                Answer::NoList => OpResult::NullList,
                Answer::Failed(message) => OpResult::RawError(message),
            }
        }
    }

    impl From<()> for Answer {
        fn from((): ()) -> Answer {
            Answer::Done
        }
    }

    impl From<u64> for Answer {
        fn from(number: u64) -> Answer {
            OpResult::from(number).into()
        }
    }

    impl From<&str> for Answer {
        fn from(text: &str) -> Answer {
            Answer::Value(text.into())
        }
    }

    impl From<String> for Answer {
        fn from(text: String) -> Answer {
            Answer::Value(text.into())
        }
    }

    impl<A: Into<Answer>> FromIterator<A> for Answer {
        fn from_iter<I: IntoIterator<Item = A>>(items: I) -> Answer {
            Answer::List(items.into_iter().map(Into::into).collect())
        }
    }
}

pub mod store {
    #[deprecated(since = "0.4.0", note = "renamed to `WriteOutcome`")]
    pub type Written = crate::store::WriteOutcome;

    pub mod together {
        #[deprecated(since = "0.4.0", note = "renamed to `LockedShards`")]
        pub type Together<'a> = crate::store::multi_key::LockedShards<'a>;
    }
}

pub mod expiry_update {
    #[deprecated(since = "0.4.0", note = "renamed to `EncodedUpdate`")]
    pub type Logged<'a> = crate::store::expiry_update::EncodedUpdate<'a>;
}

pub mod scan {
    #[deprecated(since = "0.4.0", note = "renamed to `ScanChunk`")]
    pub type Piece = crate::store::scan::ScanChunk;
}

pub mod protocol {
    pub use super::requests::ReplyWriter;

    #[deprecated(since = "0.4.0", note = "renamed to `ReplyFormat`")]
    pub use crate::protocol::ReplyFormat as Form;

    #[deprecated(since = "0.4.0", note = "renamed to `ReplyWriter`")]
    pub type Reply<'a> = crate::protocol::ReplyWriter<'a>;
}

pub mod limits {
    #[deprecated(since = "0.4.0", note = "renamed to `AuthRateLimiter`")]
    pub type PasswordRate = crate::base::limits::AuthRateLimiter;

    #[deprecated(since = "0.4.0", note = "renamed to `QuotaGuard`")]
    pub type Share = crate::base::limits::QuotaGuard;
}

pub mod node {
    pub use super::{commit_point, replicator};

    #[deprecated(since = "0.6.0", note = "renamed to `ConnectionState`")]
    pub type Batch = crate::node::ConnectionState;

    #[deprecated(since = "0.4.0", note = "renamed to `cluster_time_ms`")]
    pub fn wall_clock_ms() -> u64 {
        crate::node::cluster_time_ms()
    }

    pub mod batch {
        #[deprecated(since = "0.4.0", note = "renamed to `node::ConnectionState`")]
        pub type Batch = crate::node::ConnectionState;
    }

    pub mod figures {
        pub use crate::compat::figures::{Figure, Metric};
    }

    pub mod guest {
        pub use crate::compat::peer_requests::Greeted;

        #[deprecated(since = "0.4.0", note = "renamed to `PeerSession`")]
        pub type Guest = crate::node::peer_requests::PeerSession;
    }

    pub mod listing {
        pub use crate::compat::databases::Page;
        pub use crate::node::databases::reply_too_long;
    }

    pub mod marks {
        pub use crate::compat::commit_point::Marks;
    }

    pub mod stopping {
        #[deprecated(since = "0.4.0", note = "moved to `node::shutdown::GracefulStop`")]
        pub type GracefulStop = crate::node::shutdown::GracefulStop;
    }

    pub mod way {
        pub use crate::compat::replicator::{ChangeRequest, Look, LookAt as LookAll, Order};

        #[deprecated(since = "0.4.0", note = "moved to `node::status::Leadership`")]
        pub type Leadership = crate::node::status::Leadership;

        #[deprecated(since = "0.4.0", note = "moved to `node::PeerStatus`")]
        pub type PeerStatus = crate::node::PeerStatus;

        #[deprecated(since = "0.4.0", note = "moved to `node::RaftPeer`")]
        pub type RaftPeer = crate::node::RaftPeer;

        #[deprecated(since = "0.4.0", note = "moved to `node::status::Status`")]
        pub type Status = crate::node::status::Status;

        #[deprecated(since = "0.4.0", note = "moved to `node::transaction::WatchedKey`")]
        pub type WatchedKey = crate::node::transaction::WatchedKey;
    }
}

pub mod commit_point {
    pub use crate::node::commit_dependencies::CommitDependencies;

    #[deprecated(since = "0.4.0", note = "renamed to `CommitDependencies`")]
    pub type Marks = crate::node::commit_dependencies::CommitDependencies;
}

pub mod databases {
    use crate::command::args::OwnedArgs;

    #[deprecated(since = "0.4.0", note = "renamed to `ScanOptions`")]
    pub type Listing<'a> = crate::node::databases::ScanOptions<'a>;

    #[deprecated(since = "0.4.0", note = "renamed to `ScanPage`")]
    pub type Page = crate::node::databases::ScanPage;

    #[deprecated(since = "0.4.0", note = "renamed to `prefix_keys`")]
    pub fn placed<'a>(
        args: impl ExactSizeIterator<Item = &'a [u8]> + Clone,
        database: u8,
    ) -> OwnedArgs {
        crate::node::databases::prefix_keys(args, database)
    }

    #[deprecated(since = "0.4.0", note = "use `Node::parse_database`")]
    pub fn numbered(index: i64) -> Option<u8> {
        let database = u8::try_from(index).ok()?;
        let exists = usize::from(database) < crate::store::databases::NAMES.len();
        exists.then_some(database)
    }
}

pub mod figures {
    use std::collections::BTreeSet;
    use std::sync::Mutex;

    use crate::base::locks::lock;
    use crate::node::statistics::{Statistic, help_text};

    #[deprecated(since = "0.4.0", note = "use `Node::statistics`")]
    #[derive(Debug)]
    pub struct Section {
        pub name: &'static str,
        pub figures: Vec<Figure>,
    }

    #[deprecated(since = "0.4.0", note = "use `node::statistics::Statistic`")]
    #[derive(Debug)]
    pub struct Figure {
        pub field: Option<&'static str>,
        pub metric: Option<Metric>,
        pub value: String,
    }

    impl Figure {
        pub(super) fn new(statistic: Statistic) -> Figure {
            let is_in_info = !statistic.field.is_empty();
            let is_in_metrics = !statistic.metric.is_empty();
            Figure {
                field: is_in_info.then_some(statistic.field),
                metric: is_in_metrics.then(|| Metric::new(&statistic.metric)),
                value: statistic.value,
            }
        }
    }

    #[deprecated(since = "0.4.0", note = "use `Statistic::metric` and `statistics::help_text`")]
    #[derive(Clone, Copy, Debug)]
    pub struct Metric {
        name: &'static str,
        pub help: &'static str,
    }

    impl Metric {
        fn new(name: &str) -> Metric {
            let mut metric = Metric { name: intern(name), help: "" };
            metric.help = help_text(&metric.name());
            metric
        }

        pub fn name(&self) -> String {
            let prefix = if self.name.starts_with("process_") { "" } else { "kvstore_" };
            format!("{prefix}{}", self.name)
        }

        pub fn short_name(&self) -> &'static str {
            self.name.trim_start_matches("process_")
        }
    }

    /// Returns a `'static` copy of a metric's name. Each name is leaked only once, and the set of
    /// metrics is fixed, so the memory is bounded.
    fn intern(name: &str) -> &'static str {
        static NAMES: Mutex<BTreeSet<&str>> = Mutex::new(BTreeSet::new());

        let mut names = lock(&NAMES);
        if let Some(known) = names.get(name) {
            return known;
        }

        let leaked = name.to_string().leak();
        names.insert(leaked);
        leaked
    }
}

pub mod peer_requests {
    #[deprecated(since = "0.4.0", note = "renamed to `InboundPeer`")]
    pub type Greeted = crate::node::peer_requests::InboundPeer;
}

pub mod replicator {
    use super::operation::Answer;
    use crate::command::operation::CurrentValue;

    pub use crate::node::MultiReadCallback;
    pub use crate::node::status::{Leadership, PeerCommand, PeerStatus, RaftPeer, Status};
    pub use crate::node::transaction::{OpResults, WatchedKey};

    pub type ReadCallback<'l> = dyn FnMut(Option<CurrentValue>) + 'l;

    #[deprecated(since = "0.4.0", note = "use `OpResults`")]
    pub type Answers = Option<Vec<Answer>>;

    pub use super::flush_all::ChangeRequest;
    pub use super::traits::{Context, DataSession, Replicator, WriteRequest};

    #[deprecated(since = "0.4.0", note = "renamed to `ReadCallback`")]
    pub type Look<'a> = ReadCallback<'a>;

    #[deprecated(since = "0.4.0", note = "renamed to `MultiReadCallback`")]
    pub type LookAt<'a> = crate::node::MultiReadCallback<'a>;

    #[deprecated(since = "0.4.0", note = "use `PeerCommand`, which `Order` converts to")]
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub enum Order {
        Forget,
        Cut,
        Heal,
    }

    impl From<Order> for PeerCommand {
        fn from(order: Order) -> PeerCommand {
            match order {
                Order::Forget => PeerCommand::Forget,
                Order::Cut => PeerCommand::Partition,
                Order::Heal => PeerCommand::Heal,
            }
        }
    }
}

pub mod statistics {
    #[deprecated(since = "0.4.0", note = "renamed to `help_text`")]
    pub fn meaning_of(name: &str) -> &'static str {
        crate::node::statistics::help_text(name)
    }
}

pub mod transaction {
    use crate::base::error::Error;

    #[deprecated(since = "0.4.0", note = "renamed to `exec_abort_error`")]
    pub fn discarded(reason: &str) -> Error {
        crate::node::transaction::exec_abort_error(reason)
    }
}

pub mod server {
    pub mod handshake {
        use crate::base::error::Refusal;
        pub use crate::compat::requests::check_password;

        #[deprecated(since = "0.4.0", note = "renamed to `auth_required_error`")]
        pub fn no_auth() -> Refusal {
            crate::server::redis::client_setup::auth_required_error()
        }
    }

    pub mod peer {
        use crate::base::error::Result;
        use crate::command::operation::OpResult;
        use crate::node::PeerStatus;

        #[deprecated(since = "0.4.0", note = "use `std::str::from_utf8`")]
        pub fn text(arg: &[u8]) -> Result<&str> {
            crate::server::commands::parse_peer_target(arg)
        }

        #[deprecated(since = "0.4.0", note = "use `PeerStatus::statistics`")]
        pub fn rows(peers: &[PeerStatus]) -> Vec<String> {
            let mut rows = Vec::new();
            if let OpResult::List(items) = crate::server::info::peers(peers) {
                for item in items {
                    if let OpResult::Bytes(row) = item {
                        rows.push(String::from_utf8_lossy(&row).into_owned());
                    }
                }
            }
            rows
        }
    }

    pub mod slots {
        use crate::base::error::Result;
        use crate::node::Node;

        #[deprecated(since = "0.4.0", note = "read `Configuration::redis_cluster`")]
        pub fn check_enabled(node: &Node) -> Result<()> {
            crate::server::redis::redis_cluster::check_enabled(node)
        }
    }
}

pub mod client_setup {
    pub use super::requests::check_password;
}

pub mod connection {
    pub use super::requests::serve;
}

pub mod execute {
    pub use super::requests::Executor;
    use crate::base::error::Refusal;
    use crate::node::Node;

    #[deprecated(since = "0.4.0", note = "renamed to `reject_restricted`")]
    pub fn refusal_of_restricted(node: &Node) -> Refusal {
        crate::server::execute::reject_restricted(node)
    }
}

pub mod info {
    use std::net::SocketAddr;

    use crate::command::Args;
    use crate::node::{Batch, Node};

    #[deprecated(since = "0.4.0", note = "use `Node::statistics`")]
    pub fn text(node: &Node, address: SocketAddr, sections: Args, batch: &mut Batch) -> String {
        crate::server::info::info(node, address, sections, batch)
    }
}

pub mod session {
    pub use super::requests::Session;

    #[deprecated(since = "0.4.0", note = "renamed to `NextAction`")]
    pub use crate::server::session::NextAction as Outcome;

    #[deprecated(since = "0.4.0", note = "use `ReplyMode`")]
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub enum Replies {
        Sent,
        NextLeftOut,
        LeftOut,
    }
}

pub mod tools {
    pub mod nodes {
        use crate::config::Configuration;
        pub use crate::tools::local_cluster::run;

        #[deprecated(since = "0.4.0", note = "renamed to `add_default_seeds`")]
        pub fn add_neighbours(configuration: &mut Configuration) -> String {
            crate::tools::default_seeds::add_default_seeds(configuration)
        }

        #[deprecated(since = "0.4.0", note = "renamed to `exit_with_parent`")]
        pub fn end_with_parent() {
            crate::tools::local_cluster::exit_with_parent();
        }
    }
}

/// Unlike the modules above, this one mirrors no public module. It has the interface in which
/// an operation or a record with the empty key stands for `FLUSHALL`.
pub mod flush_all {
    use super::operation::Answer;
    use super::replicator::Answers;
    use super::traits::{Context, DataSession, WriteRequest};
    use crate::base::error::Result;
    use crate::command::operation::{Action, Mutation, Operation, ResultKind};
    use crate::node::transaction::Watched;
    use crate::node::transaction::WatchedKey;
    use crate::node::{Batch, Node};
    use crate::store::KeyValueStore;
    use crate::store::record::Record;
    use crate::store::version::Version;

    #[doc(hidden)]
    impl Operation<'_> {
        #[deprecated(since = "0.4.0", note = "use `Mutation::FlushAll`")]
        pub const FLUSH: Operation<'static> = Operation {
            key: &[],
            action: Action::Delete { only: None, answer: ResultKind::OkOrNull },
        };
    }

    fn to_mutation<'a>(operation: &Operation<'a>) -> Mutation<'a> {
        if *operation == Operation::FLUSH { Mutation::FlushAll } else { Mutation::Key(*operation) }
    }

    pub(super) fn to_mutations<'a>(operations: &[Operation<'a>]) -> Vec<Mutation<'a>> {
        operations.iter().map(to_mutation).collect()
    }

    #[doc(hidden)]
    impl Node {
        #[deprecated(since = "0.4.0", note = "renamed to `execute`")]
        pub fn operate(&self, operation: &Operation, batch: &mut Batch) -> Result<Answer> {
            if *operation != Operation::FLUSH {
                return self.execute(operation, batch).map(Answer::from);
            }

            let wants_answers = false;
            self.execute_many(&[Mutation::FlushAll], wants_answers, batch)?;
            Ok(Answer::Done)
        }

        #[deprecated(since = "0.4.0", note = "use `execute_many`")]
        pub fn operate_all(
            &self,
            operations: &[Operation],
            wants_answers: bool,
            batch: &mut Batch,
        ) -> Result<Vec<Answer>> {
            let results = self.execute_many(&to_mutations(operations), wants_answers, batch)?;
            Ok(Answer::from_results(results))
        }

        #[deprecated(since = "0.4.0", note = "renamed to `execute_if_version`")]
        pub fn operate_if(
            &self,
            version: Option<Version>,
            operation: &Operation,
            batch: &mut Batch,
        ) -> Result<bool> {
            self.execute_if_unchanged(operation.key, version, to_mutation(operation), batch)
        }

        #[deprecated(since = "0.4.0", note = "use `execute_watched`")]
        pub fn transact_for(
            &self,
            watched: &Watched,
            operations: &[Operation],
            batch: &mut Batch,
        ) -> Result<Answers> {
            let results = self.execute_watched(watched, &to_mutations(operations), batch)?;
            Ok(results.map(Answer::from_results))
        }
    }

    #[deprecated(since = "0.4.0", note = "use `WriteRequest`")]
    #[derive(Clone, Copy, Debug)]
    pub struct ChangeRequest<'a> {
        pub operations: &'a [Operation<'a>],
        pub watched: Option<&'a [WatchedKey]>,
        pub wants_answers: bool,
    }

    /// The body of the deprecated `DataSession::change`.
    pub(crate) fn change(
        session: &mut (impl DataSession + ?Sized),
        context: &mut Context,
        operation: &Operation,
    ) -> Result<Answer> {
        if *operation != Operation::FLUSH {
            return session.write(context, operation).map(Answer::from);
        }

        let mutations = &[Mutation::FlushAll];
        let request = WriteRequest { mutations, watched: None, wants_answers: false };
        session.write_many(context, &request)?;
        Ok(Answer::Done)
    }

    /// The body of the deprecated `DataSession::change_all`.
    pub(crate) fn change_all(
        session: &mut (impl DataSession + ?Sized),
        context: &mut Context,
        request: &ChangeRequest,
    ) -> Result<Answers> {
        let ChangeRequest { operations, watched, wants_answers } = *request;
        let mutations = &to_mutations(operations);
        let request = WriteRequest { mutations, watched, wants_answers };
        let results = session.write_many(context, &request)?;
        Ok(results.map(Answer::from_results))
    }

    #[doc(hidden)]
    impl KeyValueStore {
        #[deprecated(since = "0.4.0", note = "use `apply_record`, or `remove_before` for a flush")]
        pub fn apply(&self, record: &Record) {
            if record.key.is_empty() {
                self.remove_before(record.version);
            } else {
                self.apply_record(record);
            }
        }
    }

    #[cfg(test)]
    mod tests {
        use super::*;
        use crate::config::Configuration;

        const PUT_A: Operation = Operation::put(b"a", b"1");
        const PUT_B: Operation = Operation::put(b"b", b"2");

        fn serving_node() -> Node {
            let node = Node::new(Configuration::default());
            node.serving.open();
            node
        }

        #[test]
        fn the_old_flush_operation_removes_every_key() {
            let node = serving_node();
            let mut batch = Batch::default();

            node.operate(&PUT_A, &mut batch).expect("stored");
            assert_eq!(node.operate(&Operation::FLUSH, &mut batch).expect("flushed"), Answer::Done);
            assert_eq!(node.size().keys, 0);

            node.operate(&PUT_A, &mut batch).expect("stored");
            assert!(node.operate_if(None, &Operation::FLUSH, &mut batch).expect("flushed"));
            assert_eq!(node.size().keys, 0);
        }

        #[test]
        fn the_old_flush_operation_keeps_its_order_among_other_operations() {
            let node = serving_node();
            let mut batch = Batch::default();
            let operations = [PUT_A, Operation::FLUSH, PUT_B];

            node.operate_all(&operations, false, &mut batch).expect("executed");
            assert_eq!(node.keys(b"*", &mut batch).expect("listed"), [Box::from(&b"b"[..])]);

            node.transact_for(&Watched::default(), &operations, &mut batch).expect("executed");
            assert_eq!(node.keys(b"*", &mut batch).expect("listed"), [Box::from(&b"b"[..])]);
        }

        #[test]
        fn any_other_write_to_the_empty_key_is_refused() {
            let node = serving_node();
            let mut batch = Batch::default();
            node.operate(&PUT_A, &mut batch).expect("stored");

            assert!(node.operate(&Operation::put(b"", b"1"), &mut batch).is_err());
            assert!(node.operate_all(&[Operation::delete(b"")], false, &mut batch).is_err());
            assert!(node.execute(&Operation::FLUSH, &mut batch).is_err());
            assert_eq!(node.size().keys, 1);
        }
    }
}

#[doc(hidden)]
impl Client {
    #[deprecated(since = "0.4.0", note = "renamed to `request_checked`")]
    pub fn checked(&mut self, args: &[&[u8]]) -> Result<Response> {
        self.request_checked(args)
    }

    #[deprecated(since = "0.4.0", note = "renamed to `take_notice`")]
    pub fn notice(&mut self) -> Option<String> {
        self.take_notice()
    }
}

#[doc(hidden)]
impl Response {
    #[deprecated(since = "0.4.0", note = "renamed to `read_limited`")]
    pub fn read_within(reader: &mut impl BufRead, bytes_max: u64) -> io::Result<Response> {
        Response::read_limited(reader, bytes_max)
    }
}

#[doc(hidden)]
impl ClusterClock {
    #[deprecated(since = "0.4.0", note = "renamed to `set_members`")]
    pub fn follow(&self, members: &BTreeSet<&str>) {
        self.set_members(members);
    }

    #[deprecated(since = "0.4.0", note = "renamed to `record_sample`")]
    pub fn hear(&self, address: &str, ms: u64) {
        self.record_sample(address, ms);
    }

    #[deprecated(since = "0.4.0", note = "renamed to `upper_bound_ms`")]
    pub fn latest_ms(&self) -> u64 {
        self.upper_bound_ms()
    }

    #[deprecated(since = "0.4.0", note = "renamed to `clear_sample`")]
    pub fn lose(&self, address: &str) {
        self.clear_sample(address);
    }

    #[deprecated(since = "0.4.0", note = "renamed to `local_skew_ms`")]
    pub fn own_ahead_ms(&self) -> i64 {
        self.local_skew_ms()
    }

    #[deprecated(since = "0.4.0", note = "renamed to `local_ms`")]
    pub fn own_ms(&self) -> u64 {
        self.local_ms()
    }
}

#[doc(hidden)]
impl Code {
    #[deprecated(since = "0.4.0", note = "renamed to `resp_prefix`")]
    pub fn word(self) -> &'static str {
        self.resp_prefix()
    }
}

#[doc(hidden)]
impl Configuration {
    #[deprecated(since = "0.4.0", note = "renamed to `dial_policy`")]
    pub fn dials(&self) -> DialPolicy {
        self.dial_policy()
    }

    #[deprecated(since = "0.4.0", note = "renamed to `data_dir_display`")]
    pub fn shown_directory(&self) -> String {
        self.data_dir_display()
    }
}

#[doc(hidden)]
impl Limits {
    #[deprecated(since = "0.4.0", note = "renamed to `for_unauthenticated`")]
    pub fn of_strangers(&self) -> Limits {
        self.for_unauthenticated()
    }

    #[deprecated(since = "0.4.0", note = "renamed to `for_unauthenticated`")]
    pub fn of_unauthenticated(&self) -> Limits {
        self.for_unauthenticated()
    }
}

#[doc(hidden)]
impl Histogram {
    #[deprecated(since = "0.4.0", note = "renamed to `merge`")]
    pub fn absorb(&self, other: &Histogram) {
        self.merge(other);
    }
}

#[doc(hidden)]
impl<T: Clone> Latch<T> {
    #[deprecated(since = "0.4.0", note = "renamed to `open_with`")]
    pub fn decide(&self, result: T) {
        self.open_with(result);
    }

    #[deprecated(since = "0.4.0", note = "renamed to `other_handles`")]
    pub fn others(&self) -> usize {
        self.other_handles()
    }
}

#[doc(hidden)]
impl Random {
    #[deprecated(since = "0.4.0", note = "renamed to `next_u64`")]
    pub fn draw(&mut self) -> u64 {
        self.next_u64()
    }
}

#[doc(hidden)]
impl CommandSpec {
    #[deprecated(since = "0.4.0", note = "renamed to `usage_and_summary`")]
    pub fn about(&self) -> (String, &'static str) {
        self.usage_and_summary()
    }

    #[deprecated(since = "0.4.0", note = "renamed to `has_numkeys`")]
    pub fn counts_its_keys(&self) -> bool {
        self.has_numkeys()
    }

    #[deprecated(since = "0.4.0", note = "renamed to `key_indexes`")]
    pub fn key_places(&self, count: usize) -> impl Iterator<Item = usize> + use<> {
        self.key_indexes(count)
    }

    #[deprecated(since = "0.4.0", note = "renamed to `is_read_only`")]
    pub fn reads(&self) -> bool {
        self.is_read_only()
    }

    #[deprecated(since = "0.4.0", note = "renamed to `accepts_arg_count`")]
    pub fn takes(&self, count: usize) -> bool {
        self.accepts_arg_count(count)
    }
}

#[doc(hidden)]
impl<'a> Args<'a> {
    #[deprecated(since = "0.4.0", note = "renamed to `skip`")]
    pub fn from(&self, index: usize) -> Args<'a> {
        self.skip(index)
    }
}

#[doc(hidden)]
impl OwnedArgs {
    #[deprecated(since = "0.4.0", note = "renamed to `as_args`")]
    pub fn all(&self) -> Args<'_> {
        self.as_args()
    }

    #[deprecated(since = "0.4.0", note = "renamed to `len`")]
    pub fn count(&self) -> usize {
        self.len()
    }

    #[deprecated(since = "0.4.0", note = "renamed to `range`")]
    pub fn part(&self, indexes: Range<usize>) -> Args<'_> {
        self.range(indexes)
    }
}

#[doc(hidden)]
impl Span {
    #[deprecated(since = "0.4.0", note = "renamed to `slice`")]
    pub fn of(self, bytes: &[u8]) -> &[u8] {
        self.slice(bytes)
    }
}

#[allow(non_snake_case)]
#[doc(hidden)]
impl<'a> Command<'a> {
    #[deprecated(since = "0.4.0", note = "renamed to `Server`")]
    pub fn Other(name: ServerCommandName, args: Args<'a>) -> Self {
        Self::Server(name, args)
    }
}

#[allow(non_snake_case)]
#[doc(hidden)]
impl<'a> DataCommand<'a> {
    #[deprecated(since = "0.4.0", note = "renamed to `Single`")]
    pub fn Change(operation: Operation<'a>) -> Self {
        Self::Single(operation)
    }

    #[deprecated(since = "0.4.0", note = "renamed to `Multi`")]
    pub fn Several(operations: Vec<Operation<'a>>, combiner: ResultCombiner) -> Self {
        Self::Multi(flush_all::to_mutations(&operations), combiner)
    }
}

#[allow(non_upper_case_globals)]
#[doc(hidden)]
impl ResultCombiner {
    #[deprecated(since = "0.4.0", note = "renamed to `Ok`")]
    pub const Done: Self = Self::Ok;

    #[deprecated(since = "0.4.0", note = "renamed to `LastSucceeded`")]
    pub const IsDone: Self = Self::LastSucceeded;

    #[deprecated(since = "0.4.0", note = "renamed to `combine`")]
    pub fn of(self, answers: Vec<Answer>, now_ms: u64) -> Answer {
        let results = answers.into_iter().map(OpResult::from).collect();
        self.combine(results, now_ms).into()
    }
}

#[doc(hidden)]
impl Operation<'_> {
    #[deprecated(since = "0.4.0", note = "renamed to `estimated_record_bytes`")]
    pub fn grows_by(&self) -> usize {
        self.estimated_record_bytes()
    }

    #[deprecated(since = "0.4.0", note = "renamed to `is_unconditional_delete`")]
    pub fn is_plain_delete(&self) -> bool {
        self.is_unconditional_delete()
    }

    #[deprecated(since = "0.4.0", note = "renamed to `is_unconditional_set`")]
    pub fn is_plain_set(&self) -> bool {
        self.is_unconditional_set()
    }

    #[deprecated(since = "0.4.0", note = "renamed to `is_read_modify_write`")]
    pub fn needs_leader(&self) -> bool {
        self.is_read_modify_write()
    }
}

#[allow(non_snake_case)]
#[doc(hidden)]
impl<'a> Action<'a> {
    #[deprecated(since = "0.4.0", note = "renamed to `IncrBy`")]
    pub fn Add(amount: i64) -> Self {
        Self::IncrBy(amount)
    }

    #[deprecated(since = "0.4.0", note = "renamed to `IncrByFloat`")]
    pub fn AddDecimal(amount: &'a [u8]) -> Self {
        Self::IncrByFloat(amount)
    }

    #[deprecated(since = "0.4.0", note = "renamed to `SkipIfExists`")]
    pub fn Unless(count: usize) -> Self {
        Self::SkipIfExists(count)
    }
}

#[allow(non_upper_case_globals)]
#[doc(hidden)]
impl Change<'_> {
    #[deprecated(since = "0.4.0", note = "renamed to `Deleted`")]
    pub const Gone: Self = Self::Deleted;

    #[deprecated(since = "0.4.0", note = "renamed to `Unchanged`")]
    pub const Nothing: Self = Self::Unchanged;

    #[deprecated(since = "0.4.0", note = "renamed to `into_full_write`")]
    pub fn with_value_of(self, current: Option<CurrentValue>) -> Self {
        self.into_full_write(current)
    }
}

#[allow(non_upper_case_globals)]
#[doc(hidden)]
impl ExpiryCondition {
    #[deprecated(since = "0.4.0", note = "renamed to `Always`")]
    pub const Any: Self = Self::Always;

    #[deprecated(since = "0.4.0", note = "renamed to `IfUnset`")]
    pub const None: Self = Self::IfUnset;

    #[deprecated(since = "0.4.0", note = "renamed to `IfSet`")]
    pub const Some: Self = Self::IfSet;

    #[deprecated(since = "0.4.0", note = "renamed to `IfSetAndSooner`")]
    pub const SomeSooner: Self = Self::IfSetAndSooner;
}

#[allow(non_upper_case_globals)]
#[doc(hidden)]
impl ResultKind {
    #[deprecated(since = "0.4.0", note = "renamed to `Flag`")]
    pub const Count: Self = Self::Flag;

    #[deprecated(since = "0.4.0", note = "renamed to `OkOrNull`")]
    pub const Done: Self = Self::OkOrNull;

    #[deprecated(since = "0.4.0", note = "renamed to `OldValue`")]
    pub const Old: Self = Self::OldValue;

    #[deprecated(since = "0.4.0", note = "renamed to `to_result`")]
    pub fn of(self, is_done: bool, current: Option<CurrentValue>) -> Answer {
        self.to_result(is_done, current).into()
    }
}

#[doc(hidden)]
impl KeyValueStore {
    #[deprecated(since = "0.6.0", note = "use `Node::execute`, or `merge` for a finished record")]
    pub fn update<'v>(
        &self,
        key: &[u8],
        evaluate: impl FnOnce(Option<CurrentValue>) -> Change<'v>,
        keep_tombstone: impl FnOnce() -> bool,
        assign_version: impl FnOnce(Timestamp, bool) -> Version,
        append: impl FnOnce(&[u8]) -> LogPosition,
    ) -> WriteOutcome {
        let mut locked = self.lock_for_write(key);
        let change = evaluate(locked.current());
        if change == Change::Unchanged {
            return WriteOutcome { won: false, position: locked.position() };
        }

        let is_expiry_update = matches!(change, Change::Expiry(_));
        let version = assign_version(locked.timestamp(), is_expiry_update);
        let entry = locked.build_entry(version, &change);
        let position = append(&log_record(&entry, is_expiry_update));
        locked.set_position(position);

        let keeps_tombstone = entry.is_tombstone() && keep_tombstone();
        locked.store(entry, keeps_tombstone);
        WriteOutcome { won: true, position }
    }

    #[deprecated(since = "0.4.0", note = "renamed to `copy_expiry_update`")]
    pub fn copy_renewal(&self, key: &[u8], out: &mut Vec<u8>) -> bool {
        self.copy_expiry_update(key, out)
    }

    #[deprecated(since = "0.4.0", note = "renamed to `expired`")]
    pub fn ended(&self, shard: usize, now_ms: u64) -> Vec<Box<[u8]>> {
        self.expired(shard, now_ms)
    }

    #[deprecated(since = "0.4.0", note = "renamed to `with_entry`")]
    pub fn look_up<R>(&self, key: &[u8], visit: impl FnOnce(Option<&Entry>) -> R) -> R {
        self.with_entry(key, visit)
    }

    #[deprecated(since = "0.4.0", note = "renamed to `merge_update`")]
    pub fn merge_logged(
        &self,
        update: &EncodedUpdate,
        append: impl FnOnce(&[u8]) -> LogPosition,
    ) -> Option<WriteOutcome> {
        self.merge_update(update, append)
    }

    #[deprecated(since = "0.4.0", note = "renamed to `subscribe`")]
    pub fn next_change(&self, key: &[u8]) -> Latch {
        self.subscribe(key)
    }

    #[deprecated(since = "0.4.0", note = "renamed to `with_locked_shards`")]
    pub fn together<R>(
        &self,
        keys: Option<&mut dyn Iterator<Item = &[u8]>>,
        f: impl FnOnce(&mut LockedShards) -> R,
    ) -> R {
        self.with_locked_shards(keys, f)
    }

    #[deprecated(since = "0.4.0", note = "renamed to `wake_subscribers`")]
    pub fn wake_waiting(&self) -> Vec<Latch> {
        self.wake_subscribers()
    }

    #[deprecated(since = "0.4.0", note = "renamed to `demote_early_tombstones`")]
    pub fn yield_early(&self, until_ms: u64) -> usize {
        self.demote_early_tombstones(until_ms)
    }
}

#[doc(hidden)]
impl Entry {
    #[deprecated(since = "0.4.0", note = "renamed to `replacing`")]
    pub fn over(old: Option<Entry>, record: &Record) -> Entry {
        Entry::replacing(old, record)
    }
}

#[doc(hidden)]
impl Size {
    #[deprecated(since = "0.4.0", note = "renamed to `accumulate`")]
    pub fn add_all(&mut self, other: Size) {
        self.accumulate(other);
    }

    #[deprecated(since = "0.4.0", note = "renamed to `average_ttl_ms`")]
    pub fn average_ms(&self, now_ms: u64) -> u64 {
        self.average_ttl_ms(now_ms)
    }

    #[deprecated(since = "0.4.0", note = "renamed to `adjust`")]
    pub fn count(&mut self, entry: &Entry, times: isize) {
        self.adjust(entry, times);
    }
}

#[doc(hidden)]
impl Version {
    #[deprecated(since = "0.4.0", note = "renamed to `raft_order`")]
    pub fn by_term(self) -> (u64, u64) {
        self.raft_order()
    }
}

#[allow(non_upper_case_globals)]
#[doc(hidden)]
impl ReplyFormat {
    #[deprecated(since = "0.4.0", note = "renamed to `Line`")]
    pub const Lines: Self = Self::Line;
}

#[doc(hidden)]
impl ReplyWriter<'_> {
    #[deprecated(since = "0.4.0", note = "renamed to `result`")]
    pub fn answer(&mut self, answer: &Answer) {
        self.result(&answer.clone().into());
    }
}

#[doc(hidden)]
impl AuthRateLimiter {
    #[deprecated(since = "0.4.0", note = "renamed to `record_failure`")]
    pub fn failed(&self, address: IpAddr, password: &[u8]) {
        self.record_failure(address, password);
    }

    #[deprecated(since = "0.4.0", note = "renamed to `record_success`")]
    pub fn succeeded(&self, address: IpAddr) {
        self.record_success(address);
    }

    #[deprecated(since = "0.4.0", note = "renamed to `reserve_attempt`")]
    pub fn turn(&self, address: IpAddr, password: &[u8]) -> Option<Duration> {
        self.reserve_attempt(address, password)
    }
}

#[doc(hidden)]
impl Quota {
    #[deprecated(since = "0.4.0", note = "renamed to `evict_largest`")]
    pub fn close_largest(&self) -> bool {
        self.evict_largest()
    }

    #[deprecated(since = "0.4.0", note = "renamed to `acquire`")]
    pub fn enter(self: &Arc<Self>, socket: &Arc<TcpStream>, amount: u64) -> QuotaGuard {
        self.acquire(socket, amount)
    }

    #[deprecated(since = "0.4.0", note = "renamed to `used`")]
    pub fn sum(&self) -> u64 {
        self.used()
    }
}

#[doc(hidden)]
impl Node {
    #[deprecated(since = "0.4.0", note = "renamed to `handle_peer_request`")]
    pub fn answer_peer(
        &self,
        args: Args,
        session: &mut PeerSession,
        socket: Option<&Arc<TcpStream>>,
        batch: &mut Batch,
    ) -> Result<Answer> {
        self.handle_peer_request(args, session, socket, batch).map(Answer::from)
    }

    #[deprecated(since = "0.4.0", note = "renamed to `execute_many`")]
    pub fn change_all(
        &self,
        operations: &[Operation],
        wants_answers: bool,
        batch: &mut Batch,
    ) -> Result<Vec<Answer>> {
        self.operate_all(operations, wants_answers, batch)
    }

    #[deprecated(since = "0.4.0", note = "use `statistics`")]
    pub fn figures(&self, address: SocketAddr, wanted: impl Fn(&str) -> bool) -> Vec<Section> {
        let mut sections = Vec::new();
        for (name, statistics) in self.statistics(address, wanted) {
            let figures = statistics.into_iter().map(figures::Figure::new).collect();
            sections.push(Section { name, figures });
        }
        sections
    }

    #[deprecated(since = "0.4.0", note = "renamed to `get_many`")]
    pub fn get_all(
        &self,
        keys: &[&[u8]],
        batch: &mut Batch,
        visit: &mut MultiReadCallback,
    ) -> Result<()> {
        self.get_many(keys, batch, visit)
    }

    #[deprecated(since = "0.4.0", note = "renamed to `commit_and_get`")]
    pub fn get_written<R>(
        &self,
        key: &[u8],
        batch: &mut Batch,
        visit: impl FnOnce(Option<Record>) -> R,
    ) -> Result<R> {
        self.commit_and_get(key, batch, visit)
    }

    #[deprecated(since = "0.4.0", note = "renamed to `allows_blocking`")]
    pub fn lets_wait(&self) -> Result<bool> {
        self.allows_blocking()
    }

    #[deprecated(since = "0.4.0", note = "use `reasons_not_ready`")]
    pub fn misses_changes(&self) -> Option<String> {
        self.reasons_not_ready(&[]).into_iter().next()
    }

    #[deprecated(since = "0.4.0", note = "renamed to `subscribe`")]
    pub fn next_change(&self, key: &[u8]) -> Latch {
        self.subscribe(key)
    }

    /// Wakes the clients that wait for a change, if the node no longer allows them to block.
    #[deprecated(since = "0.4.0", note = "blocked clients check `allows_blocking` themselves")]
    pub fn note_client(&self) {
        if matches!(self.allows_blocking(), Ok(false)) {
            self.store.wake_subscribers();
        }
    }

    #[deprecated(since = "0.4.0", note = "renamed to `run_peer_command`")]
    pub fn order(&self, order: Order, peer: &str) -> Result<()> {
        self.run_peer_command(order.into(), peer)
    }

    /// Returns up to `count` keys that match `pattern`. One call does a bounded amount of work, so
    /// it may return fewer keys even though more of them match.
    #[deprecated(since = "0.4.0", note = "use `list`")]
    pub fn page(
        &self,
        cursor: u64,
        count: usize,
        pattern: &[u8],
        batch: &mut Batch,
    ) -> Result<ScanPage> {
        const KEYS_SCANNED_MAX: usize = 100_000;
        const BYTES_MAX: usize = 1024 * 1024;

        let scan = ScanOptions::scan(cursor, KEYS_SCANNED_MAX, Some(pattern));
        self.list(ScanOptions { found: count, bytes: BYTES_MAX, ..scan }, batch)
    }

    #[deprecated(since = "0.4.0", note = "renamed to `read_only_reason`")]
    pub fn read_only(&self) -> Option<String> {
        self.read_only_reason()
    }

    #[deprecated(since = "0.4.0", note = "renamed to `inspect_record`")]
    pub fn record<R>(
        &self,
        key: &[u8],
        batch: &mut Batch,
        visit: impl FnOnce(Option<Record>) -> R,
    ) -> R {
        self.inspect_record(key, batch, visit)
    }

    #[deprecated(since = "0.4.0", note = "renamed to `record_refused_peer`")]
    pub fn refuse_peer(&self, peer: &str, reason: &str) {
        self.record_refused_peer(peer, reason);
    }

    #[deprecated(since = "0.4.0", note = "use `list` with `ScanOptions::scan`")]
    pub fn scan(
        &self,
        cursor: u64,
        count: usize,
        pattern: Option<&[u8]>,
        batch: &mut Batch,
    ) -> Result<ScanPage> {
        self.list(ScanOptions::scan(cursor, count, pattern), batch)
    }

    #[deprecated(since = "0.4.0", note = "renamed to `parse_database`")]
    pub fn selected(&self, number: &[u8]) -> Result<u8> {
        self.parse_database(number)
    }

    #[deprecated(since = "0.4.0", note = "renamed to `depend_on_whole_log`")]
    pub fn shows_everything(&self, batch: &mut Batch) {
        self.depend_on_whole_log(batch);
    }

    #[deprecated(since = "0.4.0", note = "the first request of a batch waits by itself")]
    pub fn wait_until_serving(&self, _batch: &mut Batch) {
        self.serving.wait_timeout(Duration::MAX);
    }

    #[deprecated(since = "0.4.0", note = "renamed to `clock_warnings`")]
    pub fn wrong_clocks(&self) -> String {
        self.clock_warnings()
    }
}

#[doc(hidden)]
impl Clients {
    #[deprecated(since = "0.4.0", note = "renamed to `register`")]
    pub fn enter(&self, id: u64, address: SocketAddr) {
        self.register(id, address);
    }

    #[deprecated(since = "0.4.0", note = "renamed to `unregister`")]
    pub fn leave(&self, id: u64) {
        self.unregister(id);
    }
}

#[doc(hidden)]
impl GracefulStop {
    #[deprecated(since = "0.4.0", note = "renamed to `request`")]
    pub fn ask(&self) {
        self.request();
    }

    #[deprecated(since = "0.4.0", note = "renamed to `is_requested`")]
    pub fn is_asked(&self) -> bool {
        self.is_requested()
    }
}

#[doc(hidden)]
impl InboundPeer {
    #[deprecated(since = "0.4.0", note = "read `entry.hello.address`")]
    pub fn address(&self) -> &str {
        &self.entry.hello.address
    }

    #[deprecated(since = "0.4.0", note = "read `entry.hello.cluster_id`")]
    pub fn cluster_id(&self) -> Option<u64> {
        self.entry.hello.cluster_id
    }

    #[deprecated(since = "0.4.0", note = "renamed to `record_activity`")]
    pub fn hear(&self) {
        self.record_activity();
    }

    #[deprecated(since = "0.4.0", note = "read `entry.is_handing_off`")]
    pub fn is_leaving(&self) -> bool {
        self.entry.is_handing_off
    }

    #[deprecated(since = "0.4.0", note = "renamed to `expect_only_deletes`")]
    pub fn leave_values_out(&self) {
        self.expect_only_deletes();
    }
}

#[doc(hidden)]
impl Executor<'_> {
    #[deprecated(since = "0.4.0", note = "renamed to `execute_and_reply`")]
    pub fn answer(&mut self, command: Result<Command>) -> NextAction {
        self.execute_and_reply(command)
    }
}

#[doc(hidden)]
impl Transaction {
    #[deprecated(since = "0.4.0", note = "renamed to `mark_failed`")]
    pub fn fail(&mut self) {
        self.mark_failed();
    }
}

#[doc(hidden)]
impl Transport {
    #[deprecated(since = "0.4.0", note = "renamed to `is_closed`")]
    pub fn has_ended(&mut self, input: &mut ReadBuffer, limits: &Limits) -> bool {
        self.is_closed(input, limits)
    }
}

#[doc(hidden)]
impl ReadBuffer {
    #[deprecated(since = "0.4.0", note = "renamed to `mark_filled`")]
    pub fn filled(&mut self, len: usize) {
        self.mark_filled(len);
    }

    #[deprecated(since = "0.4.0", note = "renamed to `spare_capacity`")]
    pub fn room(&mut self, limits: &Limits) -> &mut [u8] {
        self.spare_capacity(limits)
    }
}

#[doc(hidden)]
impl ForwardQueue {
    #[deprecated(since = "0.14.0", note = "use `insert`")]
    pub fn push(&self, request: &LeaderRequest) -> CompletionHandle {
        self.insert(request, Instant::now())
    }
}

/// Implements `Debug` for types that a program may keep in a struct which derives it. Only the name
/// is printed, because several of these types hold keys, values or passwords.
macro_rules! impl_opaque_debug {
    ($($name:ident $(<$lifetime:lifetime>)?),*) => {$(
        impl fmt::Debug for $name $(<$lifetime>)? {
            fn fmt(&self, formatter: &mut fmt::Formatter) -> fmt::Result {
                formatter.debug_struct(stringify!($name)).finish_non_exhaustive()
            }
        }
    )*};
}

impl_opaque_debug!(Clients, ConnectionState, Executor<'_>, KeyValueStore, Session, Transport);
impl_opaque_debug!(Histogram, InboundPeer, Metrics, PeerSession);
