//! Finds the servers that together have all keys, for the tools that must visit every key.
//!
//! That is a single server, unless it is a node of a Redis or Valkey Cluster: then it is every
//! master. A scan of those servers can still miss keys. Suppose that master A has been scanned, and
//! a slot then migrates from B to A. The keys of that slot are found on neither. So the servers are
//! examined before and after the scan, and each sign that keys may be missing becomes a *gap*: a
//! description in words that continue "It is missing …".
//!
//! An address is not a node: a load balancer picks a node for each connection. So the connection to
//! the address that the user has named is kept, and each new connection is checked.

use std::collections::BTreeSet;

use crate::base::error::Result;
use crate::base::key_slot::SLOTS;
use crate::client::Client;
use crate::tools::common::redis_cluster::{ClusterMaster, describe_self, is_sharded, list_masters};
use crate::tools::common::restarts::find_scan_gap;
use crate::tools::common::server_info::{
    default_info, info, info_field, is_kvstore, rules_out_eviction,
};

/// A server whose keys are to be scanned.
pub(in crate::tools) struct KeySource {
    pub(in crate::tools) client: Client,
    pub(in crate::tools) is_kvstore: bool,
    pub(in crate::tools) may_evict: bool,
    /// In a sharded cluster, what this master said about itself before the scan.
    master: Option<ClusterMaster>,
}

/// The servers to scan, and the gaps that were found before the scan.
pub(in crate::tools) struct KeySources {
    pub(in crate::tools) servers: Vec<KeySource>,
    gaps: Vec<String>,
}

impl KeySources {
    /// Connects to the servers that have the keys of the server or cluster behind `seed`.
    pub(in crate::tools) fn find(mut seed: Client) -> Result<KeySources> {
        let mut sources = KeySources { servers: Vec::new(), gaps: Vec::new() };

        let server_info = default_info(&mut seed)?;
        let mut seed = KeySource::new(seed, &server_info);
        if is_sharded(&server_info) {
            sources.add_masters(seed)?;
        } else {
            sources.gaps.extend(find_replica_gap(&mut seed.client)?);
            sources.servers.push(seed);
        }
        Ok(sources)
    }

    /// Examines the servers again after the scan, and returns all gaps.
    pub(in crate::tools) fn find_gaps(&mut self) -> Result<Vec<String>> {
        let mut gaps = std::mem::take(&mut self.gaps);

        for server in &mut self.servers {
            if let Some(gap) = server.find_gap_after_scan()?
                && !gaps.contains(&gap)
            {
                gaps.push(gap);
            }
        }
        Ok(gaps)
    }

    fn add_masters(&mut self, mut seed: KeySource) -> Result<()> {
        let mut addresses = list_masters(&mut seed.client)?;
        let is_seed_a_master = addresses.remove(seed.client.address());

        for address in addresses {
            match KeySource::open_master(&seed.client, &address) {
                Ok(server) => self.servers.push(server),
                Err(error) => self.gaps.push(format!("the keys of the master {address}: {error}")),
            }
        }

        // The seed is scanned first, before its connection can time out.
        if is_seed_a_master {
            seed.master = describe_self(&mut seed.client)?;
            self.servers.insert(0, seed);
        }

        // The seed's list may be out of date, so count the slots that the masters claim themselves.
        let mut uncovered: BTreeSet<u16> = (0..SLOTS).collect();
        for master in self.servers.iter().flat_map(|server| &server.master) {
            for slot in master.slots.iter().cloned().flatten() {
                uncovered.remove(&slot);
            }
        }

        if !uncovered.is_empty() && self.gaps.is_empty() {
            self.gaps.push(format!(
                "the keys of {} slots that no master serves; examine the cluster with \
                 redis-cli --cluster check",
                uncovered.len()
            ));
        }
        Ok(())
    }
}

impl KeySource {
    /// `server_info` is the `INFO` that `client` has just fetched.
    fn new(mut client: Client, server_info: &str) -> KeySource {
        client.record_connections(server_info);

        let is_kvstore = is_kvstore(server_info);
        let may_evict = !rules_out_eviction(server_info);
        KeySource { client, is_kvstore, may_evict, master: None }
    }

    /// Returns whether this is a master of a Redis or Valkey Cluster.
    pub(in crate::tools) fn is_sharded(&self) -> bool {
        self.master.is_some()
    }

    fn open_master(seed: &Client, address: &str) -> Result<KeySource> {
        let mut client = seed.connect_sibling(address)?;
        let server_info = default_info(&mut client)?;

        let mut server = KeySource::new(client, &server_info);
        server.master = describe_self(&mut server.client)?;
        Ok(server)
    }

    fn find_gap_after_scan(&mut self) -> Result<Option<String>> {
        if let Some(gap) = find_scan_gap(&mut self.client)? {
            return Ok(Some(gap.into()));
        }

        let Some(before) = &self.master else {
            return find_replica_gap(&mut self.client);
        };

        let after = describe_self(&mut self.client)?;
        if before.is_migrating || after.as_ref() != Some(before) {
            let gap = "any keys that moved between masters, because slots are migrating or have \
                       changed their master: try again when the cluster is stable";
            return Ok(Some(gap.into()));
        }
        Ok(None)
    }
}

/// Returns a gap if the server is a Redis replica without a working link to its master. Such a
/// replica serves reads from whatever it has, which may be nothing at all.
fn find_replica_gap(client: &mut Client) -> Result<Option<String>> {
    let replication = info(client, "replication")?;
    if info_field(&replication, "master_link_status").is_none_or(|status| status == "up") {
        return Ok(None);
    }

    let host = info_field(&replication, "master_host").unwrap_or_default();
    let port = info_field(&replication, "master_port").unwrap_or_default();
    Ok(Some(format!(
        "any data that only the master {host}:{port} has, because this replica is not in sync \
         with it: use the master, or wait until INFO shows master_link_status:up"
    )))
}
