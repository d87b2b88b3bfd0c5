//! The error type of the whole crate.
//!
//! Suppose that a client sends a write and gets no reply. If it could not even connect, it can
//! safely retry. If the connection broke after the request was sent, the write may have happened,
//! and a retry could apply it twice. Callers need to tell such cases apart, so the variants of
//! [`Error`] are organized by what the caller should do next, not by where the error arose.
//!
//! An error that is sent to a client is a [`Refusal`]. Its [`Code`] determines the error prefix in
//! RESP and the status in HTTP, and its [`Outcome`] answers "did my write happen?". RESP has no
//! field for the outcome, so the constructors here also put it into words. A node reads the field,
//! and only a client reads the words.

use std::fmt;
use std::io;

pub use super::reason::Cause;

/// A `Result` whose error type defaults to [`Error`].
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// The words with which a server says that a write may have happened.
///
/// RESP has no error code for this, so clients look for these words in the message. That makes them
/// part of the protocol: a client would retry the write if they changed.
pub(crate) const OUTCOME_UNKNOWN: &str = "outcome unknown";

/// What a node says in `INFO` once its leader's log contradicts its own. Released versions of
/// `kvstore export --stale` look for these words.
pub(crate) const LOG_DIVERGED: &str = "Raft log has diverged";

/// How a node that is shutting down begins its refusal. It admits no write after that, so a client
/// knows that the requests which it has left with the node will not be executed.
pub(crate) const STOPPING: &str = "stopping: ask another node";

/// Returns whether the message of an error ends with a promise that its request has had no effect.
///
/// This is how a client tells the server's own `CLUSTERDOWN` from one that a script has returned.
pub(crate) fn promises_no_change(message: &str) -> bool {
    matches!(Outcome::from_words(message), Outcome::NotStored | Outcome::NothingChanged)
}

/// An error, classified by how the caller should react.
#[derive(Debug)]
pub enum Error {
    /// The request failed, but the connection is still usable: send the error and continue.
    /// [`Refusal::outcome`] says whether anything may have changed.
    Refused(Refusal),
    /// The input on a connection cannot be parsed, so the start of the next request is unknown, or
    /// the connection cannot continue for another reason. Send the error, then close it.
    Protocol(Refusal),
    /// The request has had no effect: it was not sent, or it was a read that got no reply. It is
    /// safe to retry, on the same server or on another one.
    Unreachable(String),
    /// A write was sent, but no reply arrived, or the server replied `outcome unknown`. The write
    /// may have happened, or may still happen, so a retry could execute it twice.
    /// `src/book/manual/retries.md` shows writes that are safe to repeat.
    OutcomeUnknown(String),
    /// Stored or received data is corrupt, and must not be used.
    Corrupt(String),
    /// The caller has made a mistake, so a retry fails again. For invalid command-line options, the
    /// program exits with code 2. A [`Client`](crate::Client) returns this too, for example for a
    /// rejected password, or for a typed method that cannot be used inside `MULTI`.
    Usage(String),
    /// A part of the node has failed, such as its data directory. If that keeps the node from
    /// starting, the program exits with code 1. A running node may survive it: after a disk error,
    /// it refuses writes until the disk has recovered.
    ///
    /// The tools also return this when they cannot finish, for example for a wrong input file.
    Fatal(String),
    /// A system call failed.
    Io(io::Error),
}

/// The content of an error reply, independent of the protocol.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refusal {
    /// The kind of error, for programs to match on.
    pub code: Code,
    /// Whether the request may have taken effect. An error that a Lua script raises is the script's
    /// result: the script may have written before, whatever this says.
    pub outcome: Outcome,
    /// The explanation, for people. It must not contain CR or LF.
    pub message: String,
}

/// What has become of a request that failed. Except for `Unknown`, the request has had no effect
/// and never will, so it is safe to retry. Those variants differ only in how the message ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The message has no remark, as for a syntax error.
    NotApplied,
    /// The message ends with `(not stored)`.
    NotStored,
    /// The message ends with `(nothing was changed)`, which suits a read too.
    NothingChanged,
    /// The request may have taken effect, or may still do so. The message says `outcome unknown`.
    Unknown,
}

impl Outcome {
    /// Returns the outcome that the message of an error in RESP states.
    pub(crate) fn from_words(message: &str) -> Outcome {
        for promise in [Outcome::NotStored, Outcome::NothingChanged] {
            if message.ends_with(&promise.remark()) {
                return promise;
            }
        }
        if message.contains(OUTCOME_UNKNOWN) { Outcome::Unknown } else { Outcome::NotApplied }
    }

    /// Returns the words that end a message with this outcome.
    fn remark(self) -> String {
        match self {
            Outcome::NotApplied => String::new(),
            Outcome::NotStored => " (not stored)".into(),
            Outcome::NothingChanged => " (nothing was changed)".into(),
            Outcome::Unknown => format!(" ({OUTCOME_UNKNOWN})"),
        }
    }
}

