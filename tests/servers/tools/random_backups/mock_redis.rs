//! A mock of a Redis server or cluster, with the commands that the tools send.
//!
//! The mock uses the freedom that Redis's documentation gives `SCAN`: a page may have any size, may
//! be empty, and may repeat keys. A cursor is any 64-bit number, and means something else to
//! another process.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher};

use kvstore::client::Response;
use kvstore::internals::base::Random;

use super::cases::{Contents, Key, ServerKind, Stored, make_partial_copy};
use super::faults::Fault;
use super::gateway::{
    EXTRA_NODE, NODE_COUNT, Servers, Session, error_reply, ok_reply, parse_number,
};
use crate::common::resp_mock::Request;

/// Slots move in ranges of this size.
const SLOTS_PER_RANGE: usize = 2_048;

/// The master of each range of slots, before any has moved.
const INITIAL_OWNERS: [usize; 8] = [0, 0, 1, 1, 1, 2, 2, 2];

/// A scan goes through a hash table of this size.
const BUCKET_COUNT: u64 = 16;

/// How many keys a process has evicted before the run.
const EARLIER_EVICTIONS: u64 = 7;

// What a process says in `INFO replication`. The master's own replication id is `a`.
const MASTER: &str = "role:master connected_slaves:2 master_replid:a master_replid2:000";
const BYPASSED: &str = "role:master connected_slaves:1 master_replid:a master_replid2:000";
const REPLICA: &str = "role:slave master_link_status:up slave_read_only:1";
const WRITABLE_REPLICA: &str = "role:slave master_link_status:up slave_read_only:0";
const CUT_OFF_REPLICA: &str = "role:slave master_link_status:down slave_read_only:0";
const DEMOTED: &str = "role:slave master_link_status:up master_replid:b master_replid2:000";
const PROMOTED_AGAIN: &str = "role:master master_replid:c master_replid2:b";
const HANDED_OVER: &str = "role:slave master_link_status:up master_replid:b master_replid2:a";

#[derive(Clone)]
struct Process {
    run_id: usize,
    contents: Contents,
    replication: &'static str,
    evicted_count: u64,
    last_written: Option<Key>,
    config_epoch: u64,
}

pub struct MockRedis {
    kind: ServerKind,
    ports: Vec<u16>,
    time_ms: i64,
    random: Random,
    /// The process of each node.
    processes: Vec<Process>,
    /// The processes as they were before the run.
    initial_processes: Vec<Process>,
    /// The process that another one has replaced.
    replaced: Option<Process>,
    /// The master of each range of slots.
    owners: [usize; 8],
    /// The owners that `CLUSTER SLOTS` reports.
    slot_map: [usize; 8],
    /// The master whose movable ranges are migrating to node 0.
    migrating_master: Option<usize>,
}

/// Returns the node that has the key with this name before any fault.
pub fn find_initial_node(kind: ServerKind, name: &[u8]) -> usize {
    if kind.is_cluster() { INITIAL_OWNERS[find_range(name)] } else { 0 }
}

impl MockRedis {
    pub fn new(kind: ServerKind, contents: &Contents, time_ms: i64, ports: &[u16]) -> MockRedis {
        let mut processes = Vec::new();
        for node in 0..NODE_COUNT {
            let replication = match kind {
                ServerKind::Replica => WRITABLE_REPLICA,
                ServerKind::RedisCluster if node == EXTRA_NODE => REPLICA,
                _ => MASTER,
            };
            processes.push(Process {
                run_id: node,
                contents: Contents::new(),
                replication,
                evicted_count: EARLIER_EVICTIONS,
                last_written: None,
                config_epoch: node as u64,
            });
        }
        for (key, stored) in contents {
            let node = find_initial_node(kind, &key.1);
            processes[node].contents.insert(key.clone(), stored.clone());
        }

        MockRedis {
            kind,
            ports: ports.to_vec(),
            time_ms,
            random: Random(contents.len() as u64),
            initial_processes: processes.clone(),
            processes,
            replaced: None,
            owners: INITIAL_OWNERS,
            slot_map: INITIAL_OWNERS,
            migrating_master: None,
        }
    }

