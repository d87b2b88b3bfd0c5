//! The optimistic transaction in which a script executes its commands.
//!
//! Clients A and B both run a script that increments a counter, and both read 5. A commits first,
//! and stores 6. B's commit finds that the counter has changed since B read it, and stores nothing.
//! B's script then runs again, reads 6, and stores 7.
//!
//! The first command that names a key watches the key and copies its value. All commands then work
//! on these private copies, so no lock is held while the script runs. The commit validates the
//! watched keys and writes the modified copies in one atomic request, just like `EXEC`.
//!
//! The copies are not a snapshot, because each key is read at a different time. A script that has
//! seen an inconsistent state fails to commit, so its result never reaches the client.
//!
//! # `TIME`
//!
//! A rate limiter calls `TIME`, and subtracts the time that its last run has stored. Suppose that
//! another run stores a later time between those two reads. That would be no conflict, because the
//! key was not watched yet, and the difference would be negative. So `TIME` first watches all of
//! the script's `KEYS`. It cannot protect a key that the client has not declared there.

use std::collections::BTreeMap;
use std::mem;
use std::sync::Arc;

use crate::base::clock::cluster_time_ms;
use crate::base::dates::time_reply;
use crate::base::error::Result;
use crate::base::key_prefix::stored_key;
use crate::command::operation::atomic::{check_atomic_limits, evaluate_all};
use crate::command::operation::{Action, CurrentValue, Mutation, OpResult};
use crate::command::{
    Args, DataCommand, ParsedCommand, ResultCombiner, ServerCommand, find_command,
};
use crate::config::KEY_BYTES_MAX;
use crate::node::Node;
use crate::node::databases::prefix_keys;
use crate::node::transaction::{NO_SUCH_KEY, rename_mutations};
use crate::protocol::script::{ScriptCall, ScriptWrite, WatchAndGet};

/// The size of a command's results is divided by this before it counts towards the transaction's
/// size limit. Results take time to copy, but the transaction does not keep them.
const RESULT_BYTES_DIVISOR: usize = 8;

/// The server commands that a script may execute. Each has an arm in
/// [`ScriptTransaction::execute_server_command`].
const ALLOWED_SERVER_COMMANDS: &[ServerCommand] =
    &[ServerCommand::RENAME, ServerCommand::SELECT, ServerCommand::TIME];

/// Whether a script may execute this command. A data command must name its keys, so that they can
/// be watched.
pub(super) fn is_allowed_command(name: &[u8]) -> bool {
    let Some(spec) = find_command(name) else {
        return false;
    };

    match spec.server_command() {
        Some(command) => ALLOWED_SERVER_COMMANDS.contains(&command),
        None => spec.has_fixed_keys(),
    }
}

fn not_available(name: &[u8]) -> OpResult {
    let name = String::from_utf8_lossy(name);
    OpResult::Error(format!("the command '{name:.64}' is not available in scripts"))
}

/// The reads and buffered writes of one run of a script.
pub(super) struct ScriptTransaction<'n, 'w> {
    node: &'n Node,
    watch_and_get: &'n mut WatchAndGet<'w>,
    /// Starts as the client's database. A `SELECT` in the script does not affect the client.
    database: u8,
    /// The time at which the run started. All commands compute expiries from it.
    now_ms: u64,
    /// The script's `KEYS`, until `TIME` has watched them.
    declared_keys: &'n [&'n [u8]],

    /// The script's private copy of each watched key.
    copies: BTreeMap<Vec<u8>, KeyCopy>,
    /// The bytes read and written so far, which count towards the limit of an atomic request.
    size_bytes: usize,
    is_aborted: bool,
}

/// A key as the script sees it. The default is a key that does not exist.
#[derive(Default)]
struct KeyCopy {
    /// `None` if the key does not exist, or if the script has deleted it.
    value: Option<Vec<u8>>,
    expiry_ms: Option<u64>,
    /// Whether the script has written the key, so that the commit must store it.
    is_modified: bool,
    /// Whether the key has a value, and no write of the script has changed that value.
    keeps_value: bool,
}

impl KeyCopy {
    fn as_current_value(&self) -> Option<CurrentValue<'_>> {
        let value = self.value.as_ref()?;
        Some(CurrentValue { value, expiry_ms: self.expiry_ms })
    }
}

impl<'n, 'w> ScriptTransaction<'n, 'w> {
    pub fn new(
        node: &'n Node,
        call: &'n ScriptCall,
        watch_and_get: &'n mut WatchAndGet<'w>,
    ) -> Self {
        ScriptTransaction {
            node,
            watch_and_get,
            database: call.database,
            now_ms: cluster_time_ms(),
            declared_keys: &call.keys,
            copies: BTreeMap::new(),
            size_bytes: 0,
            is_aborted: false,
        }
    }

    /// Whether [`ScriptTransaction::execute`] has failed. The transaction must not be committed
    /// then.
    pub fn is_aborted(&self) -> bool {
        self.is_aborted
    }

