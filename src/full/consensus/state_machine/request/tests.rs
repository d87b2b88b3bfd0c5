//! The wire format of proposals. Nodes of different releases share a cluster during a rolling
//! upgrade, so a change to the golden bytes needs a new version of the protocol.

use super::*;
use crate::base::random::Random;

fn request_of(mutations: Vec<Mutation>) -> AtomicRequest {
    AtomicRequest { mutations, ..AtomicRequest::default() }
}

fn put<'a>(key: &'a [u8], value: &'a [u8]) -> AtomicRequest<'a> {
    request_of(vec![Mutation::Key(Operation::put(key, value))])
}

fn small_put() -> AtomicRequest<'static> {
    put(b"a", b"12")
}

/// A request with watched keys and every kind of action.
fn transaction() -> AtomicRequest<'static> {
    let actions = [
        Action::Set {
            value: b"v",
            expiry: Expiry::At(9),
            must_exist: Some(false),
            answer: ResultKind::OldValue,
        },
        Action::Delete { only: Some(b""), answer: ResultKind::Flag },
        Action::SetExpiry {
            expiry: Expiry::Keep,
            only: ExpiryCondition::IfSetAndSooner,
            answer: ResultKind::Flag,
        },
        Action::IncrBy(-1),
        Action::IncrByFloat(b"0.5"),
        Action::Append(b"x"),
        Action::SetRange { offset: 3, value: b"y" },
        Action::Read(ResultKind::Length),
        Action::SkipIfExists(2),
    ];

    let mut mutations = Vec::new();
    for action in actions {
        mutations.push(Mutation::Key(Operation { key: b"bc", action }));
    }
    mutations.push(Mutation::FlushAll);

    let watched = vec![(&b"w"[..], Some(Version { time: 5, origin: 7 })), (b"n", None)];
    AtomicRequest { watched, mutations, wants_results: true, spares_other_databases: true }
}

/// Encodes the requests as one proposal, and checks that `AtomicRequest::len` predicts its size.
fn encode(requests: &[AtomicRequest]) -> Vec<u8> {
    let mut proposal = Proposal::default();
    let mut expected_len = LEN_BYTES + 1;
    for request in requests {
        proposal.push(request);
        expected_len += request.len();
    }

    assert_eq!(proposal.bytes().len(), expected_len);
    proposal.bytes
}

/// Returns whether `bytes` can be decoded. If so, checks that a client could have sent the result.
fn decodes_to_valid_requests(bytes: &[u8]) -> bool {
    let Ok(proposals) = decode_proposals(bytes) else {
        return false;
    };

    for content in &proposals {
        let ProposalContent::Requests(requests) = content else { continue };
        assert!(!requests.is_empty());
        for mutation in requests.iter().flat_map(|request| &request.mutations) {
            if let Some(operation) = mutation.operation() {
                assert!(!operation.key.is_empty());
            }
        }
    }
    true
}

fn two_proposals() -> Vec<u8> {
    [encode(&[small_put(), transaction()]), encode(&[small_put()])].concat()
}

#[test]
fn a_proposal_encodes_to_its_golden_bytes() {
    let watched_increment = AtomicRequest {
        watched: vec![(b"w", Some(Version { time: 5, origin: 7 }))],
        mutations: vec![Mutation::Key(Operation { key: b"bc", action: Action::IncrBy(-1) })],
        wants_results: true,
        spares_other_databases: false,
    };

    #[rustfmt::skip]
    let golden = [
        85, 0, 0, 0, 0, // the length and the kind
        0, 0, 0, 0, 0, 1, 0, 0, 0, // first request: no watched keys, one operation
        0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 2, 0, 0, 0, b'a', b'1', b'2',
        1, 1, 0, 0, 0, // second request: wants results, one watched key
        1, 0, 0, 0, 5, 0, 0, 0, 0, 0, 0, 0, 7, 0, 0, 0, 0, 0, 0, 0, b'w',
        1, 0, 0, 0, // one operation
        3, 0, 0, 0, 255, 255, 255, 255, 255, 255, 255, 255, 2, 0, 0, 0, 0, 0, 0, 0, b'b', b'c',
    ];
    assert_eq!(encode(&[small_put(), watched_increment]), golden);
}

#[test]
fn a_script_encodes_to_its_golden_bytes() {
    let format = ReplyFormat::Resp3;
    let call =
        ScriptCall { source: b"x", keys: vec![b"K"], arguments: vec![b""], database: 7, format };

    #[rustfmt::skip]
    let golden = [
        25, 0, 0, 0, 1, // the length and the kind
        7, 3, 1, 0, 0, 0, b'x', // the database, the format and the source
        1, 0, 0, 0, 1, 0, 0, 0, b'K', // one key
        1, 0, 0, 0, 0, 0, 0, 0, // one empty argument
    ];
    assert_eq!(Proposal::of_script(&call).bytes(), golden);
    assert_eq!(decode_proposals(&golden).expect("valid"), [ProposalContent::Script(call)]);

    for len in 1..golden.len() {
        assert!(decode_proposals(&golden[..len]).is_err(), "{len} bytes");
    }
}