    fn execute_key_command(&mut self, session: &Session, request: &Request) -> Response {
        if let Some(redirect) = self.find_redirect(session, request) {
            return redirect;
        }

        let process = &mut self.processes[session.node];
        let key = (session.database, request[1].clone());
        let stored = process.contents.get(&key);

        match request[0].as_slice() {
            b"GET" => stored.map_or(Response::Null, |stored| Response::Bulk(stored.value.clone())),
            b"STRLEN" => Response::Integer(stored.map_or(0, |stored| stored.value.len() as i64)),
            b"PTTL" => Response::Integer(match stored {
                None => -2,
                Some(Stored { expires_at_ms: None, .. }) => -1,
                Some(Stored { expires_at_ms: Some(expiry_ms), .. }) => expiry_ms - self.time_ms,
            }),
            b"EXISTS" => {
                let keys = request[1..].iter().map(|name| (session.database, name.clone()));
                let existing = keys.filter(|key| process.contents.contains_key(key));
                Response::Integer(existing.count() as i64)
            }
            b"DEL" => {
                let count_before = process.contents.len();
                for name in &request[1..] {
                    process.contents.remove(&(session.database, name.clone()));
                }
                Response::Integer((count_before - process.contents.len()) as i64)
            }
            _set => {
                let expires_at_ms = request.get(4).map(|digits| parse_number(digits));
                if expires_at_ms.is_some_and(|expiry_ms| expiry_ms <= self.time_ms) {
                    process.contents.remove(&key);
                } else {
                    let stored = Stored { value: request[2].clone(), expires_at_ms };
                    process.last_written = Some(key.clone());
                    process.contents.insert(key, stored);
                }
                ok_reply()
            }
        }
    }

    /// Returns the error with which a node of a cluster refuses a key that is not its own.
    fn find_redirect(&self, session: &Session, request: &Request) -> Option<Response> {
        if !self.kind.is_cluster() {
            return None;
        }
        if matches!(&request[0][..], b"EXISTS" | b"DEL") && request.len() > 2 {
            return Some(error_reply("CROSSSLOT", "Keys in request don't hash to the same slot"));
        }

        let slot = find_slot(&request[1]);
        let range = slot / SLOTS_PER_RANGE;
        let owner = self.owners[range];
        let is_migrating = self.migrating_master.is_some_and(|master| is_movable(range, master));
        let redirect = |code, node: usize| {
            Some(error_reply(code, &format!("{slot} 127.0.0.1:{}", self.ports[node])))
        };

        if session.node != owner {
            let is_imported = is_migrating && session.node == 0 && session.is_asking;
            return if is_imported { None } else { redirect("MOVED", owner) };
        }

        let key = (session.database, request[1].clone());
        let has_key = self.processes[owner].contents.contains_key(&key);
        if is_migrating && !has_key { redirect("ASK", 0) } else { None }
    }

    fn scan(&mut self, session: &Session, request: &Request) -> Response {
        // A migration goes on during the scan.
        if self.migrating_master == Some(session.node) {
            self.move_keys(session.node, session.node, 0);
        }

        // Like Redis, keep the position in the cursor's highest bits.
        let position = parse_number::<u64>(&request[1]).reverse_bits();
        let end = BUCKET_COUNT.min(position + 1 + self.random.below(BUCKET_COUNT / 2));
        let start = if self.random.one_in(4) { position.saturating_sub(1) } else { position };
        let next_cursor = (end % BUCKET_COUNT).reverse_bits();

        let prefix = request.get(5).map_or(Vec::new(), |pattern| parse_prefix_pattern(pattern));
        let process = &self.processes[session.node];
        let mut names = Vec::new();
        for (database, name) in process.contents.keys() {
            if *database == session.database
                && name.starts_with(&prefix)
                && (start..end).contains(&process.find_bucket(name))
            {
                names.push(Response::Bulk(name.clone()));
            }
        }
        Response::Array(vec![text_reply(next_cursor), Response::Array(names)])
    }

    /// Returns one section of `INFO`, with spaces in the place of its line ends.
    fn format_info(&self, node: usize, section: &[u8]) -> String {
        let process = &self.processes[node];
        let run_id = process.run_id;

        match (section, self.kind) {
            (b"server", ServerKind::Anonymous) => "redis_version:7.2.0".into(),
            (b"server", ServerKind::RedisCluster) => format!("run_id:{run_id} redis_mode:cluster"),
            (b"server", kind) if kind.is_cluster() => {
                format!("run_id:{run_id} server_mode:cluster")
            }
            (b"server", _) => format!("run_id:{run_id} redis_mode:standalone"),
            (b"persistence", _) => "aof_enabled:1".into(),
            (b"stats", _) => format!("evicted_keys:{}", process.evicted_count),
            (b"replication", _) => process.replication.into(),
            (b"memory", ServerKind::Cache) => {
                "used_memory:990000 maxmemory:1000000 maxmemory_policy:allkeys-lru".into()
            }
            (b"keyspace", _) => {
                let databases: BTreeSet<u8> = process.contents.keys().map(|key| key.0).collect();
                let mut lines = String::new();
                for database in databases {
                    lines += &format!("db{database}:keys={} ", process.count_keys(database));
                }
                lines
            }
            _ => String::new(),
        }
    }