impl Refusal {
    /// Creates the refusal of a request that has had no effect. The message gets no remark.
    pub fn new(code: Code, message: impl Into<String>) -> Self {
        Refusal { code, outcome: Outcome::NotApplied, message: to_single_line(message.into()) }
    }

    /// Creates a refusal whose message is `cause`, followed by the words for `outcome`.
    pub(crate) fn with_outcome(code: Code, cause: impl fmt::Display, outcome: Outcome) -> Self {
        Refusal { outcome, ..Refusal::new(code, format!("{cause}{}", outcome.remark())) }
    }

    /// Creates a refusal with [`Code::OutcomeUnknown`], which reads `outcome unknown: <details>`.
    pub(crate) fn outcome_unknown(details: impl fmt::Display) -> Self {
        let refusal = Refusal::new(Code::OutcomeUnknown, format!("{OUTCOME_UNKNOWN}: {details}"));
        Refusal { outcome: Outcome::Unknown, ..refusal }
    }

    /// Returns the message without the remark at its end.
    pub(crate) fn cause(&self) -> &str {
        self.message.trim_suffix(&self.outcome.remark())
    }

    /// Makes the message state `promise`, unless it already says what has become of the request.
    pub(crate) fn or_promise(self, promise: Outcome) -> Self {
        match self.outcome {
            Outcome::NotApplied => Refusal::with_outcome(self.code, self.message, promise),
            Outcome::NotStored | Outcome::NothingChanged | Outcome::Unknown => self,
        }
    }
}

/// The kinds of [`Refusal`] that a program may need to tell apart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Code {
    /// Any error that has no code of its own.
    General,
    /// The client has not authenticated.
    NoPassword,
    /// The password is wrong.
    WrongPassword,
    /// The password was not checked, because too many wrong ones came from the client's address.
    TooManyPasswords,
    /// `HELLO` asked for an unsupported version of RESP.
    NoSuchVersion,
    /// `EVALSHA` named a script that this node does not have.
    NoScript,
    /// `EXEC` discarded the transaction.
    TransactionAborted,
    /// The node's disk failed, or the node began to shut down, while it was executing a write. The
    /// write may have happened.
    BecameReadOnly,
    /// The data has reached `--max-memory`.
    OutOfMemory,
    /// A write may have happened, or may still happen.
    OutcomeUnknown,
    /// The node cannot serve the request right now, and has changed nothing. For example, there is
    /// no leader, the disk is failing, or the node is shutting down. Try another node.
    ClusterDown,
    /// The node is still starting. Try another node, or retry later.
    Loading,
    /// An error that needs a particular HTTP status, such as `"404"`. In RESP, it is a plain `ERR`:
    /// a client beyond `--max-connections` gets it there.
    Http(&'static str),
    /// HTTP status 405, with the methods that the resource does allow.
    HttpMethod(&'static str),
    /// An error between nodes, with the cause to which the other node reacts.
    ForPeer(Cause),
}

impl Code {
    /// Returns the first word of the error reply in RESP. These are the prefixes that Redis uses,
    /// so client libraries for Redis recognize them.
    pub(crate) fn resp_prefix(self) -> &'static str {
        match self {
            Code::General | Code::OutcomeUnknown | Code::ForPeer(_) => "ERR",
            Code::Http(_) | Code::HttpMethod(_) => "ERR",
            Code::NoPassword => "NOAUTH",
            Code::WrongPassword | Code::TooManyPasswords => "WRONGPASS",
            Code::NoSuchVersion => "NOPROTO",
            Code::NoScript => "NOSCRIPT",
            Code::TransactionAborted => "EXECABORT",
            Code::BecameReadOnly => "MISCONF",
            Code::OutOfMemory => "OOM",
            Code::ClusterDown => "CLUSTERDOWN",
            Code::Loading => "LOADING",
        }
    }

    /// Returns the code of an error reply in RESP that begins with `prefix`.
    pub(crate) fn from_resp_prefix(prefix: &str) -> Code {
        match prefix {
            "NOAUTH" => Code::NoPassword,
            "WRONGPASS" => Code::WrongPassword,
            "NOPROTO" => Code::NoSuchVersion,
            "NOSCRIPT" => Code::NoScript,
            "EXECABORT" => Code::TransactionAborted,
            "MISCONF" => Code::BecameReadOnly,
            "OOM" => Code::OutOfMemory,
            "CLUSTERDOWN" => Code::ClusterDown,
            "LOADING" => Code::Loading,
            _ => Code::General,
        }
    }

    /// Returns the status code of the HTTP response.
    pub(crate) fn http_status(self) -> &'static str {
        match self {
            Code::General | Code::NoSuchVersion | Code::NoScript | Code::TransactionAborted => {
                "400"
            }
            Code::NoPassword | Code::WrongPassword => "401",
            Code::HttpMethod(_) => "405",
            Code::TooManyPasswords => "429",
            // Not 503, because proxies retry after that, and could apply the write twice.
            Code::BecameReadOnly | Code::OutcomeUnknown => "500",
            Code::ForPeer(_) => "502",
            Code::ClusterDown | Code::Loading => "503",
            Code::OutOfMemory => "507",
            Code::Http(status) => status,
        }
    }
}