#[test]
fn a_flushdb_encodes_to_its_golden_bytes() {
    let mut request = request_of(vec![Mutation::FlushAll]);
    request.spares_other_databases = true;

    #[rustfmt::skip]
    let golden = [
        30, 0, 0, 0, 0, // the length and the kind
        2, 0, 0, 0, 0, 1, 0, 0, 0, // the flag, no watched keys, one operation
        255, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0,
    ];
    assert_eq!(encode(&[request]), golden);
}

/// A round trip cannot notice a changed code, but a node of another release would.
#[test]
fn each_action_encodes_to_its_golden_codes() {
    let mut codes = Vec::new();
    for operation in transaction().mutations.iter().filter_map(Mutation::operation) {
        let action = encode_action(&operation.action);
        codes.push([action.kind, action.result_kind, action.condition, action.expiry_kind]);
    }

    let golden = [
        [0, 2, 1, 3], // Set
        [1, 1, 1, 0], // Delete
        [2, 1, 5, 1], // SetExpiry
        [3, 0, 0, 0], // IncrBy
        [4, 0, 0, 0], // IncrByFloat
        [5, 0, 0, 0], // Append
        [6, 0, 0, 0], // SetRange
        [7, 3, 0, 0], // Read
        [8, 0, 0, 0], // SkipIfExists
    ];
    assert_eq!(codes, golden);
}

#[test]
fn proposals_round_trip() {
    let bytes = two_proposals();
    let expected =
        [vec![small_put(), transaction()], vec![small_put()]].map(ProposalContent::Requests);
    assert_eq!(decode_proposals(&bytes).expect("the proposals are valid"), expected);
}

#[test]
fn a_forward_that_only_reads_has_no_proposals() {
    assert!(decode_proposals(&[]).expect("empty input is valid").is_empty());
}

#[test]
fn truncated_input_decodes_only_at_a_proposal_boundary() {
    let bytes = two_proposals();
    let first_len = encode(&[small_put(), transaction()]).len();

    let valid_lengths: Vec<usize> =
        (0..=bytes.len()).filter(|len| decodes_to_valid_requests(&bytes[..*len])).collect();

    assert_eq!(valid_lengths, [0, first_len, bytes.len()]);
}

#[test]
fn a_flipped_bit_gives_an_error_or_valid_requests() {
    let bytes = two_proposals();

    for offset in 0..bytes.len() {
        for bit in 0..8 {
            let mut corrupted = bytes.clone();
            corrupted[offset] ^= 1 << bit;
            decodes_to_valid_requests(&corrupted);
        }
    }
}

#[test]
fn random_corruption_gives_an_error_or_valid_requests() {
    let bytes = two_proposals();
    let mut random = Random(1);

    for _ in 0..20_000 {
        let mut corrupted = bytes.clone();
        for _ in 0..=random.below(4) {
            let offset = random.below(corrupted.len() as u64) as usize;

            // Favor the values that are most likely to hit an edge case.
            let candidates = [0, 1, 255, random.below(256) as u8];
            corrupted[offset] = candidates[random.below(4) as usize];
        }
        decodes_to_valid_requests(&corrupted);
    }
}

fn is_put_accepted(key_len: usize, value_len: usize) -> bool {
    let key = vec![0; key_len];
    let value = vec![0; value_len];
    decode_proposals(&encode(&[put(&key, &value)])).is_ok()
}

#[test]
fn keys_and_values_must_be_within_their_size_limits() {
    assert!(is_put_accepted(1, 0));
    assert!(is_put_accepted(KEY_BYTES_MAX, VALUE_BYTES_MAX));

    assert!(!is_put_accepted(0, 1));
    assert!(!is_put_accepted(KEY_BYTES_MAX + 1, 1));
    assert!(!is_put_accepted(1, VALUE_BYTES_MAX + 1));
}

#[test]
fn an_empty_proposal_or_an_excessive_count_is_rejected() {
    assert!(decode_proposals(&[0, 0, 0, 0]).is_err());
    assert!(decode_proposals(&[5, 0, 0, 0, 0, 255, 255, 255, 255]).is_err());
}

#[test]
fn an_oversized_request_is_rejected_by_both_sender_and_leader() {
    let value = vec![0; VALUE_BYTES_MAX / 2];
    let request = request_of(vec![Mutation::Key(Operation::put(b"a", &value)); 3]);

    assert!(request.check_length().is_err());
    assert!(decode_proposals(&encode(&[request])).is_err());
}

#[test]
fn a_large_request_fits_only_into_an_empty_proposal() {
    let value = vec![0; VALUE_BYTES_MAX];
    let large_put = put(b"a", &value);
    let mut proposal = Proposal::default();
    assert!(proposal.has_room(&large_put));

    proposal.push(&small_put());
    assert!(proposal.has_room(&small_put()));
    assert!(!proposal.has_room(&large_put));
}

/// Each record of an `APPEND` has the whole value, and an entry has room for one of the longest.
#[test]
fn one_append_is_sure_to_fit_into_an_entry_but_two_are_not() {
    let append = Mutation::Key(Operation { key: b"k", action: Action::Append(b"v") });

    assert!(request_of(vec![append]).is_sure_to_fit());
    assert!(!request_of(vec![append, append]).is_sure_to_fit());
}
