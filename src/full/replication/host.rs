//! The interface between replication and the machine that it runs on.
//!
//! A test that cuts node C off for ten minutes should not take ten minutes, and should fail in the
//! same way each time it runs. So the replication logic reads clocks, starts links and waits for
//! the log through the trait [`Host`]. A real node uses [`SystemHost`]. `tests/simulation` supplies
//! virtual clocks and drives all links from one thread, which is known as *deterministic simulation
//! testing*.
//!
//! The maintenance thread and the calls that block a client are not behind this trait. The
//! simulation calls the maintenance tick itself.

use std::sync::Arc;
use std::time::Instant;

use super::link::protocol::EventualLinkProtocol;
use crate::base::clock::{self, ClusterClock};
use crate::base::error::Result;
use crate::base::thread_group::ThreadGroup;
use crate::base::types::LogPosition;
use crate::config::{Configuration, FsyncPolicy};
use crate::durability::write_ahead_log::WriteAheadLog;
use crate::peers::link::dialer::Dialer;
use crate::peers::link::worker;

/// The machine that a node runs on: a real one ([`SystemHost`]) or a simulated one.
pub trait Host: Send + Sync {
    /// Returns the milliseconds since the node started, by a monotonic clock.
    fn uptime_ms(&self) -> u64;

    /// Returns the source of cluster time, which the node uses for timestamps and expiry.
    fn clock(&self) -> &Arc<ClusterClock>;

    /// Starts running a link in the background, until its member is removed.
    fn start(&self, dialer: Dialer<EventualLinkProtocol>) -> Result<()>;

    /// Blocks until a restart would find the write-ahead log's records up to `position`. The
    /// default is for a host without a log.
    fn persist_log(&self, _position: LogPosition) -> Result<()> {
        Ok(())
    }
}

/// The real machine: system clocks, and a worker thread with a socket for each link.
pub struct SystemHost {
    started_at: Instant,
    /// The workers take their timeouts and the password from here.
    configuration: Configuration,
    threads: ThreadGroup,
    /// `None` on an in-memory node.
    log: Option<Arc<WriteAheadLog>>,
}

impl SystemHost {
    /// Creates a host whose uptime starts now, and whose workers run in `threads`.
    pub fn new(
        configuration: &Configuration,
        threads: ThreadGroup,
        log: Option<Arc<WriteAheadLog>>,
    ) -> Self {
        SystemHost {
            started_at: Instant::now(),
            configuration: configuration.clone(),
            threads,
            log,
        }
    }
}

impl Host for SystemHost {
    fn uptime_ms(&self) -> u64 {
        self.started_at.elapsed().as_millis() as u64
    }

    fn clock(&self) -> &Arc<ClusterClock> {
        clock::global()
    }

    fn start(&self, dialer: Dialer<EventualLinkProtocol>) -> Result<()> {
        // The manager compares the link's times with its own, so both must use the same clock.
        let started_at = self.started_at;
        let uptime_ms = move || started_at.elapsed().as_millis() as u64;

        worker::start(dialer, &self.configuration, &self.threads, uptime_ms)?;
        Ok(())
    }

    fn persist_log(&self, position: LogPosition) -> Result<()> {
        let Some(log) = &self.log else { return Ok(()) };

        // An operator who has turned fsync off accepts what a power loss does.
        if self.configuration.fsync == FsyncPolicy::Never {
            return log.persist(position);
        }
        if log.is_synced(position) { Ok(()) } else { log.fsync() }
    }
}
