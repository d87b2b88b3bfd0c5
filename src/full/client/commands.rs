//! The typed methods of [`Client`] beyond `put`, `get` and `delete`. Each one builds a request, and
//! converts its reply.
//!
//! Keys and values are byte strings, so `&str`, `String` and `Vec<u8>` all work as arguments. Every
//! method can fail in the ways that [`Client`] describes.
//!
//! Between `MULTI` and `EXEC`, use [`Client::command`]. A typed method has no result to return
//! there, so it sends nothing, and fails with [`Error::Usage`].

use std::time::Duration;

use super::{Client, Response};
use crate::base::error::{Error, Result};

/// How long a key has left to live, as returned by [`Client::ttl`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ttl {
    /// The key does not exist.
    Missing,
    /// The key exists, and does not expire.
    Persistent,
    /// The key expires after this time.
    Remaining(Duration),
}

/// What `PTTL` replies for a key without an expiry.
const PTTL_PERSISTENT: i64 = -1;

/// What `PTTL` replies for a key that does not exist.
const PTTL_MISSING: i64 = -2;

impl Client {
    /// Sends any command, and returns the server's reply.
    ///
    /// ```
    /// # use kvstore::{Client, Configuration, Node, NodeServer};
    /// # use kvstore::client::Response;
    /// # let node = Node::open(Configuration { port: 0, ..Configuration::default() })?;
    /// # let server = NodeServer::start(node)?;
    /// # let mut client = Client::builder().address(server.address).connect()?;
    /// let length = client.command(["APPEND", "greeting", "hello"])?;
    /// assert_eq!(length, Response::Integer(5));
    ///
    /// // The value is not a number, so the server refuses this.
    /// assert!(client.command(["INCR", "greeting"]).is_err());
    /// # Ok::<(), kvstore::Error>(())
    /// ```
    ///
    /// # Errors
    ///
    /// An error reply becomes an [`Error::Refused`], or an [`Error::OutcomeUnknown`] if it says
    /// `outcome unknown`. The reply to `EXEC` is a list, which may have a [`Response::Error`] for a
    /// command that failed while the others took effect.
    pub fn command(
        &mut self,
        args: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> Result<Response> {
        let owned_args: Vec<_> = args.into_iter().collect();
        let args: Vec<&[u8]> = owned_args.iter().map(AsRef::as_ref).collect();
        self.request_checked(&args)
    }

    /// Returns whether a key exists.
    pub fn exists(&mut self, key: impl AsRef<[u8]>) -> Result<bool> {
        self.request_bool(&[b"EXISTS", key.as_ref()])
    }

    /// Stores a value that expires after `ttl`, which must not be zero.
    pub fn put_with_ttl(
        &mut self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        ttl: Duration,
    ) -> Result<()> {
        let ttl_ms = encode_milliseconds(ttl);
        self.request_set(&[b"SET", key.as_ref(), value.as_ref(), b"PX", &ttl_ms])?;
        Ok(())
    }

    /// Makes a key expire after `ttl`, and returns whether the key existed. A `ttl` of zero deletes
    /// the key.
    pub fn expire(&mut self, key: impl AsRef<[u8]>, ttl: Duration) -> Result<bool> {
        self.request_bool(&[b"PEXPIRE", key.as_ref(), &encode_milliseconds(ttl)])
    }

    /// Removes a key's expiry, and returns whether it had one.
    pub fn persist(&mut self, key: impl AsRef<[u8]>) -> Result<bool> {
        self.request_bool(&[b"PERSIST", key.as_ref()])
    }

    /// Returns how long a key has left to live.
    pub fn ttl(&mut self, key: impl AsRef<[u8]>) -> Result<Ttl> {
        let ttl = match self.request_integer(&[b"PTTL", key.as_ref()])? {
            PTTL_MISSING => Ttl::Missing,
            PTTL_PERSISTENT => Ttl::Persistent,
            milliseconds => Ttl::Remaining(Duration::from_millis(milliseconds.unsigned_abs())),
        };
        Ok(ttl)
    }

    /// Adds 1 to a counter, and returns the new count. See [`Client::increment_by`].
    pub fn increment(&mut self, key: impl AsRef<[u8]>) -> Result<i64> {
        self.increment_by(key, 1)
    }

    /// Atomically adds `amount` to a counter, and returns the new count. The amount may be
    /// negative. A key that does not exist counts as 0.
    ///
    /// # Errors
    ///
    /// [`Error::Refused`] if the value is not an integer, or if the result would overflow. A
    /// cluster in eventual mode refuses this too, because it would lose concurrent increments.
    pub fn increment_by(&mut self, key: impl AsRef<[u8]>, amount: i64) -> Result<i64> {
        self.request_integer(&[b"INCRBY", key.as_ref(), amount.to_string().as_bytes()])
    }

    /// Stores a value only if the key does not exist, and returns whether it was stored.
    ///
    /// # Errors
    ///
    /// A cluster in eventual mode refuses this, because two nodes could both find the key absent.
    pub fn put_if_absent(
        &mut self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
    ) -> Result<bool> {
        self.request_set(&[b"SET", key.as_ref(), value.as_ref(), b"NX"])
    }

    /// Like [`Client::put_if_absent`], but the value expires after `ttl`.
    ///
    /// This acquires a *lease*: a lock that is released by itself if its holder crashes. Store a
    /// new random value each time, and release the lock by passing that value to
    /// [`Client::delete_if_equal`]. If a holder reused its value, a delayed release could delete
    /// its next lease.
    ///
    /// After [`Error::OutcomeUnknown`], a retry may return `false` because the first attempt has
    /// taken the lock. `src/book/manual/retries.md` has a script that recognizes this case.
    pub fn put_if_absent_with_ttl(
        &mut self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        ttl: Duration,
    ) -> Result<bool> {
        let ttl_ms = encode_milliseconds(ttl);
        self.request_set(&[b"SET", key.as_ref(), value.as_ref(), b"NX", b"PX", &ttl_ms])
    }

    /// Removes a key only if it has this value, and returns whether it was removed.
    ///
    /// # Errors
    ///
    /// A cluster in eventual mode refuses this, as it does [`Client::put_if_absent`].
    pub fn delete_if_equal(
        &mut self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
    ) -> Result<bool> {
        self.request_bool(&[b"DELIFEQ", key.as_ref(), value.as_ref()])
    }

    /// Sends a `SET`, and returns whether the value was stored.
    fn request_set(&mut self, args: &[&[u8]]) -> Result<bool> {
        match self.request_result(args)? {
            Response::Simple(_) => Ok(true),
            Response::Null => Ok(false),
            other => Err(unexpected_reply_error(args[0], &other)),
        }
    }

    /// Sends a command that replies with 1 or 0.
    fn request_bool(&mut self, args: &[&[u8]]) -> Result<bool> {
        Ok(self.request_integer(args)? != 0)
    }

    fn request_integer(&mut self, args: &[&[u8]]) -> Result<i64> {
        match self.request_result(args)? {
            Response::Integer(number) => Ok(number),
            other => Err(unexpected_reply_error(args[0], &other)),
        }
    }

    /// Sends a command whose result the caller needs at once.
    ///
    /// After `MULTI`, the server would only queue the command and reply `QUEUED`. A caller could
    /// mistake that for success, and believe that it holds a lock. So nothing is sent then.
    pub(crate) fn request_result(&mut self, args: &[&[u8]]) -> Result<Response> {
        if self.session.is_queuing() {
            return Err(Error::Usage(format!(
                "{} was not sent, because its result is not known before EXEC; inside a \
                 transaction, use Client::command",
                args[0].escape_ascii()
            )));
        }
        self.request_checked(args)
    }
}

/// Encodes a duration as a number of milliseconds. It is rounded up, because a short duration would
/// otherwise become 0, which deletes a key.
fn encode_milliseconds(duration: Duration) -> Vec<u8> {
    const NANOS_PER_MILLISECOND: u128 = 1_000_000;
    duration.as_nanos().div_ceil(NANOS_PER_MILLISECOND).to_string().into_bytes()
}

/// Builds the error for a well-formed reply that the command `name` cannot have.
pub(crate) fn unexpected_reply_error(name: &[u8], reply: &Response) -> Error {
    Error::Corrupt(format!("unexpected reply to {}: {reply:?}", name.escape_ascii()))
}
