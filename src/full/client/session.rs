//! The session state that a server keeps for one connection, mirrored in the client.
//!
//! A script sends `MULTI`, `DECR alice`, `INCR bob` and `EXEC`, and the connection breaks after the
//! `DECR`. The server discards the transaction. If the client simply reconnected and continued, the
//! `INCR` would be executed on its own, and Bob would get money that Alice never paid. Reconnecting
//! is only safe if the client knows what was lost with the old connection:
//!
//! - **Settings**, such as the database, are applied to the new connection. They change only when
//!   the server has confirmed a change, so not for a `SELECT` that was refused or only queued.
//! - **A transaction** begins at its first `WATCH` or `MULTI`, and cannot be restored. Every
//!   command but `AUTH` is refused until the user ends it. Not even a `WATCH` starts over, because
//!   it may be the second `WATCH` of a script that has not noticed the loss of the first.
//! - **A first `WATCH` that fails** has begun nothing, so other commands are sent as usual. But
//!   `MULTI` is refused until a `WATCH` succeeds, because it would not notice conflicts.
//! - **The writes that `WAIT` refers to** may be at another node than the new connection, or may
//!   have been lost in a restart. `WAIT` would report success without them, so it is refused.
//!
//! This module does no I/O. Its functions take command names in upper case.

use super::settings::ConnectionSettings;
use super::{Response, should_try_next_server};
use crate::base::error::{Error, OUTCOME_UNKNOWN, Result};
use crate::command::find_command;

const LOST_TRANSACTION: &str = "the connection was lost, so its transaction was aborted and none \
                                of the queued commands took effect";

const LOST_WRITES: &str = "the connection was lost, so WAIT cannot confirm the writes that were \
                           made on it: the server may have changed or restarted. Check those \
                           writes; WAIT works again after a write on the new connection";

/// The arguments of a request, beginning with the name of the command.
pub(crate) type OwnedRequest = Vec<Vec<u8>>;

/// Whether something was lost with an earlier connection, and whether the user knows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum LossState {
    #[default]
    Intact,
    /// No command has failed because of the loss yet.
    Lost,
    /// A command has failed, so the user has seen an error.
    Reported,
}

/// What remains of an attempt to begin a transaction, if the connection failed before any command
/// was queued.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FailedBeginning {
    /// The first `WATCH` was not sent, or has got no reply. This blocks `MULTI`.
    Watch,
    /// A user at the prompt has seen the error, so nothing is blocked. But the error may have asked
    /// for a `DISCARD`, so that must still succeed.
    Forgotten,
}

/// A transaction that the user has begun, and has not ended yet.
#[derive(Default)]
struct OpenTransaction {
    /// Whether the user has sent `MULTI`, and so expects commands to be queued. A `MULTI` that
    /// failed because of a lost connection counts too, since a script may ignore the error.
    is_queuing: bool,
    /// Whether a server has accepted the `MULTI`.
    is_multi_accepted: bool,
    /// Whether the connection on which the transaction began is gone.
    loss: LossState,
    /// Whether the shell must send `DISCARD` in place of `EXEC`. For example, the shell does not
    /// send a mistyped line, so the server would commit the transaction without that line.
    has_failed: bool,
    /// The number of requests that the server has queued.
    queued_count: usize,
    /// The queued requests that change a setting if `EXEC` executes them.
    queued_settings: Vec<QueuedSetting>,
}

/// A request such as `SELECT`, which Redis queues like any other.
struct QueuedSetting {
    /// The position of its result in the reply to `EXEC`.
    index: usize,
    name: String,
    request: OwnedRequest,
}

/// What the client knows about the state of its connection, and about what earlier ones lost.
///
/// `tests/servers/client/random_sessions.rs` checks that a server has the same state.
#[derive(Default)]
pub(crate) struct SessionState {
    settings: ConnectionSettings,
    transaction: Option<OpenTransaction>,
    failed_beginning: Option<FailedBeginning>,
    /// Whether a write may have been executed on the current connection.
    has_written: bool,
    /// Whether an earlier connection had writes that `WAIT` cannot check.
    lost_writes: LossState,
}

impl SessionState {
    /// Creates the state of a client that has not connected yet.
    pub(super) fn new(settings: ConnectionSettings) -> SessionState {
        SessionState { settings, ..SessionState::default() }
    }

    pub(super) fn settings(&self) -> &ConnectionSettings {
        &self.settings
    }

    /// Returns the number of the selected database.
    pub(crate) fn database(&self) -> u32 {
        self.settings.database
    }

    /// Returns whether the user has begun a transaction, and has not ended it yet.
    pub(crate) fn is_in_transaction(&self) -> bool {
        self.transaction.is_some()
    }

