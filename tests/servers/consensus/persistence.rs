//! Durability with `--raft`: all nodes are killed at once, the log is compacted under load, and the
//! last surviving node becomes a new cluster.

use crate::common::*;
use disk::startup_failure;

/// Kills all nodes at once while clients write, so many times. Everything that was acknowledged is
/// there after each start.
fn kill_all_at_once(rounds: u64, options: &[&str]) {
    let mut cluster = RaftCluster::start(3, options);
    let (addresses, mut random, mut keys) = (cluster.addresses(), Random(rounds), Vec::new());
    for round in 0..rounds {
        let write = |writer: usize, goes_on: &dyn Fn() -> bool| {
            let client = Client::connect_any(addresses.clone(), None, WAIT_TIMEOUT);
            let Ok(mut client) = client else { return Vec::new() };
            let keys = (0..).map(|number| format!("{round}:{writer}:{number}"));
            keys.take_while(|_| goes_on()).filter(|key| client.put(key, key).is_ok()).collect()
        };
        let acknowledged = under_load(4, write, || {
            let enough = keys.len() + 100 + random.below(200) as usize;
            wait_until("keys are written", || own_keys(&cluster[0]) > enough);
            cluster.nodes.iter_mut().for_each(Node::kill);
        });
        keys.extend(acknowledged.concat());
        cluster.nodes.iter_mut().for_each(Node::restart);
        cluster.wait_for_voters(3);
        assert_eq!(cluster.query(&format!("MGET {}", keys.join(" "))), keys.join("\n") + "\n");
        cluster.wait_until_converged();
    }
}

test_cases! {
    all_nodes_killed_at_once_lose_nothing_that_was_acknowledged =>
        kill_all_at_once(1, &[FAST_ELECTIONS]),
        kill_all_at_once(1, &[FAST_ELECTIONS, "--fsync=never"]);
    #[ignore = "full size: a minute"]
    all_nodes_killed_at_once_30_times_lose_nothing => kill_all_at_once(30, &[FAST_ELECTIONS]);
}

#[test]
fn every_fsync_policy_works_and_weaker_ones_warn() {
    for policy in ["always", "everysec", "never"] {
        let mut cluster = RaftCluster::start(1, &[FAST_ELECTIONS, "--fsync", policy]);
        cluster.put("name", "Dylan");
        // It is the last line of a start.
        cluster[0].wait_for_log("listening on");
        let log = cluster[0].log();
        assert_eq!(log.contains("when a node loses power"), policy != "always", "{log}");
        cluster[0].restart();
        cluster.leader();
        assert_eq!(cluster.query("GET name"), "Dylan", "{policy}");
    }
}

#[test]
#[ignore = "writes 450 MB"]
fn compaction_under_load_keeps_the_log_short_and_the_data_intact_in_ci() {
    let mut cluster = RaftCluster::start(3, &[]);
    let key = |number: u8| format!("key{}", number % 5);
    let value = |number: u8| char::from(b'a' + number % 26).to_string().repeat(MIB);
    // More than twice what a log may have without a compaction.
    (0..150).for_each(|number| cluster.put(&key(number), &value(number)));
    for node in &cluster.nodes {
        let bytes = |extension: &str| -> u64 {
            let paths = fs::read_dir(node.directory()).unwrap().flatten().map(|file| file.path());
            let paths = paths.filter(|path| path.extension().is_some_and(|it| it == extension));
            // A compaction may remove a file meanwhile.
            paths.map(|path| path.metadata().map_or(0, |file| file.len())).sum()
        };
        wait_until("the log is short", || {
            let snapshot = bytes("raftsnapshot");
            snapshot > 0 && snapshot + bytes("raftlog") < 110 * MIB as u64
        });
    }
    cluster.wait_until_converged();
    cluster.nodes.iter_mut().for_each(Node::kill);
    cluster.nodes.iter_mut().for_each(Node::restart);
    cluster.wait_for_voters(3);
    cluster.wait_until_converged();
    for number in 145..150 {
        assert!(cluster.query(&format!("GET {}", key(number))) == value(number), "{number}");
    }
}

#[test]
fn a_directory_of_the_other_replication_mode_is_refused_with_a_hint() {
    let hint = "kvstore export HOST OLD_PORT | kvstore client HOST NEW_PORT";
    for (mut node, options, reason) in [
        (Node::raft().start(), &[][..], "was written by a node that was started with --raft"),
        (Node::disk().start(), &["--raft"], "was started without --raft"),
    ] {
        node.kill();
        let log = startup_failure(
            &[options, &["--data-dir", node.directory().to_str().unwrap()]].concat(),
        );
        assert!(log.contains(reason) && log.contains(hint), "{log}");
    }
    assert_has(startup_failure(&["--raft"]), "--raft needs --data-dir DIR");
}

