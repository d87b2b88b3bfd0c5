//! Authentication: a server that has a password refuses the clients that have not sent it.
//!
//! A client connects and sends `GET name`, which [`check_authenticated`] refuses. The client then
//! sends `AUTH secret`. [`verify_password`] finds that this is the server's password, and marks the
//! connection's session as authenticated. The next `GET name` passes the check.
//!
//! HTTP has no `AUTH` command. Each request carries the password in a header, and
//! [`crate::web::authorize`] has it checked by the same [`verify_password`]. Another node sends
//! only a proof that it knows the password, which [`verify_proof`] checks.

use std::net::TcpStream;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::execute::Dispatcher;
use super::session::ClientSession;
use crate::base::error::{Code, Error, Refusal, Result};
use crate::base::limits::{AuthRateLimiter, QuotaGuard};
use crate::base::reason::Cause;
use crate::base::thread_group::ThreadGroup;
use crate::command::ServerCommand::*;
use crate::command::operation::OpResult;
use crate::command::{Args, ParsedCommand, unknown_command_or_arity_error};
use crate::node::Node;
use crate::protocol::peer::opening::is_meet;

/// How often a connection that waits for the rate limit on passwords checks whether it has been
/// evicted or has timed out.
const AUTH_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Returns what a new connection's session holds until its client has sent the password: an entry
/// in the quota for unauthenticated connections. Returns `None` if the server has no password.
///
/// If there are then too many unauthenticated connections, the oldest one is closed.
pub(super) fn require_password(socket: &Arc<TcpStream>, node: &Node) -> Option<QuotaGuard> {
    if !node.configuration.passwords.is_set() {
        return None;
    }
    Some(node.client_limits.unauthenticated.acquire(socket, 1))
}

/// Refuses most commands until their client has sent the password.
///
/// On a server with a password, a connection begins as unauthenticated. [`Dispatcher::execute`]
/// calls this before each command, so a `PUT` gets "Authentication required". A client that has the
/// password first sends `AUTH`, which [`verify_password`] checks, and `curl` or a browser sends it
/// in a header, for [`crate::web::authorize`].
#[inline(always)]
pub(super) fn check_authenticated(command: &ParsedCommand, session: &ClientSession) -> Result<()> {
    if session.is_authenticated() || !requires_authentication(command) {
        return Ok(());
    }

    Err(Error::Refused(auth_required_error()))
}

/// Whether a client must have sent the password before it may run `command`.
#[inline]
fn requires_authentication(command: &ParsedCommand) -> bool {
    match command {
        ParsedCommand::Server(AUTH | HELLO | QUIT | RESET, _) => false,
        // A node proves the password after its MEET.
        ParsedCommand::Server(PEER, args) => !is_meet(*args),
        _ => true,
    }
}

/// Returns whether `password` is correct, and if so, marks the session as authenticated.
pub(crate) fn verify_password(
    password: &[u8],
    node: &Node,
    session: &mut ClientSession,
) -> Result<bool> {
    let rate_limiter = &node.client_limits.password_rate;
    verify_attempt(password, node.is_password(password), rate_limiter, node, session)
}

/// Executes `PEER PROVE`. If `proof` is correct, marks the session as authenticated, and returns
/// this node's own proof.
pub(super) fn verify_proof(
    proof: &[u8],
    node: &Node,
    session: &mut ClientSession,
) -> Result<OpResult> {
    let passwords = &node.configuration.passwords;
    let answer = session.opening.as_ref().and_then(|opening| opening.answer(proof, passwords));

    verify_attempt(proof, answer.is_some(), &node.client_limits.proof_rate, node, session)?;
    answer.map(OpResult::Bytes).ok_or_else(|| {
        let reason = "the peer did not take the password; give all nodes the same one";
        Error::for_peer(Cause::WrongPassword, reason)
    })
}

