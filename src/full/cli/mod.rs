//! The parts of the `kvstore` binary. They belong to `main.rs`, and not to the library, because
//! they act on the whole process: its arguments, its environment, its logger and its exit.

pub mod arguments;
pub mod client;
mod help;
pub mod host_hints;
pub mod logging;
pub mod memory;
pub mod server;
mod server_name;
pub mod variables;

use std::env;

/// Set by `run_server.sh` and `run_client.sh`. These scripts are for trying out the store in
/// several terminals on one machine, so the program then picks defaults that suit such a setup.
const STARTED_BY_SCRIPT_VAR: &str = "STARTED_BY_SCRIPT";

fn is_started_by_script() -> bool {
    env::var_os(STARTED_BY_SCRIPT_VAR).is_some()
}
