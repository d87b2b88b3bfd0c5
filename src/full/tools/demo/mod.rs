//! The page of `kvstore server --demo`, and the work behind it.
//!
//! A visitor kills the leader, and wants to see what happens next. A page that the leader served
//! would die with it, so the supervisor of the [local cluster](super::local_cluster) serves this
//! one, on a port of its own. The nodes are ordinary servers, and the page shows only what they
//! report.
//!
//! ```text
//!            GET /state.json        ┌─ supervisor ─┐   GET /trace    ┌──────┐
//! browser ◄──────────────────────── │   watcher    │ ◄────────────── │ 8080 │
//!         ────────────────────────► │   workload   │ ── INCR ──────► │ 8081 │
//!            POST /nodes/8080/kill  │   processes  │ ── signals ───► │ 8082 │
//!                                   └──────────────┘                 └──────┘
//! ```
//!
//! | file | job |
//! |---|---|
//! | `server`, `routes` | accept the browser's connections, and respond to its requests |
//! | `watcher` | polls each node, and keeps its events beyond its death |
//! | `faults` | injects faults, and records when each began and ended |
//! | `workload` | the clients that increment a counter |
//! | `receipts`, `lineage` | count the lost increments, in Raft mode and in eventual mode |
//! | `page/` | the page itself; start with `main.js` |
//!
//! # Invariants
//!
//! - A request for the state is answered from memory, so a paused node cannot delay it.
//! - The page is served on the loopback interface only, whatever `--bind` says. Its requests pass
//!   the same checks as those to a node: see [`crate::web::authorize`].
//! - The clients run only while a page is open, none shows a replay, and they are not paused. In
//!   Raft mode, they start paused.

mod faults;
mod lineage;
mod receipts;
mod routes;
mod server;
mod watcher;
mod workload;

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use self::faults::Faults;
pub(super) use self::server::PageListener;
use self::watcher::Watcher;
use self::workload::Workload;
use super::local_cluster::node_client::NodeClient;
use super::local_cluster::node_processes::NodeProcesses;
use crate::base::error::Result;
use crate::base::locks::{lock, spawn};
use crate::base::random::random_id;
use crate::config::Configuration;

/// A page counts as open for this long after its last request for the state.
const PAGE_OPEN_TIMEOUT: Duration = Duration::from_secs(2);

/// A replay counts as open until the latest request for the state is this much later than its own.
const REPLAY_OPEN_TIMEOUT: Duration = Duration::from_secs(1);

/// What the threads of the demo share. They run until the process exits.
pub(super) struct Demo {
    /// The options of the nodes, including their passwords.
    configuration: Configuration,
    /// Lets a page that was left open notice that a new demo has taken over its port.
    id: u64,
    processes: Arc<NodeProcesses>,
    client: NodeClient,
    watcher: Watcher,
    faults: Mutex<Faults>,
    workload: Workload,
    /// The numbers of the labs that have given a verdict. Kept here, they outlast a browser's tab.
    solved_labs: Mutex<BTreeSet<u8>>,
    last_page_request: Mutex<Option<Instant>>,
    last_replay_request: Mutex<Option<Instant>>,
}

impl Demo {
    /// Starts the demo's threads for nodes that are already running.
    pub(super) fn start(
        configuration: Configuration,
        processes: Arc<NodeProcesses>,
        page: PageListener,
    ) -> Result<()> {
        let id = random_id();
        let demo = Arc::new(Demo {
            id,
            client: NodeClient::new(&configuration, &processes),
            watcher: Watcher::new(processes.ports()),
            faults: Mutex::default(),
            workload: Workload::new(&configuration, id),
            solved_labs: Mutex::default(),
            last_page_request: Mutex::default(),
            last_replay_request: Mutex::default(),
            configuration,
            processes,
        });

        for port in demo.processes.ports() {
            let demo = Arc::clone(&demo);
            spawn(&format!("watch-{port}"), move || demo.watch_node(port))?;
        }
        demo.start_workload()?;
        page.serve(&demo)
    }

    fn is_page_open(&self) -> bool {
        lock(&self.last_page_request).is_some_and(|at| at.elapsed() < PAGE_OPEN_TIMEOUT)
    }

    /// Whether any page shows a replay. The latest request alone does not tell, because it may be
    /// from another tab.
    fn is_replay_open(&self) -> bool {
        let Some(latest) = *lock(&self.last_page_request) else { return false };
        lock(&self.last_replay_request).is_some_and(|at| latest < at + REPLAY_OPEN_TIMEOUT)
    }
}
