//! Turns failed requests into errors that tell the user what is known.
//!
//! When a `GET` times out, nothing has happened. When a `PUT` times out, it may have been executed,
//! unless the address turns out to belong to a web server. So the error depends both on the command
//! and on the way in which the request failed.
//!
//! Some errors end with advice. It is worded for the command line, where most users meet it, and
//! Rust programs get the same text.

use std::io::{self, ErrorKind};
use std::time::Duration;

use super::Response;
use crate::base::addresses::parse_host_port;
use crate::base::error::{Code, Error, OUTCOME_UNKNOWN, Outcome, Refusal, Result};
use crate::base::passwords::redact_address;
use crate::command::{BEFORE_QUOTED_ARGS, unknown_command_advice};

/// How this server and Redis begin their refusal of an unknown option of `HELLO`.
const BAD_HELLO_OPTION: &str = "Syntax error in HELLO option";

/// The advice after a timeout.
pub(super) const WAIT_LONGER: &str =
    "If the server is only slow or paused, pass a longer --timeout";

/// The client cannot tell a first start from a stopped node. A new server on the port of a stopped
/// node would not have that node's data, so the advice covers both cases.
pub(super) const START_A_SERVER: &str = "If you have no server yet, start one with ./run_server.sh \
    [port], or kvstore server [port]. If yours has stopped, restart it with the same options; with \
    --nodes, press Enter in its terminal";

/// Why a request got no valid reply.
pub(super) struct Failure {
    pub(super) kind: FailureKind,
    /// A description of the failure, to be used as part of a message.
    pub(super) reason: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FailureKind {
    /// The server was silent for too long.
    Timeout,
    /// The connection was closed or broke.
    Closed,
    /// The server does not speak RESP, so it cannot have executed the command.
    NotResp,
    /// The server sent bytes that begin like a reply, but are malformed.
    InvalidReply,
}

impl Failure {
    /// Classifies an error from writing a request or from [`Response::read`]. The `timeout` that
    /// was in effect is only used for the message.
    pub(super) fn new(error: &io::Error, timeout: Duration) -> Failure {
        let kind = match error.kind() {
            // An expired socket timeout is `WouldBlock` on Unix and `TimedOut` on Windows.
            ErrorKind::WouldBlock | ErrorKind::TimedOut => FailureKind::Timeout,
            ErrorKind::Unsupported => FailureKind::NotResp,
            ErrorKind::InvalidData => FailureKind::InvalidReply,
            _ => FailureKind::Closed,
        };

        let reason = if kind == FailureKind::Timeout {
            format!("silent for {} s", timeout.as_secs_f64())
        } else if error.kind() == ErrorKind::UnexpectedEof {
            "the server closed the connection".to_string()
        } else {
            error.to_string()
        };
        Failure { kind, reason }
    }

    /// Returns what to append to the error that this failure causes, which may be nothing.
    pub(super) fn advice(&self) -> String {
        match self.kind {
            FailureKind::Timeout => format!(". {WAIT_LONGER}"),
            _ => String::new(),
        }
    }

    /// Returns the first half of the notice that the user sees when the client reconnects.
    pub(super) fn disconnect_message(&self, address: &str) -> String {
        match self.kind {
            FailureKind::Closed => format!("Connection to {address} lost"),
            _ => format!("Connection to {address} lost ({})", self.reason),
        }
    }

    /// Describes one failed attempt at a retryable request. The user sees it if all attempts fail.
    pub(super) fn retryable_message(&self, address: &str) -> String {
        let reason = &self.reason;
        match self.kind {
            FailureKind::Timeout => format!(
                "no reply from {address}: {reason}; the server may be busy, or may not be a \
                 kvstore or Redis server"
            ),
            FailureKind::NotResp => format!("{address} {reason}"),
            FailureKind::Closed | FailureKind::InvalidReply => {
                format!("no reply from {address}: {reason}")
            }
        }
    }

