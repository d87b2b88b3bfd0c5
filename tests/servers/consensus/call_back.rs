//! A leader whose port is blocked calls its followers back, so they serve without an election.
//!
//! Each node advertises a [`Firewall`] in front of its port. The test's own connections bypass it.

use std::net::{Shutdown, TcpStream};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::common::delayed_nodes::Proxy;
use crate::common::relay::{Flow, relay};
use crate::common::{
    Node, RawConnection, listen, wait_until, wait_until_not_ready, wait_until_ready,
};

const PASSWORD: &str = "a-long-test-password";

/// The field of `INFO` that shows a blocked port.
const UNDIALABLE: &str = "replication raft_undialable_peers";

#[test]
fn followers_serve_and_report_the_blocked_port_until_it_is_open_again() {
    let cluster = Cluster::start(Some(PASSWORD), Duration::ZERO);
    let term = cluster.term();

    cluster.leader.firewall.set(Rule::RejectNew);
    cluster.leader.firewall.close_connections();

    for follower in &cluster.followers {
        wait_until("the port is reported", || follower.connect().info_number(UNDIALABLE) == 1);
        follower.wait_until_serving();
    }
    assert_eq!(cluster.term(), term);

    cluster.leader.firewall.set(Rule::Accept);

    for follower in &cluster.followers {
        wait_until("the report ends", || follower.connect().info_number(UNDIALABLE) == 0);
        follower.wait_until_serving();
    }
}

/// The firewall spares established connections, so only a follower that restarts is affected.
#[test]
fn a_single_follower_that_cannot_dial_its_leader_is_called_back() {
    let mut cluster = Cluster::start(None, Duration::ZERO);
    cluster.leader.firewall.set(Rule::RejectNew);

    cluster.followers[0].node.restart();

    let [restarted, other] = &cluster.followers;
    restarted.wait_until_serving();
    assert_eq!(restarted.connect().info_number(UNDIALABLE), 1);
    assert_eq!(other.connect().info_number(UNDIALABLE), 0);
}

/// A call that reaches some node does not show that the leader's port is open again.
#[test]
fn a_follower_keeps_reporting_a_leader_whose_address_leads_to_another_node() {
    let mut cluster = Cluster::start(None, Duration::ZERO);
    cluster.leader.firewall.set(Rule::RejectNew);
    cluster.followers[0].node.restart();
    let [restarted, other] = &cluster.followers;
    restarted.wait_until_serving();

    cluster.leader.firewall.set(Rule::MisrouteNew { port: other.node.port });

    wait_until("the follower calls twice", || cluster.leader.firewall.count_misrouted() >= 2);
    assert_eq!(restarted.connect().info_number(UNDIALABLE), 1);
}

/// Only the leader's established links are left. Any other leader would reach no follower at all.
#[test]
fn if_all_ports_are_blocked_the_leader_keeps_serving_and_the_followers_are_not_ready() {
    let cluster = Cluster::start(None, Duration::ZERO);
    let term = cluster.term();

    for member in cluster.followers.iter().chain([&cluster.leader]) {
        member.firewall.set(Rule::RejectNew);
    }
    cluster.leader.firewall.close_connections();

    for follower in &cluster.followers {
        wait_until_not_ready(&follower.node, "check the leader's firewall and --advertise");
        wait_until("the leader tries to call", || follower.firewall.has_rejected());
    }
    cluster.leader.connect().check("SET name Dylan -> +OK");

    for follower in &cluster.followers {
        follower.firewall.set(Rule::Accept);
        follower.wait_until_serving();
    }
    assert_eq!(cluster.term(), term);
}

/// A handshake then takes longer than the time between two calls.
#[test]
#[ignore = "takes 30 s, because the links have to time out"]
fn a_silent_block_on_slow_links_fails_no_write_at_the_leader() {
    let cluster = Cluster::start(Some(PASSWORD), Duration::from_millis(300));
    let term = cluster.term();
    let mut writer = cluster.leader.connect();
    let mut count = 0;

    cluster.leader.firewall.set(Rule::DropAll);

    for follower in &cluster.followers {
        wait_until("the follower is called back", || {
            count += 1;
            writer.check(&format!("INCR count -> :{count}"));
            follower.connect().info_number(UNDIALABLE) == 1
        });
    }
    for follower in &cluster.followers {
        follower.wait_until_serving();
    }
    cluster.followers[0].connect().check(&format!("INCR count -> :{}", count + 1));
    assert_eq!(cluster.term(), term);
}

