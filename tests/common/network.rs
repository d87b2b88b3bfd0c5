//! A virtual network in which a test can cause real partitions.
//!
//! With `PARTITION`, a node only pretends that its peers are unreachable. In a real partition,
//! packets vanish and connections hang without an error. To test that, each node runs in its own
//! Linux network namespace, called a *machine* here, with two virtual Ethernet (veth) links:
//!
//! ```text
//!          client link                 peer link
//! test ─────────────────── machine 0 ─────────────┐
//!          198.19.x.y                  198.18.0.1 ├── bridge
//! test ─────────────────── machine 1 ─────────────┘
//!                                      198.18.0.2
//! ```
//!
//! A partition affects only the peer link, so the test can still query an isolated node. All
//! addresses are in 198.18.0.0/15, which is reserved for benchmarking networks. Creating namespaces
//! needs root.

use std::fmt::Debug;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::{Server, command_from, have, have_privilege};

/// The number of /30 subnets that client links choose from. They all fit in 198.19.0.0/16.
const CLIENT_SUBNETS: usize = 16_000;

/// A set of machines connected by a bridge. It is removed when dropped.
#[derive(Debug)]
pub struct Network {
    /// The prefix of this network's namespaces.
    name: String,
    machine_count: usize,
    /// One link for each machine that has been created.
    client_links: Vec<ClientLink>,
}

/// The link between the test process and a machine.
#[derive(Debug)]
struct ClientLink {
    /// The name of the link's end in the host's namespace.
    host_interface: String,
    test_ip: String,
    machine_ip: String,
}

impl ClientLink {
    /// Creates a link to the namespace `machine`, and reserves a subnet for it.
    ///
    /// All test processes share the host's routes, so two links in one subnet would send a client
    /// to another test's machine. The interface's name therefore serves as a lock on the subnet:
    /// it contains the subnet's number, and the kernel refuses a name that is in use.
    fn create(machine: &str) -> ClientLink {
        static NEXT_SUBNET: AtomicUsize = AtomicUsize::new(0);

        for _ in 0..CLIENT_SUBNETS {
            let subnet = NEXT_SUBNET.fetch_add(1, Ordering::Relaxed) % CLIENT_SUBNETS;
            let link = ClientLink::in_subnet(subnet);
            let name = &link.host_interface;

            let line = format!("ip link add name {name} type veth peer name door netns {machine}");
            let output = command_from(&line).env("LC_ALL", "C").output().expect("run ip");
            if output.status.success() {
                return link;
            }

            let error = String::from_utf8_lossy(&output.stderr);
            assert!(error.contains("File exists"), "{line}: {error}");
        }
        panic!("all subnets are in use; `ip netns` lists what killed tests have left");
    }

    /// Returns the interface name and the two usable addresses of the /30 subnet with this number.
    fn in_subnet(subnet: usize) -> ClientLink {
        let offset = subnet * 4;
        let third_octet = offset / 256;
        let fourth_octet = offset % 256;
        ClientLink {
            host_interface: format!("kvdoor{subnet}"),
            test_ip: format!("198.19.{third_octet}.{}", fourth_octet + 1),
            machine_ip: format!("198.19.{third_octet}.{}", fourth_octet + 2),
        }
    }
}

impl Network {
    /// Creates a network. If the system forbids that, usually because the test does not run as
    /// root, reports a skip and returns `None`.
    pub fn create(machine_count: usize) -> Option<Network> {
        static NETWORKS_CREATED: AtomicUsize = AtomicUsize::new(0);

        if !have("ip", "iproute2") {
            return None;
        }

        let pid = std::process::id();
        let sequence = NETWORKS_CREATED.fetch_add(1, Ordering::Relaxed);
        let name = format!("kv{pid}-{sequence}");
        let mut network = Network { name, machine_count, client_links: Vec::new() };

        // An earlier process with the same id may have been killed before it could clean up.
        network.remove();

        let is_created =
            network.add_bridge() && (0..machine_count).all(|index| network.add_machine(index));
        is_created.then_some(network)
    }

    /// Creates the bridge in a namespace of its own. Returns whether that succeeded.
    fn add_bridge(&self) -> bool {
        let switch = self.switch_namespace();
        set_up_with_ip(&[
            format!("netns add {switch}"),
            format!("-n {switch} link add name bridge type bridge"),
            format!("-n {switch} link set bridge up"),
        ])
    }

