//! The real servers behind the gateway: nodes of this store, or a Redis Cluster.

use std::io::{BufReader, Write};
use std::net::TcpStream;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use kvstore::client::Response;
use kvstore::internals::protocol::encode_request;

use super::cases::{Contents, PAGE_KEYS, Stored, make_partial_copy};
use super::faults::Fault;
use super::gateway::{Servers, Session, ok_reply, parse_number};
use crate::common::delayed_nodes::start_behind_proxies;
use crate::common::resp_mock::Request;
use crate::common::{
    FAULT_INJECTION, Node, replication_field, split_byte_args, wait_for_field, wait_until,
};
use crate::tools::redis_cluster::{RedisMaster, wait_until_formed};

/// A connection to a real server. Unlike the library's client, it never retries or reconnects.
pub struct Upstream {
    port: u16,
    stream: BufReader<TcpStream>,
}

impl Upstream {
    fn connect(port: u16) -> Upstream {
        let stream = TcpStream::connect(("127.0.0.1", port)).unwrap();
        Upstream { port, stream: BufReader::new(stream) }
    }

    fn pipeline(&mut self, requests: &[Request]) -> Vec<Response> {
        let mut bytes = Vec::new();
        for request in requests {
            let args: Vec<&[u8]> = request.iter().map(Vec::as_slice).collect();
            bytes.extend(encode_request(&args));
        }

        self.stream.get_mut().write_all(&bytes).unwrap();
        requests.iter().map(|_| Response::read(&mut self.stream).unwrap()).collect()
    }

    fn request(&mut self, request: Request) -> Response {
        self.pipeline(&[request]).remove(0)
    }

    fn list_names(&mut self) -> Vec<Vec<u8>> {
        let Response::Array(names) = self.request(parse_request("KEYS *")) else {
            panic!("the reply to KEYS is not an array");
        };
        names.into_iter().filter_map(Response::value).collect()
    }
}

/// Two nodes of this store, of which the second takes over from the first.
pub struct RealStore {
    ports: [u16; 2],
    current_port: u16,
    initial_contents: Contents,
}

impl RealStore {
    pub fn new(ports: [u16; 2], contents: &Contents) -> RealStore {
        fill(ports[0], contents);
        RealStore { ports, current_port: ports[0], initial_contents: contents.clone() }
    }
}

impl Servers for RealStore {
    fn execute(&mut self, session: &mut Session, request: &Request) -> Response {
        // `COUNT` is only a hint. Short pages let a fault strike in the middle of a small scan.
        if request[0] == b"SCAN" && self.initial_contents.len() < PAGE_KEYS {
            let mut shortened = request.clone();
            shortened[3] = b"100".to_vec();
            return forward(session, &shortened, self.current_port);
        }
        forward(session, request, self.current_port)
    }

    fn begin_fault(&mut self, fault: Fault, _victim: usize) {
        if fault.drops_keys() {
            self.current_port = self.ports[1];
            fill(self.current_port, &make_partial_copy(&self.initial_contents));
        }
    }

    fn end_fault(&mut self, fault: Fault, _victim: usize) {
        if fault == Fault::Detour {
            self.current_port = self.ports[0];
        }
    }

    fn read_contents(&mut self) -> Contents {
        read_contents(self.current_port)
    }
}

/// Two members of a cluster, which were cut off from each other and have half of the keys each.
/// The link heals at the tool's first request, which goes to the first member.
pub struct PartitionedStore {
    nodes: [Node; 2],
    is_healed: bool,
}

impl PartitionedStore {
    /// On this link, the second member's keys arrive later than a tool that does not wait for them.
    const ROUND_TRIP_TIME: Duration = Duration::from_millis(40);