    /// Executes a command against the script's copies of the keys. `args` must not be empty.
    ///
    /// A mistake in the command, such as a missing argument, is an `OpResult::Error`, which the
    /// script may handle. `Err` means that the node could not read a key, or that the transaction
    /// has grown too large, and aborts the transaction.
    pub fn execute(&mut self, args: &[Arc<[u8]>]) -> Result<OpResult> {
        if !is_allowed_command(&args[0]) {
            return Ok(not_available(&args[0]));
        }

        let request = prefix_keys(args.iter().map(|arg| &arg[..]), self.database);
        let result = match ParsedCommand::parse(request.as_args()) {
            Ok(ParsedCommand::Data(command)) => self.execute_data_command(command),
            Ok(ParsedCommand::Server(command, args)) => self.execute_server_command(command, args),
            Err(error) => Ok(OpResult::Error(error.to_string())),
        };

        if result.is_err() {
            self.is_aborted = true;
        }
        result
    }

    fn execute_server_command(&mut self, command: ServerCommand, args: Args) -> Result<OpResult> {
        match command {
            ServerCommand::RENAME => self.rename(args.get(1), args.get(2)),
            ServerCommand::SELECT => Ok(self.select(args.get(1))),
            ServerCommand::TIME => self.time(),
            _ => Ok(not_available(args.get(0))),
        }
    }

    /// Executes `TIME`. A write to one of the `KEYS` after this reading aborts the transaction.
    fn time(&mut self) -> Result<OpResult> {
        for key in mem::take(&mut self.declared_keys) {
            let key = stored_key(self.database, key);

            // No command accepts a longer key, so it cannot change.
            if key.len() <= KEY_BYTES_MAX {
                self.watch_and_copy(&key)?;
            }
        }
        Ok(time_reply().into_iter().collect())
    }

    /// Executes `RENAME` on the copies. The script's own commit makes it atomic.
    fn rename(&mut self, source: &[u8], destination: &[u8]) -> Result<OpResult> {
        self.watch_and_copy(source)?;
        let Some(KeyCopy { value: Some(value), expiry_ms, .. }) = self.copies.get(source) else {
            return Ok(OpResult::Error(NO_SUCH_KEY.into()));
        };
        if source == destination {
            return Ok(OpResult::Ok);
        }

        let value = value.clone();
        let mutations = rename_mutations(source, destination, &value, *expiry_ms);
        self.execute_data_command(DataCommand::Multi(mutations.into(), ResultCombiner::Ok))
    }

    fn select(&mut self, database: &[u8]) -> OpResult {
        match self.node.parse_database(database) {
            Ok(database) => {
                self.database = database;
                OpResult::Ok
            }
            Err(error) => OpResult::Error(error.to_string()),
        }
    }

    fn execute_data_command(&mut self, command: DataCommand) -> Result<OpResult> {
        let (mutations, result_shape) = command.into_mutations();
        for operation in mutations.iter().filter_map(Mutation::operation) {
            self.watch_and_copy(operation.key)?;

            // This parses two long numbers even if it then writes nothing, or only a short sum.
            if let Action::IncrByFloat(increment) = operation.action {
                let value = self.copies.get(operation.key).and_then(|copy| copy.value.as_ref());
                self.add_to_size(value.map_or(0, Vec::len) + increment.len())?;
            }
        }

        // Evaluate the command with the same code that `EXEC` uses, but let it read the copies.
        let mut read_copy = |key: &[u8], visit: &mut dyn FnMut(Option<CurrentValue>)| {
            visit(self.copies.get(key).and_then(KeyCopy::as_current_value));
        };
        let wants_results = true;
        let (write_set, results) =
            evaluate_all(&mutations, wants_results, self.now_ms, &mut read_copy)?;

        // The size never shrinks, even if a key is overwritten. The limit therefore also stops a
        // loop that copies a long value over and over.
        let result_bytes: usize =
            results.iter().map(|result| result.size_bytes() / RESULT_BYTES_DIVISOR).sum();
        self.add_to_size(write_set.bytes + result_bytes)?;

        for (key, change) in &write_set.changes.list {
            let (value, expiry_ms) = change.value_and_expiry();
            let value = value.map(<[u8]>::to_vec);
            let keeps_value =
                self.copies.get(*key).is_some_and(|old| old.keeps_value && old.value == value);

            let copy = KeyCopy { value, expiry_ms, is_modified: true, keeps_value };
            self.copies.insert(key.to_vec(), copy);
        }
        Ok(result_shape.combine(results, || self.now_ms))
    }

    /// Watches a key and copies its value, unless the script has used the key before.
    fn watch_and_copy(&mut self, key: &[u8]) -> Result<()> {
        if self.copies.contains_key(key) {
            return Ok(());
        }

        let copy = match (self.watch_and_get)(key)? {
            Some((value, expiry_ms)) => {
                KeyCopy { value: Some(value), expiry_ms, is_modified: false, keeps_value: true }
            }
            None => KeyCopy::default(),
        };

        self.add_to_size(copy.value.as_ref().map_or(0, Vec::len))?;
        self.copies.insert(key.to_vec(), copy);
        Ok(())
    }

    /// Counts more bytes, and fails if the transaction now exceeds the limits of an atomic request.
    fn add_to_size(&mut self, bytes: usize) -> Result<()> {
        self.size_bytes += bytes;
        check_atomic_limits(self.size_bytes, self.copies.len())
    }

    /// Returns the keys that the script has written, for the commit.
    pub fn into_writes(self) -> Vec<ScriptWrite> {
        let mut writes = Vec::new();
        for (key, KeyCopy { value, expiry_ms, is_modified, keeps_value }) in self.copies {
            if is_modified {
                writes.push(ScriptWrite { key, value, expiry_ms, keeps_value });
            }
        }
        writes
    }
}
