//! `ClientBuilder::spread` and `--spread` share many clients evenly among the servers that run.

use std::assert_matches;
use std::collections::{BTreeMap, BTreeSet};

use kvstore::client::{Client, ClientBuilder};
use kvstore::error::Error;

use super::clients::client_command;
use crate::common::{Server, assert_like, free_port, run};

/// How many clients a test of the shares connects, one after the other.
const CLIENT_COUNT: usize = 1_000;

/// How far a server's share may be from an even one. That is at least 6.3 standard deviations, so
/// chance exceeds it less than once in a billion tries. The mistakes that these tests look for
/// change a share by 167 clients.
const DEVIATION_MAX: usize = 100;

/// So many random choices among three servers miss one with a probability below 1 in 10 billion.
const RUNS_TO_REACH_ALL: usize = 60;

#[test]
fn three_servers_get_a_third_each_even_if_one_is_listed_twice() {
    let [a, b, c] = start_three_servers();

    assert_even_shares(&spread_over(&[&a, &b, &c]), &[&a, &b, &c]);
    assert_even_shares(&spread_over(&[&a, &b, &c, &a]), &[&a, &b, &c]);
    assert_even_shares(&spread_over(&[&a, &b, &b, &c]), &[&a, &b, &c]);
}

/// In a fixed order of failover, the successor of the dead server would get two thirds.
#[test]
fn two_servers_get_half_each_while_the_third_is_down() {
    let a = Server::start(&[]);
    let b = Server::start(&[]);
    let dead = format!("localhost:{}", free_port());

    for addresses in [[dead.clone(), a.address(), b.address()], [a.address(), dead, b.address()]] {
        assert_even_shares(&Client::builder().addresses(addresses).spread(true), &[&a, &b]);
    }
}

#[test]
fn a_command_for_one_server_reaches_only_the_first() {
    let [first, second, third] = start_three_servers();
    let builder = spread_over(&[&first, &second, &third]);

    let mut used_addresses = BTreeSet::new();
    for _ in 0..RUNS_TO_REACH_ALL {
        let mut client = builder.connect().unwrap();
        let address = client.address().to_string();
        used_addresses.insert(address.clone());

        if address == first.address() {
            client.command(["CONFIG", "GET", "maxmemory"]).unwrap();
            continue;
        }
        for request in ["SHUTDOWN", "CONFIG GET maxmemory", "PARTITION *", "HEAL *"] {
            let error = client.command(request.split(' ')).unwrap_err();

            assert_matches!(error, Error::Unreachable(_));
            let first = first.address();
            let refusal = format!("…not sent…using {address}, and not {first}. Name only the…");
            assert_like(error.to_string(), refusal);
        }
    }

    assert_eq!(used_addresses.len(), 3);
}

#[test]
fn runs_of_the_command_line_client_reach_every_server_only_with_the_option() {
    let servers = start_three_servers();
    for (server, name) in servers.iter().zip(["a", "b", "c"]) {
        server.connect().check(&format!("SET server {name} -> +OK"));
    }
    let [a, b, c] = &servers;
    let also = format!("--also {},{}", b.address(), c.address());

    for (option, expected) in [("", "a\n"), ("--spread", "a\nb\nc\n")] {
        let mut replies = BTreeSet::new();
        for _ in 0..RUNS_TO_REACH_ALL {
            let mut client = client_command(a, &format!("{also} {option} GET server"));
            replies.insert(run(&mut client, "").success());
        }

        assert_eq!(String::from_iter(replies), expected);
    }
}

#[test]
fn the_option_needs_other_servers_which_a_variable_may_name() {
    let server = Server::start(&[]);
    let mut client = client_command(&server, "--spread PING");

    run(&mut client, "").expect(2, "", "…required…--also…");

    run(client.env("KVSTORE_ALSO", server.address()), "").expect(0, "PONG\n", "");
}

/// Starts servers that do not know of each other.
fn start_three_servers() -> [Server; 3] {
    [Server::start(&[]), Server::start(&[]), Server::start(&[])]
}

fn spread_over(servers: &[&Server]) -> ClientBuilder {
    let addresses = servers.iter().map(|server| server.address());
    Client::builder().addresses(addresses).spread(true)
}

/// Connects many clients, and asserts that each of the `running` servers gets about as many.
#[track_caller]
fn assert_even_shares(builder: &ClientBuilder, running: &[&Server]) {
    let mut shares: BTreeMap<String, usize> = BTreeMap::new();
    for _ in 0..CLIENT_COUNT {
        let mut client = builder.connect().unwrap();
        client.command(["PING"]).unwrap();
        *shares.entry(client.address().into()).or_default() += 1;
    }

    let even_share = CLIENT_COUNT / running.len();
    for server in running {
        let share = shares.get(&server.address()).copied().unwrap_or(0);
        assert!(share.abs_diff(even_share) <= DEVIATION_MAX, "{shares:?}");
    }
}