    fn reply_to_info(&self, node: usize, request: &Request) -> Response {
        let sections: Vec<&[u8]> = match request.get(1) {
            Some(section) => vec![section],
            None => {
                vec![b"server", b"memory", b"persistence", b"stats", b"replication", b"keyspace"]
            }
        };

        let mut text = String::new();
        for section in sections {
            let fields = self.format_info(node, section).replace(' ', "\r\n");
            text += &format!("# {}\r\n{fields}\r\n", section.escape_ascii());
        }
        text_reply(text)
    }

    fn reply_to_cluster_nodes(&self, reporter: usize) -> Response {
        let mut text = String::new();
        for (node, process) in self.processes.iter().enumerate() {
            let myself = if node == reporter { "myself," } else { "" };
            let role = if process.replication.contains("role:slave") { "slave" } else { "master" };
            let epoch = process.config_epoch;
            text += &format!("id{node} internal:1@2 {myself}{role} - 0 0 {epoch} connected");

            for (range, &owner) in self.owners.iter().enumerate() {
                let first = range * SLOTS_PER_RANGE;
                if owner == node {
                    text += &format!(" {first}-{}", first + SLOTS_PER_RANGE - 1);
                }

                // Only the two nodes of a migration report it, each in its own line.
                let Some(source) = self.migrating_master else { continue };
                if node == reporter && is_movable(range, source) {
                    if node == source {
                        text += &format!(" [{first}->-id0]");
                    } else if node == 0 {
                        text += &format!(" [{first}-<-id{source}]");
                    }
                }
            }
            text.push('\n');
        }
        text_reply(text)
    }

    fn reply_to_cluster_slots(&self) -> Response {
        let mut ranges = Vec::new();
        for (range, &owner) in self.slot_map.iter().enumerate() {
            let first = (range * SLOTS_PER_RANGE) as i64;
            let last = first + SLOTS_PER_RANGE as i64 - 1;
            let port = Response::Integer(self.ports[owner].into());
            let master = vec![text_reply("127.0.0.1"), port, text_reply(format!("id{owner}"))];

            let bounds = [Response::Integer(first), Response::Integer(last)];
            ranges.push(Response::Array([&bounds[..], &[Response::Array(master)]].concat()));
        }
        Response::Array(ranges)
    }

    /// Moves the keys in the movable ranges of `master` between two nodes.
    fn move_keys(&mut self, master: usize, from: usize, to: usize) {
        for (key, stored) in std::mem::take(&mut self.processes[from].contents) {
            let node = if is_movable(find_range(&key.1), master) { to } else { from };
            self.processes[node].contents.insert(key, stored);
        }
    }

    /// Moves the movable ranges of `master` between two nodes, with their keys.
    fn move_ranges(&mut self, master: usize, from: usize, to: usize) {
        self.move_keys(master, from, to);
        self.processes[to].config_epoch += NODE_COUNT as u64;

        for (range, owner) in self.owners.iter_mut().enumerate() {
            if is_movable(range, master) {
                *owner = to;
            }
        }
    }

    fn replace_process(&mut self, node: usize, evicted_count: u64) {
        let initial = self.initial_processes[node].clone();
        let contents = make_partial_copy(&initial.contents);

        let successor = Process { run_id: NODE_COUNT + node, contents, evicted_count, ..initial };
        self.replaced = Some(std::mem::replace(&mut self.processes[node], successor));
    }

    fn replace_data(&mut self, node: usize, replication: &'static str) {
        self.processes[node].contents = make_partial_copy(&self.initial_processes[node].contents);
        self.processes[node].replication = replication;
    }
}

impl Servers for MockRedis {
    fn execute(&mut self, session: &mut Session, request: &Request) -> Response {
        let args: Vec<&[u8]> = request.iter().map(Vec::as_slice).collect();
        match args.as_slice() {
            [b"GET" | b"STRLEN" | b"PTTL", _]
            | [b"EXISTS" | b"DEL", _, ..]
            | [b"SET", _, _]
            | [b"SET", _, _, b"PXAT", _] => self.execute_key_command(session, request),
            [b"SCAN", ..] => self.scan(session, request),
            [b"INFO", ..] => self.reply_to_info(session.node, request),
            [b"CLUSTER", b"NODES"] => self.reply_to_cluster_nodes(session.node),
            [b"CLUSTER", b"SLOTS"] => self.reply_to_cluster_slots(),
            [b"SELECT", database] if self.kind.has_one_database() && *database != b"0" => {
                error_reply("ERR", "SELECT is not allowed in cluster mode")
            }
            [b"SELECT", _] | [b"ASKING"] => ok_reply(),
            [b"DBSIZE"] => {
                Response::Integer(self.processes[session.node].count_keys(session.database) as i64)
            }
            [b"TIME"] => {
                let microseconds = self.time_ms % 1_000 * 1_000;
                Response::Array(vec![text_reply(self.time_ms / 1_000), text_reply(microseconds)])
            }
            _ => error_reply("ERR", "unknown command"),
        }
    }

