//! Handles the requests of other nodes: APPEND, VOTE, state transfers, and requests that they
//! forward for their clients.

use std::sync::atomic::Ordering;

use log::{info, trace};

use super::Consensus;
use super::core::follower::LOST;
use super::core::messages::{AppendRequest, VoteRequest, all};
use super::core::replica::Replica;
use super::core::snapshot_transfer::State;
use crate::command::operation::Answer;
use crate::error::{Error, Result};
use crate::locks::lock;
use crate::peers::hello::other_mode;
use crate::peers::inbound::Greeted;
use crate::peers::requests::PeerRequest;
use crate::store::KeyValueStore;
use crate::store::record::decode_all;
use crate::store::version::wall_clock_ms;

impl Consensus {
    /// Answers a request of another node. This one appends the writes of a follower's clients only
    /// if it `takes_writes`: it may be stopping, or its disk may fail.
    pub fn answer(
        &self,
        from: &Greeted,
        request: PeerRequest,
        takes_writes: impl Fn() -> bool,
    ) -> Result<Answer> {
        from.check_current()?;
        let (name, numbers, body) = match request {
            PeerRequest::Agree { name, numbers, body } => (name, numbers, body.unwrap_or_default()),
            PeerRequest::Merge(records) => ("MERGE", Vec::new(), records),
            _ => return Err(other_mode()),
        };
        let numbers = match name {
            "APPEND" => self.append(from, AppendRequest::decode(all(numbers)?, &body)?)?.to_vec(),
            "VOTE" => self.vote(from, VoteRequest::decode(all(numbers)?))?.to_vec(),
            "MERGE" => vec![from.while_current(|| self.merge(from.id(), &body))?, 0],
            "INSTALL" => {
                let state = State::decode(all(numbers)?, &body)?;
                from.while_current(|| self.install(from.id(), state).map(|()| Vec::new()))?
            }
            "FORWARD" | "REMOVE" => {
                let proposals = if takes_writes() { &body[..] } else { &[] };
                return self.forwarded(from, name == "REMOVE", all(numbers)?, proposals);
            }
            _ => return Err(other_mode()),
        };
        // Rule 1. The reply may carry a later term than the request, or a vote.
        self.save_term()?;
        Ok(numbers.into_iter().collect())
    }

    /// Handles `PEER APPEND`. Returns the reply when the entries are on disk (rule 2).
    fn append(&self, from: &Greeted, request: AppendRequest) -> Result<[u64; 4]> {
        let id = from.id();
        let outcome = self.with(|replica| {
            replica.begin_handling();
            // Two clusters may have let a new node in. It is of the one whose leader came first.
            let of_leader = from.entry.introduction.cluster_id;
            let first = || of_leader.map(|id| *self.joining.get_or_init(|| id));
            if replica.members().joined().or_else(first) != of_leader {
                return Err(Error::refused(
                    "the new node was joining another cluster; if that one is gone, start the new \
                     node again",
                ));
            }
            replica.handle_append(id, &request)
        });
        // A refusal promises nothing, and while the disk hangs, the save would not end.
        let saved = if outcome.is_ok() { self.save() } else { Ok(()) };
        let reply = self.with(|replica| {
            replica.end_handling(id);
            Ok(replica.append_reply(&request, outcome?))
        });
        if let Err(Error::Refused(refusal)) = &reply
            && refusal.message == LOST
        {
            self.retire(LOST.into());
        }
        saved?;
        let reply = reply?.ok_or_else(|| Error::refused("the log was cut meanwhile"))?;
        if !request.entries.is_empty() {
            trace!("entries up to {} of the leader are on the disk", request.last_named());
        }
        Ok(reply.numbers())
    }

    /// Handles `PEER VOTE`.
    fn vote(&self, from: &Greeted, request: VoteRequest) -> Result<[u64; 2]> {
        let reply = self.with(|replica| replica.handle_vote(from.id(), &request))?;
        if reply.is_granted && !request.is_trial {
            info!("votes for {} in term {}", from.entry.introduction.address, reply.term);
        }
        Ok(reply.numbers())
    }

    /// Returns the store for a comparison by the leader, which `begins` with this request or
    /// continues.
    pub fn compared(&self, from: &Greeted, begins: bool) -> Result<&KeyValueStore> {
        if begins {
            self.apply();
            let _applying = lock(&self.applying);
            lock(&self.replica).begin_receiving(from.id())?;
        }
        Ok(&self.store)
    }

    /// Handles `PEER MERGE`: applies records of the leader's store. Returns their count.
    fn merge(&self, from: u64, records: &[u8]) -> Result<u64> {
        // While this lock is held, no log entry is applied.
        let _applying = lock(&self.applying);
        lock(&self.replica).check_receiving(from)?;
        self.transfers.fetch_add(1, Ordering::SeqCst);
        let mut count = 0;
        for record in self.store.prefetching(decode_all(records), |it| it.map_or(&[], |it| it.key))
        {
            self.store.apply(&record?);
            count += 1;
        }
        Ok(count)
    }

    /// Handles `PEER INSTALL`: the store now has the leader's state up to the entry `base`.
    fn install(&self, from: u64, state: State) -> Result<()> {
        let (_applying, index) = (lock(&self.applying), state.base.index);
        // This counts as a transfer even if no record had to be merged: the store may be ahead of
        // `base`.
        self.transfers.fetch_add(1, Ordering::SeqCst);
        if lock(&self.replica).install(from, state)? {
            info!("the leader's state up to entry {index} is here; writing it to the disk");
        }
        Ok(())
    }

    /// Handles what a follower asks for its clients: `PEER REMOVE` with the id of a member, or
    /// `PEER FORWARD` with writes, and with 1 if it wants a read index.
    fn forwarded(
        &self,
        from: &Greeted,
        removes: bool,
        [number]: [u64; 1],
        writes: &[u8],
    ) -> Result<Answer> {
        let (id, wants_read, now_ms) = (from.id(), number == 1, wall_clock_ms());
        let handle = |replica: &mut Replica| match removes {
            true => replica.handle_remove(id, number),
            false => replica.handle_forward(id, wants_read, writes, now_ms, &self.store),
        };
        // Only the follower's newest connection may append. Otherwise, a write whose outcome is
        // unknown could be appended after a later write of the same client.
        let (numbers, answers) = from.while_current(|| self.with(handle))?.encode();
        self.save_term()?;
        if wants_read {
            self.wake_links();
        }
        Ok(numbers.into_iter().map(Answer::from).chain([Answer::List(answers)]).collect())
    }
}
