//! Sizes for the items with which a test crosses a limit in bytes.
//!
//! Suppose a batch wrongly skips an item that does not fit, instead of ending there. With items of
//! equal size, no later one fits either, so the mistake does not show.
//!
//! This file needs only `std`, because the library's unit tests include it too.

/// Returns the length of item `number` in a sequence whose average is `mean_len`. The longest items
/// have three times that length, and every second item is empty.
pub fn uneven_len(number: usize, mean_len: usize) -> usize {
    const FACTORS: [usize; 4] = [1, 0, 3, 0];

    mean_len * FACTORS[number % FACTORS.len()]
}
