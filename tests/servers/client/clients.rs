//! Creates clients of a test's servers, either with the library or as `kvstore client`.

use std::process::Command;
use std::time::Duration;

use kvstore::client::{Client, SILENCE_TIMEOUT};
use kvstore::error::Result;

use crate::common::{Output, Server, kvstore, run};

/// Connects to the first of `addresses` that is available. The others are used for failover.
pub fn connect_to_addresses(
    addresses: &[&str],
    password: Option<&str>,
    timeout: Duration,
) -> Result<Client> {
    let addresses = addresses.iter().map(ToString::to_string).collect();
    Client::connect_any(addresses, password.map(Vec::from), timeout)
}

/// Like [`connect_to_addresses`], for real servers and with the default timeout.
pub fn connect_to_servers(servers: &[&Server], password: Option<&str>) -> Result<Client> {
    let addresses = servers.iter().map(|server| server.address()).collect();
    Client::connect_any(addresses, password.map(Vec::from), SILENCE_TIMEOUT)
}

/// Returns a command that runs `kvstore client` for `server`, with `args` after the port.
pub fn client_command(server: &Server, args: &str) -> Command {
    kvstore(format!("client localhost {} {args}", server.port))
}

/// Pipes `input` into `kvstore client`, and waits for it to exit.
pub fn pipe(server: &Server, input: impl AsRef<[u8]>) -> Output {
    run(&mut client_command(server, ""), input)
}