    /// Returns whether `MULTI` is in effect, so that commands are queued instead of executed.
    pub(crate) fn is_queuing(&self) -> bool {
        self.transaction.as_ref().is_some_and(|transaction| transaction.is_queuing)
    }

    /// Returns whether the open transaction has lost its connection.
    pub(crate) fn is_transaction_lost(&self) -> bool {
        self.transaction.as_ref().is_some_and(OpenTransaction::is_lost)
    }

    /// Stops refusing commands if a transaction has lost its connection before a server accepted
    /// its `MULTI`, and a command has failed with that news. No queued command is missing then.
    pub(super) fn forget_failed_beginning(&mut self) {
        let is_lost_before_multi = self.transaction.as_ref().is_some_and(|transaction| {
            transaction.loss == LossState::Reported && !transaction.is_multi_accepted
        });
        if self.failed_beginning == Some(FailedBeginning::Watch) || is_lost_before_multi {
            self.transaction = None;
            self.failed_beginning = Some(FailedBeginning::Forgotten);
        }
    }

    /// Records that the transaction must not be committed. Does nothing outside `MULTI`.
    pub(super) fn fail_transaction(&mut self) {
        if let Some(transaction) = &mut self.transaction
            && transaction.is_queuing
        {
            transaction.has_failed = true;
        }
    }

    /// Returns whether [`SessionState::fail_transaction`] was called for the open transaction.
    pub(crate) fn has_transaction_failed(&self) -> bool {
        self.transaction.as_ref().is_some_and(|transaction| transaction.has_failed)
    }

    /// Records that the current connection is gone, along with its state on the server.
    pub(super) fn handle_disconnect(&mut self) {
        if let Some(transaction) = &mut self.transaction
            && !transaction.is_lost()
        {
            transaction.loss = LossState::Lost;
        }

        if self.has_written {
            self.lost_writes = LossState::Lost;
            self.has_written = false;
        }
    }

    /// Decides whether the command `name` may be sent.
    ///
    /// Returns `Ok(None)` if so, and an error if the command relies on state that was lost. A
    /// command that abandons a lost transaction needs no server, and gets its reply from here.
    pub(super) fn before_request(&mut self, name: &str) -> Result<Option<Response>> {
        let refers_to_failed_beginning = match self.failed_beginning {
            Some(FailedBeginning::Watch) => matches!(name, "MULTI" | "EXEC" | "DISCARD"),
            Some(FailedBeginning::Forgotten) => name == "DISCARD",
            None => false,
        };
        if self.is_transaction_lost() || refers_to_failed_beginning {
            return match name {
                // `RESET` ends the transaction too, but it must still reset the new connection.
                "RESET" => Ok(None),
                // The server may have come back with another password.
                "AUTH" => Ok(None),
                "EXEC" => Err(Error::Unreachable(format!(
                    "{LOST_TRANSACTION}; start the transaction again"
                ))),
                _ if self.ends_transaction(name) => Ok(Some(Response::Simple("OK".into()))),
                _ => Err(Error::Unreachable(format!(
                    "{LOST_TRANSACTION}; run DISCARD, and start the transaction again"
                ))),
            };
        }

        if name == "WAIT" {
            self.check_no_lost_writes()?;
        }
        Ok(None)
    }

    /// Returns whether the user means to end a transaction with the command `name`.
    fn ends_transaction(&self, name: &str) -> bool {
        // After `MULTI`, an `UNWATCH` is just another command to queue.
        matches!(name, "EXEC" | "DISCARD" | "RESET") || (name == "UNWATCH" && !self.is_queuing())
    }

    /// Refuses a `WAIT` that would overlook the writes of an earlier connection. `WAIT` works again
    /// when the user has seen this error and the current connection has a write to wait for.
    fn check_no_lost_writes(&mut self) -> Result<()> {
        if self.lost_writes == LossState::Intact {
            return Ok(());
        }

        self.lost_writes = if self.has_written { LossState::Intact } else { LossState::Reported };
        Err(Error::Unreachable(LOST_WRITES.to_string()))
    }

    /// Updates the state after the command `name` has got a reply.
    pub(super) fn after_reply(&mut self, name: &str, args: &[&[u8]], reply: &Response) {
        if let Response::Error(code, message) = reply {
            // A failed `EXEC` still ends the transaction. If the `EXEC` had arguments or no
            // `MULTI`, that depends on the server, which says so with `EXECABORT`.
            let is_valid_exec = name == "EXEC" && args.len() == 1 && self.is_queuing();
            let is_aborted = name == "EXEC" && code == "EXECABORT";
            if is_valid_exec || is_aborted {
                self.transaction = None;
            }

            // A script keeps the writes that it has made before its error.
            if is_outcome_unknown(message) || runs_script(name) {
                self.record_if_write(name.as_bytes());
            }
            return;
        }
        self.record_if_write(name.as_bytes());

        if self.ends_transaction(name) {
            self.end_transaction(reply);
            self.settings.apply(name, args);
        } else if let Some(transaction) = &mut self.transaction
            && transaction.is_queuing
            && !transaction.is_lost()
        {
            transaction.record_queued(name, args);
        } else if name == "WATCH" || name == "MULTI" {
            self.failed_beginning = None;
            let transaction = self.transaction.get_or_insert_default();
            transaction.is_queuing = name == "MULTI";
            transaction.is_multi_accepted = name == "MULTI";
        } else {
            self.settings.apply(name, args);
        }
    }