/// Three nodes with 100 keys were killed, and only the first one has started again.
fn survivor(options: &[&str]) -> RaftCluster {
    let mut cluster = RaftCluster::start(3, options);
    (0..100).for_each(|number| cluster.put(&format!("key{number}"), "value"));
    cluster.wait_until_converged();
    // A node stores its commit index within a tenth of a second, and does not show when.
    thread::sleep(Duration::from_millis(500));
    cluster.nodes.iter_mut().for_each(Node::kill);
    cluster[0].restart();
    cluster
}

/// Two of three nodes are lost, together with their disks.
#[test]
fn a_survivor_keeps_its_data_and_can_become_a_new_cluster() {
    let mut cluster = survivor(&[FAST_ELECTIONS]);
    let wait_for_own_data =
        |node: &Node| wait_for_text("value", || http::get(node, "/keys/key99?stale").text());
    wait_for_own_data(&cluster[0]);
    cluster[0].kill();
    let end_of_log = |option: &str| {
        let printed = run(&mut cluster[0].command_with(&[option]), "").success();
        let (_, end) = printed.split_once("its log ends with entry ").expect("the end of the log");
        end.split([',', '\n']).next().expect("an index").to_string()
    };
    assert_eq!(end_of_log("--check"), end_of_log("--force-new-cluster"));
    // A lost node that starts by itself calls it, and looks for the third one there.
    cluster[0].restart();
    cluster.leader();
    cluster[1].restart();
    wait_for_peers(&cluster[1], "belong to different clusters");
    for _ in 0..20 {
        assert_eq!(readiness(&cluster[0]), "200 ready");
        thread::sleep(Duration::from_millis(100));
    }
    cluster.nodes.truncate(1);
    cluster[0].restart();
    cluster.wait_for_voters(1);
    assert_eq!(cluster.query("GET key99"), "value");
    cluster.add(Node::raft().with(&[FAST_ELECTIONS]));
    cluster.wait_for_voters(2);
    wait_for_own_data(&cluster[1]);
}

/// With a weaker `--fsync` policy, a restarted node does not know which entries are committed.
#[test]
fn an_export_from_a_survivor_is_complete_or_fails_with_a_hint() {
    let mut cluster = survivor(&[FAST_ELECTIONS, "--fsync=everysec"]);
    export(&cluster[0], "").expect(1, "", "…with --stale…");
    let partial = export(&cluster[0], "--stale");
    partial.expect(1, "…", "…");
    let command = partial.stderr.split('`').nth(1).expect("a command");
    cluster[0].kill();
    run_kvstore(command.strip_prefix("kvstore ").expect("this program")).success();
    cluster[0].restart();
    export(&cluster[0], "--stale").expect(0, "…", "…exported 100 keys…");
    // A member of the old cluster looks everywhere for the third one.
    cluster[1].restart();
    let refusals = || query(&cluster[1], "PEERS").matches("belong to different clusters").count();
    wait_until("it has called the new cluster for both", || refusals() == 2);
    wait_until_ready(&cluster[0]);
    // The third one joins the new cluster, while the old one still looks for it at its address.
    cluster[2].restart_empty();
    wait_until("the old cluster has called it", || {
        replication_number(&cluster[2], "peers_refused") > 0
    });
    wait_until_ready(&cluster[2]);
}

#[test]
fn a_directory_without_data_does_not_become_a_new_cluster() {
    let node = Node::raft().with(&["--force-new-cluster"]);
    fs::create_dir(node.directory()).unwrap();
    for options in [&[][..], &["--salvage"]] {
        let output = run(&mut node.command_with(options), "");
        output.expect(1, "", "…has no data from which to create a cluster…");
    }
}

