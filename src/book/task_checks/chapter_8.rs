//! The demands of "Your turn" in `chapters/08_surviving_a_crash.md`.
//!
//! This store saves each change at once. So a node must be the same before and after a restart,
//! whatever the format of its file.

use std::panic;

use super::scenario::{A, B, Scenario};
use super::search::search;
use super::{Verdict, fail, silence_panics};
use crate::Replica;
use crate::simulation::{Cluster, Event, NODE_NAMES, NodeId, Stage, start_node};

const RECOVERY: &str =
    "a restarted node has exactly the term, the vote and the log that it had saved";

/// Any line that a client sends becomes an entry, even one that `apply` then refuses.
const UNUSUAL_REQUESTS: [&str; 17] = [
    "PUT city Rio de Janeiro",
    "PUT empty ",
    "PUT spaces  a   b  ",
    "PUT tabs a\tb\t",
    "PUT return a\rb",
    "PUT Zoë 東京\u{3000}",
    "PUT signs \"a\\n\" 'b' #;:,|=-",
    "PUT motto VOTE 7 B",
    "VOTE 7 B",
    "0 1 PUT x 1",
    "GET x",
    "DELETE x",
    "INCR x",
    " put x 1",
    "hello",
    " ",
    "",
];

pub fn check() -> Verdict {
    search(Stage::PowerLoss, check_restart)?;

    for request in UNUSUAL_REQUESTS {
        restart_after_request(request)?;
    }
    restart_after_request(&format!("PUT long {}", "a".repeat(2000)))?;
    restart_after_vote("localhost:9000")?;
    restart_after_vote("127.0.0.1:9000")?;
    restart_with_large_numbers()
}

fn restart_after_request(request: &str) -> Verdict {
    let mut scenario = Scenario::start("a request may have any text", 1);
    scenario.elect(A, &[])?;

    // Two equal requests are still two entries.
    scenario.propose_many(A, request, 2)?;
    restart_twice(&mut scenario, A)
}

/// In random runs, an address is a single letter.
fn restart_after_vote(address: &str) -> Verdict {
    let mut scenario = Scenario::start(&format!("A has the address {address}"), 3);
    scenario.cluster.nodes[A].address = address.into();

    scenario.elect(A, &[B])?;
    restart_twice(&mut scenario, B)
}

fn restart_with_large_numbers() -> Verdict {
    /// Has three digits, and does not fit in a byte.
    const COUNT: usize = 300;

    let mut scenario = Scenario::start("terms and indexes grow", 3);
    scenario.step(&format!("A times out {COUNT} times"), |cluster| {
        for _ in 0..COUNT {
            cluster.step(Event::Timeout(A))?;
        }
        Ok(())
    })?;

    scenario.elect(A, &[B])?;
    scenario.propose_many(A, "INCR visits", COUNT)?;
    restart_twice(&mut scenario, A)
}

/// `recover` also shortens the file. If it cuts off too much, only the next restart shows that.
fn restart_twice(scenario: &mut Scenario, node: NodeId) -> Verdict {
    let description = format!("{} loses power, and restarts", NODE_NAMES[node]);
    let crash = Event::Crash { node, surviving_bytes: 0 };

    scenario.step(&description, |cluster| check_restart(cluster, crash))?;
    scenario.step(&description, |cluster| check_restart(cluster, crash))
}

fn check_restart(cluster: &mut Cluster, event: Event) -> Verdict {
    let Event::Crash { node, .. } = event else {
        return Ok(cluster.step(event)?);
    };
    let name = NODE_NAMES[node];
    let before = list_saved_state(&cluster.nodes[node]);
    let file = cluster.nodes[node].wal.with_contents(|contents| contents.bytes.clone());

    // A property may be violated too, but that would be the effect, and this check has the cause.
    let result = cluster.step(event);
    let after = list_saved_state(&cluster.nodes[node]);

    let mut report = Vec::new();
    let mut file_focus = 0;
    if after != before {
        let first_change = before.iter().zip(&after).take_while(|(old, new)| old == new).count();
        report.push(format!("the restart has changed {name}.\n"));
        report.push(format_excerpt("Before the restart", &before, first_change));
        report.push(format_excerpt("After the restart", &after, first_change));
    } else if result.is_err()
        && let Some(number) = find_unreadable_line(cluster, node, &file)
    {
        report.push(format!("`recover` fails at line {number} of {name}'s file.\n"));
        report.push(format_excerpt("Before the restart", &before, 0));
        file_focus = number - 1;
    } else {
        return Ok(result?);
    }

    report.push(format_excerpt("The file that it has read", &list_lines(&file), file_focus));
    fail(RECOVERY, report.join("\n"))
}

/// Returns a line for the term, one for the vote, and one for each entry. Texts are in quotes, so
/// that a space at the end can be seen.
fn list_saved_state(replica: &Replica) -> Vec<String> {
    let mut lines = vec![format!("term {}", replica.term), format!("vote {:?}", replica.voted_for)];
    for (index, entry) in (1..).zip(&replica.log) {
        lines.push(format!("entry {index} of term {}: {:?}", entry.term, entry.request));
    }
    lines
}

/// The error of `recover` names no line. So let it read one more line of its file each time.
fn find_unreadable_line(cluster: &Cluster, node: NodeId, file: &[u8]) -> Option<usize> {
    let node_count = cluster.node_count;
    let mut prefix = Vec::new();
    for (number, line) in (1..).zip(file.split_inclusive(|byte| *byte == b'\n')) {
        prefix.extend_from_slice(line);
        cluster.nodes[node].wal.with_contents(|contents| contents.bytes = prefix.clone());

        if silence_panics(|| panic::catch_unwind(|| start_node(node, node_count))).is_err() {
            return Some(number);
        }
    }
    None
}

fn list_lines(file: &[u8]) -> Vec<String> {
    let mut lines = Vec::new();
    for (number, line) in (1..).zip(String::from_utf8_lossy(file).lines()) {
        lines.push(format!("line {number}: {line:?}"));
    }
    lines
}

/// Formats a list under a title. Of a long list, it keeps the lines around `focus`, and the end.
fn format_excerpt(title: &str, lines: &[String], focus: usize) -> String {
    const CONTEXT_LINES: usize = 10;
    const GAP: &str = "\n    …";

    if lines.is_empty() {
        return format!("{title}: empty");
    }

    let mut text = format!("{title}:");
    for (position, line) in lines.iter().enumerate() {
        let is_near_end = lines.len() - position <= CONTEXT_LINES;
        if position.abs_diff(focus) <= CONTEXT_LINES || is_near_end {
            text += &format!("\n    {line}");
        } else if !text.ends_with(GAP) {
            text += GAP;
        }
    }
    text
}
