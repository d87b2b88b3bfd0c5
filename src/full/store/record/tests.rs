//! Tests of the record format, and of the entries that hold it.

use std::collections::HashMap;

use proptest::prelude::*;

use super::*;
use crate::store::tests::OwnedRecord;

/// The `PUT` from the module's documentation, and its encoding.
const PUT: Record = Record {
    version: Version::from_timestamp(0x0192_0000_0001, 0xA1),
    key: b"name",
    value: Some(b"Dylan"),
    expiry_ms: None,
};
const PUT_BYTES: &[u8] = b"\x01\0\0\0\x92\x01\0\0\xa1\0\0\0\0\0\0\0\x04\0\0\0\x05\0\0\0nameDylan";

/// The `DELETE` from the module's documentation, and its encoding.
const DELETE: Record =
    Record { version: Version::from_timestamp(0x0192_0000_0002, 0xA1), value: None, ..PUT };
const DELETE_BYTES: &[u8] = b"\x02\0\0\0\x92\x01\0\0\xa1\0\0\0\0\0\0\0\x04\0\0\0\0\0\0\x80name";

/// Checks that `record` encodes to `bytes`, and that those decode to `record`.
#[track_caller]
fn check_encoding(record: Record, bytes: &[u8]) {
    let entry = Entry::new(&record);
    assert_eq!(entry.bytes(), bytes);
    assert_eq!(entry.record(), record);
    assert_eq!(Record::decode(bytes).expect("the bytes are valid"), (record, bytes.len()));
}

#[test]
fn the_encoding_matches_the_documented_example() {
    check_encoding(PUT, PUT_BYTES);
    check_encoding(DELETE, DELETE_BYTES);
}

#[test]
fn a_tombstone_of_format_1_is_decoded() {
    let mut bytes = DELETE_BYTES.to_vec();
    bytes[20..24].fill(0xFF);

    assert_eq!(Record::decode(&bytes).expect("the bytes are valid"), (DELETE, bytes.len()));
}

#[test]
fn the_expiry_is_encoded_between_the_header_and_the_key() {
    let expiring = Record { expiry_ms: Some(123_456_789), ..PUT };
    let bytes = b"\x01\0\0\0\x92\x01\0\0\xa1\0\0\0\0\0\0\0\x04\0\0\0\
                  \x05\0\0\x40\x15\xcd\x5b\x07\0\0\0\0nameDylan";
    check_encoding(expiring, bytes);

    let expired = Record { value: None, ..expiring };
    let bytes = b"\x01\0\0\0\x92\x01\0\0\xa1\0\0\0\0\0\0\0\x04\0\0\0\
                  \0\0\0\xc0\x15\xcd\x5b\x07\0\0\0\0name";
    check_encoding(expired, bytes);
}

#[test]
fn a_tombstone_differs_from_an_empty_value() {
    let delete = Record { value: None, ..PUT };
    let put_empty = Record { value: Some(b""), ..PUT };
    let tombstone = Entry::new(&delete);
    let empty = Entry::new(&put_empty);

    assert_eq!(tombstone.value(), None);
    assert_eq!(empty.value(), Some(&b""[..]));

    // They have the same length, so each reuses the other's allocation and must update the flag.
    assert_eq!(tombstone.bytes().len(), empty.bytes().len());
    assert_eq!(Entry::replacing(Some(empty), &delete).value(), None);
    assert_eq!(Entry::replacing(Some(tombstone), &put_empty).value(), Some(&b""[..]));
}

#[test]
fn lengths_beyond_the_limits_are_refused() {
    for key_len in [0, KEY_BYTES_MAX as u32 + 1, u32::MAX] {
        let mut bytes = PUT_BYTES.to_vec();
        bytes[KEY_LEN_OFFSET..VALUE_LEN_OFFSET].copy_from_slice(&key_len.to_le_bytes());
        assert!(Record::decode(&bytes).is_err(), "key_len {key_len}");
    }

    let too_long = VALUE_BYTES_MAX as u32 + 1;
    for value_len in [too_long, TOMBSTONE | 1, EXPIRY_FOLLOWS | too_long] {
        let mut bytes = PUT_BYTES.to_vec();
        write_value_len_field(&mut bytes, value_len);
        assert!(Record::decode(&bytes).is_err(), "value_len {value_len}");
    }
}

prop_compose! {
    fn any_record()(
        time in any::<u64>(),
        origin in any::<u64>(),
        key in prop::collection::vec(any::<u8>(), 1..40),
        value in prop::option::of(prop::collection::vec(any::<u8>(), 0..40)),
        expiry_ms in any::<Option<u64>>(),
    ) -> OwnedRecord {
        OwnedRecord { version: Version { time, origin }, key, value, expiry_ms }
    }
}

proptest! {
    #[test]
    fn decoding_reverses_encoding(owned in prop::collection::vec(any_record(), 0..5)) {
        let records: Vec<Record> = owned.iter().map(OwnedRecord::record).collect();
        let mut bytes = Vec::new();
        for record in &records {
            record.encode(&mut bytes);
        }

        let decoded: Result<Vec<Record>> = decode_all(&bytes).collect();
        prop_assert_eq!(decoded.expect("the bytes are valid"), records);
    }

    #[test]
    fn a_replaced_entry_holds_the_new_record(first in any_record(), second in any_record()) {
        let first = first.record();
        let second = Record { key: first.key, ..second.record() };
        let entry = Entry::replacing(Some(Entry::new(&first)), &second);
        prop_assert_eq!(entry.record(), second);

        // Random records rarely have the same layout. These do, so the allocation is reused.
        let other_expiry = Record { expiry_ms: first.expiry_ms.map(|ms| !ms), ..first };
        let entry = Entry::replacing(Some(Entry::new(&other_expiry)), &first);
        prop_assert_eq!(entry.record(), first);
    }

    #[test]
    fn a_truncated_record_is_refused(owned in any_record(), fraction in 0.0..1.0f64) {
        let entry = Entry::new(&owned.record());
        let len = (entry.bytes().len() as f64 * fraction) as usize;

        prop_assert!(Record::decode(&entry.bytes()[..len]).is_err());
    }

    #[test]
    fn an_entry_hashes_and_compares_as_its_key(first in any_record(), second in any_record()) {
        let first_entry = Entry::new(&first.record());
        let second_entry = Entry::new(&second.record());
        prop_assert_eq!(first_entry == second_entry, first.key == second.key);

        let map = HashMap::from([(first_entry, ())]);
        prop_assert!(map.contains_key(first.key.as_slice()));
    }

    #[test]
    fn decoding_arbitrary_bytes_never_panics(bytes in prop::collection::vec(any::<u8>(), 0..100)) {
        let records = decode_all(&bytes).flatten();
        let decoded_bytes: usize = records.map(|record| record.encoded_len()).sum();

        prop_assert!(decoded_bytes <= bytes.len());
    }
}
