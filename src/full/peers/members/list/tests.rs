//! Tests of the member list, including discovery, bans and partitions. The list belongs to node 1
//! at `n1:1`.

use std::ops::Range;

use proptest::prelude::*;

use super::*;
use crate::config::BANS_MAX;
use crate::peers::identity::Incarnation;
use crate::peers::messages::hello::{GossipedMember, Hello};

const OWN_ID: NodeId = 1;
const CAPACITY: usize = 10;

/// The link of the first seed, or of the first member if there are no seeds.
const FIRST_LINK: LinkId = LinkId(1);

fn identity() -> Identity {
    let is_durable = true;
    Identity::new(Incarnation { node_id: OWN_ID, run_id: 1_001 }, "c", is_durable)
}

fn list_with_seeds(seeds: &[&str]) -> MemberList {
    let seeds: Vec<String> = seeds.iter().map(|seed| seed.to_string()).collect();
    let identity = Identity { is_durable: false, address: Ok("n1:1".into()), ..identity() };
    let saved = SavedMemberList::default();
    MemberList::new(identity, &seeds, DialPolicy::Everybody, &saved, CAPACITY)
}

fn restart(seeds: &[String], saved: &SavedMemberList) -> MemberList {
    MemberList::new(identity(), seeds, DialPolicy::Everybody, saved, CAPACITY)
}

/// Returns the HELLO of an in-memory node.
fn in_memory(node_id: NodeId, address: &str) -> Hello {
    Hello {
        cluster: "c".into(),
        node_id,
        run_id: node_id + 1_000,
        address: address.into(),
        ..Hello::default()
    }
}

/// Returns the HELLO of a node with a data directory.
fn durable(node_id: NodeId, address: &str) -> Hello {
    Hello { is_durable: true, ..in_memory(node_id, address) }
}

fn gossip(node_id: NodeId, address: &str) -> GossipedMember {
    GossipedMember { node_id, address: address.into(), is_durable: true }
}

/// Updates the list as an inbound handshake does.
fn accept(list: &mut MemberList, dialer: &Hello) -> Result<()> {
    list.upsert(dialer.node_id, &dialer.address, dialer.is_durable, AddressSource::Firsthand)
}

fn member_ids(list: &MemberList) -> Vec<NodeId> {
    list.member_ids().into_values().collect()
}

#[test]
fn a_seed_that_leads_to_this_node_is_dropped_or_probed() {
    let mut list = list_with_seeds(&["n1:1", "alias:1"]);

    // The advertised address can never lead anywhere else.
    list.check_responder(FIRST_LINK, "n1:1", OWN_ID).expect_err("this node");
    assert_eq!(list.by_link.len(), 1);
    assert!(!list.is_alone());

    // Another name may. Until it does, this node is alone.
    list.check_responder(LinkId(2), "alias:1", OWN_ID).expect_err("this node");
    assert_eq!(list.by_link.len(), 1);
    assert!(list.is_alone());

    list.handle_member_reply(LinkId(2), "alias:1", &in_memory(2, "n2:1")).expect("a member");
    assert!(!list.is_alone());
}

/// More nodes may be behind a service name than have responded, so the name keeps this node from
/// concluding that it is alone. But `PEER FORGET` of the last node must be able to end that.
#[test]
fn a_service_name_promises_more_nodes_until_a_node_is_forgotten() {
    let mut list = list_with_seeds(&["service:1"]);

    let outcome = list.handle_service_reply(FIRST_LINK, "service:1", &in_memory(2, "n2:1"));
    outcome.expect_err("the link hangs up to find the next node");
    assert!(list.by_link[&FIRST_LINK].is_probe());

    list.remove_member(list.link_for_node(2).expect("a link of its own"));
    assert!(!list.is_alone());

    list.forget(&format_id(2)).expect("a valid id");
    assert!(list.is_alone());
}

/// Otherwise a bootstrap would go on waiting for a seed that has already responded.
#[test]
fn a_node_that_advertises_the_service_name_takes_over_its_link_and_has_responded() {
    let mut list = list_with_seeds(&["service:1"]);

    let outcome = list.handle_service_reply(FIRST_LINK, "service:1", &in_memory(2, "service:1"));
    outcome.expect_err("the link hangs up");

    assert_eq!(list.link_for_node(2), Some(FIRST_LINK));
    assert!(list.node_mut(2).expect("a member").has_responded);
}