/// Returns `is_correct`, and if that is true, marks the session as authenticated.
///
/// Attempts are rate limited for each client address, so this may sleep first. It fails without
/// revealing `is_correct` if the attempt gets no turn in time.
fn verify_attempt(
    attempt: &[u8],
    is_correct: bool,
    rate_limiter: &AuthRateLimiter,
    node: &Node,
    session: &mut ClientSession,
) -> Result<bool> {
    let address = session.client_address.ip();
    let timeout = node.configuration.limits.password_timeout;

    // A connection that is about to be closed must not use up a turn that another client at the
    // same address could have.
    if session.auth_deadline_passed(timeout) {
        return Err(too_many_attempts_error());
    }
    let Some(delay) = rate_limiter.reserve_attempt(address, attempt) else {
        return Err(too_many_attempts_error());
    };
    if !session.wait_for_auth_attempt(delay, timeout, &node.threads) {
        return Err(too_many_attempts_error());
    }

    if !is_correct {
        rate_limiter.record_failure(address, attempt);
        return Ok(false);
    }

    rate_limiter.record_success(address);
    // Dropping the guard takes this connection out of the quota for unauthenticated ones.
    session.unauthenticated = None;
    Ok(true)
}

impl Dispatcher<'_> {
    /// Executes `AUTH [user] password`.
    pub(super) fn execute_auth(&mut self, args: Args) -> Result<()> {
        match args.len() {
            2 => self.authenticate(None, args.get(1)),
            3 => self.authenticate(Some(args.get(1)), args.get(2)),
            _ => Err(unknown_command_or_arity_error(args)),
        }
    }

    /// Checks the credentials of `AUTH`, or of the `AUTH` option of `HELLO`.
    pub(super) fn authenticate(&mut self, user: Option<&[u8]>, password: &[u8]) -> Result<()> {
        let requires_password = self.node.configuration.passwords.is_set();
        if !requires_password && user.is_none() {
            return Err(Error::refused(
                "AUTH <password> called without any password configured for the default user. Are \
                 you sure your configuration is correct?",
            ));
        }

        // `default` is the only user. As in Redis, it may give any password if none is required.
        if user.is_some_and(|user| user != b"default") {
            return Err(wrong_password_error());
        }
        if requires_password && !verify_password(password, self.node, self.session)? {
            return Err(wrong_password_error());
        }
        Ok(())
    }
}

impl ClientSession {
    /// Whether it is too late to authenticate, because the connection has been evicted or has used
    /// up `password_timeout`. This is never true for an authenticated connection.
    fn auth_deadline_passed(&self, password_timeout: Duration) -> bool {
        let Some(guard) = &self.unauthenticated else {
            return false;
        };
        guard.was_closed() || guard.since.elapsed() >= password_timeout
    }

    /// Sleeps for the `delay` that the rate limit imposes on a password attempt. Returns `false`,
    /// possibly early, if it has become too late to authenticate, or `threads` is cancelled.
    fn wait_for_auth_attempt(
        &self,
        delay: Duration,
        password_timeout: Duration,
        threads: &ThreadGroup,
    ) -> bool {
        let started_at = Instant::now();

        while !self.auth_deadline_passed(password_timeout) {
            let remaining = delay.saturating_sub(started_at.elapsed());
            if remaining.is_zero() {
                return true;
            }
            if !threads.sleep(remaining.min(AUTH_POLL_INTERVAL)) {
                break;
            }
        }
        false
    }
}

/// The `NOAUTH` error, for a client that sends a command before the password.
pub fn auth_required_error() -> Refusal {
    Refusal::new(Code::NoPassword, "Authentication required.")
}

fn wrong_password_error() -> Error {
    Error::refused_as(Code::WrongPassword, "invalid username-password pair or user is disabled.")
}

fn too_many_attempts_error() -> Error {
    Error::refused_as(
        Code::TooManyPasswords,
        "too many wrong passwords from this address, so this one was not checked; try again in a \
         few seconds",
    )
}