    /// Updates the state after the command `name` was not sent, or has got no reply.
    ///
    /// The command still begins or ends a transaction, because the user may ignore the error.
    /// Otherwise, the commands after a failed `MULTI` would be executed one by one.
    pub(super) fn after_failure(&mut self, name: &str, error: &Error) {
        if matches!(error, Error::OutcomeUnknown(_)) {
            self.record_if_write(name.as_bytes());
        }

        if self.ends_transaction(name) {
            self.transaction = None;
            self.failed_beginning = None;
        } else if name == "WATCH" && !self.is_in_transaction() {
            self.failed_beginning = Some(FailedBeginning::Watch);
        } else if name == "WATCH" || name == "MULTI" || self.is_transaction_lost() {
            let transaction = self.transaction.get_or_insert_default();
            transaction.loss = LossState::Reported;
            transaction.is_queuing |= name == "MULTI";
        }
    }

    /// Updates the state after a pipeline, which may write, but leaves the transaction as it was.
    pub(super) fn after_pipeline(&mut self, requests: &[Vec<&[u8]>], replies: &[Response]) {
        for (args, reply) in requests.iter().zip(replies) {
            if !should_try_next_server(reply) {
                self.record_if_write(args[0]);
            }
        }
    }

    /// Ends the transaction. If `reply` has its results, applies the settings that it has changed.
    fn end_transaction(&mut self, reply: &Response) {
        self.failed_beginning = None;
        let Some(transaction) = self.transaction.take() else { return };
        let Response::Array(results) = reply else { return };

        for QueuedSetting { index, name, request } in transaction.queued_settings {
            let has_failed = matches!(results.get(index), None | Some(Response::Error(..)));
            if !has_failed {
                let args: Vec<&[u8]> = request.iter().map(Vec::as_slice).collect();
                self.settings.apply(&name, &args);
            }
        }
    }

    fn record_if_write(&mut self, name: &[u8]) {
        if is_write(name) {
            self.has_written = true;
            if self.lost_writes == LossState::Reported {
                self.lost_writes = LossState::Intact;
            }
        }
    }
}

impl OpenTransaction {
    fn is_lost(&self) -> bool {
        self.loss != LossState::Intact
    }

    fn record_queued(&mut self, name: &str, args: &[&[u8]]) {
        if ConnectionSettings::may_be_changed_by(name) {
            self.queued_settings.push(QueuedSetting {
                index: self.queued_count,
                name: name.to_string(),
                request: args.iter().map(|arg| arg.to_vec()).collect(),
            });
        }
        self.queued_count += 1;
    }
}

/// Returns whether a command is known to change keys.
pub(super) fn is_write(name: &[u8]) -> bool {
    find_command(name).is_some_and(|spec| spec.writes)
}

/// Returns whether a command runs a Lua script, which can write and then return any error.
pub(super) fn runs_script(name: &str) -> bool {
    name.starts_with("EVAL") || name.starts_with("FCALL")
}

/// Returns whether the message of an error reply says that the write may have been executed.
pub(crate) fn is_outcome_unknown(message: &str) -> bool {
    message.contains(OUTCOME_UNKNOWN)
}

#[cfg(test)]
mod tests {
    use std::slice;

    use super::*;
    use crate::command::TABLE;

    /// Asserts that no command is refused. Each one gets the reply `OK`.
    #[track_caller]
    fn send(state: &mut SessionState, names: &[&str]) {
        for name in names {
            state.before_request(name).expect(name);
            state.after_reply(name, &[name.as_bytes()], &Response::Simple("OK".into()));
        }
    }

    /// Asserts that each command is refused.
    #[track_caller]
    fn assert_refused(state: &mut SessionState, names: &[&str]) {
        for name in names {
            let error = state.before_request(name).expect_err(name);
            state.after_failure(name, &error);
        }
    }

    fn reply_with_error(state: &mut SessionState, name: &str) {
        state.after_reply(name, &[name.as_bytes()], &Response::Error("ERR".into(), "no".into()));
    }

    fn lose_reply(state: &mut SessionState, name: &str) {
        state.after_failure(name, &Error::OutcomeUnknown("no reply".into()));
        state.handle_disconnect();
    }

