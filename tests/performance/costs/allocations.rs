//! Counts the heap allocations of a write. Those of a `GET` are counted in
//! `src/full/server/execute.rs`.

use kvstore::command::operation::Operation;
use kvstore::config::Configuration;
use kvstore::node::{ConnectionState, Node};

#[test]
fn a_put_allocates_once_and_only_if_the_length_changes() {
    let node = Node::new(Configuration::default());
    node.serving.open();
    let mut state = ConnectionState::default();
    // Inserting the key may also grow the store's tables, so this count is not checked.
    count_allocations_of_put(&node, &mut state, b"value1");

    let with_same_length = count_allocations_of_put(&node, &mut state, b"value2");
    let with_other_length = count_allocations_of_put(&node, &mut state, b"a longer value");

    assert_eq!(with_same_length, 0);
    assert_eq!(with_other_length, 1);
}

/// Stores `value`, always under the same key, and returns how often this thread has allocated.
fn count_allocations_of_put(node: &Node, state: &mut ConnectionState, value: &[u8]) -> u64 {
    let allocations = allocation_counter::measure(|| {
        node.execute(&Operation::put(b"key", value), state).unwrap();
    });
    allocations.count_total
}
