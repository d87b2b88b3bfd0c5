//! Runs the recipe for TLS in `src/book/manual/security.md` as written, with a network namespace
//! for each machine.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use tempfile::TempDir;

use crate::common::network::Network;
use crate::common::sources::{read, repository};
use crate::common::{
    ChildGuard, Server, binary, code_blocks, have, have_client, python, require, run, shell_quote,
    wait_for_text,
};

const SECURITY: &str = "src/book/manual/security.md";
const CERTIFICATES_SCRIPT: &str = "src/book/manual/deploy/certificates.sh";
const STUNNEL_CONFIGURATION: &str = "src/book/manual/deploy/stunnel.conf";

/// The index of the clients' machine. The page's node1 to node3 are the machines 0 to 2.
const CLIENT_MACHINE: usize = 3;

/// Three machines for nodes and one for clients, with the certificates and names of the page.
struct Machines {
    network: Network,
    folder: TempDir,
}

impl Machines {
    fn create() -> Option<Machines> {
        let network = Network::create(CLIENT_MACHINE + 1)?;
        let machines = Machines { network, folder: tempfile::tempdir().unwrap() };

        let mut create_certificates = Command::new(repository().join(CERTIFICATES_SCRIPT));
        run(create_certificates.current_dir(&machines.folder), "").success();

        // On the nodes, the names lead into the tunnels, and for clients, to the machines.
        let names = &code_blocks(SECURITY, "hosts")[0];
        fs::write(machines.path("node-hosts"), format!("127.0.0.1 localhost\n{names}")).unwrap();
        fs::write(machines.path("client-hosts"), names.replace("127.0.0.1", "198.18.0.")).unwrap();
        fs::write(machines.path("password"), "secret\n").unwrap();
        Some(machines)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// Returns a command that runs `program` on the machine of the node with this number.
    fn command_on_node(&self, number: usize, program: &str) -> Command {
        self.network.run_with_hosts(number - 1, &self.path("node-hosts"), Path::new(program))
    }

    fn start_stunnel(&self, number: usize) -> ChildGuard {
        let configuration = adapt_to_node(number, &read(STUNNEL_CONFIGURATION))
            .replace("/etc/stunnel", &self.folder.path().display().to_string())
            .replace("192.0.2.", "198.18.0.");
        let file = self.path(&format!("stunnel{number}.conf"));
        fs::write(&file, format!("foreground = yes\n{configuration}")).unwrap();

        let mut command = self.command_on_node(number, "stunnel");
        ChildGuard(command.arg(file).stderr(Stdio::null()).spawn().unwrap())
    }

    fn start_node(&self, number: usize) -> Server {
        let line = adapt_to_node(number, code_blocks(SECURITY, "sh")[0].trim_end())
            .replace("/etc/kvstore.password", &self.path("password").display().to_string())
            .replace("kvstore server", &format!("exec {} server", shell_quote(binary().display())));

        let mut command = self.command_on_node(number, "bash");
        command.args(["-c", &format!("{line} --redis-cluster")]);
        Server::spawn(command).unwrap_or_else(|log| panic!("node{number}: {log}"))
    }

    /// Runs a shell command on the clients' machine, and returns its stdout followed by its stderr.
    fn run_client(&self, line: &str) -> String {
        let hosts = self.path("client-hosts");
        let mut command = self.network.run_with_hosts(CLIENT_MACHINE, &hosts, Path::new("bash"));
        let output = run(command.args(["-c", line]).current_dir(&self.folder), "");
        output.stdout + &output.stderr
    }

    /// Repeats a client's command until it prints `expected`.
    #[track_caller]
    fn wait_for_output(&self, line: &str, expected: &str) {
        wait_for_text(expected, || self.run_client(line));
    }
}

/// Adapts the page's text for node1 to another node, by swapping their names and addresses.
fn adapt_to_node(number: usize, text: &str) -> String {
    const PLACEHOLDER: &str = "\0";

    let mut text = text.to_string();
    for prefix in ["node", "192.0.2.", "127.0.0.1"] {
        let first = format!("{prefix}1");
        let other = format!("{prefix}{number}");
        text =
            text.replace(&first, PLACEHOLDER).replace(&other, &first).replace(PLACEHOLDER, &other);
    }
    text
}

/// Returns the page's two commands for clients: the one for `redis-cli`, and the one for `curl`.
fn client_commands() -> (String, String) {
    let block = code_blocks(SECURITY, "sh").remove(1);
    let block = block.replace("\\\n", "");
    let (redis_cli, curl) = block.trim_end().split_once('\n').unwrap();
    (redis_cli.to_string(), curl.to_string())
}

/// Returns the page's `redis-cli` command with another node and another request.
fn redis_cli(node: &str, request: &str) -> String {
    let (ping, _) = client_commands();
    ping.replace("node1", node).replace("PING", request)
}

const PYTHON_CLIENT: &str = "\
import redis
tls = dict(password='secret', ssl=True, ssl_ca_certs='ca.pem',
    ssl_certfile='client.pem', ssl_keyfile='client.key')
for node in redis.Redis('node1', 8080, **tls), redis.RedisCluster('node2', 8080, **tls):
    print(node.get('name'))";

#[test]
#[ignore = "drives a program that a base system lacks"]
fn nodes_and_clients_talk_through_stunnel() {
    require!(have("stunnel", "stunnel4") && have("openssl", "openssl"));
    require!(have("redis-cli", "redis-tools") && have("curl", "curl"));
    let Some(machines) = Machines::create() else { return };
    let _stunnels = [1, 2, 3].map(|number| machines.start_stunnel(number));
    let mut nodes = [1, 2, 3].map(|number| machines.start_node(number));

    let (ping, curl) = client_commands();
    machines.wait_for_output(&ping, "PONG");
    machines.wait_for_output(&curl, r#"{"keys":[]"#);

    // The nodes find each other by their names, and replicate through the tunnels.
    let link_to_node3 = redis_cli("node1", "PEERS | grep node3:8080");
    machines.wait_for_output(&redis_cli("node2", "SET name Dylan"), "OK");
    machines.wait_for_output(&redis_cli("node3", "GET name"), "Dylan");
    machines.wait_for_output(&link_to_node3, "state=live");

    // A client needs all three: a certificate, TLS and the password.
    let get = redis_cli("node1", "GET name");
    let password = "REDISCLI_AUTH=$(head -n 1 password)";
    for option in ["--cert client.pem --key client.key", "--tls", password] {
        assert!(get.contains(option), "{get}");
        let output = machines.run_client(&get.replace(option, ""));
        let is_refused = !output.contains("Dylan") && !output.is_empty();
        assert!(is_refused, "without {option}: {output}");
    }

    // A tunnel accepts connections even while its node is down. The link must not count as live.
    nodes[2].kill();
    machines.wait_for_output(&link_to_node3, "state=connecting");
    nodes[2] = machines.start_node(3);
    machines.wait_for_output(&link_to_node3, "state=live");

    require!(have_client("python/bin/python"));
    let python = format!("{} -c {}", shell_quote(python().display()), shell_quote(PYTHON_CLIENT));
    machines.wait_for_output(&python, "b'Dylan'\nb'Dylan'\n");
}
