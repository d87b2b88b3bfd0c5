//! Numbered databases.
//!
//! After `SELECT 3`, a client must see only the keys of database 3. Yet the node has one store, one
//! log and one replication stream. So a database is just a *key prefix*
//! ([`crate::base::key_prefix`]): [`prefix_keys`] rewrites a request before it is parsed, and the
//! rest of the program treats it like any other. Most keys of database 0 need no prefix.
//!
//! `SCAN`, `KEYS` and `FLUSHDB` name no key, so there is nothing to rewrite. They are in
//! [`super::scan`] and [`super::flush`].

use std::collections::BTreeMap;

use super::{ConnectionState, Node};
use crate::base::error::{Error, Result};
use crate::base::key_prefix::{NAMES, needs_prefix_in_database_0, stored_key};
use crate::base::numbers::{not_an_integer, parse_integer};
use crate::command::args::OwnedArgs;
use crate::command::operation::Operation;
use crate::command::{Args, DataCommand, ParsedCommand, find_command};

pub use super::scan::{ScanOptions, ScanPage};

/// Copies a request, and adds the prefix of `database` to each argument that is a key.
///
/// A request with an unknown command or a wrong number of arguments is copied unchanged, for the
/// parser to reject.
pub fn prefix_keys<'w>(
    args: impl ExactSizeIterator<Item = &'w [u8]> + Clone,
    database: u8,
) -> OwnedArgs {
    if database == 0 && !args.clone().any(needs_prefix_in_database_0) {
        return args.collect();
    }

    let arg_count = args.len();
    let name = args.clone().next();
    let command = name.and_then(find_command).filter(|spec| spec.accepts_arg_count(arg_count));
    let mut key_indexes =
        command.into_iter().flat_map(|spec| spec.key_indexes(arg_count)).peekable();

    let mut prefixed = OwnedArgs::default();
    for (index, arg) in args.enumerate() {
        let is_key = key_indexes.next_if_eq(&index).is_some();
        if is_key {
            prefixed.push(&stored_key(database, arg));
        } else {
            prefixed.push(arg);
        }
    }
    prefixed
}

/// Returns whether a request of database 0 may have a key that needs a prefix, so that it must be
/// parsed again after [`prefix_keys`]. `command` is the result of parsing `args`.
#[inline(always)]
pub(crate) fn may_need_prefix(command: &ParsedCommand, args: Args) -> bool {
    match command {
        // Looking at only the key keeps `GET` and `SET` fast.
        ParsedCommand::Data(DataCommand::Get { key })
        | ParsedCommand::Data(DataCommand::Single(Operation { key, .. })) => {
            needs_prefix_in_database_0(key)
        }
        _ => args.iter().any(needs_prefix_in_database_0),
    }
}

impl Node {
    /// Parses the argument of `SELECT`.
    pub fn parse_database(&self, number: &[u8]) -> Result<u8> {
        let index = parse_integer(number).ok_or_else(not_an_integer)?;

        // Redis Cluster has only database 0, because its clients choose a node by the key alone.
        if self.configuration.redis_cluster && index != 0 {
            return Err(Error::refused("SELECT is not allowed in cluster mode"));
        }

        validate_database(index)
    }

    /// Returns `[keys, keys with an expiry]` for database 0, and for each other one that has keys.
    pub fn databases(&self) -> BTreeMap<u8, [usize; 2]> {
        let mut counts = BTreeMap::from([(0, [0, 0])]);
        for (database, size) in self.store.databases(&self.size()) {
            counts.insert(database, [size.keys, size.expiring]);
        }
        counts
    }

    /// Executes `DBSIZE`: returns the number of keys in the client's database.
    pub fn count_keys(&self, state: &mut ConnectionState) -> Result<usize> {
        let database = validate_database(state.database.into())?;
        let (data_session, mut context) = self.data_session(state);
        let count = data_session.count_keys(&mut context, database)?;

        self.depend_on_whole_log(state);
        Ok(count)
    }
}

/// Returns `index` if there is a database with that number.
fn validate_database(index: i64) -> Result<u8> {
    match u8::try_from(index) {
        Ok(database) if usize::from(database) < NAMES.len() => Ok(database),
        _ => Err(Error::refused("DB index is out of range")),
    }
}
