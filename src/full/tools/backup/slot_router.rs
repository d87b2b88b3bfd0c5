//! Sends requests to the masters of a Redis or Valkey Cluster, by following its redirects.
//!
//! A node that gets a key of another master executes nothing, and replies with one of two errors:
//!
//! - `MOVED slot address`: that master owns the slot. The router remembers it for later keys.
//! - `ASK slot address`: the slot is migrating, and this one key belongs to its future owner. That
//!   master accepts the request only directly after `ASKING`. The router remembers nothing, because
//!   other keys of the slot may not have moved yet.
//!
//! Any other server never redirects, so all requests simply go to it.

use std::collections::{BTreeMap, HashMap};

use crate::base::error::Result;
use crate::base::key_slot::slot;
use crate::client::{Client, Response};
use crate::tools::common::redis_cluster::node_address;
use crate::tools::common::restarts::confirm_writes;
use crate::tools::common::server_info::{default_info, select};

/// How often a request is sent. `MOVED` followed by `ASK` takes three attempts, and two nodes may
/// briefly point at each other when a migration ends.
const ATTEMPTS_MAX: usize = 16;

/// Where a request goes next.
struct SlotRoute {
    /// The position of the request in its batch.
    index: usize,
    /// `None` stands for the server that the user has named.
    address: Option<String>,
    needs_asking: bool,
}

/// The owners of slots, as far as redirects have revealed them, and the connections to them.
#[derive(Default)]
pub(super) struct SlotRouter {
    owners: HashMap<u16, String>,
    /// The connection to each master, or why it failed. A failed master is not dialed again, or
    /// every batch would wait for the same timeout.
    masters: HashMap<String, Result<Client, String>>,
}

impl SlotRouter {
    /// Sends idempotent requests whose first argument is a key, and returns their replies in order.
    ///
    /// This fails only if `seed`, the server that the user has named, does. A request for another
    /// master that is down gets an error reply, so that the other keys can still be written.
    pub(super) fn send(
        &mut self,
        seed: &mut Client,
        requests: &[Vec<&[u8]>],
    ) -> Result<Vec<Response>> {
        let mut routes = Vec::new();
        for (index, request) in requests.iter().enumerate() {
            let address = self.owners.get(&slot(request[1])).cloned();
            routes.push(SlotRoute { index, address, needs_asking: false });
        }

        // A request that is redirected on every attempt keeps this reply.
        let too_many = "the nodes of the cluster keep redirecting to each other; try again";
        let mut replies = vec![error_reply(too_many); requests.len()];

        for _ in 0..ATTEMPTS_MAX {
            let mut by_server: BTreeMap<Option<String>, Vec<SlotRoute>> = BTreeMap::new();
            for route in routes.drain(..) {
                by_server.entry(route.address.clone()).or_default().push(route);
            }

            for (address, group) in by_server {
                let group_replies = self.send_group(seed, address.as_deref(), &group, requests)?;
                let sender = address.as_deref().unwrap_or(seed.address());

                for (route, reply) in group.iter().zip(group_replies) {
                    match self.follow_redirect(route.index, &reply, sender) {
                        Some(next_route) => routes.push(next_route),
                        None => replies[route.index] = reply,
                    }
                }
            }

            // Two writes to the same key must stay in their order.
            routes.sort_by_key(|route| route.index);
        }
        Ok(replies)
    }

    /// Fails if one of the masters may have lost the keys that it has accepted. Otherwise returns
    /// how many keys the masters have evicted since the router connected to them.
    pub(super) fn confirm_writes(&mut self) -> Result<u64> {
        let mut evicted = 0;
        for master in self.masters.values_mut().flatten() {
            evicted += confirm_writes(master)?;
        }
        Ok(evicted)
    }

    /// Sends the requests of `group` to one server as a pipeline, and returns a reply for each.
    fn send_group(
        &mut self,
        seed: &mut Client,
        address: Option<&str>,
        group: &[SlotRoute],
        requests: &[Vec<&[u8]>],
    ) -> Result<Vec<Response>> {
        let mut pipeline: Vec<Vec<&[u8]>> = Vec::new();
        for route in group {
            if route.needs_asking {
                pipeline.push(vec![b"ASKING"]);
            }
            pipeline.push(requests[route.index].clone());
        }

        let all_replies = match address {
            None => seed.pipeline(&pipeline)?,
            Some(address) => self.send_to_master(seed, address, &pipeline),
        };

        let mut replies = Vec::new();
        for (request, reply) in pipeline.iter().zip(all_replies) {
            if request[0] != b"ASKING" {
                replies.push(reply);
            }
        }
        Ok(replies)
    }

    fn send_to_master(
        &mut self,
        seed: &Client,
        address: &str,
        pipeline: &[Vec<&[u8]>],
    ) -> Vec<Response> {
        let describe = |error| format!("the master {address} is unavailable: {error}");

        let master = self
            .masters
            .entry(address.to_string())
            .or_insert_with(|| connect_to_master(seed, address).map_err(describe));

        let result = match master {
            Ok(client) => {
                send_in_database(client, seed.session().database(), pipeline).map_err(describe)
            }
            Err(reason) => Err(reason.clone()),
        };
        result.unwrap_or_else(|reason| {
            let replies = vec![error_reply(&reason); pipeline.len()];
            *master = Err(reason);
            replies
        })
    }

    /// Returns where the request at `index` goes next, or `None` if `reply` is not a redirect.
    fn follow_redirect(
        &mut self,
        index: usize,
        reply: &Response,
        sender: &str,
    ) -> Option<SlotRoute> {
        let Response::Error(code, message) = reply else { return None };
        if code != "MOVED" && code != "ASK" {
            return None;
        }

        let (slot, announced) = message.split_once(' ')?;
        let address = node_address(announced, sender)?;
        if code == "MOVED" {
            self.owners.insert(slot.parse().ok()?, address.clone());
        }
        Some(SlotRoute { index, address: Some(address), needs_asking: code == "ASK" })
    }
}

fn connect_to_master(seed: &Client, address: &str) -> Result<Client> {
    let mut client = seed.connect_sibling(address)?;
    let server_info = default_info(&mut client)?;
    client.record_connections(&server_info);
    Ok(client)
}

fn send_in_database(
    client: &mut Client,
    database: u32,
    pipeline: &[Vec<&[u8]>],
) -> Result<Vec<Response>> {
    // A Valkey Cluster can have several databases.
    if client.session().database() != database {
        select(client, database)?;
    }
    client.pipeline(pipeline)
}

fn error_reply(message: &str) -> Response {
    Response::Error("ERR".into(), message.into())
}
