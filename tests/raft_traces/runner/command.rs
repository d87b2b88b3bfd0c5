//! The commands of the scripts.
//!
//! In a script, the name of a command is in snake case, and its fields follow in order:
//! `request_vote n1 n2 n3`. A field that is marked as a key is written as `max=1`.

use std::fmt;
use std::str::FromStr;

use kvstore::internals::base::NodeId;

/// One line of a script.
#[derive(goldenscript::Command)]
pub enum Command {
    /// Starts this many voters, each in term 1 with the log `[1]`. Discards any earlier cluster, as
    /// the next three commands do.
    Cluster(usize),
    /// Starts this many voters, with n1 as the leader of term 2, and the log `[1 2]` committed.
    ClusterWithLeader(usize),
    /// Starts one voter for each log. Each is in the term of its last entry.
    ClusterWithLogs(Vec<String>),
    /// Starts this many nodes with empty logs. None belongs to a cluster.
    EmptyNodes(usize),
    /// Starts one more node, with an empty log. It is not a member.
    AddNode,
    /// Has the first of these nodes, whose log is empty, create a cluster in which all are voters.
    CreateCluster(Vec<NodeName>),
    /// Shows the state of all nodes, and the clients that are still waiting.
    Status,

    /// Lets this many milliseconds pass. No timer fires.
    Wait(u64),
    /// Lets time pass, and runs the timers of one node.
    RunTimers { node: NodeName, duration_ms: u64 },
    /// Lets time pass until the node's election timer expires.
    TimeOut(NodeName),

    /// Delivers the candidate's current request to each voter, and the reply.
    RequestVote { candidate: NodeName, voters: Vec<NodeName> },
    /// `time_out`, and then both phases of an election. Only these voters are reached.
    Campaign { candidate: NodeName, voters: Vec<NodeName> },
    /// Makes the leader resign, as it does when it is stopped.
    Resign(NodeName),
    /// Delivers the notice of a leader that has resigned to each follower, and the reply.
    Notify { leader: NodeName, followers: Vec<NodeName> },

    /// Delivers one AppendEntries with at most `max` entries to each follower, and the reply.
    Append {
        leader: NodeName,
        followers: Vec<NodeName>,
        #[arg(key)]
        max: Option<usize>,
    },
    /// `sync`, and then `append` until these followers have the leader's log and commit index.
    Replicate { leader: NodeName, followers: Vec<NodeName> },
    /// Sends an AppendEntries, which the network holds back.
    Send { leader: NodeName, follower: NodeName },
    /// Delivers the request of the last `send`, and the reply. Repeat it to deliver a duplicate.
    Deliver { leader: NodeName, follower: NodeName },
    /// Breaks the leader's connection to the follower.
    Disconnect { leader: NodeName, follower: NodeName },
    /// Runs a state transfer, up to and including INSTALL.
    Transfer { leader: NodeName, follower: NodeName },

    /// A client writes at `node`, which forwards the write if `to` is given. With `open=true`, the
    /// leader keeps the entry open for more writes.
    Put {
        node: NodeName,
        key: String,
        value: String,
        #[arg(key)]
        to: Option<NodeName>,
        #[arg(key, optional)]
        open: bool,
    },
    /// A client deletes a key at the leader.
    Delete { leader: NodeName, key: String },
    /// A client reads at `node`, which asks the node `to` for the read index if that is given.
    Get {
        node: NodeName,
        key: String,
        #[arg(key)]
        to: Option<NodeName>,
    },

    /// Asks the leader to add a learner. With `at`, the learner has the address of that node.
    Join {
        leader: NodeName,
        node: NodeName,
        #[arg(key)]
        at: Option<NodeName>,
    },
    /// Asks the leader to make a learner a voter.
    Promote { leader: NodeName, node: NodeName },
    /// Asks the leader to remove a member.
    Remove { leader: NodeName, node: NodeName },

    /// Completes the node's fsync. Only a leader needs this: other nodes sync before they reply.
    Sync(NodeName),
    /// Writes a snapshot. The node keeps the old entries in memory until it restarts.
    Snapshot(NodeName),
    /// Kills the node, and starts it again with what it has written to its disk.
    Restart(NodeName),
    /// Makes the node's disk fail.
    FailDisk(NodeName),
    /// Ends a disk failure.
    RepairDisk(NodeName),
}

/// A node as the scripts write it, such as `n1`.
#[derive(Clone, Copy)]
pub struct NodeName(pub NodeId);

impl FromStr for NodeName {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.strip_prefix('n').map(str::parse) {
            Some(Ok(id)) => Ok(NodeName(id)),
            _ => Err(format!("expected a node such as n1, but found {text}")),
        }
    }
}

impl fmt::Display for NodeName {
    fn fmt(&self, formatter: &mut fmt::Formatter) -> fmt::Result {
        write!(formatter, "n{}", self.0)
    }
}
