//! The accept loop: takes each connection from a `TcpListener`, and spawns a thread to serve it.
//!
//! The loop never reads from a connection, so a client that connects and sends nothing blocks only
//! its own thread. That thread continues in [`connection`].

use std::io::{self, ErrorKind};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use log::warn;

use super::auth::require_password;
use super::connection_limit::{SlotClaim, claim_slot};
use super::session::ClientSession;
use super::{CurrentServer, NodeServer, connection};
use crate::base::locks::lock;
use crate::base::log_limiter::LogLimiter;
use crate::base::metrics;

impl NodeServer {
    /// Gives each new connection a thread, until the node shuts down.
    pub(super) fn run_accept_loop(listener: &TcpListener, current: &CurrentServer) {
        let log_limiter = LogLimiter::default();
        let mut backoff = Duration::ZERO;

        loop {
            let incoming = listener.accept();

            // While the data loads, a placeholder node answers the clients. Look up the server only
            // after the wait, because the real node may have replaced the placeholder meanwhile.
            let server = Arc::clone(&lock(current));
            if server.node.stop.is_requested() {
                return;
            }

            let failure = match incoming {
                Ok((stream, address)) => match server.spawn_client_thread(stream, address) {
                    Ok(()) => {
                        backoff = Duration::ZERO;
                        continue;
                    }
                    Err(error) => {
                        format!("closed a new connection: cannot start a thread for it: {error}")
                    }
                },
                // The client left while it was in the backlog, which is no reason to back off.
                Err(error) if error.kind() == ErrorKind::ConnectionAborted => continue,
                Err(error) => format!("cannot accept connections: {error}"),
            };

            metrics::add(&server.node.metrics.accept_errors, 1);
            if let Some(suppressed) = log_limiter.try_acquire() {
                warn!("{failure}{suppressed}");
            }
            backoff = (backoff * 2).clamp(ACCEPT_BACKOFF_MIN, ACCEPT_BACKOFF_MAX);
            thread::sleep(backoff);
        }
    }

    /// Admits a new connection, and spawns the thread that serves it. If the thread cannot be
    /// spawned, the socket is dropped, which closes the connection.
    pub(super) fn spawn_client_thread(
        &self,
        stream: TcpStream,
        client_address: SocketAddr,
    ) -> io::Result<()> {
        let node = Arc::clone(&self.node);
        let id = NEXT_CONNECTION_ID.fetch_add(1, Ordering::Relaxed);
        metrics::add(&node.metrics.connections_accepted, 1);

        // Claim the slot first. That may evict a connection that has not sent the password, and the
        // new connection must not evict itself.
        let socket = Arc::new(stream);
        let SlotClaim { slot, restricted } = claim_slot(&socket, &node);
        let unauthenticated = require_password(&socket, &node);

        let mut session =
            ClientSession::new(id, self.address, socket, client_address, unauthenticated);
        session.restricted = restricted;
        session.update_fast_path(&node);

        let builder = thread::Builder::new().name(format!("client-{id}")).stack_size(STACK_BYTES);
        self.node.threads.spawn_with(builder, move || {
            connection::serve_connection(session, &node);
            // The thread owns the slot, and frees it when the connection has ended.
            drop(slot);
        })
    }
}

/// The stack size of a connection's thread. Requests need little stack, and only the pages that a
/// thread touches cost memory.
const STACK_BYTES: usize = 256 * 1024;

/// The first pause after a failure to accept a connection or to spawn its thread. Both fail when
/// file descriptors or memory run out, and without a pause the accept loop would spin.
const ACCEPT_BACKOFF_MIN: Duration = Duration::from_millis(10);

/// The pause doubles with each consecutive failure, up to this limit.
const ACCEPT_BACKOFF_MAX: Duration = Duration::from_millis(100);

/// The id of the next connection. All listeners share this counter, so that ids are unique.
static NEXT_CONNECTION_ID: AtomicU64 = AtomicU64::new(1);