#[test]
fn a_member_that_advertises_this_nodes_address_is_reported() {
    let mut list = list_with_seeds(&[]);

    accept(&mut list, &in_memory(2, "n1:1")).expect("it may correct its address later");
    let error = list.check_responder(FIRST_LINK, "n1:1", OWN_ID).expect_err("this node");
    assert!(error.to_string().contains("--advertise"), "{error}");

    accept(&mut list, &in_memory(2, "n2:1")).expect("the correct address");
    let error = list.check_responder(FIRST_LINK, "n1:1", OWN_ID).expect_err("this node");
    assert!(error.to_string().contains("was not found at n1:1 either"), "{error}");
}

#[test]
fn a_replaced_in_memory_member_leaves_only_its_seed() {
    let mut list = list_with_seeds(&["seed:1"]);
    list.handle_member_reply(FIRST_LINK, "seed:1", &in_memory(2, "n2:1")).expect("a member");
    assert_eq!(list.by_link[&FIRST_LINK].addresses(), ["n2:1", "seed:1"]);

    // The seed may be a load balancer, so another node there proves nothing.
    list.check_responder(FIRST_LINK, "seed:1", 3).expect_err("another node");
    assert_eq!(member_ids(&list), [2]);

    list.check_responder(FIRST_LINK, "n2:1", 3).expect_err("replaced");
    let seed = ListEntry::Seed { address: "seed:1".into(), may_have_data: false };
    assert!(list.by_link.values().eq([&seed]), "no node there can have old data");

    // A member without a seed leaves nothing.
    accept(&mut list, &in_memory(4, "n4:1")).expect("a member");
    let link_id = list.link_for_node(4).expect("a link");
    list.check_responder(link_id, "n4:1", 5).expect_err("replaced");
    assert_eq!(list.by_link.len(), 1);
}

#[test]
fn a_replaced_durable_member_stays_until_it_is_banned() {
    let mut list = list_with_seeds(&["n2:1"]);
    list.handle_member_reply(FIRST_LINK, "n2:1", &durable(2, "n2:1")).expect("a member");

    let error = list.check_responder(FIRST_LINK, "n2:1", 3).expect_err("replaced");
    assert!(error.to_string().contains("PEER FORGET 0000000000000002"), "{error}");

    accept(&mut list, &durable(3, "n2:1")).expect("a member");
    let error = list.forget("n2:1").expect_err("ambiguous");
    assert!(error.to_string().contains("its id: 0000000000000002, 0000000000000003"), "{error}");
    assert!(error.to_string().ends_with("run PEER FORGET 0000000000000002"), "{error}");

    list.forget("0000000000000002").expect("a valid id");
    assert_eq!(member_ids(&list), [3]);

    // The seed is still dialed, but this node does not wait for it.
    let probe = ListEntry::Probe { address: "n2:1".into(), has_found_nodes: false };
    assert!(list.by_link.values().any(|entry| *entry == probe));
}

#[test]
fn a_full_list_evicts_only_replaced_members() {
    let mut list = list_with_seeds(&[]);

    // A node loses its data directory at every start.
    for id in 2..100 {
        accept(&mut list, &durable(id, "n2:1")).expect("a free slot");
        let link_id = list.link_for_node(id).expect("a link");
        list.check_responder(link_id, "n2:1", id + 1).expect_err("replaced");
    }
    assert_eq!(list.by_link.len(), CAPACITY);
    assert_eq!(list.bans.len(), 88);

    accept(&mut list, &durable(200, "n3:1")).expect("a free slot");
    for id in 201..210 {
        accept(&mut list, &durable(id, "n4:1")).expect("a free slot");
    }
    assert!(accept(&mut list, &durable(210, "n4:1")).is_err(), "every member may still return");
}

#[test]
fn a_node_that_is_banned_during_its_handshake_stays_banned() {
    let mut list = list_with_seeds(&["n2:1"]);
    let hello = durable(2, "n2:1");
    list.handle_member_reply(FIRST_LINK, "n2:1", &hello).expect("a member");
    list.forget("0000000000000002").expect("a valid id");

    // Other threads classified the node as a member before the ban.
    assert!(list.handle_member_reply(FIRST_LINK, "n2:1", &hello).is_err());
    assert!(accept(&mut list, &hello).is_err());
    assert!(member_ids(&list).is_empty());
}