    fn begin_fault(&mut self, fault: Fault, victim: usize) {
        match fault {
            Fault::Crash | Fault::Restart | Fault::ProxySwitch | Fault::Detour => {
                self.replace_process(victim, 0);
            }
            Fault::EarlyTakeover => self.replace_process(victim, EARLIER_EVICTIONS + 1),
            Fault::EarlyTakeoverAndEviction => self.replace_process(victim, EARLIER_EVICTIONS - 1),
            Fault::Eviction | Fault::EvictionAndDisconnect => self.processes[victim].evict_key(),
            Fault::EvictionAfterReset => {
                self.processes[victim].evicted_count = 0;
                self.processes[victim].evict_key();
            }
            Fault::Demotion => self.replace_data(victim, DEMOTED),
            Fault::DemotionAndPromotion => self.replace_data(victim, PROMOTED_AGAIN),
            Fault::SentinelFailover => self.replace_data(victim, BYPASSED),
            Fault::PlannedFailover => self.processes[victim].replication = HANDED_OVER,
            Fault::LinkLoss | Fault::LateSync => self.replace_data(victim, CUT_OFF_REPLICA),
            Fault::Reshard | Fault::ReshardAndReturn => {
                self.move_ranges(victim, victim, 0);
                self.slot_map = self.owners;
            }
            Fault::Migration => self.migrating_master = Some(victim),
            Fault::StaleSlotMap => self.move_ranges(victim, victim, EXTRA_NODE),
            _ => {}
        }
    }

    fn end_fault(&mut self, fault: Fault, victim: usize) {
        match fault {
            Fault::Detour => self.processes[victim] = self.replaced.take().unwrap(),
            Fault::EarlyTakeoverAndEviction => self.processes[victim].evict_key(),
            Fault::LateSync => self.processes[victim] = self.initial_processes[victim].clone(),
            Fault::ReshardAndReturn => {
                self.move_ranges(victim, 0, victim);
                self.slot_map = self.owners;
            }
            _ => {}
        }
    }

    fn read_contents(&mut self) -> Contents {
        self.processes.iter().flat_map(|process| process.contents.clone()).collect()
    }
}

impl Process {
    fn find_bucket(&self, name: &[u8]) -> u64 {
        let mut hasher = DefaultHasher::new();
        (self.run_id, name).hash(&mut hasher);
        hasher.finish() % BUCKET_COUNT
    }

    fn count_keys(&self, database: u8) -> usize {
        self.contents.keys().filter(|key| key.0 == database).count()
    }

    /// Evicts a key that a tool will miss: the one that a restore has just written, or one in the
    /// database that an export reads last.
    fn evict_key(&mut self) {
        let key = self.last_written.take().or_else(|| self.contents.keys().next().cloned());
        if let Some(key) = key {
            self.contents.remove(&key);
            self.evicted_count += 1;
        }
    }
}

/// Returns whether `range` is among those that `master` gives away, which are all but its first.
fn is_movable(range: usize, master: usize) -> bool {
    range > 0 && INITIAL_OWNERS[range] == master && INITIAL_OWNERS[range - 1] == master
}

fn find_range(name: &[u8]) -> usize {
    find_slot(name) / SLOTS_PER_RANGE
}

/// Computes the CRC-16 by which Redis assigns a key to a slot. Hash tags are ignored.
fn find_slot(name: &[u8]) -> usize {
    const POLYNOMIAL: u16 = 0x1021;

    let mut crc = 0_u16;
    for &byte in name {
        crc ^= u16::from(byte) << 8;
        for _ in 0..8 {
            crc = if crc & 0x8000 == 0 { crc << 1 } else { (crc << 1) ^ POLYNOMIAL };
        }
    }
    usize::from(crc) % (SLOTS_PER_RANGE * INITIAL_OWNERS.len())
}

/// Returns the prefix in a pattern that consists of literal bytes and a final `*`.
fn parse_prefix_pattern(pattern: &[u8]) -> Vec<u8> {
    let mut prefix = Vec::new();
    let mut bytes = pattern.strip_suffix(b"*").expect("the pattern ends with *").iter();
    while let Some(byte) = bytes.next() {
        assert!(!b"*?[".contains(byte), "{} has a wildcard", pattern.escape_ascii());
        prefix.extend(if *byte == b'\\' { bytes.next() } else { Some(byte) });
    }
    prefix
}

fn text_reply(text: impl ToString) -> Response {
    Response::Bulk(text.to_string().into_bytes())
}