    /// Returns the result of the command `name`, which must not be sent again.
    pub(super) fn into_final_result(self, name: &str, address: &str) -> Result<Response> {
        let advice = self.advice();
        let reason = self.reason;

        // As in Redis, a server that obeys `SHUTDOWN` closes the connection without a reply.
        if name == "SHUTDOWN" && self.kind == FailureKind::Closed {
            return Ok(Response::Simple("OK".into()));
        }
        if self.kind == FailureKind::NotResp {
            return Err(Error::Corrupt(format!("{address} {reason}")));
        }

        // `WAIT` changes nothing, so it has no outcome to be in doubt about.
        if name == "WAIT" {
            return Err(Error::Unreachable(format!(
                "no reply from {address} ({reason}): it is unknown how many peers have \
                 acknowledged the writes{advice}"
            )));
        }

        Err(Error::OutcomeUnknown(format!(
            "no reply from {address} ({reason}): the outcome of {name} is unknown; it was not sent \
             again, and may still take effect ({OUTCOME_UNKNOWN}){advice}"
        )))
    }
}

/// Builds the error for a client that could not connect at all, from each address and its failure.
pub(super) fn cannot_connect(failures: &[(String, io::Error)]) -> Error {
    let mut reasons = Vec::new();
    for (address, error) in failures {
        let mut reason = format!("cannot connect to {}: {error}", redact_address(address));
        if error.kind() == ErrorKind::InvalidInput && parse_host_port(address).is_err() {
            reason += " (expected host:port, such as localhost:8080)";
        }
        reasons.push(reason);
    }
    Error::Unreachable(reasons.join("; "))
}

/// Builds the error for a server that replied with `message` to a request that sets up a
/// connection, such as `AUTH` or `SELECT`. The error does not reveal the password.
pub(super) fn setup_rejected_error(address: &str, args: &[&[u8]], message: &str) -> Error {
    let request = if args[0] == b"AUTH" {
        "the password".to_string()
    } else {
        args.join(&b' ').escape_ascii().to_string()
    };

    // Redis echoes the arguments of a command that it does not know. `with_hint` removes them.
    let message = with_hint("", message);
    Error::Usage(format!("{address} rejected {request}: {message}"))
}

/// Builds the error for an error reply, whose first word is `code`.
pub(super) fn refusal_error(code: &str, message: &str) -> Error {
    let outcome = Outcome::from_words(message);
    let mut message = with_hint(code, message);
    let code = Code::from_resp_prefix(code);

    // The library reads neither the option nor the variable that the hint names.
    if code == Code::NoPassword {
        message += " A Rust program calls ClientBuilder::password instead.";
    }
    Error::Refused(Refusal { code, outcome, message })
}

/// Returns the `message` of an error reply, with advice if the error is a common one. `code` is the
/// first word of the reply, such as `NOAUTH`.
pub(crate) fn with_hint(code: &str, message: &str) -> String {
    if let Some((unknown_command, _args)) = message.split_once(BEFORE_QUOTED_ARGS) {
        let name = unknown_command.split('\'').nth(1).unwrap_or_default();
        return match unknown_command_advice(name.as_bytes(), &[]) {
            Some(advice) => format!("{unknown_command}. {advice}"),
            None => format!("{unknown_command}; HELP lists the commands"),
        };
    }

    // The server quotes the unknown option, which is the password in `HELLO 3 secret`.
    if message.starts_with(BAD_HELLO_OPTION) {
        return format!("{BAD_HELLO_OPTION}; the options are AUTH user password, and SETNAME name");
    }

    match code {
        "NOAUTH" => format!("{message} Pass --password-file FILE or set KVSTORE_PASSWORD."),
        "LOADING" => format!("the server is starting, try again soon: {message}"),
        "MOVED" | "ASK" => match message.split_once(' ') {
            Some((slot, address)) => format!(
                "this node of a Redis Cluster redirects the command to {address}, which has the \
                 key's slot ({code} {slot}); connect to that node"
            ),
            None => format!("{code} {message}"),
        },
        _ => message.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use crate::client::check_reply;

    #[test]
    fn an_error_reply_is_a_refusal_unless_it_reports_an_unknown_outcome() {
        let refused = Response::Error("CLUSTERDOWN".into(), "no leader (not stored)".into());
        let in_doubt = Response::Error("ERR".into(), "outcome unknown: no majority".into());

        assert_matches!(check_reply(refused), Err(Error::Refused(_)));
        assert_matches!(check_reply(in_doubt), Err(Error::OutcomeUnknown(_)));
    }

    #[test]
    fn only_a_timeout_gets_the_advice_to_wait_longer() {
        for (cause, is_advised) in [(ErrorKind::TimedOut, true), (ErrorKind::UnexpectedEof, false)]
        {
            let failure = Failure::new(&cause.into(), Duration::from_secs(5));

            let result = failure.into_final_result("SET", "db:1");

            let Err(Error::OutcomeUnknown(message)) = result else { panic!("{result:?}") };
            assert_eq!(message.ends_with(WAIT_LONGER), is_advised, "{message}");
        }
    }
}
