//! The registry of open connections, from which `CLIENT LIST` tells an operator who is connected.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Mutex;
use std::time::Instant;

use crate::base::locks::lock;
use crate::command::operation::OpResult;

/// Fields of `CLIENT INFO` without which valkey-py and older redis-py raise an error. The
/// connection that asks is not idle, has no subscription, and is not queuing a transaction. The
/// other fields measure buffers of Redis, which this server does not have in that form.
const OWN_CONNECTION_FIELDS: &str =
    " idle=0 sub=0 psub=0 multi=-1 qbuf=0 qbuf-free=0 argv-mem=0 obl=0 oll=0 omem=0 tot-mem=0";

/// The open connections of a node. A connection's id is the `N` in its thread's name, `client-N`.
#[derive(Default)]
pub struct Clients {
    by_id: Mutex<BTreeMap<u64, OpenClient>>,
}

struct OpenClient {
    address: SocketAddr,
    connected_at: Instant,
    /// The name from `CLIENT SETNAME`; empty if the client has none.
    name: String,
    database: u8,
}

impl Clients {
    /// Adds a new connection.
    pub fn register(&self, id: u64, address: SocketAddr) {
        let client =
            OpenClient { address, connected_at: Instant::now(), name: String::new(), database: 0 };
        lock(&self.by_id).insert(id, client);
    }

    /// Removes a connection that has closed.
    pub fn unregister(&self, id: u64) {
        lock(&self.by_id).remove(&id);
    }

    /// Sets the name of a connection.
    pub fn rename(&self, id: u64, name: String) {
        if let Some(client) = lock(&self.by_id).get_mut(&id) {
            client.name = name;
        }
    }

    /// Records the database that a connection has selected.
    pub fn select(&self, id: u64, database: u8) {
        if let Some(client) = lock(&self.by_id).get_mut(&id) {
            client.database = database;
        }
    }

    /// Returns the result of `CLIENT GETNAME`: the name of a connection, or null if it has none.
    pub fn name(&self, id: u64) -> OpResult {
        match lock(&self.by_id).get(&id) {
            Some(client) if !client.name.is_empty() => client.name.as_str().into(),
            _ => OpResult::Null,
        }
    }

    /// Returns one line for each connection, or just the line of `only_id`, which is the one that
    /// asks. The fields are a subset of those in Redis's `CLIENT LIST`.
    pub fn list(&self, only_id: Option<u64>) -> String {
        let mut lines = String::new();
        for (&id, client) in lock(&self.by_id).iter() {
            if only_id.is_some_and(|only_id| only_id != id) {
                continue;
            }

            let OpenClient { address, connected_at, name, database } = client;
            let age = connected_at.elapsed().as_secs();
            lines += &format!("id={id} addr={address} name={name} age={age} db={database}");
            if only_id.is_some() {
                lines += OWN_CONNECTION_FIELDS;
            }
            lines.push('\n');
        }
        lines
    }
}
