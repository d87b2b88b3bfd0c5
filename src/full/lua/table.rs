//! Lua's table, which serves as both a map and a list.
//!
//! `{ 'a', 'b', x = 1 }` has the keys 1, 2 and `'x'`. The elements with the keys 1, 2, 3 and so on
//! form its *sequence*. Storing `nil` under a key removes the key.

use std::collections::BTreeMap;
use std::ops::Bound;

use super::values::Value;

/// How many bytes of a key can be compared for one unit of the budget.
const COMPARED_BYTES_PER_UNIT: usize = 32;

/// The contents of a table.
#[derive(Default)]
pub(super) struct LuaTable {
    /// Sorted by key, with numbers first. `pairs` visits the elements in this order.
    elements: BTreeMap<Value, Value>,
    /// The cached result of [`LuaTable::sequence_len`].
    sequence_len: i64,
}

impl LuaTable {
    /// Returns the result of `#table`: the last index of the sequence, or 0 if it is empty. If the
    /// sequence has holes, Lua allows any index that is followed by a hole, so `{ 1, nil, 3 }` may
    /// have length 1 or 3.
    pub fn sequence_len(&self) -> i64 {
        self.sequence_len
    }

    /// Returns what it costs to find `key`, beyond a step. A search compares it with a logarithmic
    /// number of keys, and each comparison may read all of it.
    pub fn lookup_cost(&self, key: &Value) -> usize {
        let comparisons = 1 + self.elements.len().max(1).ilog2() as usize;
        comparisons * (key.string_len() / COMPARED_BYTES_PER_UNIT)
    }

    /// Returns the element with this key, or `nil`.
    pub fn get(&self, key: &Value) -> Value {
        self.elements.get(key).cloned().unwrap_or(Value::Nil)
    }

    /// Returns the element whose key is the string `name`, or `nil`.
    pub fn field(&self, name: &str) -> Value {
        // Numbers sort before all other keys. If the last key is a number, the table has no field,
        // and `name` need not be copied into a `Value`.
        match self.elements.last_key_value() {
            None | Some((Value::Number(_), _)) => Value::Nil,
            Some(_) => self.get(&Value::from(name)),
        }
    }

    /// Returns all keys with their elements, in the order of `pairs`.
    pub fn to_pairs(&self) -> Vec<(Value, Value)> {
        self.elements.iter().map(|(key, element)| (key.clone(), element.clone())).collect()
    }

    /// Stores an element, or removes it if `value` is `nil`.
    pub fn set(&mut self, key: Value, value: Value) {
        self.store(key, value);
        self.update_len(self.sequence_len);
    }

    /// Like [`LuaTable::set`], but leaves it to the caller to update the length.
    fn store(&mut self, key: Value, value: Value) {
        if value == Value::Nil {
            self.elements.remove(&key);
        } else {
            self.elements.insert(key, value);
        }
    }

    /// Stores values under consecutive indexes, starting at `first_index`.
    pub fn set_sequence(&mut self, first_index: i64, values: Vec<Value>) {
        let old_len = self.sequence_len;
        let last_index = first_index + values.len() as i64 - 1;

        for (index, value) in (first_index..).zip(values) {
            self.store(Value::Number(index as f64), value);
        }

        // If the values overlap or extend the sequence, look for its end from the last of them.
        // That skips any `nil` in between, so the length of `{ 1, nil, 3 }` is 3, as in Redis.
        let joins_sequence = first_index <= old_len + 1;
        self.update_len(if joins_sequence { last_index } else { old_len });
    }

    /// Recomputes the length, starting from an estimate. After a single change, the old length is
    /// usually off by at most one.
    fn update_len(&mut self, estimate: i64) {
        let mut len = estimate.max(0);
        while len > 0 && !self.has_index(len) {
            len -= 1;
        }
        while self.has_index(len + 1) {
            len += 1;
        }
        self.sequence_len = len;
    }

    fn has_index(&self, index: i64) -> bool {
        self.elements.contains_key(&Value::Number(index as f64))
    }

    /// Returns the key that follows `key`. As with Lua's `next`, passing `nil` returns the first
    /// key, and the last key is followed by `nil`.
    pub fn key_after(&self, key: &Value) -> Value {
        let start = if *key == Value::Nil { Bound::Unbounded } else { Bound::Excluded(key) };

        match self.elements.range((start, Bound::Unbounded)).next() {
            Some((next_key, _)) => next_key.clone(),
            None => Value::Nil,
        }
    }
}
