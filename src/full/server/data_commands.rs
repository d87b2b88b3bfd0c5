//! Executes the data commands that need more work than [`super::execute`] does for `GET` or `SET`.
//!
//! `MSET`, `MGET` and `FLUSHDB` concern several keys. `TYPE` has only one, but its reply has to be
//! derived from the result of its operation. `GETRANGE` could be derived from the whole value too,
//! as it is in a transaction, but here it copies only the requested part.

use super::execute::Dispatcher;
use super::session::ClientSession;
use crate::base::clock::cluster_time_ms;
use crate::base::error::Result;
use crate::base::limits::LARGE_REPLY_BYTES;
use crate::command::data::slice_range;
use crate::command::operation::expire_time_or_code;
use crate::command::{Args, DataCommand, ResultCombiner};
use crate::node::scan::reply_too_long;

impl Dispatcher<'_> {
    /// Executes a data command that `execute` does not handle itself, such as `MGET`.
    pub(super) fn execute_other_data_command(&mut self, command: DataCommand) -> Result<()> {
        let state = &mut self.session.state;

        match command {
            DataCommand::GetRange { key, start, end } => self.node.get(key, state, |found| {
                // Redis treats a missing key like an empty value here.
                let value = found.map(|found| found.value).unwrap_or_default();
                self.reply.value(Some(slice_range(value, start, end)));
            })?,
            DataCommand::MGet { keys, shows_expiry } => self.execute_mget(keys, shows_expiry)?,
            DataCommand::FlushDb => {
                self.node.flush_database(state)?;
                self.reply.ok();
            }
            _ => {
                let (mutations, combiner) = command.into_mutations();
                let wants_results = combiner != ResultCombiner::Ok;
                let results = self.node.execute_many(&mutations, wants_results, state)?;
                self.reply.result(&combiner.combine(results, cluster_time_ms));
            }
        }
        Ok(())
    }

    /// Executes `MGET`, or `MGETPXAT`, which adds the expiry time after each value.
    ///
    /// A short request can ask for a huge reply, by naming one large value many times. So the size
    /// of the reply is checked while it grows, against its own limit and against `--reply-memory`.
    fn execute_mget(&mut self, keys: Args, shows_expiry: bool) -> Result<()> {
        let Dispatcher { node, session, reply } = self;
        let ClientSession { state, reply_share, .. } = session;
        let keys: Vec<&[u8]> = keys.iter().collect();
        let element_count = if shows_expiry { 2 * keys.len() } else { keys.len() };
        let reply_bytes_max = node.configuration.limits.reply_bytes_max;

        let reply_start = reply.out.len();
        let mut len_at_last_charge = reply_start;

        node.get_many(&keys, state, &mut |index, found| {
            // The node may start over to get a consistent view. Discard any earlier pass.
            if index == 0 {
                len_at_last_charge = reply_start;
                reply.out.truncate(reply_start);
                reply.list(element_count);
            }

            reply.value(found.map(|entry| entry.value));
            if shows_expiry {
                reply.integer(expire_time_or_code(found));
            }

            let output_len = reply.out.len();
            if output_len - reply_start > reply_bytes_max {
                return Err(reply_too_long(reply_bytes_max));
            }

            // Charging takes a lock that all connections share, so do it in large steps.
            if output_len >= len_at_last_charge + LARGE_REPLY_BYTES {
                len_at_last_charge = output_len;
                reply_share.charge(output_len, node)?;
            }
            Ok(())
        })
    }
}
