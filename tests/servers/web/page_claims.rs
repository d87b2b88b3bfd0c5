//! The words and pictures around the page's table, tested in a real browser. They claim only what
//! the page has read, and fit the nodes that are there.

use serde_json::json;

use crate::common::browser::Browser;
use crate::common::{
    FAULT_INJECTION, Node, RaftCluster, Server, assert_has, free_port, poll, start_in_memory,
    start_linked, wait_for_text,
};

/// An expression for the values on the inspector's cards, in alphabetical order.
const CARDS: &str =
    "[...document.querySelectorAll('#records pre')].map(value => value.textContent).sort().join()";

/// The page does not see the messages between nodes, so it cannot know which links a write took.
#[test]
#[ignore = "drives a browser"]
fn no_write_is_drawn_on_the_links() {
    let Some(browser) = Browser::start() else { return };
    let nodes = start_in_memory::<3>(&[]);
    open_cluster(&browser, &nodes[0], 3);
    browser.run(
        "const animate = Element.prototype.animate;
         window.movesInDiagram = false;
         Element.prototype.animate = function (...options) {
           window.movesInDiagram ||= byId('cluster').contains(this);
           return animate.apply(this, options);
         };",
    );

    for value in ["green", "blue"] {
        nodes[0].connect().set("colour", value);
        browser.wait_for_text("#keys", &format!("colour{}✓ same", value.repeat(3)));
    }

    assert_eq!(browser.eval("movesInDiagram"), false);
}

/// The table cannot compare a long key, so the cards must. They do not repeat the table's verdict,
/// and do not connect a value with a conflict in which it had no part.
#[test]
#[ignore = "drives a browser"]
fn the_inspector_shows_only_the_versions_that_the_nodes_have_now() {
    let Some(browser) = Browser::start() else { return };
    let [here, there] = start_in_memory::<2>(&[FAULT_INJECTION]);
    let keys = ["colour".to_string(), "long".repeat(200)];
    there.set_partitioned(true);
    for key in &keys {
        here.connect().set(key, "green");
        there.connect().set(key, "blue");
    }
    open_cluster(&browser, &here, 2);

    for key in &keys {
        browser.run(&format!("location.hash = '{key}'"));
        browser.wait_until(&format!("currentKey() === '{key}' && {CARDS} === 'blue,green'"));
        assert_eq!(browser.text("#agreement"), "");
    }

    there.set_partitioned(false);
    browser.wait_until(&format!("{CARDS} === 'blue'"));
    here.connect().set(&keys[1], "purple");
    browser.wait_until(&format!("{CARDS} === 'purple'"));

    let inspector = browser.text("#inspector");
    assert!(!inspector.contains("green") && !inspector.contains("blue"), "{inspector}");
}

/// The README's second server looks for a third, which need not exist.
#[test]
#[ignore = "drives a browser"]
fn a_seed_that_has_never_answered_is_named_but_has_no_column() {
    let Some(browser) = Browser::start() else { return };
    let absent_port = free_port();
    let nodes = start_linked([Node::memory(), Node::memory().peer(absent_port)]);
    nodes[0].connect().set("name", "Dylan");

    for node in &nodes {
        open_cluster(&browser, node, 2);
        browser.wait_for_text("#keys .verdict", "✓ same");

        assert_eq!(browser.text("#keys"), "nameDylanDylan✓ same");
        assert_eq!(browser.eval("byId('nodes').children.length"), 2);
    }
    let note = format!("Still looking for a node at localhost:{absent_port}.");
    assert_has(browser.text("#hint"), &note);
}

#[test]
#[ignore = "drives a browser"]
fn a_seed_that_refuses_is_not_said_to_be_missing() {
    let Some(browser) = Browser::start() else { return };
    let stranger = Server::start(&["--cluster", "other"]);
    let server = Node::memory().peer(stranger.port).start();

    // Without `--bootstrap-expect`, each of these waits for the other to have a cluster.
    let port = free_port();
    let raft_node = Node::raft().peer(port).start();
    let _raft_seed = Node::raft().on_port(port).peer(raft_node.port).start();

    for (port, alert) in [(server.port, "belongs to cluster"), (raft_node.port, "a cluster either")]
    {
        browser.open(port);
        wait_for_text(alert, || browser.text("#alerts"));
        assert_eq!(browser.text("#hint"), "");
    }

    browser.open(stranger.port);
    browser.wait_for_text("#hint", "This node has no peers.");
}