impl Error {
    /// Creates an [`Error::Refused`] with [`Code::General`].
    pub fn refused(message: impl Into<String>) -> Self {
        Error::refused_as(Code::General, message)
    }

    /// Creates an [`Error::Refused`] with the given code, for a request that has had no effect.
    pub fn refused_as(code: Code, message: impl Into<String>) -> Self {
        Error::Refused(Refusal::new(code, message))
    }

    /// Creates an [`Error::Refused`] that reads `<cause> (not stored)`.
    pub(crate) fn not_stored(code: Code, cause: impl fmt::Display) -> Self {
        Error::Refused(Refusal::with_outcome(code, cause, Outcome::NotStored))
    }

    /// Creates an [`Error::Refused`] that reads `<cause> (nothing was changed)`.
    pub(crate) fn nothing_changed(code: Code, cause: impl fmt::Display) -> Self {
        Error::Refused(Refusal::with_outcome(code, cause, Outcome::NothingChanged))
    }

    /// Creates an [`Error::Refused`] that reads `outcome unknown: <details>`.
    pub(crate) fn outcome_unknown(details: impl fmt::Display) -> Self {
        Error::Refused(Refusal::outcome_unknown(details))
    }

    /// Creates an [`Error::Refused`] with [`Code::ForPeer`].
    pub(crate) fn for_peer(cause: Cause, message: impl Into<String>) -> Self {
        Error::refused_as(Code::ForPeer(cause), message)
    }

    /// Marks the error of a peer's request that may have changed something before it failed. The
    /// text stays, because a peer reads the field.
    pub(crate) fn after_effect(self) -> Self {
        Error::Refused(Refusal { outcome: Outcome::Unknown, ..self.refusal() })
    }

    /// Creates an [`Error::Protocol`] that reads `Protocol error: <message>`, as in Redis.
    pub fn protocol(message: impl fmt::Display) -> Self {
        Error::Protocol(Refusal::new(Code::General, format!("Protocol error: {message}")))
    }

    /// Returns the reply for a request that failed with this error.
    pub fn refusal(&self) -> Refusal {
        match self {
            Error::Refused(refusal) | Error::Protocol(refusal) => refusal.clone(),
            Error::OutcomeUnknown(message) => {
                Refusal { outcome: Outcome::Unknown, ..Refusal::new(Code::General, message) }
            }
            _ => Refusal::new(Code::General, self.to_string()),
        }
    }
}

/// Replaces CR and LF with spaces. A message may quote part of a request, and a line break in it
/// would end the error reply early, so that the client would take the rest for another reply.
fn to_single_line(message: String) -> String {
    message.replace(['\r', '\n'], " ")
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Error::Refused(refusal) | Error::Protocol(refusal) => f.write_str(&refusal.message),
            Error::Unreachable(message)
            | Error::OutcomeUnknown(message)
            | Error::Corrupt(message)
            | Error::Usage(message)
            | Error::Fatal(message) => f.write_str(message),
            Error::Io(error) => error.fmt(f),
        }
    }
}

impl std::error::Error for Error {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            Error::Io(error) => Some(error),
            _ => None,
        }
    }
}

impl From<io::Error> for Error {
    fn from(error: io::Error) -> Self {
        Error::Io(error)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Clients look for exactly these words.
    #[test]
    fn a_client_can_read_each_outcome_from_the_message() {
        for (outcome, message) in [
            (Outcome::NotApplied, "full (disk)"),
            (Outcome::NotStored, "full (disk) (not stored)"),
            (Outcome::NothingChanged, "full (disk) (nothing was changed)"),
            (Outcome::Unknown, "full (disk) (outcome unknown)"),
        ] {
            let refusal = Refusal::with_outcome(Code::General, "full (disk)", outcome);

            assert_eq!(refusal.message, message);
            assert_eq!(refusal.cause(), "full (disk)");
            assert_eq!(Outcome::from_words(message), outcome);
        }
    }

    #[test]
    fn only_the_end_of_a_message_can_promise_anything() {
        assert!(!promises_no_change("(not stored), according to the script"));
        assert!(!promises_no_change("no key (not stored) (outcome unknown)"));
    }
}
