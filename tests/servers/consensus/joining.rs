//! Membership with `--raft`: founding a cluster, joining it, changing addresses, removal, and nodes
//! of other clusters.

use crate::common::*;

/// What a founder says that another member expects to have data.
const MISSED: &str = "expected a different node id at this address";

fn forget(cluster: &RaftCluster, address_or_id: &str) -> String {
    cluster.query(&format!("PEER FORGET {address_or_id}"))
}

#[test]
fn a_removed_member_cannot_rejoin_with_its_old_id() {
    let mut cluster = RaftCluster::start(4, &[FAST_ELECTIONS]);
    // A dead node.
    let dead = cluster.follower();
    let id = replication_field(&cluster[dead], "node_id");
    cluster[dead].kill();
    assert_eq!(forget(&cluster, &cluster[dead].address()), "OK");
    cluster.wait_for_voters(3);
    cluster[dead].restart();
    wait_for_peers(&cluster[dead], "removed from the cluster by PEER FORGET");
    let refusal = query(&cluster[dead], "GET name");
    assert_has(refusal, "CLUSTERDOWN this id was removed from the cluster");
    // Emptied, it is a new node.
    cluster[dead].restart_empty();
    cluster.wait_for_voters(4);
    assert_ne!(replication_field(&cluster[dead], "node_id"), id);
    // The leader itself.
    cluster.put("name", "Dylan");
    let leader = cluster.leader();
    assert_eq!(forget(&cluster, &cluster[leader].address()), "OK");
    cluster[leader].kill();
    cluster.wait_for_voters(3);
    assert_eq!(cluster.query("GET name"), "Dylan");
    assert_has(forget(&cluster, "localhost:1"), "no member is 'localhost:1'");
}

#[test]
fn a_running_follower_and_a_running_leader_are_removed_but_not_the_last_voter() {
    // With the usual election timeout: the others must have answered within it, and a removed
    // leader introduces itself again more often than that.
    let cluster = RaftCluster::start(4, &["--request-timeout=15"]);
    let leader = cluster.leader();
    let [old, first, second, last] = [0, 1, 2, 3].map(|step| &cluster[(leader + step) % 4]);
    assert_ok(first, &format!("PEER FORGET {}", first.address()));
    cluster.wait_for_voters(3);
    assert_ok(second, &format!("PEER FORGET {}", old.address()));
    assert_ok(second, "SET k v");
    wait_for_reply(last, &format!("PEER FORGET {}", second.address()), "OK");
    let forget_itself = || query(last, &format!("PEER FORGET {}", last.address()));
    wait_for_text("the last voter cannot be removed", forget_itself);
}

#[test]
fn two_members_at_one_address_are_distinguished_by_their_ids() {
    let mut cluster = RaftCluster::start(3, &[FAST_ELECTIONS]);
    let wiped = cluster.follower();
    let (address, old) = (cluster[wiped].address(), replication_field(&cluster[wiped], "node_id"));
    cluster[wiped].restart_empty();
    let new = replication_field(&cluster[wiped], "node_id");
    wait_for_peers(&cluster[0], &new);
    wait_for_peers(&cluster[0], &format!("PEER FORGET {old} if it is gone"));

    // A node looks the address up in its own log, which can lag behind the leader's.
    for node in &cluster.nodes {
        wait_until("the node's log has both members", || {
            replication_number(node, "raft_voters") + replication_number(node, "raft_learners") == 4
        });
    }

    let refusal = forget(&cluster, &address);
    for part in [&format!("several members are at '{address}'"), &old, &new] {
        assert_has(&refusal, part);
    }
    assert_eq!(forget(&cluster, &old), "OK");
    cluster.wait_for_voters(3);
}

#[test]
fn nodes_of_other_clusters_are_refused_without_disruption() {
    let cluster = RaftCluster::start(1, &[FAST_ELECTIONS]);
    cluster.put("name", "Dylan");
    let port = cluster[0].port;
    let eventual = Node::memory().peer(port).start();
    wait_for_peers(&eventual, "only one of the two nodes runs with --raft");
    let named = Node::raft().with(&["--cluster=b"]).peer(port).start();
    wait_for_peers(&named, "belongs to cluster 'b', but the node at");
    wait_until_not_ready(&named, "start both with the same --cluster");
    // A cluster of its own is not ready beside the one that it names.
    let founder = RaftCluster::start(1, &[FAST_ELECTIONS]).nodes.remove(0).peer(port).start();
    assert_has(wait_until_not_ready(&founder, "belong to different clusters"), "kvstore export");
    // A member of a larger one has a wrong seed.
    let mut member = RaftCluster::start(2, &[FAST_ELECTIONS]).nodes.remove(1);
    member.seeds = vec![cluster[0].address()];
    member.restart();
    wait_for_peers(&member, "belong to different clusters");
    assert_eq!(replication_number(&cluster[0], "raft_learners"), 0);
    assert_eq!(cluster.query("GET name"), "Dylan");
}