/// While writes go on, the node that was polled first has the lowest applied index.
#[test]
#[ignore = "drives a browser"]
fn a_raft_node_is_named_as_behind_only_if_it_is_cut_off_from_the_leader() {
    /// Edits the page's model, and returns the headlines. Returns null while there is an election.
    const HEADLINES: &str = "
        const leader = findLeader();
        if (leader === undefined || !areAllLinksLive()) {
          return null;
        }

        const follower = nodes.find(node => node !== leader);
        const headlineIfLowest = lowest => {
          for (const node of nodes) {
            node.status.raft_applied_index = node === lowest ? 10 : 20;
          }
          return describeNodesBehind().replace(nameOf(follower), 'The follower');
        };

        const whileLinked = [leader, follower].map(headlineIfLowest);
        follower.status.cut_peers = [idOf(leader)];
        return [...whileLinked, ...[leader, follower].map(headlineIfLowest)];";

    let Some(browser) = Browser::start() else { return };
    let cluster = RaftCluster::start(3, &[]);
    browser.open(cluster[0].port);
    browser.wait_until("reachableNodes().length === 3");

    let headlines = poll("there is a leader", || browser.run(HEADLINES).as_array().cloned());

    let unnamed = "A node is behind";
    assert_eq!(headlines, [unnamed, unnamed, unnamed, "The follower is behind"]);
}

#[test]
#[ignore = "drives a browser"]
fn nothing_is_said_of_every_node_while_one_is_not_ready_or_down() {
    let Some(browser) = Browser::start() else { return };
    let [here, mut there] = start_in_memory::<2>(&[]);
    here.connect().set("name", "Dylan");
    open_cluster(&browser, &here, 2);
    browser.select_first_key("name");
    browser.wait_for_text("#summary", "2 of 2 nodes are reachable. Every node accepts writes.");

    // A real node is not ready only for a moment after its start, so edit the page's model instead.
    let while_not_ready = browser.run(
        "localNode.status.not_ready = ['it is loading'];
         render();
         const role = document.querySelector('.node.bad .role');
         return [byId('summary').textContent, role.textContent];",
    );
    assert_eq!(while_not_ready, json!(["2 of 2 nodes are reachable.", "⚠ not ready"]));

    there.kill();
    browser.wait_for_text("#state", "1 unreachable");
    browser.wait_for_text("#keys .unread", "unknown");

    for part in ["header", "#data", "#inspector"] {
        let text = browser.text(part).to_lowercase();
        assert!(!text.contains("every node") && !text.contains("both nodes"), "{text}");
    }
}

/// The message stays when the user chooses another node, which may have the key.
#[test]
#[ignore = "drives a browser"]
fn in_a_cluster_no_such_key_names_its_node() {
    let Some(browser) = Browser::start() else { return };
    let nodes = start_in_memory::<2>(&[]);
    open_cluster(&browser, &nodes[0], 2);

    for node in &nodes {
        browser.choose_node(node.port);
        browser.get("missing");

        let message = wait_for_text("no such key", || browser.text("#editor-message"));
        assert_eq!(message, format!("no such key on {}", node.port));
    }

    // Until its first poll has ended, the page does not know that there are other nodes.
    let hold_polls = "
        const send = window.fetch;
        window.gate = Promise.withResolvers();
        window.fetch = (url, options) => {
          const isPoll = url.endsWith('/status.json');
          return isPoll ? gate.promise.then(() => send(url)) : send(url, options);
        };";
    browser.devtools("Page.addScriptToEvaluateOnNewDocument", &json!({ "source": hold_polls }));
    browser.open_at(&format!("http://127.0.0.1:{}/#missing", nodes[1].port));
    browser.wait_until("!byId('editor-message').textContent.startsWith('Reading')");
    browser.run("gate.resolve()");

    let message = wait_for_text("no such key", || browser.text("#editor-message"));
    assert_eq!(message, format!("no such key on {}", nodes[1].port));
}

/// Without the password, a client would be refused, and so would a second node.
#[test]
#[ignore = "drives a browser"]
fn commands_are_suggested_only_if_there_is_no_password() {
    const HAS_LOADED: &str =
        "byId('state').textContent === 'ready' && byId('no-keys').checkVisibility()";
    const SUGGESTED: &str = "document.body.innerText.match(/run_\\w+|Run this|run:/g)";

    let Some(browser) = Browser::start() else { return };
    let open = Server::start(&[]);
    let protected = Server::with_password("secret", &[]);

    browser.open(open.port);
    browser.wait_until(HAS_LOADED);
    assert_eq!(browser.eval(SUGGESTED), json!(["Run this", "run_client", "run:", "run_server"]));

    browser.open_at(&format!("http://default:secret@127.0.0.1:{}/", protected.port));
    browser.wait_until(HAS_LOADED);
    assert_eq!(browser.eval(SUGGESTED), json!(null));
}

/// Opens the page of `node`, and waits until it has polled `node_count` nodes.
fn open_cluster(browser: &Browser, node: &Node, node_count: usize) {
    browser.open(node.port);
    browser.wait_until(&format!("reachableNodes().length === {node_count}"));
}
