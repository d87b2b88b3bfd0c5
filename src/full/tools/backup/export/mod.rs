//! `kvstore export`: a *logical backup* of a running node.
//!
//! `kvstore export > backup.resp` writes one `SET` command per key, in the format that
//! `src/full/tools/backup/mod.rs` describes. To restore the backup, pipe it into `kvstore client`
//! or `redis-cli --pipe`. The server may also be Redis or Valkey, or any node of their clusters.
//!
//! # Guarantees
//!
//! A node answers `EXPORT` with its values at one instant, while it keeps serving its other clients
//! (`node_pages`). A server without that command, such as Redis, is scanned instead (`scan`).
//!
//! An incomplete backup must never pass for a complete one. If some data cannot be exported, the
//! export still writes the rest, but then fails with a message that says what is missing and how to
//! get it. It also marks the backup as incomplete, so that `kvstore client` reports the problem
//! again and fails. From a file, it restores such a backup only with `--salvage`. From a pipe, it
//! may have written the keys before it sees the mark, so it always restores them.
//!
//! A Redis server that is used as a cache may evict keys during the export. The export then fails
//! too, but the backup is marked as complete: it has every key that the server kept throughout.
//!
//! In Raft mode, a node that has no leader refuses reads. `--stale` exports its local copy anyway,
//! which is how to save the data after a majority of the nodes is lost for good.
//!
//! `src/full/tools/common/sources.rs` finds the servers to read, `completeness` checks whether a
//! node has the cluster's data at all, and `output` writes the backup.

pub(in crate::tools) mod completeness;
mod groups;
mod node_pages;
mod output;
pub(in crate::tools) mod pages;
mod redis_reader;
mod scan;

use std::io::{self, IsTerminal};

use crate::base::error::{Error, Result};
use crate::client::Client;
use crate::config::options::ExportOptions;
use crate::tools::common::server_info::EvictionCounter;
use crate::tools::common::sources::{KeySource, KeySources};
use completeness::{find_export_gaps, find_log_gap};
use output::ExportOutput;
pub use output::write_failed_backup;

/// Writes the data of a server to stdout, and reports progress on stderr.
///
/// An error means that the export is incomplete. Its message says what is missing.
pub fn run(options: &ExportOptions) -> Result<()> {
    if io::stdout().is_terminal() {
        return Err(Error::Usage(
            "stdout is a terminal, which would corrupt the export; redirect it with > FILE, and do \
             not pass -t to docker exec or kubectl exec"
                .into(),
        ));
    }

    let mut output = ExportOutput::begin()?;
    let result = connect(options, &output)
        .and_then(|client| export(client, options, &mut output).map_err(incomplete_error));
    let Losses { mut missing, evicted_count } = match result {
        Ok(losses) => losses,
        Err(error) => {
            output.abandon();
            return Err(error);
        }
    };
    output.finish(&mut missing).map_err(incomplete_error)?;

    // This comes after the end marker, because evicted keys do not make the backup unusable.
    if evicted_count > 0 {
        missing.push(format!(
            "up to {evicted_count} keys that the server evicted meanwhile: try again, because even \
             an idle Redis needs memory for its first export. If that fails too, raise its \
             maxmemory, or stop its writers"
        ));
    }

    if missing.is_empty() {
        return Ok(());
    }
    let missing = missing.join("; and ");
    Err(Error::Fatal(format!("the export is incomplete. It is missing {missing}")))
}

/// Makes `output` private. Then connects to the first listed server that serves reads, or else to
/// one that replies.
fn connect(options: &ExportOptions, output: &ExportOutput) -> Result<Client> {
    let target = &options.target;

    // A server without a password rejects one, so this also tells whether the server has one.
    let password = target.password()?;
    output.make_private(password.is_some())?;

    let addresses = [vec![target.address()], options.also.clone()].concat();
    let mut client = Client::connect_any(addresses, password, target.silence_timeout())?;
    if options.also.is_empty() {
        return Ok(client);
    }

    // Any read makes the client fail over. The checks and the keys must then come from one node.
    client.request(&[b"DBSIZE"])?;
    client.connect_sibling(client.address())
}

/// What the servers could not give to an export that has run to its end.
struct Losses {
    /// Descriptions that continue "It is missing …".
    missing: Vec<String>,
    evicted_count: u64,
}

/// Writes the keys of the server or cluster behind `client`.
fn export(client: Client, options: &ExportOptions, output: &mut ExportOutput) -> Result<Losses> {
    let mut sources = KeySources::find(client)?;

    let mut missing = Vec::new();
    let mut eviction_counters = Vec::new();
    for server in &mut sources.servers {
        eviction_counters.push(EvictionCounter::new(&mut server.client)?);
        missing.extend(prepare_server(server, options)?);
    }

    if let [server] = &mut sources.servers[..]
        && server.is_kvstore
        && let Some(needs_select) = node_pages::begin_export(&mut server.client, options.database)?
    {
        node_pages::write_pages(&mut server.client, needs_select, output)?;
    } else {
        scan::scan_servers(&mut sources.servers, options.database, output)?;
    }
    missing.extend(sources.find_gaps()?);

    let mut evicted_count = 0;
    for (server, counter) in sources.servers.iter_mut().zip(eviction_counters) {
        evicted_count += counter.count(&mut server.client)?;
    }
    Ok(Losses { missing, evicted_count })
}

/// Waits until `server` serves reads. Returns the data that it is known to lack.
fn prepare_server(server: &mut KeySource, options: &ExportOptions) -> Result<Vec<String>> {
    let client = &mut server.client;
    let missing = if options.stale {
        // A Redis outside a cluster refuses this command, and reads its own copy anyway.
        client.request(&[b"READONLY"])?;
        Vec::from_iter(find_log_gap(client)?)
    } else {
        find_export_gaps(client)?
    };

    // `INFO` works even if the server refuses reads, and may then show no keys at all.
    match client.request_checked(&[b"DBSIZE"]) {
        Err(error @ Error::Refused(_)) if server.is_kvstore && !options.stale => Err(Error::Fatal(
            format!("{error}; try again, or export this node's local copy with --stale"),
        )),
        result => result.map(|_| missing),
    }
}

fn incomplete_error(cause: Error) -> Error {
    Error::Fatal(format!("the export is incomplete: {cause}"))
}

fn unexpected_reply_error(command: &str) -> Error {
    Error::Corrupt(format!("unexpected reply to {command}; is this a kvstore or Redis server?"))
}
