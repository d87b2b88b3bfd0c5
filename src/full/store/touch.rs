//! The version of a *touch* in eventual mode: a write that changes only the expiry of a value.
//!
//! A user logs out, so node A deletes their session. A moment later, and before that delete
//! arrives, node B renews the session with `EXPIRE`. B's record contains B's copy of the value. If
//! the record had a new timestamp, it would beat the delete, and log the user in again.
//!
//! So a touch keeps the timestamp of its value, and changes only the second half of the version:
//!
//! ```text
//!          time                    origin
//! value    its timestamp           0 | run id (63 bits)
//! touch    the value's timestamp   1 | age (50 bits) | tie-breaker (13 bits)
//! ```
//!
//! The *age* says how old the value was when it was touched. Merging, anti-entropy and recovery
//! need not know about touches, because the ordinary order of versions gives these rules:
//!
//! - A touch beats the value that it has touched, and the tombstone that this value leaves if it
//!   expires on another node.
//! - A touch loses to every later value or delete, however late the touch is.
//! - Of two touches of one value, the later one wins. A touch also beats the one that it replaces,
//!   whatever the clocks say.
//!
//! # What is left out
//!
//! - Touching an outdated copy has no lasting effect, although the client is told that it worked.
//! - Two nodes can give concurrent touches the same timestamp and age. About one such pair in 8,192
//!   has the same tie-breaker too. The versions are then equal, and each node keeps its own record.
//! - An age does not move the receiver's hybrid clock, so `--max-clock-skew` does not limit it.
//! - In a stored version, the flag can also be a bit of a random origin, from the earliest releases
//!   or from an earlier release's `--restamp`. Such a version is ordered correctly, but if its
//!   value expires, the tombstone can stay for years.

use super::digest::splitmix64;
use super::version::Version;
use crate::base::types::{RUN_ID_MAX, Timestamp};

/// The bit of [`Version::origin`] that marks a touch. It is above every run id.
const TOUCH_FLAG: u64 = RUN_ID_MAX + 1;

/// The number of low bits of [`Version::origin`] that separate touches of the same age.
const TIE_BITS: u32 = 13;

/// The largest tie-breaker. It is prime, so round numbers of seconds are not multiples of it.
const TIE_MAX: u64 = (1 << TIE_BITS) - 1;

/// The unit of an age, in steps of a [`Timestamp`]. This is about a microsecond, which is less than
/// a client needs to get from one node to another.
const AGE_UNIT: Timestamp = 64;

/// The largest age, which is about 35 years.
const AGE_MAX: u64 = RUN_ID_MAX >> TIE_BITS;

impl Version {
    /// Returns the version of a touch that gives the value with this version a new expiry.
    /// `stamped` is the version that a new value would have got instead.
    pub fn touch(self, stamped: Version, expiry_ms: Option<u64>) -> Version {
        let age_by_clock = stamped.timestamp().saturating_sub(self.timestamp()) / AGE_UNIT;
        let age = age_by_clock.max(self.age() + 1);

        // The value may be from a machine that has booted with its clock at 1970. The touch must
        // still replace it, so it counts as a new value.
        if age > AGE_MAX {
            return stamped;
        }

        // Anti-entropy compares only versions, so different expiries need different versions.
        // So do different values. Two can share a timestamp, and then differ only in the origin
        // that the touch replaces.
        let of_expiry = expiry_ms.map_or(TIE_MAX, |expiry_ms| expiry_ms % TIE_MAX);
        let of_value = splitmix64(self.origin) & TIE_MAX;

        let tie = of_expiry ^ of_value;
        Version { time: self.time, origin: TOUCH_FLAG | (age << TIE_BITS) | tie }
    }

    /// Returns whether this is the version of a touch, which does not say what node has made it.
    pub(crate) const fn is_touch(self) -> bool {
        self.origin & TOUCH_FLAG != 0
    }

    /// Returns the timestamp of the write. For a touch, returns a timestamp just after the touch.
    pub(super) fn changed_at(self) -> Timestamp {
        if !self.is_touch() {
            return self.timestamp();
        }

        // The age was rounded down.
        self.timestamp().saturating_add((self.age() + 1) * AGE_UNIT)
    }

