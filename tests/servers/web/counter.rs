//! A counter that two clients increment at the same time, with conditional writes.

use super::requests::etag_of;
use crate::common::{Server, http, in_threads};

/// Lets one client for each server increment the same counter. If an update were lost, more
/// increments would succeed than the counter shows.
pub fn check_no_increment_is_lost(servers: [&Server; 2]) {
    const FINAL_COUNT: usize = 100;

    let successes = in_threads(2, |index| increment_up_to(servers[index], FINAL_COUNT));

    assert_eq!(successes.iter().sum::<usize>(), FINAL_COUNT, "an update was lost");
}

/// Increments the key `count` with compare-and-swap until it has reached `final_count`. Returns how
/// many of this client's writes have succeeded.
fn increment_up_to(server: &Server, final_count: usize) -> usize {
    let mut connection = server.connect();
    let mut successes = 0;

    loop {
        let read = http::request(&mut connection, "GET /keys/count");
        let count = if read.status == 404 { 0 } else { read.text().parse().unwrap() };
        if count == final_count {
            return successes;
        }

        let request = format!("PUT /keys/count {} | If-Match: {}", count + 1, etag_of(&read));
        let write = http::request(&mut connection, &request);
        match write.status {
            204 => successes += 1,
            412 => assert_ne!(etag_of(&write), etag_of(&read)),
            _ => panic!("{write:?}"),
        }
    }
}