struct Cluster {
    leader: Member,
    followers: [Member; 2],
}

impl Cluster {
    fn start(password: Option<&'static str>, round_trip_time: Duration) -> Cluster {
        let mut members = [(); 3].map(|()| Member::configure(password, round_trip_time));
        let seeds = members.each_ref().map(|member| member.firewall.address.clone());
        for member in &mut members {
            member.node.seeds = seeds.to_vec();
            member.node.restart();
        }
        for member in &members {
            wait_until_ready(&member.node);
        }

        members.sort_by_cached_key(|member| member.connect().info("replication role") != "master");
        let [leader, followers @ ..] = members;
        Cluster { leader, followers }
    }

    fn term(&self) -> u64 {
        self.leader.connect().info_number("replication raft_term")
    }
}

struct Member {
    node: Node,
    firewall: Firewall,
    password: Option<&'static str>,
}

impl Member {
    fn configure(password: Option<&'static str>, round_trip_time: Duration) -> Member {
        // With these timeouts, a busy machine causes no election and fails no write.
        let options = ["--bootstrap-expect=3", "--election-timeout=20000", "--request-timeout=20"];
        let mut node = Node::raft().with(&options);
        if let Some(password) = password {
            node = node.env("KVSTORE_PASSWORD", password);
        }

        let firewall = Firewall::in_front_of(Proxy::start(&node, round_trip_time).address);
        node.options.push(format!("--advertise={}", firewall.address));
        Member { node, firewall, password }
    }

    fn connect(&self) -> RawConnection {
        let mut connection = self.node.connect();
        if let Some(password) = self.password {
            connection.check(&format!("AUTH {password} -> +OK"));
        }
        connection
    }

    #[track_caller]
    fn wait_until_serving(&self) {
        wait_until("a write succeeds", || self.connect().query("SET name Dylan") == "+OK");
        wait_until_ready(&self.node);
    }
}

#[derive(Clone, Copy, Default, PartialEq)]
enum Rule {
    #[default]
    Accept,
    /// New connections are closed at once, and established ones keep working.
    RejectNew,
    /// New connections lead to another port.
    MisrouteNew { port: u16 },
    /// No byte passes on any connection, and none is closed.
    DropAll,
}

/// A port that leads to another address, as far as its [`Rule`] allows.
struct Firewall {
    address: String,
    state: Arc<Mutex<FirewallState>>,
}

#[derive(Default)]
struct FirewallState {
    rule: Rule,
    connections: Vec<TcpStream>,
    has_rejected: bool,
    misrouted_count: usize,
}

impl Firewall {
    fn in_front_of(target: String) -> Firewall {
        let state = Arc::new(Mutex::new(FirewallState::default()));
        let shared = Arc::clone(&state);

        let port = listen(move |client| {
            let mut state = shared.lock().unwrap();
            let target: String = match state.rule {
                Rule::Accept | Rule::DropAll => target.clone(),
                Rule::RejectNew => {
                    state.has_rejected = true;
                    return;
                }
                Rule::MisrouteNew { port } => {
                    state.misrouted_count += 1;
                    format!("127.0.0.1:{port}")
                }
            };
            state.connections.push(client.try_clone().unwrap());
            drop(state);

            let Ok(server) = TcpStream::connect(&target) else { return };
            relay(&client, &server, |flow| forward_unless_dropping(flow, &shared));
        });
        Firewall { address: format!("127.0.0.1:{port}"), state }
    }

    fn set(&self, rule: Rule) {
        self.state.lock().unwrap().rule = rule;
    }

    fn close_connections(&self) {
        for connection in self.state.lock().unwrap().connections.drain(..) {
            let _ = connection.shutdown(Shutdown::Both);
        }
    }

    fn has_rejected(&self) -> bool {
        self.state.lock().unwrap().has_rejected
    }

    fn count_misrouted(&self) -> usize {
        self.state.lock().unwrap().misrouted_count
    }
}

/// Passes on the bytes of `flow` and its end, unless the firewall drops all.
fn forward_unless_dropping(flow: Flow, state: &Mutex<FirewallState>) {
    let is_dropping = || state.lock().unwrap().rule == Rule::DropAll;

    flow.read_chunks(|chunk| if is_dropping() { Ok(()) } else { flow.write(chunk) });
    if !is_dropping() {
        flow.close();
    }
}
