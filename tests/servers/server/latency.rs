//! The latency metric measures the server, and not the time for which a client asks it to wait.

use crate::common::{metric, start_and_connect};

#[test]
fn commands_that_are_pipelined_after_wait_do_not_count_its_time() {
    let (server, mut connection) = start_and_connect(&[]);

    // The server has no peer, so the `WAIT` lasts for its whole second.
    connection.check("WAIT 1 1000; PING -> :0; +PONG");

    let seconds = metric(&server, "command_duration_seconds_sum");
    assert!(seconds < 1.0, "the commands took {seconds} s");
}
