//! The writes of a pipeline take effect in the order in which they were sent, even if the leader
//! changes while they are in flight.

use std::collections::HashSet;
use std::io::BufReader;
use std::thread;
use std::time::Duration;

use kvstore::client::{Client, Response};

use super::injection::{Fault, Outage};
use crate::common::{
    FAULT_INJECTION, RaftCluster, RawConnection, encode_pipeline, format_reply, under_load,
    wait_until,
};

/// A follower forwards `SET grows 1` to leader A, gets no reply, and forwards `SET grows 2` to the
/// new leader B. If the first write could still be committed afterwards, or were sent again, the
/// value would go from 2 back to 1. So one client writes ever larger numbers, and another checks
/// that they never decrease.
#[test]
fn a_pipeline_at_a_follower_keeps_its_order_across_changes_of_the_leader() {
    let mut cluster = RaftCluster::start(3, &[FAULT_INJECTION]);
    let first_leader = cluster.leader();
    let writer_port = cluster[(first_leader + 1) % 3].port;
    let reader_port = cluster[(first_leader + 2) % 3].port;

    let mut values_read = Vec::new();
    let mut writer_results = under_load(
        1,
        |_, should_continue| write_growing_values(writer_port, should_continue),
        || {
            let mut reader_results = under_load(
                1,
                |_, should_continue| read_values(reader_port, should_continue),
                || change_leaders(&mut cluster, first_leader),
            );
            values_read = reader_results.remove(0);
        },
    );
    let Writes { last_acknowledged, not_stored } = writer_results.remove(0);

    let final_value: u64 = cluster.query("GET grows").parse().expect("the value is a number");
    values_read.push(final_value);
    assert!(values_read.is_sorted(), "the value has decreased: {values_read:?}");
    assert!(final_value >= last_acknowledged, "{last_acknowledged} was lost for {final_value}");
    for value in values_read {
        assert!(!not_stored.contains(&value), "{value} was reported as not stored, but was read");
    }
}

/// Takes the leader out three times, and waits for the writer to make progress before each time.
/// Only the node `killable` may be killed, because the clients are connected to the other two.
fn change_leaders(cluster: &mut RaftCluster, killable: usize) {
    // Longer than the default election timeout.
    const FAULT_DURATION: Duration = Duration::from_millis(1_500);

    for mut fault in [Fault::Kill, Fault::Pause, Fault::Kill] {
        let value_before = cluster.query("GET grows");
        wait_until("the value grows", || cluster.query("GET grows") != value_before);

        let leader = cluster.leader();
        if fault == Fault::Kill && leader != killable {
            fault = Fault::Partition;
        }
        Outage::new(fault, leader, FAULT_DURATION).run(cluster);
    }
}

/// What the writer was told about its values.
#[derive(Default)]
struct Writes {
    last_acknowledged: u64,
    /// The values whose error promised that they were not stored.
    not_stored: HashSet<u64>,
}

/// Sets `grows` to 1, 2, 3 and so on, in pipelines.
fn write_growing_values(port: u16, should_continue: &dyn Fn() -> bool) -> Writes {
    const VALUES_PER_PIPELINE: u64 = 20;
    const PIPELINE_INTERVAL: Duration = Duration::from_millis(2);

    let mut connection = RawConnection::connect(port);
    let mut replies = BufReader::new(connection.stream.try_clone().unwrap());
    let mut writes = Writes::default();
    let mut next_value = 1;

    while should_continue() {
        let values = next_value..next_value + VALUES_PER_PIPELINE;
        next_value = values.end;

        // A follower forwards consecutive `SET`s in one message. A `DEL` needs its result from the
        // leader at once, so it splits the pipeline into many messages.
        let requests: Vec<String> =
            values.clone().map(|value| format!("DEL other; SET grows {value}")).collect();
        connection.send(encode_pipeline(&requests.join("; ")));

        for value in values {
            Response::read(&mut replies).expect("read the reply to DEL");
            match Response::read(&mut replies).expect("read the reply to SET") {
                Response::Simple(_) => writes.last_acknowledged = value,
                Response::Error(_, reason) if reason.contains("not stored") => {
                    writes.not_stored.insert(value);
                }
                // The outcome is unknown, so the value may or may not appear.
                Response::Error(..) => {}
                other => panic!("unexpected reply to SET: {other:?}"),
            }
        }
        thread::sleep(PIPELINE_INTERVAL);
    }
    writes
}

/// Reads `grows` again and again, and returns the values in order. Leaves out reads that fail.
fn read_values(port: u16, should_continue: &dyn Fn() -> bool) -> Vec<u64> {
    const READ_INTERVAL: Duration = Duration::from_micros(500);

    let mut client = Client::connect(&format!("localhost:{port}")).expect("connect to the node");
    let mut values = Vec::new();
    while should_continue() {
        if let Ok(reply) = client.request(&[b"GET", b"grows"])
            && let Ok(value) = format_reply(reply).parse()
        {
            values.push(value);
        }
        thread::sleep(READ_INTERVAL);
    }
    values
}
