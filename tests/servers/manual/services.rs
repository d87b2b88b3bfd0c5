//! Runs the commands for Docker, Kubernetes and systemd in `src/book/manual/operations.md` and in
//! the files that it offers, as ordinary processes. Each container is a network namespace.

use std::fs;
use std::path::Path;
use std::process::Command;

use kvstore::client::Client;

use crate::common::network::{Network, host};
use crate::common::sources::read;
use crate::common::{
    Node, Server, WAIT_TIMEOUT, assert_has, assert_like, binary, code_blocks, format_reply, have,
    query, replication_number, require, run, shell_quote, signal, temp_file_with, wait_for_peers,
    wait_for_text, wait_until, wait_until_not_ready, wait_until_ready,
};

const OPERATIONS: &str = "src/book/manual/operations.md";
const UNIT: &str = "src/book/manual/deploy/kvstore.service";
const CONTAINER_FILE: &str = "src/book/manual/deploy/kvstore.dockerfile";
const COMPOSE_FILE: &str = "src/book/manual/deploy/compose.yaml";
const MANIFEST: &str = "src/book/manual/deploy/kubernetes.yaml";

/// The Kubernetes namespace in which the tests pretend to run the pods.
const NAMESPACE: &str = "production";

#[test]
fn the_nodes_of_the_compose_file_form_a_cluster_and_stop_gracefully() {
    let Some(network) = Network::create(3) else { return };
    let compose_file = read(COMPOSE_FILE);
    let container_file = read(CONTAINER_FILE);
    assert_has(&compose_file, &format!("{{context: ., dockerfile: {CONTAINER_FILE}}}"));

    let variables = container_file.lines().find_map(|line| line.strip_prefix("ENV ")).unwrap();
    let commands: Vec<&str> =
        compose_file.lines().filter_map(|line| line.trim().strip_prefix("command: ")).collect();
    assert_eq!(commands.len(), 3);
    let shared_variables = compose_file.lines().filter_map(|line| line.trim().strip_prefix("- "));
    let variables: Vec<&str> = variables.split(' ').chain(shared_variables).collect();

    let folder = tempfile::tempdir().unwrap();
    let mut host_lines = String::new();
    for (index, alias) in find_lists(&compose_file, "aliases").into_iter().enumerate() {
        host_lines += &format!("{} {alias}\n", host(index));
    }
    let hosts = temp_file_with(host_lines);

    let mut nodes = Vec::new();
    for (index, arguments) in commands.iter().enumerate() {
        let mut command = network.run_with_hosts(index, hosts.path(), binary());
        command.arg("server").args(arguments.split(' '));
        command.envs(variables.iter().filter_map(|variable| variable.split_once('=')));
        command.env("KVSTORE_PASSWORD", "secret");
        command.env("KVSTORE_DATA_DIR", folder.path().join(index.to_string()));
        nodes.push(network.serve(index, command));
    }

    let password = Some(b"secret".into());
    let mut client = Client::connect_any(vec![nodes[2].address()], password, WAIT_TIMEOUT).unwrap();
    wait_for_text("raft_voters:3", || {
        format_reply(client.request(&[b"INFO", b"replication"]).unwrap())
    });

    // `docker compose stop` sends `SIGTERM`, unless the image names another signal.
    assert!(!container_file.contains("STOPSIGNAL"));
    for mut node in nodes {
        signal(node.pid(), "TERM");
        assert_eq!(node.exit_code(), Some(0));
    }
}

#[test]
fn the_compose_file_publishes_its_ports_only_on_loopback() {
    let compose_file = read(COMPOSE_FILE);

    let ports = find_lists(&compose_file, "ports");

    assert_eq!(ports.len(), 3);
    for port in ports {
        assert_like(port, "\"127.0.0.1:…:8080\"");
    }
}

/// A node that has run out of threads also turns away probes and peers.
#[test]
fn no_example_allows_more_connections_than_a_small_machine_has_threads() {
    // A container on a machine of 1 GB gets about 1,100 threads, and the node needs some itself.
    const CONNECTIONS_MAX: u32 = 1_000;

    for example in [UNIT, COMPOSE_FILE, MANIFEST].map(read) {
        let (_, rest) = example.split_once("KVSTORE_MAX_CONNECTIONS").expect("there is a limit");
        let rest_of_line = rest.lines().next().unwrap();
        let digits = rest_of_line.trim_matches(|character: char| !character.is_ascii_digit());
        let limit: u32 = digits.parse().unwrap();
        assert!(limit <= CONNECTIONS_MAX, "{example}");
    }
}

