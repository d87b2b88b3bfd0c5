//! Counts the acknowledged increments that a Raft cluster has lost.
//!
//! Comparing the counter with the number of acknowledgments is not enough. Suppose that the cluster
//! acknowledges the increment to 42 and loses it, and that an increment whose outcome is unknown
//! then takes effect. The counter is 42 again, and nothing looks wrong.
//!
//! So each increment leaves a *receipt*: the transaction that runs `INCR` also appends the number
//! of the attempt to a list in the store. An *audit* reads the counter and all receipts atomically.
//! Reads are linearizable, so every increment that was acknowledged before the audit began must
//! have its receipt there. An increment with an unknown outcome can only add its own receipt.
//!
//! With `--data-dir`, the counter goes on from the *saved count* of an earlier run. Each run has
//! receipts of its own, so the counter must be at least the saved count plus this run's receipts.

use std::collections::BTreeSet;

use super::workload::AttemptId;

/// The increments that the cluster has acknowledged, in the order of the replies.
#[derive(Default)]
pub(super) struct Acknowledgments(Vec<Acknowledgment>);

struct Acknowledgment {
    attempt: AttemptId,
    /// The reply to `INCR`.
    value: i64,
}

/// What an audit has read from the store.
pub(super) struct StoredReceipts {
    pub(super) counter: i64,
    pub(super) receipts: BTreeSet<AttemptId>,
}

impl Acknowledgments {
    pub(super) fn push(&mut self, attempt: AttemptId, value: i64) {
        self.0.push(Acknowledgment { attempt, value });
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    /// Counts the lost increments among those of `saved_count`, and the first `due` of this run,
    /// which had been acknowledged when the audit that read `stored` began.
    pub(super) fn count_lost(
        &self,
        due: usize,
        saved_count: i64,
        stored: &StoredReceipts,
    ) -> usize {
        let due = &self.0[..due];
        let has_receipt = |ack: &&Acknowledgment| stored.receipts.contains(&ack.attempt);
        let with_receipt = due.iter().filter(has_receipt).count();

        // A receipt is worthless if the counter does not include its increment. Any shortfall is
        // blamed on the acknowledged increments, so that the count errs on the side of alarm.
        let expected = saved_count.saturating_add_unsigned(stored.receipts.len() as u64);
        let shortfall = usize::try_from(expected.saturating_sub(stored.counter)).unwrap_or(0);

        // Another client may have left a negative count, which has no increments to lose.
        let saved = usize::try_from(saved_count).unwrap_or(0);
        due.len() - with_receipt + shortfall.min(saved + with_receipt)
    }

    /// Returns the counter's latest known value: that which an audit has read, or a higher one from
    /// a reply that arrived after the first `due`.
    pub(super) fn latest_value(&self, due: usize, audited_value: i64) -> i64 {
        self.0[due..].iter().map(|ack| ack.value).fold(audited_value, i64::max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The attempts 0, 1 and 2 were acknowledged, with the values 1, 2 and 3.
    fn three_acknowledgments() -> Acknowledgments {
        let mut acknowledgments = Acknowledgments::default();
        for attempt in 0..3 {
            acknowledgments.push(attempt, attempt as i64 + 1);
        }
        acknowledgments
    }

    fn stored(counter: i64, receipts: &[AttemptId]) -> StoredReceipts {
        StoredReceipts { counter, receipts: receipts.iter().copied().collect() }
    }

    #[test]
    fn an_unknown_outcome_is_no_loss_whether_or_not_it_took_effect() {
        let acknowledgments = three_acknowledgments();

        assert_eq!(acknowledgments.count_lost(3, 0, &stored(3, &[0, 1, 2])), 0);
        assert_eq!(acknowledgments.count_lost(3, 0, &stored(4, &[0, 1, 2, 7])), 0);
    }

    #[test]
    fn unknown_outcomes_that_refill_the_counter_do_not_hide_a_loss() {
        let refilled = stored(4, &[0, 7, 8, 9]);

        assert_eq!(three_acknowledgments().count_lost(3, 0, &refilled), 2);
    }

    #[test]
    fn a_counter_that_is_behind_its_receipts_is_a_loss() {
        assert_eq!(three_acknowledgments().count_lost(3, 0, &stored(3, &[0, 1, 2, 7])), 1);
    }

    #[test]
    fn a_saved_count_hides_no_loss_and_can_be_lost_too() {
        let acknowledgments = three_acknowledgments();

        assert_eq!(acknowledgments.count_lost(3, 50, &stored(53, &[0, 1, 2])), 0);
        assert_eq!(acknowledgments.count_lost(3, 50, &stored(52, &[0, 1, 2])), 1);
        assert_eq!(acknowledgments.count_lost(3, 50, &stored(0, &[])), 53);
    }

    #[test]
    fn a_negative_saved_count_is_no_loss_and_hides_none() {
        let acknowledgments = three_acknowledgments();

        assert_eq!(acknowledgments.count_lost(3, -5, &stored(-2, &[0, 1, 2])), 0);
        assert_eq!(acknowledgments.count_lost(3, -5, &stored(-3, &[0, 1, 2])), 1);
    }

    #[test]
    fn an_empty_store_has_lost_everything() {
        assert_eq!(three_acknowledgments().count_lost(3, 0, &stored(0, &[])), 3);
    }

    #[test]
    fn an_increment_that_was_acknowledged_during_the_audit_is_not_due() {
        let acknowledgments = three_acknowledgments();

        assert_eq!(acknowledgments.count_lost(2, 0, &stored(2, &[0, 1])), 0);
        assert_eq!(acknowledgments.latest_value(2, 2), 3);
    }
}
