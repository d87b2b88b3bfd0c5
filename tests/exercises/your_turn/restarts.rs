//! Task 3: a restart loses no write, and undoes none on another node.
//!
//! Step 4 has already crashed a single node in the middle of ordinary writes. This step adds writes
//! that a home-made file format may garble, and a second node.

use super::{check_reply, keep_checking, restart, start_and_wait, wait_for_reply};
use crate::cluster::{Cluster, NodeNumber, Program};
use crate::network::Links;
use crate::steps::OUTAGE;
use crate::verdict::{Promise, Verdict};

const KEEPS_WRITES: Promise = Promise::OfTask(
    "A node that crashes and restarts still has every write that it has acknowledged, to a client \
     or to a peer.",
);
const REPEATS_NOTHING: Promise = Promise::OfTask(
    "A restart brings no old value back on another node, and repeats no old delete there.",
);
const REPLICATES: Promise =
    Promise::OfTask("While all nodes run, a new write still reaches the peers, within 20 seconds.");

/// Each of these writes is the last of its key.
const UNUSUAL_WRITES: [&str; 9] = [
    "PUT spaces   before and  between",
    "PUT empty ",
    "PUT a=b:c,d;e|f/g\th i=j:k,l;m|n/o\tp",
    r#"PUT escapes "C:\new\table" 100%20"#,
    "PUT Zürich Grüße",
    "PUT commands COPY PUT GET DELETE spaces",
    "PUT DELETE DELETE",
    "PUT shortened short",
    "PUT recreated again",
];

pub fn check(program: &Program) -> Verdict {
    recover_unusual_writes(program)?;

    let cluster = Cluster::start_with(program, 2, Links::Proxied)?;
    recover_writes_of_a_peer(&cluster)?;
    restart_with_old_writes(&cluster)
}

fn recover_unusual_writes(program: &Program) -> Verdict {
    let cluster = Cluster::start(program, 1)?;
    write_all(&cluster, 1, &["PUT shortened a long value", "PUT recreated a", "DELETE recreated"])?;

    // A node may save these too, but must not stumble over them when it recovers.
    for request in ["PUT incomplete", "SING along", "DELETE missing"] {
        cluster.request(1, request);
    }
    write_all(&cluster, 1, &UNUSUAL_WRITES)?;

    // The second restart shows whether the first has damaged the file.
    for _ in 0..2 {
        restart(&cluster, 1)?;
        check_all(&cluster, 1, &UNUSUAL_WRITES, KEEPS_WRITES)?;
    }

    // A node that flushes its file only after a `PUT` loses a delete that comes last.
    write_all(&cluster, 1, &["DELETE recreated"])?;
    restart(&cluster, 1)?;
    check_all(&cluster, 1, &["DELETE recreated"], KEEPS_WRITES)
}

/// Each node recovers while the other is down, so only its own files can help it. Leaves node 2
/// running.
fn recover_writes_of_a_peer(cluster: &Cluster) -> Verdict {
    write_all(cluster, 2, &["PUT hat red", "PUT pet cat", "PUT day Monday"])?;
    wait_for_replication(cluster, 2, "first")?;

    // Both nodes write `hat` and `pet`, so recovery must keep a peer's and a client's in order.
    let writes = ["PUT hat dark blue", "DELETE pet", "PUT city Swansea"];
    write_all(cluster, 1, &writes)?;
    wait_for_replication(cluster, 1, "second")?;
    check_all(cluster, 2, &writes, REPLICATES)?;

    for node in cluster.nodes() {
        for running in cluster.started_nodes() {
            cluster.kill(running);
        }
        start_and_wait(cluster, node)?;

        check_all(cluster, node, &writes, KEEPS_WRITES)?;
        check_all(cluster, node, &["PUT day Monday"], KEEPS_WRITES)?;
    }
    Ok(())
}

/// Node 2 changes every key while node 1 is down. Then node 1 returns with its outdated file.
fn restart_with_old_writes(cluster: &Cluster) -> Verdict {
    let writes = ["PUT hat green", "PUT pet dog", "DELETE city", "PUT day Tuesday"];
    write_all(cluster, 2, &writes)?;

    // This empties node 2's channel, from which node 1 would still get the new writes.
    restart(cluster, 2)?;
    check_all(cluster, 2, &writes, KEEPS_WRITES)?;

    start_and_wait(cluster, 1)?;
    keep_checking(OUTAGE, || check_all(cluster, 2, &writes, REPEATS_NOTHING))?;

    // On a slow machine, the old writes may still be on their way.
    wait_for_replication(cluster, 1, "third")?;
    check_all(cluster, 2, &writes, REPEATS_NOTHING)?;

    // Nor may a node that starts fetch its peer's old values.
    restart(cluster, 2)?;
    wait_for_replication(cluster, 2, "fourth")?;
    check_all(cluster, 2, &writes, KEEPS_WRITES)
}

/// Writes a new key on `sender`, and waits until its peer has it. This store has no versions, so it
/// must send its writes in order. The peer has therefore acknowledged all earlier ones.
fn wait_for_replication(cluster: &Cluster, sender: NodeNumber, key: &str) -> Verdict {
    write_all(cluster, sender, &[&format!("PUT {key} sent")])?;
    wait_for_reply(cluster, cluster.node_after(sender), &format!("GET {key}"), "sent", REPLICATES)
}

fn write_all(cluster: &Cluster, node: NodeNumber, writes: &[&str]) -> Verdict {
    for write in writes {
        check_reply(cluster, node, write, "OK", KEEPS_WRITES)?;
    }
    Ok(())
}

/// Checks that each key is as its write has left it.
fn check_all(cluster: &Cluster, node: NodeNumber, writes: &[&str], promise: Promise) -> Verdict {
    for write in writes {
        let args: Vec<&str> = write.splitn(3, ' ').collect();
        let expected = if let ["PUT", _key, value] = args[..] { value } else { "NOT_FOUND" };
        check_reply(cluster, node, &format!("GET {}", args[1]), expected, promise)?;
    }
    Ok(())
}