#[test]
fn the_loop_that_replaces_containers_says_what_it_waits_for() {
    require!(have("curl", "curl"));
    let blocks = code_blocks(OPERATIONS, "sh");
    let script = blocks.iter().find(|block| block.starts_with("for node in")).unwrap();
    let stopped_peer = Node::raft();
    let waiting_node = Node::raft().peer(stopped_peer.port).start();
    wait_until_not_ready(&waiting_node, "has not joined a cluster yet");

    let cases = [
        (waiting_node.port, "not ready: this node has not joined…"),
        (stopped_peer.port, "curl: (7) …"),
    ];
    for (port, expected) in cases {
        // The first `sleep` ends the loop, which would otherwise wait forever.
        let stand_ins = "sleep() { exit; }; docker() { echo replaced; }; exec 2>&1";
        let script = script.replace("8080 8081 8082", &port.to_string());

        let output = run(Command::new("sh").arg("-c").arg(format!("{stand_ins}\n{script}")), "");

        assert_like(&output.stdout, expected);
        assert!(!output.stdout.contains("replaced"), "{}", output.stdout);
    }
}

/// Returns the text in the brackets of each `key: [...]` in a YAML file.
fn find_lists<'a>(yaml: &'a str, key: &str) -> Vec<&'a str> {
    let mut lists = Vec::new();
    for rest in yaml.split(&format!("{key}: [")).skip(1) {
        let (list, _) = rest.split_once(']').expect("the list ends");
        lists.push(list);
    }
    lists
}

/// A pod that is being replaced has no DNS record. The resolver would then try a relative name with
/// each search domain, and the node would send the password to whatever it found there.
#[test]
fn the_manifest_has_only_absolute_host_names() {
    // With `echo` in place of the server, the script prints its arguments.
    let script = pod_script(0, Path::new("echo"));
    let arguments = run(Command::new("sh").args(["-c", &script]), "").success();

    let mut names = Vec::new();
    for argument in arguments.split([' ', ',', '\n']) {
        if let Some((name, _port)) = argument.split_once(':') {
            names.push(name);
        }
    }

    assert_eq!(names.len(), 4, "the pod's own name and three seeds: {arguments}");
    for name in names {
        assert!(name.ends_with('.'), "{name} is a relative name");
    }
}

#[test]
fn the_pods_of_the_stateful_set_form_a_cluster() {
    const POD_COUNT: usize = 3;

    let Some(network) = Network::create(POD_COUNT) else { return };
    let folder = tempfile::tempdir().unwrap();
    let password = temp_file_with("secret\n");

    // These are the names that Kubernetes gives the pods. Unlike DNS, a hosts file matches an
    // absolute name only if it has the final dot too.
    let mut host_lines = String::new();
    for index in 0..POD_COUNT {
        host_lines += &format!("{} kv-{index}.kv.{NAMESPACE}.svc.cluster.local.\n", host(index));
    }
    let hosts = temp_file_with(host_lines);

    let mut pods = Vec::new();
    for index in 0..POD_COUNT {
        let mut command = network.run_with_hosts(index, hosts.path(), Path::new("sh"));
        command.args(["-c", &pod_script(index, binary())]);
        command.env("KVSTORE_BIND", "0.0.0.0").env("KVSTORE_PASSWORD_FILE", password.path());
        command.env("KVSTORE_DATA_DIR", folder.path().join(index.to_string()));
        pods.push(network.serve(index, command));
    }

    for pod in &pods {
        wait_until_ready(pod);
    }
}

/// Returns the manifest's script for the pod `kv-{index}`, with `program` in place of `kvstore`.
/// It begins by setting `HOSTNAME` and `NAMESPACE`, as Kubernetes would.
fn pod_script(index: usize, program: &Path) -> String {
    let manifest = read(MANIFEST);
    let (_, from_script) = manifest.split_once("- |\n").expect("the pods have a script");
    let (script, variables) = from_script.split_once("env:").expect("the variables follow it");

    // Kubernetes sets `HOSTNAME` in every pod, but `NAMESPACE` only if the manifest asks for it.
    let namespace = "{name: NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}";
    assert!(variables.contains(namespace), "the pods are not told their namespace");

    let script =
        script.replace("exec kvstore", &format!("exec {}", shell_quote(program.display())));
    format!("HOSTNAME=kv-{index}; NAMESPACE={NAMESPACE}; {script}")
}

/// The name has four addresses, and each half has the two nodes that are expected. But the other
/// half may have the cluster's data, so every address must answer.
#[test]
fn founders_behind_one_host_name_wait_for_all_of_its_addresses() {
    const NODE_COUNT: usize = 4;

    let Some(network) = Network::create(NODE_COUNT) else { return };
    let folder = tempfile::tempdir().unwrap();
    let host_lines: String = (0..NODE_COUNT).map(|index| host(index) + " kv\n").collect();
    let hosts = temp_file_with(host_lines);

    set_halves_cut(&network, true);
    let mut nodes = Vec::new();
    for index in 0..NODE_COUNT {
        let mut command = network.run_with_hosts(index, hosts.path(), binary());
        command.args(["server", "8080", "--raft", "--bootstrap-expect=2", "--peer=kv:8080"]);
        command.args([
            "--insecure",
            "--bind=0.0.0.0",
            &format!("--advertise={}:8080", host(index)),
        ]);
        command.arg("--data-dir").arg(folder.path().join(index.to_string()));
        nodes.push(network.serve(index, command));
    }
    wait_until_not_ready(&nodes[0], &format!("kv:8080 ({}:8080: ", host(3)));

    set_halves_cut(&network, false);
    for node in &nodes {
        wait_until_ready(node);
        assert_eq!(replication_number(node, "raft_voters"), NODE_COUNT as u64);
    }
}