    /// Returns the age of a touch, or 0 for any other write.
    fn age(self) -> u64 {
        if self.is_touch() { (self.origin & !TOUCH_FLAG) >> TIE_BITS } else { 0 }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::base::types::timestamp_from_millis;
    use crate::store::KeyValueStore;
    use crate::store::record::Record;
    use crate::store::tests::no_log;

    const WRITTEN_AT: Timestamp = timestamp_from_millis(1 << 40);
    const VALUE: Version = Version::from_timestamp(WRITTEN_AT, RUN_ID_MAX);

    /// Touches a value at `elapsed` after [`WRITTEN_AT`].
    fn touch_after(version: Version, elapsed: Timestamp, expiry_ms: Option<u64>) -> Version {
        version.touch(Version::from_timestamp(WRITTEN_AT + elapsed, 1), expiry_ms)
    }

    proptest! {
        #[test]
        fn a_touch_beats_what_it_replaces_and_loses_to_any_later_write(
            touches in prop::collection::vec((1u64..1 << 50, any::<Option<u64>>()), 1..20),
        ) {
            let later_write = Version::from_timestamp(WRITTEN_AT + 1, 0);

            // The times are in no order, as if the clocks were wrong.
            let mut previous = VALUE;
            for (elapsed, expiry_ms) in touches {
                let touch = touch_after(previous, elapsed, expiry_ms);
                prop_assert!(previous < touch && touch < later_write);
                prop_assert!(touch.changed_at() > WRITTEN_AT + elapsed);
                previous = touch;
            }
        }

        #[test]
        fn the_later_of_two_concurrent_touches_wins(
            elapsed in AGE_UNIT..1 << 50,
            expiries in any::<[Option<u64>; 2]>(),
        ) {
            let earlier = touch_after(VALUE, elapsed, expiries[0]);
            prop_assert!(touch_after(VALUE, elapsed + AGE_UNIT, expiries[1]) > earlier);
        }

        #[test]
        fn simultaneous_touches_with_close_expiries_have_different_versions(
            expiry_ms in 0u64..1 << 48,
            gap_ms in 1..TIE_MAX,
        ) {
            let touch = touch_after(VALUE, 1, Some(expiry_ms));
            prop_assert_ne!(touch, touch_after(VALUE, 1, Some(expiry_ms + gap_ms)));
            prop_assert_ne!(touch, touch_after(VALUE, 1, None));
        }
    }

    /// Two nodes whose clocks are behind a value both stamp its successor with the next timestamp.
    #[test]
    fn equal_touches_of_two_values_with_one_timestamp_have_different_versions() {
        for expiry_ms in [None, Some(1 << 41)] {
            let [first, second] = [1, 2].map(|run_id| Version::from_timestamp(WRITTEN_AT, run_id));
            let [first, second] = [first, second].map(|value| touch_after(value, 1, expiry_ms));

            assert_ne!(first, second);
            assert_ne!(touch_after(first, 2, expiry_ms), touch_after(second, 2, expiry_ms));
        }
    }

    /// Data directories contain these bits.
    #[test]
    fn the_encoding_is_stable() {
        let touch = touch_after(VALUE, timestamp_from_millis(1), Some(8_192));
        assert_eq!(touch, Version { time: WRITTEN_AT, origin: 0x8000_0000_0080_1ea6 });
    }

    #[test]
    fn a_touch_whose_age_does_not_fit_counts_as_a_new_value() {
        let stamped = Version::from_timestamp(timestamp_from_millis(1 << 41), 1);
        let from_1970 = Version::from_timestamp(1, 1);
        let last_touch = Version { time: WRITTEN_AT, origin: u64::MAX };

        assert_eq!(from_1970.touch(stamped, None), stamped);
        assert_eq!(last_touch.touch(stamped, None), stamped);
    }

    /// If the hybrid clock is ahead, a touch is stamped later than the expiry that it sets. Until
    /// the watermarks have passed that stamp, a peer may still have the value without any expiry.
    #[test]
    fn the_tombstone_of_a_touched_value_stays_until_the_touch_is_stable() {
        let expiry_ms = Some(VALUE.wall_ms() + 1_000);
        let elapsed = timestamp_from_millis(30_000);
        let version = touch_after(VALUE, elapsed, expiry_ms);

        let store = KeyValueStore::new();
        store.merge(&Record { version, key: b"k", value: None, expiry_ms }, no_log);

        assert_eq!(store.drop_tombstones_before(WRITTEN_AT + elapsed), 0);
        assert_eq!(store.drop_tombstones_before(WRITTEN_AT + 2 * elapsed), 1);
    }
}