    /// Sends `before`, loses the connection, and checks that the commands in `refused` fail and
    /// those in `after` then succeed.
    #[track_caller]
    fn check_loss(before: &[&str], refused: &[&str], after: &[&str]) {
        let mut state = SessionState::default();
        send(&mut state, before);
        state.handle_disconnect();

        assert_refused(&mut state, refused);
        send(&mut state, after);
    }

    #[test]
    fn a_lost_transaction_stays_failed_until_it_is_ended() {
        check_loss(&["MULTI"], &["SET", "GET", "MULTI", "UNWATCH", "EXEC"], &["SET"]);
        check_loss(&["MULTI"], &["SET"], &["DISCARD", "MULTI", "SET", "EXEC"]);
        check_loss(&["WATCH"], &["GET", "WATCH", "GET", "MULTI", "SET", "EXEC"], &["SET"]);
        check_loss(&["WATCH"], &["WATCH"], &["UNWATCH", "WATCH"]);
        check_loss(&["WATCH", "MULTI"], &["SET"], &["RESET", "SET"]);
    }

    #[test]
    fn a_finished_transaction_is_not_affected_by_a_disconnect() {
        check_loss(&["WATCH", "UNWATCH"], &[], &["SET"]);
        check_loss(&["MULTI", "EXEC"], &[], &["SET"]);
    }

    #[test]
    fn a_transaction_that_may_have_begun_is_lost_and_a_refused_one_is_not() {
        let mut state = SessionState::default();

        lose_reply(&mut state, "MULTI");
        assert_refused(&mut state, &["SET", "EXEC"]);

        lose_reply(&mut state, "WATCH");
        assert_refused(&mut state, &["MULTI", "SET", "EXEC"]);

        reply_with_error(&mut state, "WATCH");
        state.handle_disconnect();
        send(&mut state, &["SET"]);
    }

    #[test]
    fn a_first_watch_that_fails_can_be_repeated_or_abandoned() {
        let mut state = SessionState::default();

        for next in ["WATCH", "UNWATCH", "DISCARD"] {
            lose_reply(&mut state, "WATCH");
            send(&mut state, &["GET", next, "MULTI", "SET", "EXEC"]);
        }

        // After a second `WATCH` has failed, repeating it would not bring back the first.
        send(&mut state, &["WATCH"]);
        lose_reply(&mut state, "WATCH");
        assert_refused(&mut state, &["WATCH"]);
    }

    #[test]
    fn only_a_reported_loss_before_multi_can_be_forgotten() {
        let mut state = SessionState::default();

        send(&mut state, &["WATCH"]);
        state.handle_disconnect();
        state.forget_failed_beginning();
        assert_refused(&mut state, &["MULTI"]);
        state.forget_failed_beginning();

        send(&mut state, &["MULTI"]);
        state.handle_disconnect();
        assert_refused(&mut state, &["SET"]);
        state.forget_failed_beginning();
        assert_refused(&mut state, &["SET", "EXEC"]);
    }

    #[test]
    fn a_wait_for_lost_writes_is_refused() {
        let mut state = SessionState::default();

        // A write that the server refused leaves nothing to wait for.
        reply_with_error(&mut state, "PUT");
        state.handle_disconnect();
        send(&mut state, &["WAIT"]);

        // A write without a reply may have been executed. `WAIT` fails until there is a new write.
        lose_reply(&mut state, "PUT");
        send(&mut state, &["GET"]);
        assert_refused(&mut state, &["WAIT", "WAIT"]);
        send(&mut state, &["PUT", "WAIT"]);

        // A new write does not hide a loss that the user has not been told about.
        state.handle_disconnect();
        send(&mut state, &["PUT"]);
        assert_refused(&mut state, &["WAIT"]);
        send(&mut state, &["WAIT"]);
    }

    /// A Raft leader that loses its majority replies `outcome unknown`. Like a write whose reply
    /// was lost, that write may have been executed, and a `WAIT` on a new connection would miss it.
    #[test]
    fn a_write_in_doubt_counts_for_wait_whether_its_reply_is_lost_or_an_error() {
        let error = Response::Error("ERR".into(), OUTCOME_UNKNOWN.into());

        for command in TABLE.iter().filter(|command| command.writes) {
            let name = command.name;
            let args = vec![name.as_bytes()];

            let mut lost = SessionState::default();
            lose_reply(&mut lost, name);

            let mut answered = SessionState::default();
            answered.after_reply(name, &args, &error);

            let mut pipelined = SessionState::default();
            pipelined.after_pipeline(&[args], slice::from_ref(&error));

            let cases = [("lost", lost), ("answered", answered), ("pipelined", pipelined)];
            for (case, mut state) in cases {
                state.handle_disconnect();
                assert!(state.before_request("WAIT").is_err(), "WAIT overlooks the {case} {name}");
            }
        }
    }
}
