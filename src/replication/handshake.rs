//! Introductions: writes this node's own, and handles those of other nodes.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};

use log::{info, warn};

use super::ReplicationManager;
use super::receive::from_the_future;
use super::write_admission::old_copy;
use crate::clock::Clock;
use crate::error::{Code, Error, Result};
use crate::locks::lock;
use crate::peers::acceptor::Acceptor;
use crate::peers::hello::{Introduction, SEEKS_DATA};
use crate::peers::inbound::Inbound;
use crate::peers::member::Member;
use crate::peers::member_list::MemberList;
use crate::peers::membership::{REMOVED, Verdict};
use crate::peers::status::PeerHandle;
use crate::store::version::{COUNTER_BITS, latest_plausible};

impl Acceptor for ReplicationManager {
    fn inbound(&self) -> &Inbound {
        &self.inbound
    }

    fn member_list(&self) -> &Mutex<MemberList> {
        &self.members
    }

    fn clock(&self) -> &Clock {
        self.host.clock()
    }

    fn linked(&self) -> Vec<Arc<PeerHandle>> {
        self.links().values().map(|link| Arc::clone(&link.peer)).collect()
    }

    fn data_state(&self) -> Result<Introduction> {
        // An old copy calls nobody, because it would bring back what was deleted since.
        if self.is_old_copy.load(Ordering::Relaxed) {
            return Err(old_copy());
        }
        // Not the time of now: a clock that is ahead leaves no mark where nobody writes.
        let clock = self.clock.latest();
        let cluster_id = self.seeks_data().then_some(SEEKS_DATA);
        Ok(Introduction { clock, cluster_id, ..Introduction::default() })
    }

    fn met(self: Arc<Self>, by: &Introduction, is_member: bool) -> Result<()> {
        // Not those of `by`, which this node may have forgotten.
        let bans = lock(&self.members).bans.clone();
        if is_member {
            self.adopt_clock(by);
        }
        self.update_links();
        self.inbound.close(|it| !it.is_leaving && bans.contains(&it.introduction.node_id));
        Ok(())
    }

    fn given(&self, by: &Introduction) {
        let number = lock(&self.members).find(by.node_id);
        if let Some(link) = number.and_then(|number| self.links().get(&number).cloned()) {
            lock(&link.shown).given = Some((by.run_id, self.has_keys()));
            self.update_catching_up();
        }
    }

    /// This node links back to a member.
    fn act(self: Arc<Self>, from: &Introduction, verdict: Verdict) -> Result<()> {
        let mut members = lock(&self.members);
        match (verdict, members.find(from.node_id)) {
            (verdict, _) if verdict != Verdict::RemovedHere && members.is_removed() => {
                return Err(Error::refused_as(Code::ClusterDown, REMOVED));
            }
            (Verdict::Member, _) | (Verdict::Misdirected, Some(_)) => {}
            (Verdict::RemovedHere, _) => {
                let own = members.identity.node_id;
                let is_news = members.bans.insert(own);
                drop(members);
                self.update_admission();
                if is_news {
                    warn!("{REMOVED}");
                    self.inbound.close(|_| true);
                }
                // It must know that also after a restart while the others are away.
                return self.save_members();
            }
            _ => return Ok(()),
        }
        members.learn(from.node_id, &from.address, from.is_durable, true)?;
        let number = members.find(from.node_id);
        drop(members);
        self.adopt_clock(from);
        self.update_links();
        // Not a link that looks for another node there, or two nodes could wake each other forever.
        let links = self.links();
        number.and_then(|number| links.get(&number)).iter().for_each(|link| link.peer.wake());
        Ok(())
    }
}

impl ReplicationManager {
    /// Checks that a peer whose clock says `its` takes the writes of this node.
    pub(super) fn check_clock(&self, its: u64) -> Result<()> {
        let (own, skew_max) = (self.clock.latest(), self.options.clock_skew_max);
        let newest_ms = self.host.clock().latest_ms().max(its >> COUNTER_BITS);
        match own > latest_plausible(newest_ms, skew_max) {
            true => Err(from_the_future(own)),
            false => Ok(()),
        }
    }

