//! At the prompt, `PEERS` says who leads. Its reply cannot, because it has no row for the node that
//! is asked.

use crate::common::{
    Node, RaftCluster, Server, Terminal, assert_has, assert_lacks_message, assert_like, kvstore,
    query, run, start_in_memory, wait_for_field, wait_until_ready,
};

#[test]
fn the_prompt_names_the_leader_whichever_node_is_asked() {
    let mut cluster = RaftCluster::start_together(2, &["--election-timeout=2000"]);
    let leader = cluster.leader();
    let follower = cluster.follower();

    assert_like(ask_at_prompt(&cluster[leader]), "… voter …\n  this node is the leader\n…");
    let expected = format!("\n  the leader is localhost:{}\n", cluster[leader].port);
    assert_has(ask_at_prompt(&cluster[follower]), &expected);

    // A program gets only the table.
    let mut client = kvstore(format!("client localhost {}", cluster[leader].port));
    let piped = run(&mut client, "PEERS\n").success();
    assert_has(&piped, "voter");
    assert_lacks_message(piped, "src/full/tools", "is the leader");

    cluster[leader].kill();
    wait_for_field(&cluster[follower], "raft_leader", "");
    assert_has(ask_at_prompt(&cluster[follower]), "\n  this node knows of no leader\n");
}

#[test]
fn the_only_node_of_a_raft_cluster_is_its_leader() {
    let node = Node::raft().start();
    wait_until_ready(&node);

    assert_has(ask_at_prompt(&node), "Response: no peers; this node is the leader\n");
    assert_eq!(query(&node, "PEERS"), "");
}

#[test]
fn eventual_mode_has_no_leader() {
    let [node, _peer] = start_in_memory(&[]);

    let shown = ask_at_prompt(&node);

    assert_has(&shown, "live");
    assert_lacks_message(shown, "src/full/tools", "leader");
}

/// Types `PEERS` at the prompt, and returns what the terminal shows.
fn ask_at_prompt(server: &Server) -> String {
    let mut terminal = Terminal::start_kvstore(&format!("client localhost {}", server.port));
    terminal.enter("PEERS");
    terminal.enter("QUIT");
    terminal.finish()
}