/// One name resolves to all containers, like the name of a service. They start in two halves that
/// cannot reach each other at first, and must not remain two clusters.
#[test]
fn nodes_that_share_a_host_name_find_each_other() {
    const NODE_COUNT: usize = 4;
    // The halves are the nodes 0 and 1, and the nodes 2 and 3.
    const NEIGHBOURS: [usize; NODE_COUNT] = [1, 0, 3, 2];

    for is_raft in [false, true] {
        let Some(network) = Network::create(NODE_COUNT) else { return };
        let folder = tempfile::tempdir().unwrap();
        let mut host_lines = String::new();
        for index in 0..NODE_COUNT {
            host_lines += &format!("{} kv node{index}\n", host(index));
        }
        let hosts = temp_file_with(host_lines);

        set_halves_cut(&network, true);
        let mut nodes = Vec::new();
        for index in (0..NODE_COUNT).rev() {
            let mut command = network.run_with_hosts(index, hosts.path(), binary());
            command.args(["server", "8080", "--insecure", "--bind=0.0.0.0"]);
            command.arg("--data-dir").arg(folder.path().join(index.to_string()));
            command.arg(format!("--advertise=node{index}:8080"));
            if is_raft {
                command.arg("--raft");
            }

            let creates_cluster = is_raft && index == 0;
            if !creates_cluster {
                command.arg("--peer=kv:8080");
            }
            nodes.insert(0, network.serve(index, command));
        }
        for (node, neighbour) in nodes.iter().zip(NEIGHBOURS) {
            wait_for_peers(node, &format!("address=node{neighbour}:8080"));
        }

        set_halves_cut(&network, false);
        for node in &nodes {
            wait_until("the node has a live link to every other", || {
                query(node, "PEERS").matches("state=live").count() == NODE_COUNT - 1
            });
        }
    }
}

/// Cuts or heals all links between the machines 0 and 1 and the machines 2 and 3.
fn set_halves_cut(network: &Network, is_cut: bool) {
    for (one, other) in [(0, 2), (0, 3), (1, 2), (1, 3)] {
        network.set_one_way_cut(one, other, is_cut);
        network.set_one_way_cut(other, one, is_cut);
    }
}

/// The unit has no `ExecStop=`, so systemd sends `SIGTERM`. With `Restart=on-failure`, it restarts
/// the server after any exit code but 0.
#[test]
#[cfg(unix)]
fn the_service_starts_with_its_unit_file_and_is_not_restarted_after_a_stop() {
    let unit = read(UNIT);
    assert_eq!(find_setting(&unit, "ExecStop="), None);
    assert_eq!(find_setting(&unit, "Restart="), Some("on-failure"));
    assert_eq!(find_setting(&unit, "RestartForceExitStatus="), Some("SIGHUP"));

    let credentials = tempfile::tempdir().unwrap();
    fs::write(credentials.path().join("password"), "secret\n").unwrap();
    let exec_start = find_setting(&unit, "ExecStart=").expect("the unit starts a program");
    let exec_start = exec_start.replace("/usr/local/bin/kvstore", &shell_quote(binary().display()));

    // With an empty `IFS`, a shell expands `${NAME}` as systemd does, without splitting words.
    let mut command = Command::new("sh");
    command.args(["-c", &format!("IFS=; exec {exec_start}")]);
    command.env("CREDENTIALS_DIRECTORY", credentials.path()).env("KVSTORE_PORT", "0");
    let mut server = Server::spawn(command).expect("the service starts");
    server.connect().assert_reply("AUTH secret\n", "OK\n");

    signal(server.pid(), "TERM");
    assert_eq!(server.exit_code(), Some(0));
}

#[test]
fn systemd_accepts_every_line_of_the_unit_file() {
    const PROGRAM: &str = "/usr/local/bin/kvstore";
    require!(have("systemd-analyze", "systemd"));

    // The program must exist, and its path must have no space, which the target folder's may have.
    let unit = read(UNIT);
    assert!(unit.contains(PROGRAM));
    let unit = unit.replace(PROGRAM, "/bin/sh");

    assert_eq!(systemd_complaints(&unit), Vec::<String>::new());

    let unit_with_unknown_key = unit.replace("LimitNOFILE", "Files");
    assert_eq!(systemd_complaints(&unit_with_unknown_key).len(), 1);
}

/// Returns the lines that `systemd-analyze verify` prints about a unit.
fn systemd_complaints(unit: &str) -> Vec<String> {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("kvstore.service");
    fs::write(&file, unit).unwrap();

    let output = run(Command::new("systemd-analyze").arg("verify").arg(&file), "");
    let about_unit = output.stderr.lines().filter(|line| line.contains("kvstore.service"));
    about_unit.map(String::from).collect()
}

/// Returns the value in the line of a unit file that starts with `prefix`, such as `Restart=`.
fn find_setting<'a>(unit: &'a str, prefix: &str) -> Option<&'a str> {
    unit.lines().find_map(|line| line.strip_prefix(prefix))
}