/// The only remaining node has a damaged byte in its log.
#[test]
fn the_last_node_can_salvage_the_readable_part_of_a_damaged_log() {
    let mut cluster = RaftCluster::start(1, &[FAST_ELECTIONS]);
    (0..100).for_each(|number| cluster.put(&format!("key{number}"), "value"));
    cluster[0].kill();
    let log = cluster[0].directory().join("0000000001.raftlog");
    let mut bytes = fs::read(&log).expect("a log");
    let place = bytes.windows(5).position(|part| part == b"key50").expect("it is there");
    bytes[place] ^= 0xFF;
    fs::write(&log, bytes).expect("written");

    for options in [&[][..], &["--salvage"]] {
        let log = Server::spawn(cluster[0].command_with(options)).expect_err("it must not start");
        assert_has(log, "--force-new-cluster --salvage");
    }
    let renewed = run(&mut cluster[0].command_with(&["--force-new-cluster", "--salvage"]), "");
    renewed.expect(0, "…it has 99 keys…", "…are lost…");
    cluster[0].restart();
    cluster.wait_for_voters(1);
    for number in 0..100 {
        let expected = if number == 50 { NIL } else { "value" };
        assert_eq!(query(&cluster[0], &format!("GET key{number}")), expected, "{number}");
    }
}

/// Brings the directory `copy` up to date as `rsync -a` does if all changes fall within one second:
/// it skips each file that has the same length on both sides.
fn copy_changed_lengths(source: &Path, copy: &Path) {
    fs::create_dir_all(copy).expect("create the copy");
    for (path, contents) in disk::directory_contents(source) {
        let destination = copy.join(path.file_name().expect("a file name"));
        let old_len = fs::metadata(&destination).ok().map(|metadata| metadata.len());
        if old_len != Some(contents.len() as u64) {
            fs::write(destination, contents).expect("write the copy");
        }
    }
}

/// Starts a cluster of one that elects itself almost at once.
fn start_single_node(node: Node) -> Node {
    let node = node.with(&["--election-timeout=100"]).start();
    wait_until_ready(&node);
    node
}

#[test]
fn a_directory_that_is_copied_in_two_passes_has_every_acknowledged_write() {
    for end_process in [Node::stop, Node::kill] {
        let mut original = start_single_node(Node::raft());
        let moved = Node::raft();

        assert_ok(&original, "SET balance 100");
        copy_changed_lengths(&original.directory(), &moved.directory());
        assert_ok(&original, "SET balance 250");
        end_process(&mut original);
        copy_changed_lengths(&original.directory(), &moved.directory());

        assert_eq!(query(&start_single_node(moved), "GET balance"), "250");
    }
}

#[test]
fn zeros_in_place_of_acknowledged_writes_are_reported_in_full() {
    let erase_end_of_log = |node: &Node| {
        let path = node.directory().join("0000000001.raftlog");
        let mut log = fs::read(&path).expect("read the log");
        let start = log.windows(6).position(|bytes| bytes == b"erased").expect("the key is there");
        log[start..].fill(0);
        fs::write(path, &log).expect("write the log");
        log.len() - start
    };
    let check = |node: &Node| run(&mut node.command_with(&["--check"]), "");

    // After a graceful stop, the node knows how long its log was.
    let mut stopped = start_single_node(Node::raft());
    assert_ok(&stopped, "SET erased value");
    stopped.stop();
    erase_end_of_log(&stopped);
    check(&stopped).expect(1, "", "…0000000001.raftlog is corrupt at offset…");

    // After a crash, the zeros could be unused space, unless the recent frames say otherwise.
    let mut killed = start_single_node(Node::raft());
    assert_ok(&killed, "SET erased value");
    killed.kill();
    let erased_bytes = erase_end_of_log(&killed);
    check(&killed).expect(0, "…", "…taking the last writes from the file recent…");

    fs::remove_file(killed.directory().join("recent")).expect("remove the recent frames");
    let warning = check(&killed).stderr;
    assert_has(&warning, "acknowledged writes are missing");
    let (_, count) = warning.split_once("discarding the last ").expect("a warning");
    let reported_bytes: usize = count.split(' ').next().unwrap().parse().expect("a number");
    assert!(reported_bytes >= erased_bytes, "{erased_bytes} bytes were erased: {warning}");
}

#[cfg(unix)]
#[test]
fn every_error_of_a_single_node_with_a_full_disk_names_the_disk() {
    let node = start_single_node(Node::small_disk().with(&["--raft", "--request-timeout=1"]));

    // The value fits neither in the log nor in a snapshot, so the node cannot recover.
    let reply = query(&node, &format!("SET large {}", "v".repeat(100_000)));
    assert_like(reply, "ERR outcome unknown: this node's disk is failing (cannot write …");
    assert_like(query(&node, "GET large"), "CLUSTERDOWN …check the disk and its free space…");
}
