//! Reads the layout of a Redis or Valkey Cluster.
//!
//! Every node of this store has all keys. A Redis Cluster is *sharded* instead: each key belongs to
//! one of 16,384 *hash slots*, and each slot to one *master*. A tool that wants all keys must
//! therefore visit every master, and one that writes a key must find the right one.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use super::server_info::{info_field, is_kvstore, reply_text};
use crate::base::error::Result;
use crate::client::commands::unexpected_reply_error;
use crate::client::{Client, Response};

/// The index of the first slot among the fields in a line of `CLUSTER NODES`.
const FIRST_SLOT_FIELD: usize = 8;

/// Returns whether the text of `INFO server` is that of a node of a Redis or Valkey Cluster.
pub(crate) fn is_sharded(server_info: &str) -> bool {
    let mode =
        info_field(server_info, "redis_mode").or_else(|| info_field(server_info, "server_mode"));

    // With `--redis-cluster`, this store reports the same mode, but each node still has all keys.
    mode == Some("cluster") && !is_kvstore(server_info)
}

/// Asks a node for the addresses of the masters that serve slots. If the node is one of them, it is
/// listed as [`Client::address`].
///
/// Like a redirect, the *slot map* has the addresses that clients are meant to use. `CLUSTER NODES`
/// has the internal ones, and also lists nodes that are long gone.
pub(crate) fn list_masters(client: &mut Client) -> Result<BTreeSet<String>> {
    let own_id = Response::Bulk(fetch_own_id(client)?.into());
    let slot_map = client.request_checked(&[b"CLUSTER", b"SLOTS"])?;

    let masters = parse_slot_map(&slot_map, &own_id, client.address());
    masters.ok_or_else(|| unexpected_reply_error(b"CLUSTER SLOTS", &slot_map))
}

/// Asks a node for its id. `CLUSTER MYID` would be shorter, but some managed services block it.
fn fetch_own_id(client: &mut Client) -> Result<String> {
    let reply = client.request_checked(&[b"CLUSTER", b"NODES"])?;

    for line in reply_text(b"CLUSTER NODES", &reply)?.lines() {
        let fields: Vec<&str> = line.split(' ').collect();
        if let [id, _address, flags, ..] = fields.as_slice()
            && flags.split(',').any(|flag| flag == "myself")
        {
            return Ok(id.to_string());
        }
    }
    Err(unexpected_reply_error(b"CLUSTER NODES", &reply))
}

/// Parses a list of `[first slot, last slot, [host, port, id, ...], replica...]`, which the node at
/// `reporter` has sent.
fn parse_slot_map(
    slot_map: &Response,
    reporter_id: &Response,
    reporter: &str,
) -> Option<BTreeSet<String>> {
    let Response::Array(ranges) = slot_map else { return None };

    let mut masters = BTreeSet::new();
    for range in ranges {
        let Response::Array(range) = range else { return None };
        let [_first, _last, Response::Array(master), ..] = range.as_slice() else { return None };
        let [host, Response::Integer(port), id, ..] = master.as_slice() else { return None };

        // The address under which the user reached a node is known to work from this machine.
        if id == reporter_id {
            masters.insert(reporter.to_string());
            continue;
        }

        // The host is null if the cluster does not know how clients reach it.
        let host = String::from_utf8(host.clone().value().unwrap_or_default()).ok()?;
        masters.insert(node_address(&format!("{host}:{port}"), reporter)?);
    }
    Some(masters)
}

/// What a master says about itself in `CLUSTER NODES`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ClusterMaster {
    /// A number that grows when the master takes over a slot.
    pub(crate) config_epoch: u64,
    pub(crate) slots: Vec<RangeInclusive<u16>>,
    /// Whether keys are moving to or from it.
    pub(crate) is_migrating: bool,
}

