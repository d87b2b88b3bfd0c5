//! Clients that move money between accounts. The total must never change.
//!
//! An empty account is deleted. So a client often watches a missing key, and then reads money that
//! has just arrived there. If another client takes that money first, the key is missing again. A
//! store that takes this for "unchanged" lets both clients collect the money, and the total grows.

use kvstore::client::Response;
use kvstore::internals::base::Random;

use super::progress::Kind;
use crate::common::{pick, poll};
use crate::linearizability::{Session, value_of};

type Money = u64;

const ACCOUNTS: [&str; 3] = ["ann", "bob", "eve"];
const TOTAL: Money = 100;

/// The most that one transfer moves. If a bug creates money, the total then grows only slowly,
/// instead of doubling until it overflows.
const AMOUNT_MAX: Money = TOTAL;

/// How often a client reads an empty account, in the hope that money arrives.
const READS_MAX: usize = 4;

/// Puts all the money into the first account.
pub fn deposit_total(session: &mut Session) {
    // An attempt without a reply may take effect much later. The key `opened` makes that harmless.
    let request = format!("MSETNX opened 1 {} {TOTAL}", ACCOUNTS[0]);
    poll("the money is deposited", || session.send(&request).ok());
}

/// Tries to move all or half of one account's money to another. Returns the kind of this
/// transaction if it was acknowledged.
pub fn run_transfer(session: &mut Session, random: &mut Random) -> Option<Kind> {
    let source = pick(random, &ACCOUNTS);
    let others: Vec<&str> = ACCOUNTS.into_iter().filter(|account| *account != source).collect();
    let destination = pick(random, &others);

    session.send(&format!("UNWATCH; WATCH {source}")).ok()?;
    let balance = wait_for_money(session, source)?;

    let wanted = if random.one_in(4) { balance.div_ceil(2) } else { balance };
    let amount = wanted.min(AMOUNT_MAX);
    let withdrawal = match balance - amount {
        0 => format!("DEL {source}"),
        rest => format!("SET {source} {rest}"),
    };

    let transaction = format!("MULTI; {withdrawal}; INCRBY {destination} {amount}; EXEC");
    let is_aborted = session.send(&transaction).ok()? == Response::Null;
    if is_aborted { None } else { Some(Kind::Transfer) }
}

/// Returns the balance of `account`, or `None` if it stays empty or a read fails.
fn wait_for_money(session: &mut Session, account: &str) -> Option<Money> {
    for _ in 0..READS_MAX {
        let reply = session.send(&format!("GET {account}")).ok()?;
        if let Some(balance) = value_of(&reply) {
            return Some(balance);
        }
    }
    None
}

/// Asserts that no money has been created or lost.
pub fn check_total(session: &mut Session) {
    let request = format!("MGET {}", ACCOUNTS.join(" "));
    let reply = poll("the accounts are read", || session.send(&request).ok());
    let Response::Array(balances) = reply else { panic!("expected an array, got {reply:?}") };

    let total: Money = balances.iter().filter_map(value_of).sum();
    assert_eq!(total, TOTAL, "the transfers have changed the total");
}
