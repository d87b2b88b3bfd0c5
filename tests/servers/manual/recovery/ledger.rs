//! Remembers what a store has acknowledged, to compare it with the result of a recovery.

use std::collections::BTreeMap;

use kvstore::client::Client;

use crate::common::{Server, wait_for_reply, wait_until, wait_until_ready};

/// The number of keys that [`Ledger::write_batch`] writes.
const BATCH_KEYS: usize = 10;

/// The keys and values that a store must have. A clone keeps an earlier state, such as a backup's.
#[derive(Clone, Default)]
pub struct Ledger {
    values: BTreeMap<String, String>,
}

impl Ledger {
    /// Writes `NAME-0` to `NAME-9`, each with a request of its own. Also overwrites the key
    /// `latest`, and replaces the key `only-OLD_NAME` of the previous batch with `only-NAME`. So a
    /// store that misses a batch has missing, outdated and deleted keys.
    pub fn write_batch(&mut self, node: &Server, name: &str) {
        if let Some(previous) = self.values.get("latest").cloned() {
            self.delete(node, &format!("only-{previous}"));
        }

        for number in 0..BATCH_KEYS {
            self.set(node, &format!("{name}-{number}"), &format!("value {number} of {name}"));
        }
        self.set(node, &format!("only-{name}"), "yes");
        self.set(node, "latest", name);
    }

    /// Repeats the write until it is acknowledged, because a busy machine can cause an election.
    pub fn set(&mut self, node: &Server, key: &str, value: &str) {
        wait_for_reply(node, &format!("SET {key} '{value}'"), "OK");
        self.values.insert(key.into(), value.into());
    }

    fn delete(&mut self, node: &Server, key: &str) {
        let mut client = Client::connect(&node.address()).unwrap();
        wait_until("the delete is acknowledged", || client.delete(key).is_ok());
        self.values.remove(key);
    }

    /// Returns the value that was acknowledged last, or `None` if the key was deleted.
    pub fn value(&self, key: &str) -> Option<&str> {
        self.values.get(key).map(String::as_str)
    }

    /// Waits until `node` is ready, and has these keys and values, and no others.
    #[track_caller]
    pub fn wait_until_stored(&self, node: &Server) {
        let mut request = String::from("MGET");
        let mut expected = String::new();
        for (key, value) in &self.values {
            request += &format!(" {key}");
            expected += &format!("{value}\n");
        }

        wait_until_ready(node);
        wait_for_reply(node, &request, expected);
        wait_for_reply(node, "DBSIZE", self.values.len());
    }
}