#[test]
fn a_cluster_id_needs_a_member_and_an_answer_from_each_local_seed() {
    let mut list = restart(&["localhost:3".into()], &SavedMemberList::default());
    list.upsert(2, "n2:1", true, AddressSource::Firsthand).unwrap();
    list.ensure_cluster_id();
    assert_eq!(list.cluster_id, None);

    list.upsert(3, "localhost:3", true, AddressSource::Firsthand).unwrap();
    list.ensure_cluster_id();
    assert_eq!(list.cluster_id, None);

    list.node_mut(3).unwrap().has_responded = true;
    list.ensure_cluster_id();
    for address in ["n2:1", "localhost:3"] {
        assert_eq!(list.cluster_id, Some(OWN_ID));
        list.forget(address).unwrap();
        list.drop_cluster_id_if_alone();
    }
    assert_eq!(list.cluster_id, None);
}

#[test]
fn a_saved_seed_is_a_fallback_address_after_a_restart() {
    let member = SavedMember {
        id: 2,
        address: "n2:1".into(),
        is_durable: true,
        has_stopped: false,
        seed_address: Some("seed:1".into()),
    };
    let saved = SavedMemberList { members: vec![member], ..SavedMemberList::default() };

    for seeds in [vec![], vec!["seed:1".to_string()]] {
        let list = restart(&seeds, &saved);
        assert_eq!(list.by_link.len(), 1);
        assert_eq!(list.by_link[&FIRST_LINK].addresses(), ["n2:1", "seed:1"]);
    }
}

#[test]
fn members_survive_a_restart_and_unresolved_seeds_do_not() {
    let mut list = list_with_seeds(&["n2:1", "never:1"]);
    let reply = Hello { members: vec![gossip(3, "n3:1")], ..in_memory(2, "n2:1") };
    list.handle_member_reply(FIRST_LINK, "n2:1", &reply).expect("a member");
    accept(&mut list, &in_memory(4, "n4:1")).expect("a member");

    let saved = list.to_saved();
    let list = restart(&[], &saved);
    assert_eq!(list.to_saved(), saved);
    assert!(!list.is_alone());

    assert_eq!(list.by_link.len(), 3);
    assert_eq!(member_ids(&list), [2, 3, 4]);
    assert_eq!(list.links_where(|entry| entry.seed_address().is_some()), []);

    let durable_nodes = list.nodes().filter(|node| node.is_durable);
    assert_eq!(durable_nodes.map(|node| node.id).collect::<Vec<_>>(), [3]);
}

#[test]
fn without_a_password_only_this_machine_and_seeds_are_dialed() {
    let seeds = ["seed.example:1".to_string()];
    let dial_policy = DialPolicy::ThisMachineAnd(seeds.to_vec());
    let saved = SavedMemberList::default();
    let mut list = MemberList::new(identity(), &seeds, dial_policy, &saved, CAPACITY);

    for address in ["localhost:1", "127.0.0.9:1", "[::1]:1", "seed.example:1"] {
        assert!(list.dial_policy.allow(address), "{address}");
    }
    for address in ["other.example:1", "192.0.2.1:1", "seed.example:2", "127.0.0.1.example:1"] {
        assert!(!list.dial_policy.allow(address), "{address}");
    }

    // Not even a seed can add other addresses, for itself or for its members.
    let reply = Hello { members: vec![gossip(3, "192.0.2.1:1")], ..in_memory(2, "192.0.2.2:1") };
    list.handle_member_reply(FIRST_LINK, "seed.example:1", &reply).expect("a member");
    assert_eq!(list.by_link.len(), 1);
    assert_eq!(list.by_link[&FIRST_LINK].addresses(), ["seed.example:1"]);
}

fn reply_with_bans(bans: Range<usize>) -> Hello {
    Hello { bans: bans.map(|id| id as NodeId).collect(), ..in_memory(2, "n2:1") }
}

#[test]
fn bans_beyond_the_limit_are_refused_and_none_is_lost() {
    let mut list = list_with_seeds(&["n2:1"]);
    let reply = reply_with_bans(100..100 + BANS_MAX);
    list.handle_member_reply(FIRST_LINK, "n2:1", &reply).expect("a member");

    for bans in [50..60, 50..100 + BANS_MAX] {
        let reply = reply_with_bans(bans);
        let error = list.handle_member_reply(FIRST_LINK, "n2:1", &reply).expect_err("too many");
        assert!(error.to_string().contains("10000"), "{error}");
    }
    assert!(list.forget(&format_id(60)).is_err());

    assert_eq!(list.bans().len(), BANS_MAX);
    assert_eq!(list.by_link.len(), 1);
    assert!(list.forget(&format_id(100)).is_ok(), "this id is already banned");
}

