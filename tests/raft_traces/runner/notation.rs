//! How messages and the state of nodes are written. `scripts/README.md` explains it to readers.

use kvstore::internals::base::NodeId;
use kvstore::internals::peers::PeerRequest;
use kvstore::internals::raft::{
    AppendEntries, AppendEntriesReply, AppendOutcome, EntryId, Replica, RequestVote,
    RequestVoteReply, Role, VoteKind,
};
use kvstore::internals::store::decode_all;

use crate::cluster::Cluster;
use crate::machine::Store;

/// The first read round of a term serves no read, so only later ones are shown.
const FIRST_READ_ROUND: u64 = 1;

/// The state of a node, in three lines. Each is printed when it changes.
#[derive(Clone, Default)]
pub struct NodeState {
    pub raft: String,
    pub members: String,
    pub store: String,
}

impl NodeState {
    pub fn of(cluster: &Cluster, id: NodeId) -> Self {
        NodeState {
            raft: raft_state(cluster, id),
            members: members(cluster.node(id)),
            store: store(&cluster.machine(id).store),
        }
    }

    /// Returns the lines that differ from those of `earlier`.
    pub fn changes_since(&self, earlier: &NodeState) -> Vec<&str> {
        let mut changes = Vec::new();
        for (line, earlier_line) in self.lines().into_iter().zip(earlier.lines()) {
            if line != earlier_line {
                changes.push(line);
            }
        }
        changes
    }

    fn lines(&self) -> [&str; 3] {
        [&self.raft, &self.members, &self.store]
    }
}

fn raft_state(cluster: &Cluster, id: NodeId) -> String {
    let replica = cluster.node(id);
    let mut fields = vec![role(replica), format!("term={}", replica.term())];

    // A candidate and a leader have always voted for themselves.
    if let Some(candidate) = replica.voted_for()
        && candidate != id
    {
        fields.push(format!("vote=n{candidate}"));
    }

    if replica.log().last_compacted.index > 0 {
        fields.push(format!("snapshot={}", entry_id(replica.log().last_compacted)));
    }
    fields.push(format!("log=[{}]", cluster.log_terms(id)));
    if replica.durable_index() < replica.log().last().index {
        fields.push(format!("synced={}", replica.durable_index()));
    }
    fields.push(format!("commit={}", replica.commit_index()));

    if replica.is_leader() {
        fields.push(format!("match=[{}]", match_indexes(replica)));
    }
    if replica.is_installing() {
        fields.push("installing".into());
    }
    fields.join(" ")
}

fn role(replica: &Replica) -> String {
    match replica.role() {
        Role::Follower { leader: Some(leader) } => format!("follower of n{leader}"),
        Role::Candidate(campaign) if campaign.kind() == VoteKind::PreVote => "pre-candidate".into(),
        role => role.as_str().into(),
    }
}

fn match_indexes(leader: &Replica) -> String {
    let mut peers = Vec::new();
    for &id in leader.members().nodes.keys() {
        if let Some(index) = leader.match_index(id) {
            peers.push(format!("n{id}:{index}"));
        }
    }
    peers.join(" ")
}

fn members(replica: &Replica) -> String {
    let mut voters = Vec::new();
    let mut learners = Vec::new();
    for (id, member) in &replica.members().nodes {
        let group = if member.is_voter { &mut voters } else { &mut learners };
        group.push(format!("n{id}"));
    }

    let mut line = format!("voters=[{}]", voters.join(" "));
    if !learners.is_empty() {
        line += &format!(" learners=[{}]", learners.join(" "));
    }
    if let Some(id) = replica.learner_to_promote() {
        line += &format!(" promotable=n{id}");
    }
    line
}

fn store(store: &Store) -> String {
    let mut pairs = Vec::new();
    for (key, (_version, value)) in &store.0 {
        pairs.push(format!("{}={}", text(key), text(value)));
    }
    format!("store={{{}}}", pairs.join(" "))
}

pub fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

pub fn entry_id(entry: EntryId) -> String {
    format!("{}@{}", entry.index, entry.term)
}

pub fn request_vote(request: &RequestVote) -> String {
    format!("{:?} term={} last={}", request.kind, request.term, entry_id(request.last_log))
}

pub fn vote_reply(reply: &RequestVoteReply) -> String {
    if reply.vote_granted { "granted".into() } else { format!("refused, term={}", reply.term) }
}

pub fn append_entries(request: &AppendEntries) -> String {
    let entries: Vec<String> =
        request.entries.iter().map(|entry| entry_id(EntryId::of(entry))).collect();
    let mut line = format!(
        "Append term={} prev={} [{}] commit={}",
        request.term,
        entry_id(request.prev_log),
        entries.join(" "),
        request.leader_commit
    );

    if request.read_round > FIRST_READ_ROUND {
        line += &format!(" round={}", request.read_round);
    }
    if request.confirmed_read_round > FIRST_READ_ROUND {
        line += &format!(" confirmed={}", request.confirmed_read_round);
    }
    line
}

pub fn append_reply(reply: &AppendEntriesReply) -> String {
    match reply.outcome {
        AppendOutcome::Accepted(index) => format!("accepted up to {index}"),
        AppendOutcome::Conflict(index) => format!("conflict, retry from {index}"),
        AppendOutcome::StaleTerm => format!("stale, term={}", reply.term),
        AppendOutcome::Installing => "installing".into(),
    }
}

pub fn transfer_request(request: &PeerRequest) -> String {
    match request {
        PeerRequest::ShardDigests => "ShardDigests".into(),
        PeerRequest::BucketDigests(_) => "BucketDigests".into(),
        PeerRequest::Versions(_) => "Versions".into(),
        PeerRequest::Merge(records) => format!("Merge [{}]", merged_records(records)),
        PeerRequest::Install { base, .. } => format!("Install {}", entry_id(*base)),
        other => panic!("not a request of a state transfer: {other:?}"),
    }
}

fn merged_records(encoded: &[u8]) -> String {
    let mut changes = Vec::new();
    for record in decode_all(encoded) {
        let record = record.expect("the record is well-formed");
        changes.push(match record.value {
            Some(value) => format!("put {}={}", text(record.key), text(value)),
            None => format!("delete {}", text(record.key)),
        });
    }
    changes.join(", ")
}