    /// Advances this node's clock to that of another node, unless that is too far ahead. If most
    /// nodes are, that is the time of the cluster: their clocks were wrong together.
    fn adopt_clock(&self, of: &Introduction) {
        let mut members = lock(&self.members);
        let met = members.by_link.values_mut().find(|member| member.id == Some(of.node_id));
        met.into_iter().for_each(|member| {
            member.clock = of.clock;
            member.seeks_data = of.seeks_data();
        });
        // One in memory that was never met may be gone.
        let counts = |it: &&Member| it.clock > 0 || it.is_durable && it.id.is_some();
        let counting = members.by_link.values().filter(counts);
        let mut clocks: Vec<u64> = counting.map(|member| member.clock).collect();
        drop(members);
        clocks.sort_unstable_by_key(|clock| std::cmp::Reverse(*clock));
        let of_most = clocks.get(clocks.len().div_ceil(2)).copied();
        let taken = of_most.max(Some(of.clock).filter(|clock| *clock <= self.latest_taken()));
        taken.into_iter().for_each(|clock| self.clock.observe(clock));
    }

    /// Bans a node for good, by address or id.
    pub fn forget(self: &Arc<Self>, target: &str) -> Result<()> {
        lock(&self.members).forget(target)?;
        info!("forgot {target}");
        self.update_links();
        // All peers reconnect at once, and the answer to their HELLO contains the ban.
        self.inbound.close(|_| true);
        self.save_members()
    }

    /// Stores members and bans if they have changed.
    pub(super) fn save_members(&self) -> Result<()> {
        let Some(storage) = &self.storage else { return Ok(()) };
        let mut stored = lock(&storage.stored);
        let now = lock(&self.members).stored();
        if *stored != now {
            (storage.save)(&now)?;
            *stored = now;
        }
        Ok(())
    }

    /// All links compare soon, because a member may lack what this node has.
    pub(super) fn compare_soon(&self) {
        self.links().values().for_each(|link| link.is_called.store(true, Ordering::Relaxed));
    }
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::config::Configuration;
    use crate::error::{Error, Refusal};
    use crate::peers::conversation::{Conversation, Step};
    use crate::peers::hello::Call;
    use crate::peers::inbound::greet;
    use crate::peers::inbound::tests::NoSocket;
    use crate::peers::requests::{PeerReply, PeerRequest};
    use crate::peers::status::PeerState;
    use crate::replication::host::tests::TestHost;
    use crate::replication::{EventualConversation, ReplicationManager, Storage};
    use crate::store::digest::{BUCKETS, SHARDS};

    /// A node on disk, whose disk is full.
    fn node() -> Arc<ReplicationManager> {
        let save = Box::new(|_: &_| Err(Error::refused("the disk is full")));
        let storage = Storage { stored: Mutex::default(), time_max: 0, save };
        let (store, clock, host) = (Arc::default(), Arc::default(), Box::new(TestHost::default()));
        let configuration = Configuration::default();
        let ids = (1, 2);
        let manager =
            ReplicationManager::new(&configuration, ids, store, clock, Some(storage), host);
        manager.advertise(([127, 0, 0, 1], 1).into());
        manager
    }

    fn from(node_id: u64, port: u16) -> Introduction {
        let cluster = Configuration::default().replication.cluster;
        let address = format!("localhost:{port}");
        let call = Call::For(1);
        Introduction { cluster, node_id, address, call, is_durable: true, ..Default::default() }
    }

    #[test]
    fn a_forgotten_node_can_send_nothing_although_the_disk_is_full() {
        let (manager, mut place) = (node(), None);
        greet(manager.clone(), &from(3, 3), Some(Arc::new(NoSocket)), &mut place)
            .expect("a member");
        assert!(manager.forget("localhost:3").expect_err("full").to_string().contains("full"));
        place.expect("it was greeted").check_current().expect_err("it was forgotten");
    }

    #[test]
    fn two_nodes_that_got_the_addresses_of_others_do_not_wake_each_other_for_ever() {
        let manager = node();
        for id in [3, 4] {
            greet(manager.clone(), &from(id, id as u16), None, &mut None).expect("a member");
        }
        assert!(manager.linked().iter().all(|peer| peer.waker.woken.try_recv().is_ok()));
        // Node 3 looks for another one here, and is where node 4 was. If this node looked for 4
        // there at once, 3 would do the same.
        let strange = Introduction { call: Call::For(9), ..from(3, 4) };
        greet(manager.clone(), &strange, None, &mut None).expect("an answer");
        let woken = manager.linked().into_iter().filter(|peer| peer.waker.woken.try_recv().is_ok());
        assert_eq!(woken.map(|peer| peer.number).collect::<Vec<_>>(), [1]);
    }

