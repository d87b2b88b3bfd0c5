//! Tests of the groups. This node is on port 8080, and the dialer on 8081.

use super::*;
use crate::config::{Configuration, DialPolicy};
use crate::peers::identity::{Identity, Incarnation};
use crate::peers::members::entry::SavedMember;
use crate::peers::members::list::{AddressSource, SavedMemberList};

const DIALER_ID: NodeId = 2;
const DIALER: &str = "localhost:8081";
const THIRD: &str = "localhost:8082";

fn script_group(guesses: &[&str]) -> Group {
    Group::of_script(&Configuration::default(), to_strings(guesses))
}

fn nodes_group() -> Group {
    Group::of_local_cluster(&Configuration::default(), to_strings(&[DIALER]))
}

fn to_strings(addresses: &[&str]) -> Vec<String> {
    addresses.iter().map(|address| address.to_string()).collect()
}

fn restart(group: Option<Group>, seeds: &[&str], saved: &SavedMemberList) -> MemberList {
    let is_durable = group.is_none();
    let mut identity = Identity::new(Incarnation { node_id: 1, run_id: 1 }, "c", is_durable);
    identity.group = group;
    MemberList::new(identity, &to_strings(seeds), DialPolicy::Everybody, saved, 10)
}

fn start(group: Option<Group>, seeds: &[&str]) -> MemberList {
    restart(group, seeds, &SavedMemberList::default())
}

fn script_node() -> MemberList {
    start(Some(script_group(&[DIALER, THIRD])), &[DIALER, THIRD])
}

fn guess_from(group: &Group) -> Hello {
    Hello {
        node_id: DIALER_ID,
        address: DIALER.into(),
        recipient: HelloRecipient::Guess,
        group: Some(group.name.clone()),
        ..Hello::default()
    }
}

#[test]
fn a_guess_is_accepted_only_within_its_group() {
    let from_script = guess_from(&script_group(&[]));
    let from_nodes = guess_from(&nodes_group());
    let from_other_user = Hello { group: Some("-1/script/kvstore".into()), ..from_script.clone() };

    assert!(!script_node().is_accident(&from_script));
    assert!(script_node().is_accident(&from_nodes));
    assert!(script_node().is_accident(&from_other_user));

    let local_cluster = start(Some(nodes_group()), &[DIALER]);
    assert!(!local_cluster.is_accident(&from_nodes));
    assert!(local_cluster.is_accident(&from_script));

    let directory = start(None, &[]);
    assert!(directory.is_accident(&from_script));
    assert!(directory.is_accident(&from_nodes));
}

#[test]
fn a_guess_from_a_peer_address_is_accepted_unless_a_member_with_a_directory_is_there() {
    let guess = guess_from(&script_group(&[]));
    let mut list = start(None, &[DIALER]);
    assert!(!list.is_accident(&guess));

    let is_durable = true;
    list.upsert(7, DIALER, is_durable, AddressSource::Firsthand).unwrap();
    assert!(list.is_accident(&guess));
}

#[test]
fn a_peer_address_of_an_earlier_run_admits_only_its_member() {
    let seed_address = Some(DIALER.to_string());
    let address = DIALER.into();
    let member =
        SavedMember { id: 7, address, is_durable: false, has_stopped: false, seed_address };
    let saved = SavedMemberList { members: vec![member], bans: Vec::new() };
    let mut list = restart(None, &[], &saved);
    assert!(list.is_accident(&guess_from(&script_group(&[]))));

    let link_id = list.link_for_node(7).unwrap();
    assert!(list.check_responder(link_id, DIALER, DIALER_ID).is_err());
    assert!(list.by_link.is_empty(), "no seed is left that would accept the new node");
}

/// Its `--peer` may turn out to have a data directory, which the guess would then reach.
#[test]
fn a_node_accepts_no_guess_while_its_peer_has_not_answered() {
    let guess = guess_from(&script_group(&[]));
    let mut list = start(Some(script_group(&[DIALER])), &[THIRD]);
    assert!(list.is_accident(&guess));

    let is_durable = false;
    list.upsert(7, THIRD, is_durable, AddressSource::Firsthand).unwrap();
    assert!(!list.is_accident(&guess));
}

#[test]
fn a_node_with_a_member_from_outside_neither_makes_nor_accepts_a_guess() {
    let guess = guess_from(&script_group(&[]));
    let mut list = script_node();
    list.leave_script_group_for(&guess);
    assert!(list.is_in_script_group());

    list.leave_script_group_for(&Hello { group: None, ..guess.clone() });

    assert!(list.is_accident(&guess));
    assert!(list.by_link.is_empty());
    assert!(list.guess_again().is_empty());
}

#[test]
fn only_the_script_drops_an_entry_and_never_a_peer_address() {
    let first_link = LinkId(1);

    assert!(script_node().may_drop(first_link));
    assert!(!start(Some(script_group(&[THIRD])), &[DIALER]).may_drop(first_link));
    assert!(!start(Some(nodes_group()), &[DIALER]).may_drop(first_link));
}