#[test]
fn a_member_that_moves_keeps_its_slot_and_loses_its_old_address() {
    let mut list = list_with_seeds(&[]);
    accept(&mut list, &durable(2, "n2:1")).expect("a member");
    accept(&mut list, &durable(2, "elsewhere:1")).expect("a member");
    assert_eq!(list.by_link[&FIRST_LINK].addresses(), ["elsewhere:1"]);

    for id in 3..12 {
        accept(&mut list, &in_memory(id, &format!("n{id}:1"))).expect("a free slot");
    }
    assert!(accept(&mut list, &in_memory(12, "n12:1")).is_err(), "the list is full");
}

#[test]
fn a_seed_is_kept_however_often_its_member_moves() {
    let mut list = list_with_seeds(&["name:1"]);
    list.handle_member_reply(FIRST_LINK, "name:1", &durable(2, "a:1")).expect("a member");

    for address in ["b:1", "c:1", "d:1"] {
        // The move splits the seed off as a probe.
        accept(&mut list, &durable(2, address)).expect("a member");
        let probe = list.links_for_target("name:1")[0];
        assert_ne!(probe, FIRST_LINK);
        assert!(list.by_link[&probe].is_probe());

        // The probe finds the same node, and is merged back.
        list.handle_member_reply(probe, "name:1", &durable(2, address)).expect_err("redundant");
        assert_eq!(list.links_for_target("name:1"), [FIRST_LINK]);
    }
    assert_eq!(list.by_link.len(), 1);
}

#[test]
fn forgetting_an_old_address_does_not_ban_the_member_that_left_it() {
    let mut list = list_with_seeds(&["a:1", "b:1"]);
    list.handle_member_reply(FIRST_LINK, "a:1", &durable(2, "a:1")).expect("a member");
    list.handle_member_reply(LinkId(2), "b:1", &durable(3, "b:1")).expect("a member");

    // The members swap addresses, and then one moves again.
    for hello in [durable(2, "b:1"), durable(3, "a:1"), durable(2, "c:1")] {
        accept(&mut list, &hello).expect("a member");
    }

    list.forget("b:1").expect("only a probe is there");
    assert_eq!(member_ids(&list), [2, 3]);
    list.forget("a:1").expect("one member is there");
    assert_eq!(member_ids(&list), [2]);
}

#[test]
fn a_partition_follows_the_member_to_any_address() {
    let mut list = list_with_seeds(&[]);
    accept(&mut list, &in_memory(2, "n2:1")).expect("a member");

    for target in ["0000000000000002", "n2:1"] {
        list.partition(target).expect("a known peer");
        assert!(list.is_partitioned(Some(2), "elsewhere:1"));

        list.heal(target).expect("a known peer");
        assert!(!list.is_partitioned(Some(2), "elsewhere:1"));
    }
}

proptest! {
    #[test]
    fn one_member_for_each_node_id(
        steps in prop::collection::vec((0u8..4, 1u64..5, 1u64..5, any::<bool>()), 0..60),
    ) {
        let mut list = list_with_seeds(&["n2:1", "n3:1"]);

        for (action, id, host, is_durable) in steps {
            let address = format!("n{host}:1");
            let mut hello = Hello { is_durable, ..in_memory(id, &address) };

            // Any of these may be refused. The invariants must hold either way.
            let _ = match action {
                0 => accept(&mut list, &hello),
                1 => list.forget(&format_id(id)),
                _ if list.by_link.is_empty() => Ok(()),
                _ => {
                    let other = GossipedMember { is_durable, ..gossip(host, &format!("n{id}:1")) };
                    hello.members = vec![other];
                    let links: Vec<LinkId> = list.by_link.keys().copied().collect();
                    list.handle_member_reply(links[host as usize % links.len()], &address, &hello)
                }
            };

            let ids = member_ids(&list);
            let distinct: BTreeSet<NodeId> = ids.iter().copied().collect();
            prop_assert_eq!(ids.len(), distinct.len(), "{:?}", list.by_link);
            prop_assert!(distinct.is_disjoint(&list.bans));
        }
    }
}