/// Returns what a node of a cluster says about itself, or `None` if it is not a master.
pub(crate) fn describe_self(client: &mut Client) -> Result<Option<ClusterMaster>> {
    let reply = client.request_checked(&[b"CLUSTER", b"NODES"])?;
    Ok(reply_text(b"CLUSTER NODES", &reply)?.lines().find_map(parse_own_line))
}

/// Parses `id host:port@bus flags master ping pong epoch link slot...`. Returns `None` unless the
/// line describes a master, and that master has sent it.
fn parse_own_line(line: &str) -> Option<ClusterMaster> {
    let fields: Vec<&str> = line.split(' ').collect();
    let (description, slot_fields) = fields.split_at_checked(FIRST_SLOT_FIELD)?;
    let [_id, _address, flags, _master, _ping, _pong, epoch, _link] = description else {
        return None;
    };

    let flags: Vec<&str> = flags.split(',').collect();
    if !flags.contains(&"myself") || !flags.contains(&"master") {
        return None;
    }

    Some(ClusterMaster {
        config_epoch: epoch.parse().ok()?,
        slots: slot_fields.iter().filter_map(|field| parse_slots(field)).collect(),
        // A slot on the move is listed as `[slot->-id]` or `[slot-<-id]`.
        is_migrating: slot_fields.iter().any(|field| field.starts_with('[')),
    })
}

/// Parses `first-last`, or a single slot.
fn parse_slots(field: &str) -> Option<RangeInclusive<u16>> {
    let (first, last) = field.split_once('-').unwrap_or((field, field));
    Some(first.parse().ok()?..=last.parse().ok()?)
}

/// Turns an address that the node at `reporter` has announced into one that can be dialed.
///
/// Redis writes IPv6 addresses without brackets, and an empty host stands for the reporter's own.
pub(in crate::tools) fn node_address(announced: &str, reporter: &str) -> Option<String> {
    let (host, port) = announced.rsplit_once(':')?;

    if host.is_empty() {
        let (reporter_host, _port) = reporter.rsplit_once(':')?;
        return Some(format!("{reporter_host}:{port}"));
    }
    if host.contains(':') && !host.starts_with('[') {
        return Some(format!("[{host}]:{port}"));
    }
    Some(announced.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_master_has_ranges_single_slots_and_migrations() {
        let line = "a1 10.0.0.2:7001@17001 myself,master - 0 5 3 connected 0-99 512 [7->-b2]";
        let expected =
            ClusterMaster { config_epoch: 3, slots: vec![0..=99, 512..=512], is_migrating: true };
        assert_eq!(parse_own_line(line), Some(expected));

        assert_eq!(parse_own_line("b2 10.0.0.3:7001@17001 myself,slave a1 0 5 3 connected"), None);
        assert_eq!(parse_own_line("c3 10.0.0.4:7001@17001 master - 0 5 3 connected 100"), None);
    }

    #[test]
    fn the_slot_map_names_each_master_once_at_the_address_for_clients() {
        let mut ranges = Vec::new();
        for (host, port, id) in [
            (Response::Bulk("internal".into()), 6379, "seed"),
            (Response::Bulk("db2".into()), 7002, "named"),
            (Response::Bulk("db2".into()), 7002, "named"),
            (Response::Null, 7003, "unknown endpoint"),
        ] {
            let master =
                Response::Array(vec![host, Response::Integer(port), Response::Bulk(id.into())]);
            ranges.push(Response::Array(vec![Response::Integer(0), Response::Integer(9), master]));
        }

        let masters =
            parse_slot_map(&Response::Array(ranges), &Response::Bulk("seed".into()), "lb:7001");
        assert_eq!(Vec::from_iter(masters.unwrap()), ["db2:7002", "lb:7001", "lb:7003"]);
    }

    #[test]
    fn an_announced_address_may_lack_brackets_or_a_host() {
        for (announced, address) in
            [("db:7001", "db:7001"), ("fd00::2:7001", "[fd00::2]:7001"), (":7001", "[::1]:7001")]
        {
            assert_eq!(node_address(announced, "[::1]:7000").as_deref(), Some(address));
        }
    }
}
