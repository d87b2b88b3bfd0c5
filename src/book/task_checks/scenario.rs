//! Plays a fixed script on the simulation's cluster, and prints it as a story.
//!
//! One *step* of a script can be many events, such as a whole election. Each step is printed as it
//! happens. `feedback.sh` shows only the last story, which is the one that has failed.

use std::panic::{self, AssertUnwindSafe};
use std::sync::mpsc::Receiver;

use super::Verdict;
use crate::simulation::{
    Body, CALM_ROUNDS_MAX, Cluster, Event, NODE_NAMES, NodeId, PROGRESS, Setup, Stage, Violation,
    describe_event, describe_node, watchdog,
};
use crate::{PeerRequest, Role};

pub const A: NodeId = 0;
pub const B: NodeId = 1;
pub const C: NodeId = 2;

pub struct Scenario {
    pub cluster: Cluster,
    step_count: usize,
}

impl Scenario {
    pub fn start(title: &str, node_count: usize) -> Scenario {
        println!("\nScenario: {title}\n");
        println!("     The cluster consists of {}.", NODE_NAMES[..node_count].join(", "));

        let setup = Setup { stage: Stage::PowerLoss, node_count, down_count: 0 };
        Scenario { cluster: Cluster::new(setup), step_count: 0 }
    }

    /// Prints a step, runs it, and prints the nodes that it has changed.
    pub fn step<T>(
        &mut self,
        description: &str,
        action: impl FnOnce(&mut Cluster) -> Verdict<T>,
    ) -> Verdict<T> {
        self.step_count += 1;
        println!("{:>3}. {description}", self.step_count);
        let states_before: Vec<String> = self.cluster.nodes.iter().map(describe_node).collect();

        let Ok(verdict) = panic::catch_unwind(AssertUnwindSafe(|| action(&mut self.cluster)))
        else {
            let details = "a node has panicked in the last step.".into();
            return Err(Violation { property: "No Panics", details, promise: None }.into());
        };

        for (replica, before) in self.cluster.nodes.iter().zip(states_before) {
            let after = describe_node(replica);
            if after != before {
                println!("       {}", shorten_log(&after));
            }
        }
        verdict
    }

    /// Plays an event that involves no message, unless it is impossible now.
    pub fn play(&mut self, event: Event) -> Verdict {
        if !self.cluster.is_possible(event) {
            return Ok(());
        }
        self.step(&describe_event(&self.cluster, event), |cluster| Ok(cluster.step(event)?))
    }

    /// Just enough peers to form a majority with A. They are the last nodes, because the simulation
    /// already tries a majority of the first ones.
    pub fn fewest_peers(&self) -> Vec<NodeId> {
        let node_count = self.cluster.node_count;
        (node_count - node_count / 2..node_count).collect()
    }

    pub fn elect(&mut self, node: NodeId, voters: &[NodeId]) -> Verdict {
        let name = NODE_NAMES[node];
        self.step(&format!("{name} times out, and holds an election"), |cluster| {
            cluster.step(Event::Timeout(node))?;

            // A store with pre-vote asks each voter twice.
            for voter in voters.repeat(2) {
                if cluster.nodes[node].role != Role::Leader {
                    send(cluster, node, voter)?;
                    cluster.deliver_all()?;
                }
            }

            if cluster.nodes[node].role != Role::Leader {
                let details = format!("{name} reaches a majority, but is not elected.");
                return Err(Violation { property: PROGRESS, details, promise: None }.into());
            }
            Ok(())
        })
    }

    pub fn propose(&mut self, leader: NodeId, request: &str) -> Verdict<Receiver<String>> {
        let description = format!("a client sends {} {request:?}", NODE_NAMES[leader]);
        self.step(&description, |cluster| propose(cluster, leader, request))
    }

    pub fn propose_many(
        &mut self,
        leader: NodeId,
        request: &str,
        count: usize,
    ) -> Verdict<Vec<Receiver<String>>> {
        let description = format!("{count} clients send {} {request:?}", NODE_NAMES[leader]);
        self.step(&description, |cluster| {
            (0..count).map(|_| propose(cluster, leader, request)).collect()
        })
    }

    /// Lets a leader talk to each of these peers, until it has nothing new to send.
    pub fn replicate(&mut self, leader: NodeId, peers: &[NodeId]) -> Verdict {
        for &peer in peers {
            let description = format!(
                "{} sends {} requests, and gets the replies",
                NODE_NAMES[leader], NODE_NAMES[peer]
            );
            self.step(&description, |cluster| replicate(cluster, leader, peer))?;
        }
        Ok(())
    }
}

/// Like `Event::Propose`, but for any request.
fn propose(cluster: &mut Cluster, leader: NodeId, request: &str) -> Verdict<Receiver<String>> {
    let _guard = watchdog::watch(leader, "receives a client's request");
    let reply = cluster.nodes[leader].propose(request);

    cluster.checker.check(&cluster.nodes, cluster.history.len())?;
    Ok(reply)
}

fn replicate(cluster: &mut Cluster, leader: NodeId, peer: NodeId) -> Verdict {
    let mut previous_request = String::new();
    for _ in 0..CALM_ROUNDS_MAX {
        let Some(request) = send(cluster, leader, peer)? else { break };
        if request == previous_request {
            break;
        }

        println!("       {}", shorten_log(&request));
        cluster.deliver_all()?;
        previous_request = request;
    }
    Ok(cluster.deliver_all()?)
}

/// Puts a node's next request on the network, if it has one, and returns its description.
pub fn send(cluster: &mut Cluster, from: NodeId, to: NodeId) -> Verdict<Option<String>> {
    let id = cluster.history.len();
    cluster.step(Event::Send { id, from, to })?;
    let Some(message) = cluster.network.get_mut(&id) else {
        return Ok(None);
    };

    // A real peer gets only what `encode` has written, which may lack a field that is new.
    if let Body::Request(request) = &mut message.body {
        let text = request.encode();
        let (header, rest) = text.split_once('\n').expect("a request has a header line");
        *request = PeerRequest::read(header, &mut rest.as_bytes()).expect("a peer can read it");
    }
    Ok(Some(message.body.to_string()))
}

/// Leaves out the middle of a long log in the description of a node or a request.
fn shorten_log(description: &str) -> String {
    const MIDDLE_BOXES_MAX: usize = 6;

    let parts: Vec<&str> = description.split("][").collect();
    match &parts[..] {
        [first, middle @ .., last] if middle.len() > MIDDLE_BOXES_MAX => {
            format!("{first}]({} more)[{last}", middle.len())
        }
        _ => description.into(),
    }
}