    /// Creates a machine and its two links. Returns `false` if it has reported a skip.
    fn add_machine(&mut self, index: usize) -> bool {
        let switch = self.switch_namespace();
        let machine = self.machine_namespace(index);
        let port = format!("port{index}");

        let has_peer_link = set_up_with_ip(&[
            format!("netns add {machine}"),
            format!("-n {machine} link set lo up"),
            // The peer link, from the machine to a port of the bridge.
            format!("-n {switch} link add name {port} type veth peer name peers netns {machine}"),
            format!("-n {switch} link set {port} master bridge up"),
            format!("-n {machine} address add {}/24 dev peers", host(index)),
            format!("-n {machine} link set peers up"),
        ]);
        if !has_peer_link {
            return false;
        }

        // The client link, from the host to the machine.
        self.client_links.push(ClientLink::create(&machine));
        let ClientLink { host_interface, test_ip, machine_ip } = &self.client_links[index];
        set_up_with_ip(&[
            format!("address add {test_ip}/30 dev {host_interface}"),
            format!("link set {host_interface} up"),
            format!("-n {machine} address add {machine_ip}/30 dev door"),
            format!("-n {machine} link set door up"),
        ])
    }

    /// Returns the number of machines.
    pub fn machine_count(&self) -> usize {
        self.machine_count
    }

    /// Returns the IP address at which the test process reaches machine `index`.
    pub fn client_host(&self, index: usize) -> &str {
        &self.client_links[index].machine_ip
    }

    /// Returns a command that runs `program` on machine `index`.
    pub fn run_on(&self, index: usize, program: &Path) -> Command {
        let mut command = Command::new("ip");
        command.args(["netns", "exec", &self.machine_namespace(index)]).arg(program);
        command
    }

    /// Like [`Network::run_on`], but the program sees the file `hosts` as `/etc/hosts`. The wrapper
    /// ends with `exec`, so a signal to the child process reaches the program itself.
    pub fn run_with_hosts(&self, index: usize, hosts: &Path, program: &Path) -> Command {
        // `ip netns exec` also creates a mount namespace, so no other process sees this mount.
        let script = "mount --bind \"$0\" /etc/hosts && exec \"$@\"";
        let mut command = self.run_on(index, Path::new("sh"));
        command.args(["-c", script]).arg(hosts).arg(program);
        command
    }

    /// Starts a server with a `command` that runs on machine `index`. The returned [`Server`]
    /// connects through that machine's client link.
    pub fn serve(&self, index: usize, command: Command) -> Server {
        let mut server = Server::spawn(command).unwrap_or_else(|log| panic!("{index}: {log}"));
        server.host = self.client_host(index).into();
        server
    }

    /// Disconnects machine `index` from the bridge, or reconnects it.
    pub fn set_partitioned(&self, index: usize, is_partitioned: bool) {
        let switch = self.switch_namespace();
        let state = if is_partitioned { "down" } else { "up" };
        assert!(run_ip(&format!("-n {switch} link set port{index} {state}")));
    }

    /// Drops all packets from machine `from` to machine `to`, or delivers them again. Packets in
    /// the other direction are not affected.
    pub fn set_one_way_cut(&self, from: usize, to: usize, is_cut: bool) {
        let sender = self.machine_namespace(from);
        let neighbour = format!("{} dev peers", host(to));

        if is_cut {
            // Map the receiver's IP address to a MAC address that no machine has.
            let black_hole = "lladdr 02:00:00:00:00:00 nud permanent";
            assert!(run_ip(&format!("-n {sender} neighbour replace {neighbour} {black_hole}")));
        } else {
            // This may fail if the direction was not cut, which is harmless.
            run_ip(&format!("-n {sender} neighbour delete {neighbour}"));
        }
    }

    /// Deletes the namespaces. The kernel deletes both ends of their links with them.
    fn remove(&self) {
        for index in 0..self.machine_count() {
            run_ip(&format!("netns delete {}", self.machine_namespace(index)));
        }
        run_ip(&format!("netns delete {}", self.switch_namespace()));
    }

    fn switch_namespace(&self) -> String {
        format!("{}-switch", self.name)
    }

    fn machine_namespace(&self, index: usize) -> String {
        format!("{}-{index}", self.name)
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        self.remove();
    }
}

/// Returns the IP address at which the other machines reach machine `index`.
pub fn host(index: usize) -> String {
    format!("198.18.0.{}", index + 1)
}

/// Runs `ip` with each of `commands`, and returns whether all have succeeded. Reports a skip at the
/// first that fails.
fn set_up_with_ip(commands: &[String]) -> bool {
    commands.iter().all(|args| {
        have_privilege("create a virtual network", Command::new("ip").args(args.split(' ')))
    })
}

/// Runs `ip` with these space-separated arguments, and returns whether it succeeded.
fn run_ip(args: &str) -> bool {
    let output = Command::new("ip").args(args.split(' ')).output();
    output.is_ok_and(|output| output.status.success())
}
