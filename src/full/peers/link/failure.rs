//! Why a link's attempt or connection has failed.
//!
//! Node B refuses A's records, because A's clock was a year ahead. Or B's port is closed. A has to
//! react differently to each, so every error gets a [`Cause`] as it enters the link: the one that
//! the peer has sent, or one that follows from the socket's error.

use std::fmt;
use std::io::ErrorKind;

use crate::base::error::{Code, Error, Refusal};
use crate::base::reason::{Cause, Reason};

/// An error that makes a link close its connection, and dial again.
#[derive(Clone, Debug)]
pub enum LinkError {
    /// One of the two nodes refuses the other. That can make this node unready, because it may be
    /// the one that is misconfigured.
    Refused(Reason),
    /// The node that the link wants is not there, or has a failure of its own. That says nothing
    /// about this node's health.
    Unreachable(Reason),
}

impl LinkError {
    pub(crate) fn reason(&self) -> &Reason {
        match self {
            LinkError::Refused(reason) | LinkError::Unreachable(reason) => reason,
        }
    }

    /// Returns whether this points to a mistake in how the nodes are set up. The operator needs to
    /// see that, whichever node has responded.
    pub(super) fn suggests_misconfiguration(&self) -> bool {
        match self {
            LinkError::Refused(reason) => reason.cause() != Cause::PartitionedByPeer,
            LinkError::Unreachable(reason) => reason.cause() == Cause::ForeignCluster,
        }
    }
}

impl From<Error> for LinkError {
    fn from(error: Error) -> Self {
        let reason = Reason::new(find_cause(&error), error.to_string());
        if is_refusal(&error) { LinkError::Refused(reason) } else { LinkError::Unreachable(reason) }
    }
}

impl fmt::Display for LinkError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.reason().fmt(f)
    }
}

/// Returns whether `error` is about this node or its request. A peer that reports a failure of its
/// own, such as a full disk, counts as unreachable instead. So does a node of another group.
pub(crate) fn is_refusal(error: &Error) -> bool {
    let is_about_peer =
        matches!(find_cause(error), Cause::PeerFailure | Cause::FullDisk | Cause::OtherOccupant);
    matches!(error, Error::Refused(_)) && !is_about_peer
}

fn find_cause(error: &Error) -> Cause {
    match error {
        Error::Refused(Refusal { code: Code::ForPeer(cause), .. }) => *cause,
        Error::Io(error) => match error.kind() {
            ErrorKind::InvalidData | ErrorKind::Unsupported => Cause::OtherOccupant,
            ErrorKind::TimedOut => Cause::Timeout,
            ErrorKind::ConnectionRefused => Cause::NotListening,
            ErrorKind::ConnectionReset | ErrorKind::BrokenPipe | ErrorKind::UnexpectedEof => {
                Cause::HungUp
            }
            _ => Cause::Other,
        },
        _ => Cause::Other,
    }
}

/// Returns the error for a node that has been cut off with `PARTITION`.
pub(crate) fn partition_error() -> Error {
    Error::for_peer(Cause::PartitionedByPeer, "partitioned")
}