    #[test]
    fn a_node_that_may_be_a_copy_still_waits_for_the_data_of_others() {
        let manager = node();
        for id in [3, 4] {
            greet(manager.clone(), &from(id, id as u16), None, &mut None).expect("a member");
        }
        let [first, second] = [1, 2].map(|number| Arc::clone(&manager.links()[&number]));
        let why = Refusal { code: Code::ClusterDown, message: "it may be a copy".into() };
        second.peer.set_state(PeerState::Refused(why));
        assert!(manager.removal().is_some());
        let mut conversation = EventualConversation::new(manager, Arc::clone(&first));
        conversation.introduced(0, &Introduction { run_id: 5, ..from(3, 3) });
        assert_eq!(lock(&first.shown).awaited, Some(5));
    }

    #[test]
    fn a_link_rests_after_a_refusal_although_there_are_changes() {
        let manager = node();
        greet(manager.clone(), &from(3, 3), None, &mut None).expect("a member");
        let link = Arc::clone(&manager.links()[&1]);
        let mut conversation = EventualConversation::new(manager.clone(), Arc::clone(&link));
        let merge = [PeerRequest::Merge(Vec::new())];
        for now_ms in [0, 10_000] {
            conversation.introduced(now_ms, &from(3, 3));
            if now_ms == 0 {
                let replies = vec![PeerReply::Error("no".into())];
                conversation.take(now_ms, &merge, replies).expect_err("it refuses");
            } else {
                // By a write of a node whose clock is wrong.
                manager.clock.observe(u64::MAX >> 1);
                conversation.next(now_ms).expect_err("the peer would refuse it");
            }
            conversation.broken(None);
            conversation.introduced(now_ms + 100, &from(3, 3));
            manager.changes.add(b"k", false, || 1);
            let step = conversation.next(now_ms + 100).expect("it is not asked yet");
            assert_eq!(step, Some(Step::Wait { until_ms: now_ms + 5_000 }));
            assert!(conversation.may_sleep(), "it would try all the time");
        }
    }

    /// When the first three comparisons begin, with a peer whose first shard has this digest.
    /// `meanwhile` is called before each step of the link.
    fn comparisons(digest: u8, meanwhile: impl Fn(&ReplicationManager, u64)) -> Vec<u64> {
        let manager = node();
        greet(manager.clone(), &from(3, 3), None, &mut None).expect("a member");
        let link = Arc::clone(&manager.links()[&1]);
        let mut conversation = EventualConversation::new(manager.clone(), link);
        let (mut now_ms, mut began) = (0, Vec::new());
        while began.len() < 3 {
            meanwhile(&manager, now_ms);
            match conversation.next(now_ms).expect("a step") {
                Some(Step::Wait { until_ms }) => now_ms = until_ms,
                Some(Step::Send(requests)) => {
                    let reply = match requests[0] {
                        PeerRequest::ShardDigests => {
                            began.push(now_ms);
                            PeerReply::Bytes([&[digest][..], &[0; 8 * SHARDS - 1]].concat())
                        }
                        PeerRequest::BucketDigests(_) => PeerReply::Bytes(vec![0; 8 * BUCKETS]),
                        _ => PeerReply::Numbers(vec![0; 4], Vec::new()),
                    };
                    conversation.take(now_ms, &requests, vec![reply]).expect("a reply");
                }
                _ => conversation.introduced(now_ms, &from(3, 3)),
            }
        }
        began
    }

    #[test]
    fn a_link_rests_for_a_minute_only_if_nobody_waits_for_its_comparison() {
        let quiet = comparisons(0, |manager, _| lock(&manager.members).lacks_data = false);
        assert_eq!(quiet, [0, 1_000, 61_000]);
        let lacking = comparisons(7, |manager, _| lock(&manager.members).lacks_data = true);
        assert_eq!(lacking, [0, 1_000, 6_000], "the peer may have more");
        let with_new_members = comparisons(0, |manager, now_ms| {
            lock(&manager.stability).since_ms = now_ms.min(1_000);
        });
        assert_eq!(with_new_members, [0, 1_000, 6_000], "the second began too early");
    }
}
