//! Finds out from the final lists which transactions have committed.
//!
//! A client whose connection breaks does not know whether its transaction has committed. The final
//! lists tell: the token is either in all of the transaction's keys, or in none. For a client that
//! did get a reply, the lists must agree with that reply.

use std::collections::BTreeSet;

use super::{Lists, Token, Transaction, Violation};
use crate::linearizability::Outcome;

/// Returns the transactions that have committed. Fails if a token is lost, appears twice, or
/// appears where it must not.
pub fn find_committed<'h>(
    history: &'h [Transaction],
    final_lists: &Lists,
) -> Result<Vec<&'h Transaction>, Violation> {
    check_origins(history, final_lists)?;

    let mut committed = Vec::new();
    for transaction in history {
        if has_committed(transaction, final_lists)? {
            committed.push(transaction);
        }
    }
    Ok(committed)
}

/// Checks that each token in a list was sent to that key, and is there only once.
fn check_origins(history: &[Transaction], final_lists: &Lists) -> Result<(), Violation> {
    let mut sent: BTreeSet<(&String, Token)> = BTreeSet::new();
    for transaction in history {
        for key in &transaction.appends {
            sent.insert((key, transaction.token));
        }
    }

    for (key, list) in final_lists {
        for (index, &token) in list.iter().enumerate() {
            if !sent.contains(&(key, token)) {
                return Err(format!("{key} has the token {token}, which was never sent there"));
            }
            if list[..index].contains(&token) {
                return Err(format!("{key} has the token of T{token} twice"));
            }
        }
    }
    Ok(())
}

fn has_committed(transaction: &Transaction, final_lists: &Lists) -> Result<bool, Violation> {
    let Transaction { token, appends, outcome, .. } = transaction;
    let key_with_token = appends.iter().find(|key| final_lists[*key].contains(token));
    let key_without_token = appends.iter().find(|key| !final_lists[*key].contains(token));

    match outcome {
        Outcome::Ok(_) => match key_without_token {
            Some(key) => Err(format!("T{token} was acknowledged, but {key} lacks its token")),
            None => Ok(true),
        },
        Outcome::Dropped => match key_with_token {
            Some(key) => Err(format!("T{token} was refused, but {key} has its token")),
            None => Ok(false),
        },
        Outcome::Unknown => match (key_with_token, key_without_token) {
            (Some(with), Some(without)) => {
                Err(format!("T{token} is not atomic: {with} has its token, but {without} lacks it"))
            }
            _ => Ok(key_with_token.is_some()),
        },
    }
}
