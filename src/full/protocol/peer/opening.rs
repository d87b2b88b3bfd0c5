//! The *opening* of a connection between nodes: they agree on a version of the protocol, and each
//! proves that it knows the password, without sending it.
//!
//! Node B has stopped, and another program has taken its port. If A logged in as clients do, that
//! program would get the password. And A would believe whatever the program said next. So the two
//! sides use *challenge-response authentication*. Each picks a *nonce*, a random number that is
//! used only once, and then computes a *proof*: an [HMAC](hmac_sha1) of both nonces, with the
//! password as its key.
//!
//! ```text
//! A (dialer)                                                 B (responder)
//! │ ── PEER MEET lowest highest nonce has_password ────────► │
//! │ ◄─ version, nonce ────────────────────────────────────── │
//! │ ── PEER PROVE proof ───────────────────────────────────► │   only with a password
//! │ ◄─ proof ─────────────────────────────────────────────── │
//! ```
//!
//! # Invariants
//!
//! - A proof is valid for one connection and one role, so it cannot be replayed or sent back.
//! - The dialer proves first. A proof lets its receiver test guesses offline, so a client that
//!   merely connects must not get one.
//! - A dialer with a password sends nothing more until the responder has proved it too.
//! - The dialer uses its first password. The responder accepts either of its own, and answers with
//!   the same one. So the password can be [changed](crate::base::passwords) one node at a time.
//!
//! # Versions
//!
//! A connection speaks the highest version that both nodes know. A change to any other message
//! needs a new version, and the release that makes it also speaks the version of the release
//! before, so that a rolling restart works. `MEET` and its reply never change. A new request needs
//! no new version if an older node may simply refuse it, as with `PEER CALLBACK`.
//!
//! # What is left out
//!
//! Nothing after the opening is encrypted or signed. So a program that holds a dialed address and
//! can reach a node can pass the proofs on, and then take over that connection.

use std::ops::RangeInclusive;

use super::{REPLY_OVERHEAD_BYTES, check_body, decode_reply, encode_request, verify_request};
use crate::base::error::{Error, Result};
use crate::base::limits::constant_time_eq;
use crate::base::passwords::Passwords;
use crate::base::random::random_id;
use crate::base::reason::Cause;
use crate::base::sha1::hmac_sha1;
use crate::command::operation::OpResult;
use crate::command::{Args, parse_unsigned};
use crate::protocol::resp::client::Response;

pub(super) const MEET: &str = "MEET";

/// The versions of the protocol that this release speaks.
const VERSIONS: RangeInclusive<u32> = 3..=3;

/// The size limit for the body of a reply, which is a few numbers or an error.
const BODY_BYTES_MAX: u64 = 64 * 1024;

/// The size limit for a whole reply of the opening.
pub(crate) const REPLY_BYTES_MAX: u64 = BODY_BYTES_MAX + REPLY_OVERHEAD_BYTES;

const UPGRADE_ADVICE: &str = "stop all nodes, and start them with one release. Export the data \
    first if they have no --data-dir: see the manual's page 'Operations'";

/// Who makes a proof.
#[derive(Clone, Copy)]
enum Role {
    Dialer,
    Responder,
}

/// What the two sides have said in `MEET` and its reply. The proofs cover all of it.
pub(crate) struct Opening {
    offered_versions: RangeInclusive<u32>,
    version: u32,
    dialer_nonce: Vec<u8>,
    responder_nonce: Vec<u8>,
}

/// Opens a connection as its dialer. `round_trip` sends a request, and returns the reply to it.
pub(crate) fn open(
    password: Option<&[u8]>,
    mut round_trip: impl FnMut(&[u8]) -> Result<Response>,
) -> Result<()> {
    let dialer_nonce = new_nonce();
    let [lowest, highest] = [VERSIONS.start(), VERSIONS.end()].map(u32::to_string);
    let has_password: &[u8] = if password.is_some() { b"1" } else { b"0" };
    let fields = [lowest.as_bytes(), highest.as_bytes(), &dialer_nonce, has_password];

    let (version, responder_nonce) = decode_meeting(round_trip(&encode_request(MEET, &fields))?)?;
    let Some(password) = password else { return Ok(()) };
    let opening = Opening { offered_versions: VERSIONS, version, dialer_nonce, responder_nonce };

    let reply = round_trip(&encode_request("PROVE", &[&opening.proof(Role::Dialer, password)]))?;
    let proof = check_body(decode_reply(reply, BODY_BYTES_MAX)?)?.value().unwrap_or_default();
    if !constant_time_eq(&opening.proof(Role::Responder, password), &proof) {
        let reason = "the server at this address cannot prove that it knows the password, so it \
                      is no node of this cluster; check what runs there";
        return Err(Error::for_peer(Cause::WrongPassword, reason));
    }
    Ok(())
}