    pub fn new(contents: &Contents) -> PartitionedStore {
        let mut nodes = [(); 2].map(|()| Node::memory().with(&[FAULT_INJECTION]));
        start_behind_proxies(&mut nodes, Self::ROUND_TRIP_TIME);
        wait_until_synced(&nodes[0]);

        // The tools also wait for a node that has just started, which would hide whether they wait
        // for the member.
        wait_for_field(&nodes[0], "awaits_former_peers", "0");

        let first_half = make_partial_copy(contents);
        let mut second_half = contents.clone();
        second_half.retain(|key, _| !first_half.contains_key(key));

        nodes[0].set_partitioned(true);
        store_all(nodes[0].port, &first_half);
        store_all(nodes[1].port, &second_half);
        PartitionedStore { nodes, is_healed: false }
    }
}

impl Servers for PartitionedStore {
    fn execute(&mut self, session: &mut Session, request: &Request) -> Response {
        if !self.is_healed {
            self.nodes[0].set_partitioned(false);
            self.is_healed = true;
        }
        forward(session, request, self.nodes[0].port)
    }

    fn begin_fault(&mut self, _fault: Fault, _victim: usize) {}

    fn end_fault(&mut self, _fault: Fault, _victim: usize) {}

    fn read_contents(&mut self) -> Contents {
        wait_until_synced(&self.nodes[0]);
        read_contents(self.nodes[0].port)
    }
}

/// Waits until `node` has all keys of its only member.
fn wait_until_synced(node: &Node) {
    wait_until("the member has synced", || {
        replication_field(node, "silent_members").is_empty()
            && replication_field(node, "awaits_returning_member") == "0"
    });
}

/// Masters that announce the gateway's ports as their own.
pub struct RealCluster {
    masters: Arc<Mutex<[RedisMaster; 3]>>,
}

impl RealCluster {
    pub fn new(masters: &Arc<Mutex<[RedisMaster; 3]>>, contents: &Contents) -> RealCluster {
        for master in masters.lock().unwrap().iter() {
            fill(master.port(), contents);
        }
        RealCluster { masters: Arc::clone(masters) }
    }
}

impl Servers for RealCluster {
    fn execute(&mut self, session: &mut Session, request: &Request) -> Response {
        let port = self.masters.lock().unwrap()[session.node].port();
        forward(session, request, port)
    }

    fn begin_fault(&mut self, fault: Fault, victim: usize) {
        const MOVED_KEYS_MAX: usize = 10;

        let mut masters = self.masters.lock().unwrap();
        if fault == Fault::Restart {
            masters[victim].restart();
            wait_until_formed(&*masters);
        }

        if fault == Fault::Reshard {
            let mut source = Upstream::connect(masters[victim].port());
            let mut slots = Vec::new();
            for name in source.list_names().into_iter().take(MOVED_KEYS_MAX) {
                let request = [parse_request("CLUSTER KEYSLOT"), vec![name]].concat();
                slots.push(source.request(request).to_string());
            }

            slots.sort();
            slots.dedup();
            for slot in slots {
                move_slot_to_first_master(&*masters, victim, &slot);
            }
        }
    }

    fn end_fault(&mut self, _fault: Fault, _victim: usize) {}

    fn read_contents(&mut self) -> Contents {
        let masters = self.masters.lock().unwrap();
        masters.iter().flat_map(|master| read_contents(master.port())).collect()
    }
}

