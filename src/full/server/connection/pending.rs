//! Remembers, for each reply in the write buffer, what its request has done.
//!
//! A client pipelines `SELECT 1`, `SET a 1` and `GET b`, and the commit fails. One error for all
//! three would be false: the database has been selected, the `SET` may have happened, and the `GET`
//! has changed nothing. So each reply is kept or replaced according to its own [`Effect`].

use crate::base::error::Refusal;
use crate::node::effect::Effect;

/// The replies of the current batch, in order.
///
/// Neighbours with the same effect form a *run*. A pipeline of only `GET`s or only `SET`s is a
/// single run, and needs no allocation.
#[derive(Default)]
pub(super) struct PendingReplies {
    earlier_runs: Vec<ReplyRun>,
    last_run: ReplyRun,
}

#[derive(Clone, Copy, Default)]
struct ReplyRun {
    effect: Effect,
    reply_count: usize,
    /// The offset in the write buffer just after the run's last reply.
    end: usize,
}

impl PendingReplies {
    /// Adds the reply that ends at the offset `end` of the write buffer.
    #[inline]
    pub(super) fn push(&mut self, effect: Effect, end: usize) {
        if effect != self.last_run.effect {
            self.start_run(effect);
        }
        self.last_run.reply_count += 1;
        self.last_run.end = end;
    }

    fn start_run(&mut self, effect: Effect) {
        if !self.is_empty() {
            self.earlier_runs.push(self.last_run);
        }
        self.last_run = ReplyRun { effect, ..ReplyRun::default() };
    }

    pub(super) fn is_empty(&self) -> bool {
        self.last_run.reply_count == 0
    }

    /// Returns whether none of the requests can have changed anything.
    pub(super) fn has_only_reads(&self) -> bool {
        let mut runs = self.earlier_runs.iter().chain([&self.last_run]);
        runs.all(|run| matches!(run.effect, Effect::None | Effect::Read))
    }

    /// Returns the effect of the request that the client expects the next reply for.
    pub(super) fn first_effect(&self) -> Effect {
        self.earlier_runs.first().unwrap_or(&self.last_run).effect
    }

    /// Returns what to send instead of `output` after the batch has failed with `error`. Clients
    /// match replies to requests by position, so there is still one reply for each request.
    #[cold]
    pub(super) fn replace_after_failure(
        &self,
        output: &[u8],
        error: &Refusal,
        encode_error: impl Fn(&Refusal, &mut Vec<u8>),
    ) -> Vec<u8> {
        let mut replaced = Vec::new();
        let mut start = 0;

        for run in self.earlier_runs.iter().chain([&self.last_run]) {
            match run.effect.error_after_failed_batch(error) {
                None => replaced.extend_from_slice(&output[start..run.end]),
                Some(refusal) => {
                    for _ in 0..run.reply_count {
                        encode_error(&refusal, &mut replaced);
                    }
                }
            }
            start = run.end;
        }
        replaced
    }
}