/// Returns the version and the nonce in the reply to `MEET`.
fn decode_meeting(reply: Response) -> Result<(u32, Vec<u8>)> {
    // A node wraps even its errors in a checksum, so a bare error comes from another program. Leave
    // out its text: Redis quotes the nonce there, so every attempt would be logged as a new error.
    if let Response::Error(..) = reply {
        let reason = format!(
            "the server at this address is not a kvstore node, or runs release 0.27 or older. \
             Check --peer. To upgrade, {UPGRADE_ADVICE}"
        );
        return Err(Error::for_peer(Cause::OtherVersion, reason));
    }

    if let Response::Array(parts) = check_body(decode_reply(reply, BODY_BYTES_MAX)?)?
        && let [Response::Integer(version), Response::Bulk(nonce)] = parts.as_slice()
        && let Ok(version) = u32::try_from(*version)
        && VERSIONS.contains(&version)
    {
        return Ok((version, nonce.clone()));
    }
    Err(Error::Corrupt("the peer sent a malformed reply to PEER MEET".into()))
}

/// Returns whether the `PEER` command `args` begins an opening.
pub(crate) fn is_meet(args: Args) -> bool {
    args.get(1) == MEET.as_bytes()
}

/// The responder's side.
impl Opening {
    /// Accepts a `PEER MEET`, or fails if the two nodes cannot talk to each other.
    pub(crate) fn accept(args: Args, passwords: &Passwords) -> Result<Opening> {
        verify_request(args)?;
        let malformed = || Error::protocol("malformed PEER MEET");
        let fields: Vec<&[u8]> = args.skip(2).iter().collect();
        let [lowest, highest, nonce, has_password @ (b"0" | b"1"), _checksum] = fields[..] else {
            return Err(malformed());
        };
        let lowest: u32 = parse_unsigned(lowest).ok_or_else(malformed)?;
        let highest: u32 = parse_unsigned(highest).ok_or_else(malformed)?;

        let version = highest.min(*VERSIONS.end());
        if version < lowest.max(*VERSIONS.start()) {
            let reason = format!(
                "the releases of the two nodes are too far apart: one speaks versions {lowest} to \
                 {highest} of the protocol, and the other {} to {}. To upgrade, {UPGRADE_ADVICE}",
                VERSIONS.start(),
                VERSIONS.end()
            );
            return Err(Error::for_peer(Cause::OtherVersion, reason));
        }
        check_both_or_neither_have_a_password(has_password == b"1", passwords)?;

        Ok(Opening {
            offered_versions: lowest..=highest,
            version,
            dialer_nonce: nonce.to_vec(),
            responder_nonce: new_nonce(),
        })
    }

    /// Returns the body of the reply to `MEET`.
    pub(crate) fn reply(&self) -> OpResult {
        let nonce = OpResult::Bytes(self.responder_nonce.clone());
        OpResult::List(vec![OpResult::Integer(self.version.into()), nonce])
    }

    /// Returns the responder's proof, if the dialer's `proof` was made with one of `passwords`.
    pub(crate) fn answer(&self, proof: &[u8], passwords: &Passwords) -> Option<Vec<u8>> {
        // Always try both, so that the time taken does not reveal which one matched.
        let mut matching = None;
        for password in [&passwords.first, &passwords.second].into_iter().flatten() {
            if constant_time_eq(&self.proof(Role::Dialer, password), proof) {
                matching = Some(password);
            }
        }
        Some(self.proof(Role::Responder, matching?))
    }
}

impl Opening {
    fn proof(&self, role: Role, password: &[u8]) -> Vec<u8> {
        let role = match role {
            Role::Dialer => "dialer",
            Role::Responder => "responder",
        };
        let (lowest, highest) = (self.offered_versions.start(), self.offered_versions.end());
        let terms = format!("kvstore {role} {lowest} {highest} {}", self.version);

        // The encoding has the length of each part, so no other parts give the same bytes.
        let parts = [terms.as_bytes(), &self.dialer_nonce, &self.responder_nonce];
        hmac_sha1(password, &super::resp::encode_request(&parts)).to_vec()
    }
}

/// Both nodes show these errors, so they do not say "this node".
fn check_both_or_neither_have_a_password(dialer_has_one: bool, own: &Passwords) -> Result<()> {
    let (cause, symptom) = match (dialer_has_one, own.is_set()) {
        (false, true) => {
            (Cause::NeedsPassword, "requires a password, but the dialing node has none")
        }
        (true, false) => (Cause::Other, "has no password, but the dialing node has one"),
        _ => return Ok(()),
    };

    let advice = "give all nodes the same one with --password-file FILE";
    Err(Error::for_peer(cause, format!("the dialed node {symptom}; {advice}")))
}

/// Returns the error for a node that introduces itself without an opening.
pub(crate) fn no_opening_error() -> Error {
    let reason = format!(
        "release 0.27 or older cannot share a cluster with release {}. To upgrade, \
         {UPGRADE_ADVICE}",
        env!("CARGO_PKG_VERSION")
    );
    Error::for_peer(Cause::OtherVersion, reason)
}

/// Returns 128 random bits, as hex digits.
fn new_nonce() -> Vec<u8> {
    format!("{:016x}{:016x}", random_id(), random_id()).into_bytes()
}
