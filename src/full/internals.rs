//! What the `kvstore` program and the tests in `tests/` need, beyond the library's interface.
//!
//! Cargo compiles those as separate crates, so they can reach only public items. This module
//! re-exports such items by their top-level module, which can then stay private. Nothing here is
//! promised to other programs.

#![allow(missing_docs)]

pub mod base {
    pub use crate::base::clock::{ClusterClock, TimeSource, cluster_time_ms};
    pub use crate::base::dates::log_time;
    pub use crate::base::invisible::escape_control_chars;
    pub use crate::base::limits::escape_text;
    pub use crate::base::locks::spawn;
    pub use crate::base::log_queue::LogQueue;
    pub use crate::base::platform::{
        end_if_stopped_by_hang_up, handle_fatal_signals_if_pid_1, isolate_from_terminal_signals,
        on_stop_signal, terminate_process,
    };
    pub use crate::base::random::{Random, random_id};
    pub use crate::base::sockets::open;
    pub use crate::base::types::{
        ClusterId, Index, LogPosition, NodeId, RunId, Term, Timestamp, timestamp_from_millis,
        timestamp_to_millis,
    };
    pub use crate::base::{events, platform, steps};
}

pub mod command {
    pub use crate::command::data::DataCommand;
    pub use crate::command::secrets::{is_secret_command, redact_command};
    pub use crate::command::table::{CommandSpec, TABLE, find_command};
    pub use crate::command::{ParsedCommand, is_within_edits};
}

pub mod config {
    pub use crate::config::options::{BenchOptions, ClientOptions, ExportOptions, ServerOptions};
}

pub mod consensus {
    pub use crate::consensus::clients::forward_queue::{
        CompletionHandle, ForwardBatch, ForwardQueue, LeaderOutcome, LeaderRequest, Sendable,
    };
    pub use crate::consensus::creation::forced::force_new_cluster;
    pub use crate::consensus::state_machine::StoreReplica;
    pub use crate::consensus::state_machine::records::{RaftRecord, changes};
    pub use crate::consensus::state_machine::request::{AtomicRequest, Proposal};
    pub use crate::consensus::state_machine::transfer::{StateTransfer, decode_install};
}

pub mod peers {
    pub use crate::peers::anti_entropy::version_list::VersionCache;
    pub use crate::peers::anti_entropy::{bucket_digests, shard_digests};
    pub use crate::peers::handshake::accept_hello;
    pub use crate::peers::handshake::handler::PeerHandler;
    pub use crate::peers::handshake::own_hello::local_hello;
    pub use crate::peers::identity::{Incarnation, LinkId};
    pub use crate::peers::link::dialer::Dialer;
    pub use crate::peers::link::inbound::{InboundPeer, Socket};
    pub use crate::peers::link::protocol::Step;
    pub use crate::peers::link::status::PeerState;
    pub use crate::peers::messages::hello::Hello;
    pub use crate::peers::messages::raft_messages::ForwardReply;
    pub use crate::peers::messages::requests::{PeerReply, PeerRequest};
}

pub mod protocol {
    pub use crate::protocol::peer::client::PeerClient;
    pub use crate::protocol::resp::client::encode_request;
    pub use crate::protocol::{Protocol, detect, leading_blank_len, line, peer, resp};
}

pub mod raft {
    pub use crate::raft::compaction::RETAINED_LOG_BYTES;
    pub use crate::raft::replica::INITIAL_TERM;
    pub use crate::raft::{
        AppendEntries, AppendEntriesReply, AppendOutcome, Entry, EntryId, MemberChange, Membership,
        Payload, PersistentState, RaftMember, ReadRound, Replica, RequestVote, RequestVoteReply,
        Role, SnapshotMeta, VoteKind, WaitOutcome, WalRecord,
    };
}

pub mod replication {
    pub use crate::replication::changes::ChangeOffset;
    pub use crate::replication::host::Host;
    pub use crate::replication::tombstones::stability::StabilityReport;
    pub use crate::replication::{
        EventualLinkProtocol, MembershipStorage, ReplicationManager, SavedMembership, receive,
    };
}

pub mod store {
    pub use crate::store::KeyValueStore;
    pub use crate::store::databases::stored_key;
    pub use crate::store::digest::{bucket_of, key_hash, shard_of};
    pub use crate::store::expiry_update::{VALUE_BYTES_MIN, decode_log};
    pub use crate::store::record::{Entry, HEADER_BYTES, Record, decode_all};
    pub use crate::store::version::{COUNTER_BITS, HybridClock, Version};
}

pub mod tools {
    pub use crate::tools::export::write_failed_backup;
    pub use crate::tools::local_cluster::{SERVER_STARTED, move_demo_to_free_ports};
    pub use crate::tools::shell::{is_command_name, quote_for_shell, suggest_command_name};
    pub use crate::tools::stdio::{print, print_stderr};
    pub use crate::tools::terminal_log::is_verbose_by_default;
    pub use crate::tools::{
        bench, default_seeds, delete_prefix, export, inspect, local_cluster, shell, stdio,
        terminal_log,
    };
}