#[test]
fn a_founder_whose_directory_was_emptied_serves_nothing() {
    let mut cluster = RaftCluster::start(3, &[FAST_ELECTIONS]);
    cluster.put("name", "Dylan");
    let wait_for_refusal =
        |node: &Node| assert_has(wait_for_text(MISSED, || query(node, "GET name")), "CLUSTERDOWN ");
    cluster[0].restart_empty();
    wait_for_refusal(&cluster[0]);
    assert_eq!(cluster.query("GET name"), "Dylan", "the others serve");
    // Nobody joins it, and it does not forget this when it starts again.
    wait_for_peers(&Node::raft().peer(cluster[0].port).start(), "has stopped serving");
    cluster[0].restart();
    wait_for_refusal(&cluster[0]);
    // All machines lost power, and this one started first. A client may have written to it.
    for has_written in [false, true] {
        cluster.nodes.iter_mut().for_each(Node::kill);
        cluster[0].restart_empty();
        wait_for_field(&cluster[0], "raft_role", "leader");
        if has_written {
            cluster.put("name", "new");
        }
        cluster.nodes[1..].iter_mut().for_each(Node::restart);
        if !has_written {
            wait_for_refusal(&cluster[0]);
        }
        // Also after its next start, when its directory is no longer new.
        for _ in 0..2 {
            wait_until_not_ready(&cluster[0], MISSED);
            cluster[0].restart();
        }
    }
}

#[test]
fn a_new_node_joins_the_others_when_the_first_one_that_answered_is_gone() {
    let mut cluster = RaftCluster::start(1, &[FAST_ELECTIONS]);
    cluster.put("name", "Dylan");
    cluster[0].kill();
    // It does not lead for long enough to let anybody in.
    let founder = Node::raft().with(&["--election-timeout=10000"]).start();
    let new = Node::raft().peer(founder.port).peer(cluster[0].port).start();
    wait_for_peers(&new, "state=live");
    drop(founder);
    cluster[0].restart();
    wait_for_reply(&new, "GET name", "Dylan");
}

/// Each node is the other's seed, so neither founds a cluster. The message advises starting one
/// without `--peer`.
#[test]
fn a_new_node_joins_the_founder_that_replaces_its_seed() {
    let [first, second] = [(); 2].map(|()| Node::raft().with(&[FAST_ELECTIONS]));
    let mut first = first.peer(second.port).start();
    let second = second.peer(first.port).start();
    // After several calls, in each of which the row's counts of bytes grow.
    let mut before = String::new();
    for _ in 0..4 {
        let advice = || wait_for_peers(&second, "start one node without --peer");
        before = poll("it has called again", || Some(advice()).filter(|row| *row != before));
    }
    first.seeds.clear();
    first.restart_empty();
    wait_for_reply(&second, "SET k v", "OK");
}

#[test]
fn members_that_restart_at_other_addresses_find_each_other() {
    let mut cluster = RaftCluster::start(3, &[FAST_ELECTIONS]);
    let wait_until_found = |cluster: &RaftCluster| {
        cluster.leader();
        cluster.running().for_each(|node| assert_ok(node, "PUT k v"));
        for node in cluster.running() {
            for other in cluster.running().filter(|other| other.port != node.port) {
                wait_for_peers(node, &other.address());
            }
        }
        cluster.wait_until_converged();
    };
    // One moves while the others run.
    let moved = cluster.follower();
    cluster[moved].port = free_port();
    cluster[moved].restart();
    wait_for_peers(&cluster[cluster.leader()], &cluster[moved].address());
    wait_until_found(&cluster);
    // All restart without seeds, and only one keeps its address.
    for stays in 0..2 {
        cluster.nodes.iter_mut().for_each(Node::kill);
        for (index, node) in cluster.nodes.iter_mut().enumerate() {
            node.port = if index == stays { node.port } else { free_port() };
            node.seeds.clear();
            node.restart();
        }
        wait_until_found(&cluster);
    }
    // Two swap their addresses, and the third stays away.
    cluster.nodes.iter_mut().for_each(Node::kill);
    (cluster[0].port, cluster[1].port) = (cluster[1].port, cluster[0].port);
    cluster.nodes[..2].iter_mut().for_each(Node::restart);
    cluster.leader();
    assert_ok(&cluster[0], "PUT k v");
}

