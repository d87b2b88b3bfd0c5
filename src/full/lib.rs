//! A distributed key-value store to read and to run.
//!
//! # Where to start
//!
//! To learn how it works, begin with the book, and not with the modules. Run
//! `src/book/build.sh --open` to read it in a browser, or open `src/book/README.md` in a Markdown
//! viewer. Its route has four parts, and chapters 3 to 13 each have a task that a command checks.
//!
//! 1. **Copies.** Learn why a store keeps copies, and break a cluster in the demo. Then read and
//!    change two small stores: the first, in `src/first/`, replicates naively, and the
//!    [second](crate::book::second) is eventually consistent.
//! 2. **Raft.** The [third](crate::book::third) store elects a leader, and replicates a log.
//! 3. **Practical Raft.** Give that store group commit, ReadIndex, pre-vote and snapshots.
//! 4. **The server.** Find the same ideas in [`server`], [`replication`], [`raft`] and
//!    [`consensus`]. Consult the other modules when you need them.
//!
//! The book also has a glossary, and the manual for running the store. To call the store from Rust,
//! see [Using the library](#using-the-library).
//!
#![doc = include_str!("README.md")]
//!
//! # The two replication modes
//!
//! | | eventual mode, the default | Raft mode, with `--raft` |
//! |---|---|---|
//! | writes are accepted | by every node on its own | by every node, through one leader |
//! | a write is acknowledged | when this node has it | when a majority has it on disk |
//! | of two concurrent writes to a key | the larger version wins, and the other is lost | both take effect, one after the other |
//! | a node that is cut off from the majority | keeps serving, and merges later | refuses requests |
//! | counters, locks and `WATCH` | work only on a node without peers | work |
//! | module | [`replication`] | [`consensus`] |
//!
//! The experiments in `src/book/branches/experiments.md` show the difference on running nodes.
//!
//! # The seven components
//!
//! A solid arrow means "owns", and a dashed one is a network connection. The [`Node`] and its
//! [`ReplicationManager`](replication::ReplicationManager) share one
//! [`KeyValueStore`](store::KeyValueStore). Even on a node without peers, a `PUT` is executed by
//! [`replication`].
//!
//! ```text
//!                        main
//!        kvstore server   │ │   kvstore client
//!            ┌────────────┘ └────────────┐
//!            ▼                           ▼
//!        NodeServer ◄╌╌╌╌╌╌ TCP ╌╌╌╌╌╌ Client
//!            │
//!            ▼
//!          Node ─────────────► Configuration
//!            │ │
//!            │ └─────────────► ReplicationManager ╌╌╌ TCP ╌╌► NodeServer of each peer
//!            ▼                        │
//!      KeyValueStore ◄────────────────┘
//! ```
//!
//! Two more parts are optional. With `--data-dir`, the node also owns a write-ahead log
//! ([`durability`]). With `--raft`, [`Consensus`](consensus::Consensus) takes the place of the
//! `ReplicationManager`. The node holds either one behind the trait
//! [`Replicator`](node::mode::Replicator).
//!
//! All code is synchronous: threads, blocking sockets and mutexes, with `std` and four small
//! crates. To save a wake-up under load, a connection in eventual mode
//! [polls its socket](server::transport) a few times before it blocks.
//!
//! Keys and values are byte strings, and there are no other data types. One port serves three
//! protocols: text lines for people and scripts, RESP for Redis libraries, and HTTP.
//!
//! # The path of a `PUT`
//!
//! These are the main functions that `PUT name Dylan` passes through, from the client's connection
//! to the reply. Indentation shows who calls whom.
//!
//! ```text
//! function                  file in src/full/                 what it does
//! [the thread `accept`, once for each connection]
//! run_accept_loop           server/accept.rs                  waits for a client to connect
//!  spawn_client_thread      server/accept.rs                  claims a slot, and spawns a thread
//!
//! [the new thread, `client-N`]
//! serve_connection          server/connection/mod.rs          sets up the buffers
//!  run                      server/connection/mod.rs          serves one batch after another
//!   read_requests           server/connection/mod.rs          waits for bytes from the client
//!   parse_and_execute_batch server/connection/mod.rs          handles all buffered requests
//!    handle_resp            server/connection/requests.rs     handles the next one
//!     parse                 protocol/resp/mod.rs              splits it: PUT, name, Dylan
//!     parse                 command/mod.rs                    turns the arguments into a command
//!     execute_and_reply     server/execute.rs                 encodes any error as a reply
//!      execute              server/execute.rs                 buffers OK if the write succeeds
//!       execute             node/data.rs                      checks memory and disk
//!        write              replication/session.rs            admits it in eventual mode
//!         write             replication/writer.rs             takes these five steps:
//!          lock_for_write   store/locked_key.rs               1. locks the key's shard
//!           lock_key        store/shard.rs                    picks the shard by the key's hash
//!          evaluate         replication/writer.rs             2. computes the new value
//!          stamp            replication/writer.rs             3. timestamps it, and queues it
//!           publish         replication/changes.rs            sends the key into the channels
//!          append_to_log    node/mod.rs                       4. logs it, if there is a log
//!           append          durability/write_ahead_log/mod.rs copies the record into a buffer
//!          store            store/locked_key.rs               5. stores it, and unlocks
//!           put             store/shard.rs                    inserts it into the hash map
//!   commit_batch            server/connection/replies.rs      ends the batch of requests
//!    commit                 node/data.rs                      waits until replying is safe
//!     wait_for_log          node/commit_dependencies.rs       waits for the log
//!      persist              durability/write_ahead_log/mod.rs joins a group commit
//!   send_replies            server/connection/replies.rs      sends the replies
//!    write_all              server/transport.rs               writes them to the socket
//! ```
//!
//! These links lead to the source of the files, in order of appearance:
//! [server/accept.rs](../src/kvstore/server/accept.rs.html),
//! [server/connection/mod.rs](../src/kvstore/server/connection/mod.rs.html),
//! [server/connection/requests.rs](../src/kvstore/server/connection/requests.rs.html),
//! [protocol/resp/mod.rs](../src/kvstore/protocol/resp/mod.rs.html),
//! [command/mod.rs](../src/kvstore/command/mod.rs.html),
//! [server/execute.rs](../src/kvstore/server/execute.rs.html),
//! [node/data.rs](../src/kvstore/node/data.rs.html),
//! [replication/session.rs](../src/kvstore/replication/session.rs.html),
//! [replication/writer.rs](../src/kvstore/replication/writer.rs.html),
//! [store/locked_key.rs](../src/kvstore/store/locked_key.rs.html),
//! [store/shard.rs](../src/kvstore/store/shard.rs.html),
//! [replication/changes.rs](../src/kvstore/replication/changes.rs.html),
//! [node/mod.rs](../src/kvstore/node/mod.rs.html),
//! [durability/write_ahead_log/mod.rs](../src/kvstore/durability/write_ahead_log/mod.rs.html),
//! [server/connection/replies.rs](../src/kvstore/server/connection/replies.rs.html),
//! [node/commit_dependencies.rs](../src/kvstore/node/commit_dependencies.rs.html),
//! [server/transport.rs](../src/kvstore/server/transport.rs.html).
//!
//! # Using the library
//!
//! This starts a server on a free port, writes a key and reads it back:
//!
//! ```
//! use kvstore::{Client, Configuration, Node, NodeServer};
//!
//! let node = Node::open(Configuration { port: 0, ..Configuration::default() })?;
//! let server = NodeServer::start(node)?;
//!
//! let mut client = Client::connect(&server.address.to_string())?;
//! client.put("name", "Dylan")?;
//! assert_eq!(client.get("name")?, Some(b"Dylan".to_vec()));
//!
//! // This closes the port and ends the server's threads. Dropping the server does not.
//! server.stop()?;
//! # Ok::<(), kvstore::Error>(())
//! ```
//!
//! # What is public
//!
//! Most programs need only the five types at the crate root: [`Client`], [`Node`], [`NodeServer`],
//! [`Configuration`] and [`Error`]. Their documented methods keep working from release to release,
//! and so does what the manual shows. `tests/documented/` is a program that uses all of that.
//! `main.rs` and the other tests need more, which they get from the hidden module `internals`.
//!
//! A public struct or enum may grow. So end a literal with `..Default::default()`, and give a
//! `match` a wildcard arm.

// Without this feature the library is empty, so the first store builds without waiting for it.
#![cfg(feature = "full")]
// The documentation shows private items too: see `.cargo/config.toml`.
#![allow(rustdoc::private_intra_doc_links)]
#![warn(clippy::unwrap_used, clippy::expect_used)]
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::expect_used))]

mod base;
#[cfg(doc)]
#[path = "../book/mod.rs"]
pub mod book;
pub mod client;
pub mod command;
pub mod config;
mod consensus;
mod durability;
#[doc(hidden)]
pub mod internals;
mod lua;
pub mod node;
mod peers;
mod protocol;
mod raft;
mod replication;
pub mod server;
mod startup;
pub mod store;
mod tools;
mod web;

// Inside the crate, import these two modules by their real paths.
pub use base::{error, passwords};
pub use client::Client;
pub use config::Configuration;
pub use error::Error;
pub use node::Node;
pub use server::NodeServer;
