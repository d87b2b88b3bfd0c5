//! Records what the clients were told about each key, and compares that with the data.
//!
//! Each key is changed by a single write, so it is either still as it began, or *changed*. That
//! makes the check independent of the order of requests, and of what exactly each command does.

use std::collections::HashMap;
use std::sync::Mutex;

use kvstore::internals::base::Random;

use super::commands::{CREATES, DELETES, FLUSH_DATABASE, INITIAL_SET, READS, UPDATES};
use crate::common::{RawConnection, Server, encode_pipeline, pick, poll};

pub const KEY_COUNT: usize = 600;

/// The databases from 1 up to this one each hold a single key, for `FLUSHDB`.
const FLUSHED_DATABASE_MAX: u8 = 14;

/// A read that shows everything that a write can change.
const READ_STATE: &str = "MGETPXAT $key";

/// What a reply says about its write.
#[derive(Clone, Copy, Debug, Default, PartialEq, PartialOrd)]
pub enum Outcome {
    #[default]
    NothingChanged,
    Unknown,
    Done,
}

impl Outcome {
    pub fn of_reply(reply: &str) -> Outcome {
        let is_aborted_transaction = reply == "*-1";
        if reply.contains("outcome unknown") {
            Outcome::Unknown
        } else if reply.starts_with('-') || is_aborted_transaction {
            Outcome::NothingChanged
        } else {
            Outcome::Done
        }
    }
}

/// A key, and the write that is meant to change it.
pub struct Key {
    pub name: String,
    pub database: u8,
    pub write: &'static str,
    pub is_initially_missing: bool,
    claims: Mutex<Claims>,
}

/// What the replies have said about one key.
#[derive(Default)]
struct Claims {
    /// The strongest claim so far. A read that has shown the change counts as `Done`.
    outcome: Outcome,
    /// The requests and their replies, for the message of a failed test.
    evidence: Vec<String>,
}

impl Key {
    /// Returns the requests that apply `template` to this key.
    pub fn requests(&self, template: &str) -> String {
        format!("SELECT {}; {}", self.database, template.replace("$key", &self.name))
    }

    pub fn is_deleted_by_its_write(&self) -> bool {
        DELETES.contains(&self.write) || self.write == FLUSH_DATABASE
    }

    pub fn record(&self, outcome: Outcome, request: &str, reply: &str) {
        let mut claims = self.claims.lock().unwrap();
        if outcome > claims.outcome {
            claims.outcome = outcome;
        }
        claims.evidence.push(format!("{request} -> {reply}"));
    }
}

pub struct Ledger {
    pub keys: Vec<Key>,
    /// The reply to each of [`READS`] for an unchanged key that exists, and for a missing key.
    initial_replies: HashMap<&'static str, InitialReplies>,
    flush_all: Mutex<Outcome>,
    /// The false replies that the clients have found by themselves.
    lies: Mutex<Vec<String>>,
}

struct InitialReplies {
    existing: String,
    missing: String,
}

impl Ledger {
    /// Chooses a write for each key, and stores the keys that have to exist.
    pub fn prepare(connection: &mut RawConnection, random: &mut Random) -> Ledger {
        let keys = choose_keys(random);
        let existing = new_key("existing".into(), 0, INITIAL_SET);
        let missing = new_key("missing".into(), 0, INITIAL_SET);

        let mut sets = vec![existing.requests(INITIAL_SET)];
        for key in keys.iter().filter(|key| !key.is_initially_missing) {
            sets.push(key.requests(INITIAL_SET));
        }
        query_until_served(connection, &sets);

        let mut initial_replies = HashMap::new();
        for &read in READS {
            let requests = [existing.requests(read), missing.requests(read)];
            let mut replies = query_until_served(connection, &requests);
            let missing = replies.remove(1);
            let existing = replies.remove(0);
            initial_replies.insert(read, InitialReplies { existing, missing });
        }

        Ledger { keys, initial_replies, flush_all: Mutex::default(), lies: Mutex::default() }
    }

    /// Records the reply to one of [`READS`], if it shows that `key` has changed.
    pub fn record_read(&self, key: &Key, read: &str, reply: &str) {
        if !reply.starts_with('-') && self.shows_change(key, read, reply) {
            key.record(Outcome::Done, read, reply);
        }
    }

    fn shows_change(&self, key: &Key, read: &str, reply: &str) -> bool {
        let initial = &self.initial_replies[read];
        if key.is_initially_missing { reply != initial.missing } else { reply != initial.existing }
    }

    pub fn record_flush_all(&self, outcome: Outcome) {
        let mut strongest = self.flush_all.lock().unwrap();
        if outcome > *strongest {
            *strongest = outcome;
        }
    }

    pub fn record_lie(&self, description: String) {
        self.lies.lock().unwrap().push(description);
    }

    /// Reads every key from `server`, and describes each reply that has turned out to be false.
    pub fn find_lies(&self, server: &Server) -> Vec<String> {
        let reads: Vec<String> = self.keys.iter().map(|key| key.requests(READ_STATE)).collect();
        let states = query_until_served(&mut server.connect(), &reads);
        let flush_all = *self.flush_all.lock().unwrap();

        let mut lies = self.lies.lock().unwrap().clone();
        for (key, state) in self.keys.iter().zip(states) {
            let claims = key.claims.lock().unwrap();
            let is_changed = self.shows_change(key, READ_STATE, &state);
            let is_missing = state == self.initial_replies[READ_STATE].missing;

            let lie = if is_missing && flush_all != Outcome::NothingChanged {
                continue;
            } else if flush_all == Outcome::Done {
                "has survived a FLUSHALL"
            } else if is_changed && claims.outcome == Outcome::NothingChanged {
                "has changed, although no reply allowed for that"
            } else if !is_changed && claims.outcome == Outcome::Done {
                "has lost a change that a reply revealed"
            } else {
                continue;
            };
            lies.push(format!("{} {lie}: {:?}", key.name, claims.evidence));
        }
        lies
    }
}

fn choose_keys(random: &mut Random) -> Vec<Key> {
    let mut keys = Vec::new();
    let mut flushed_databases = 1..=FLUSHED_DATABASE_MAX;

    for number in 0..KEY_COUNT {
        let name = format!("key{number}");
        let flushed_database = if random.below(40) == 0 { flushed_databases.next() } else { None };

        keys.push(match flushed_database {
            Some(database) => new_key(name, database, FLUSH_DATABASE),
            None => {
                let writes = pick(random, &[UPDATES, UPDATES, UPDATES, CREATES, DELETES, DELETES]);
                new_key(name, 0, pick(random, writes))
            }
        });
    }
    keys
}

pub fn new_key(name: String, database: u8, write: &'static str) -> Key {
    let is_initially_missing = CREATES.contains(&write);
    Key { name, database, write, is_initially_missing, claims: Mutex::default() }
}

/// Sends groups of requests as one pipeline, again and again until none fails, as they may during
/// an election. Returns the last reply of each group.
pub fn query_until_served(connection: &mut RawConnection, groups: &[String]) -> Vec<String> {
    poll("the node serves requests", || {
        connection.send(encode_pipeline(&groups.join("; ")));

        let mut last_replies = Vec::new();
        let mut has_failed = false;
        for group in groups {
            let mut replies = connection.read_replies(group.split("; ").count());
            has_failed |= replies.iter().any(|reply| reply.starts_with('-'));
            last_replies.extend(replies.pop());
        }
        if has_failed { None } else { Some(last_replies) }
    })
}