#[test]
fn a_removed_leader_owns_no_hash_slots() {
    let mut cluster = RaftCluster::start(3, &["--redis-cluster"]);
    let leader = cluster.leader();
    assert_ok(&cluster[leader], &format!("PEER FORGET {}", cluster[leader].address()));
    // Alone, the last node elects nobody: it knows no later leader than the removed one.
    cluster[(leader + 1) % 3].kill();
    let shards =
        client(&cluster[(leader + 2) % 3]).request(&split_byte_args("CLUSTER SHARDS")).unwrap();
    assert!(matches!(&shards, Response::Array(shards) if shards.len() == 1), "{shards:?}");
}

/// A port forwarding that a test can shut down, as a changed firewall rule would.
struct PortForwarding {
    port: u16,
    /// The open connections, or `None` once the forwarding has been shut down.
    connections: Arc<Mutex<Option<Vec<TcpStream>>>>,
}

impl PortForwarding {
    fn to(target_port: u16) -> PortForwarding {
        let connections = Arc::new(Mutex::new(Some(Vec::new())));
        let shared = Arc::clone(&connections);

        let port = listen(move |mut client| {
            let Ok(mut server) = TcpStream::connect(("127.0.0.1", target_port)) else { return };
            match &mut *shared.lock().unwrap() {
                Some(connections) => connections.push(client.try_clone().unwrap()),
                None => return,
            }

            let mut from_server = server.try_clone().unwrap();
            let mut to_client = client.try_clone().unwrap();
            thread::spawn(move || std::io::copy(&mut from_server, &mut to_client));
            let _ = std::io::copy(&mut client, &mut server);
            let _ = server.shutdown(Shutdown::Both);
        });
        PortForwarding { port, connections }
    }

    fn shut_down(&self) {
        for connection in self.connections.lock().unwrap().take().unwrap_or_default() {
            let _ = connection.shutdown(Shutdown::Both);
        }
    }
}

#[test]
fn a_follower_that_cannot_connect_to_its_leader_is_not_ready() {
    let leader = Node::raft().with(&[FAST_ELECTIONS]);
    let forwarding = PortForwarding::to(leader.port);
    let leader = leader.with(&[&format!("--advertise=localhost:{}", forwarding.port)]).start();

    // With its long election timeout, the follower never tries to become the leader itself.
    let follower = Node::raft().with(&["--election-timeout=10000"]).peer(forwarding.port).start();
    wait_until_ready(&follower);

    forwarding.shut_down();

    wait_until_not_ready(&follower, "this node cannot connect to the leader");
    wait_for_reply(&leader, "SET name Dylan", "OK");
}

#[test]
fn a_member_that_returns_is_not_waited_for_at_an_address_that_hangs() {
    let mut cluster = RaftCluster::start(2, &[FAST_ELECTIONS]);
    cluster.nodes.iter_mut().for_each(Node::kill);

    let was_dialed = Arc::new(AtomicBool::new(false));
    let hanging_port = listen({
        let was_dialed = Arc::clone(&was_dialed);
        move |stream| {
            was_dialed.store(true, Ordering::SeqCst);
            never_reply(stream);
        }
    });

    // The first node searches for the second at its seed, and would wait there for an hour.
    let mut configuration = Configuration { port: cluster[0].port, ..Configuration::default() };
    configuration.raft.is_on = true;
    configuration.replication.seeds = vec![format!("localhost:{hanging_port}")];
    configuration.limits.link_reply_timeout = Duration::from_secs(3_600);
    let node = open_node(&cluster[0].directory(), configuration);
    let first = NodeServer::start(node).expect("start the first node");
    wait_until("the seed is dialed", || was_dialed.load(Ordering::SeqCst));

    cluster[1].restart();

    let mut connection = RawConnection::connect(first.address.port());
    wait_until("a write succeeds", || connection.query("SET name Dylan") == "+OK");

    // The first node runs until this process exits, and must not keep dialing the second's port.
    let forget = format!("PEER FORGET {}", cluster[1].address());
    wait_until("the second node is removed", || connection.query(&forget) == "+OK");
    first.node.stop.request();
    first.stop().expect("stop the first node");
}
