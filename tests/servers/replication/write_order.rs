//! If the clocks are right, writes take effect in the order in which clients have made them, on
//! whichever nodes. A change of expiry never brings back an older value.
//!
//! The test cuts all links, sends seeded requests to seeded nodes, and heals the links. Its model
//! knows no timestamps. It only numbers the requests, which are often less than a millisecond
//! apart.

use kvstore::internals::base::Random;

use crate::common::{
    FAULT_INJECTION, Node, RawConnection, pick, seed_or, start_linked, wait_until,
};

const NODE_COUNT: usize = 3;
const KEY_COUNT: usize = 200;

/// In each round, most keys get requests at several nodes.
const VISITS_PER_ROUND: usize = 300;

/// The year 2100, so that no value expires during the test.
const EXPIRY_MS_MIN: u64 = 4_102_444_800_000;

/// What one node should have for one key. Of two copies, the greater one must win.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct ModelCopy {
    /// The number of the request that has set or deleted the value.
    written_by: u64,
    /// The number of the last request that has changed the expiry since, or 0.
    touched_by: u64,
    value: Option<String>,
    expiry_ms: Option<u64>,
}

impl ModelCopy {
    /// Returns a random request for this key, and applies it to the model.
    fn apply_random_request(&mut self, key: usize, number: u64, random: &mut Random) -> String {
        let expiry_ms = EXPIRY_MS_MIN + random.below(1_000_000);

        // Values repeat, because a `SET` of the same bytes is a new write too. A long value has a
        // record of its own for a change of expiry.
        let value = pick(random, &["a", "b"]).repeat(pick(random, &[1, 1_024]));

        match random.below(8) {
            0 => {
                *self = ModelCopy { written_by: number, ..ModelCopy::default() };
                format!("DEL {key}")
            }
            1 => {
                self.set(number, &value, None);
                format!("SET {key} {value}")
            }
            2 => {
                self.set(number, &value, Some(expiry_ms));
                format!("SET {key} {value}; PEXPIREAT {key} {expiry_ms}")
            }
            3 => {
                if self.expiry_ms.is_some() {
                    self.touch(number, None);
                }
                format!("PERSIST {key}")
            }
            4 => {
                self.touch(number, Some(expiry_ms));
                format!("GETEX {key} PXAT {expiry_ms}")
            }
            5 | 6 => {
                self.touch(number, Some(expiry_ms));
                format!("GET {key}; PEXPIREAT {key} {expiry_ms}")
            }
            _ => format!("GET {key}"),
        }
    }

    fn set(&mut self, number: u64, value: &str, expiry_ms: Option<u64>) {
        let value = Some(value.into());
        *self = ModelCopy { written_by: number, touched_by: 0, value, expiry_ms };
    }

    fn touch(&mut self, number: u64, expiry_ms: Option<u64>) {
        if self.value.is_some() {
            self.touched_by = number;
            self.expiry_ms = expiry_ms;
        }
    }

    /// Returns the reply to `MGETPXAT`.
    fn expected_reply(&self) -> String {
        match (&self.value, self.expiry_ms) {
            (None, _) => "[nil, :-2]".into(),
            (Some(value), None) => format!("['{value}', :-1]"),
            (Some(value), Some(expiry_ms)) => format!("['{value}', :{expiry_ms}]"),
        }
    }
}

#[test]
fn the_latest_value_wins_with_the_latest_expiry_that_it_was_given() {
    let mut random = Random(seed_or(1));
    let nodes: [Node; NODE_COUNT] = std::array::from_fn(|_| Node::disk().with(&[FAULT_INJECTION]));
    let mut nodes = start_linked(nodes);
    let mut agreed = vec![ModelCopy::default(); KEY_COUNT];
    let mut request_count = 0;

    for round in 0..NODE_COUNT {
        for node in &nodes {
            node.set_partitioned(true);
        }
        agreed = send_random_requests(&nodes, &agreed, &mut request_count, &mut random);

        // This node's log has the only copy of its writes, and must keep their order too.
        nodes[round].restart();

        for node in &nodes {
            node.set_partitioned(false);
        }
        for node in &nodes {
            let mut connection = node.connect();
            wait_until("the node has the latest writes", || has_copies(&mut connection, &agreed));
        }
    }
}

/// Sends requests to nodes that are cut off, and that all have the `agreed` copies. Returns the
/// copies on which they must agree afterwards.
fn send_random_requests(
    nodes: &[Node; NODE_COUNT],
    agreed: &[ModelCopy],
    request_count: &mut u64,
    random: &mut Random,
) -> Vec<ModelCopy> {
    let mut connections = nodes.each_ref().map(|node| node.connect());
    let mut copies = vec![vec![ModelCopy::default(); NODE_COUNT]; KEY_COUNT];
    for (of_key, copy) in copies.iter_mut().zip(agreed) {
        of_key.fill(copy.clone());
    }

    for _ in 0..VISITS_PER_ROUND {
        // The two requests of a visit follow each other as closely as a client can send them.
        let key = random.below(KEY_COUNT as u64) as usize;
        for _ in 0..2 {
            let node = random.below(NODE_COUNT as u64) as usize;
            *request_count += 1;

            let mut request = copies[key][node].apply_random_request(key, *request_count, random);
            if random.one_in(2) {
                request = format!("MULTI; {request}; EXEC");
            }
            let replies = connections[node].query(&request);
            assert!(!replies.contains('-'), "{request}: {replies}");
        }
    }

    copies.into_iter().filter_map(|of_key| of_key.into_iter().max()).collect()
}

fn has_copies(connection: &mut RawConnection, copies: &[ModelCopy]) -> bool {
    for (key, copy) in copies.iter().enumerate() {
        if connection.query(&format!("MGETPXAT {key}")) != copy.expected_reply() {
            return false;
        }
    }
    true
}