fn move_slot_to_first_master(masters: &[RedisMaster], owner: usize, slot: &str) {
    let source = &masters[owner];
    let target = &masters[0];
    let target_id = target.query("CLUSTER MYID");
    target.request(&format!("CLUSTER SETSLOT {slot} IMPORTING {}", source.query("CLUSTER MYID")));
    source.request(&format!("CLUSTER SETSLOT {slot} MIGRATING {target_id}"));

    let Response::Array(names) = source.request(&format!("CLUSTER GETKEYSINSLOT {slot} 100"))
    else {
        panic!("the reply to GETKEYSINSLOT is not an array");
    };
    let names: Vec<Vec<u8>> = names.into_iter().filter_map(Response::value).collect();
    let mut original = read_contents(source.port());
    original.retain(|(_database, name), _| names.contains(name));

    let mut migrate =
        parse_request(&format!("MIGRATE 127.0.0.1 {} '' 0 60000 KEYS", target.port()));
    migrate.extend(names);
    assert_eq!(Upstream::connect(source.port()).request(migrate), ok_reply());

    for master in masters {
        master.request(&format!("CLUSTER SETSLOT {slot} NODE {target_id}"));
    }

    // `MIGRATE` sends a time to live, so each expiry time has moved by the time in transit.
    let mut upstream = Upstream::connect(target.port());
    for ((_database, name), stored) in &original {
        assert_eq!(upstream.request(make_set_request(name, stored)), ok_reply());
    }
}

/// Sends `request` to the server on `port`. Like a proxy, this carries the session's database over
/// from an earlier server.
fn forward(session: &mut Session, request: &Request, port: u16) -> Response {
    if session.upstream.as_ref().is_none_or(|upstream| upstream.port != port) {
        let mut upstream = Upstream::connect(port);
        upstream.request(parse_request(&format!("SELECT {}", session.database)));
        session.upstream = Some(upstream);
    }
    session.upstream.as_mut().unwrap().request(request.clone())
}

/// Replaces the data of a server.
fn fill(port: u16, contents: &Contents) {
    assert_eq!(Upstream::connect(port).request(parse_request("FLUSHALL")), ok_reply());
    store_all(port, contents);
}

/// Adds keys to a server. A master of a cluster keeps only the keys in its own slots.
fn store_all(port: u16, contents: &Contents) {
    let mut requests = Vec::new();
    let mut selected = 0;
    for ((database, name), stored) in contents {
        if *database != selected {
            selected = *database;
            requests.push(parse_request(&format!("SELECT {database}")));
        }
        requests.push(make_set_request(name, stored));
    }

    for reply in Upstream::connect(port).pipeline(&requests) {
        let is_redirect = matches!(&reply, Response::Error(code, _) if code == "MOVED");
        assert!(reply == ok_reply() || is_redirect, "{reply:?}");
    }
}

fn read_contents(port: u16) -> Contents {
    let mut upstream = Upstream::connect(port);
    let keyspace = upstream.request(parse_request("INFO keyspace")).value().unwrap();

    let mut contents = Contents::new();
    for line in String::from_utf8(keyspace).unwrap().lines() {
        let Some((digits, _)) = line.strip_prefix("db").and_then(|rest| rest.split_once(':'))
        else {
            continue;
        };
        upstream.request(parse_request(&format!("SELECT {digits}")));

        let names = upstream.list_names();
        let mut requests = Vec::new();
        for name in &names {
            requests.push(vec![b"GET".to_vec(), name.clone()]);
            requests.push(vec![b"PEXPIRETIME".to_vec(), name.clone()]);
        }

        let replies = upstream.pipeline(&requests);
        for (name, replies) in names.into_iter().zip(replies.chunks(2)) {
            let [Response::Bulk(value), Response::Integer(expiry_ms)] = replies else {
                panic!("unexpected replies for a listed key: {replies:?}");
            };
            let expires_at_ms = (*expiry_ms >= 0).then_some(*expiry_ms);
            let key = (parse_number(digits.as_bytes()), name);
            contents.insert(key, Stored { value: value.clone(), expires_at_ms });
        }
    }
    contents
}

pub fn make_set_request(name: &[u8], stored: &Stored) -> Request {
    let mut request = vec![b"SET".to_vec(), name.to_vec(), stored.value.clone()];
    if let Some(expiry_ms) = stored.expires_at_ms {
        request.extend([b"PXAT".to_vec(), expiry_ms.to_string().into_bytes()]);
    }
    request
}

fn parse_request(line: &str) -> Request {
    split_byte_args(line).into_iter().map(<[u8]>::to_vec).collect()
}
