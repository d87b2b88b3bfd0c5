//! Executes commands that are not about keys by their name, such as `INFO` and `MULTI`.

use super::execute::Executor;
use super::handshake::checked_name;
use super::info::text_of;
use super::session::{Outcome, Replies, Session};
use super::{about_commands, cluster, info};
use crate::command::OtherName::{self, *};
use crate::command::operation::Answer;
use crate::command::{Words, no_such_command, no_such_subcommand, number, unsupported_option};
use crate::dates::now_in_words;
use crate::error::{Error, Result};
use crate::glob::PATTERN_BYTES_MAX;
use crate::node::databases::Listing;
use crate::node::replicator::Order;
use crate::numbers::not_an_integer;
use crate::scripts;

/// The `COUNT` of a `SCAN` without one, as in Redis.
const SCAN_COUNT: usize = 10;

impl Executor<'_> {
    /// Executes a command that is not about keys, and writes its reply. Its row allows this number
    /// of words.
    pub(super) fn on_other(&mut self, name: OtherName, words: Words) -> Result<Outcome> {
        let Executor { node, session, .. } = self;
        let (word, batch) = (|index| words.get(index), &mut session.batch);
        // What a command with subcommands does. None of them has a longer name.
        let second = words.iter().nth(1).filter(|it| it.len() <= 16).unwrap_or_default();
        let second = &*second.to_ascii_uppercase();
        let answer: Answer = match (name, second, words.len()) {
            (PING, _, 1) => Answer::Word("PONG".into()),
            (PING, _, 2) | (ECHO, ..) => Answer::Value(word(1).into()),
            (TIME, ..) => now_in_words().into_iter().collect(),
            (HELLO, ..) => self.hello(words.from(1))?,
            (AUTH, _, 2) => self.authenticate(None, word(1))?.into(),
            (AUTH, _, 3) => self.authenticate(Some(word(1)), word(2))?.into(),
            (SELECT, ..) => node.selected(word(1)).map(|it| session.select(it, node))?.into(),
            (READONLY | READWRITE, ..) => {
                batch.marks.is_read_only = name == READONLY;
                Answer::Done
            }
            (RESET, ..) => {
                session.reset(node);
                self.reply.form = session.form;
                Answer::Word("RESET".into())
            }
            (CLIENT, b"ID", 2) => Answer::Integer(session.id as i64),
            (CLIENT, b"INFO", 2) => Answer::Text(node.clients.list(Some(session.id))),
            (CLIENT, b"LIST", 2) => Answer::Text(node.clients.list(None)),
            (CLIENT, b"GETNAME", 2) => node.clients.name(session.id),
            (CLIENT, b"SETNAME", 3) => {
                node.clients.rename(session.id, checked_name(word(2))?);
                Answer::Done
            }
            (CLIENT, b"REPLY", 3) => return self.choose_replies(word(2)),
            (QUIT, ..) | (CLIENT, b"SETINFO", 4) | (FUNCTION, b"FLUSH", 2) => Answer::Done,
            (EXEC, ..) => return self.exec().map(|()| Outcome::Continue),
            (MULTI | DISCARD | WATCH | UNWATCH, ..) => self.on_transaction(name, words)?.into(),
            (EVAL | EVALSHA | SCRIPT, ..) => scripts::shown(scripts::answer(words, node, batch)?),
            (DBSIZE, ..) => Answer::Integer(node.count_keys(batch)? as i64),
            (KEYS, ..) => values(node.keys(pattern(word(1))?, batch)?),
            (SCAN, ..) => self.scan(words)?,
            (WAIT, ..) => {
                let no_time = || Error::refused("timeout is not an integer or out of range");
                let peers = number(word(1)).ok_or_else(not_an_integer)?;
                let timeout_ms = number(word(2)).ok_or_else(no_time)?;
                return Ok(Outcome::Wait { peers, timeout_ms });
            }
            (INFO, ..) => Answer::Text(info::info(node, session.address, words.from(1), batch)),
            (PEERS, ..) => info::peers(&node.peers()),
            (PEER, b"FORGET", 3) => node.order(Order::Forget, text_of(word(2))?)?.into(),
            (PEER, ..) => self.on_peer(words)?,
            (PARTITION, ..) => node.order(Order::Cut, text_of(word(1))?)?.into(),
            (HEAL, ..) => node.order(Order::Heal, "*")?.into(),
            (COMMAND, ..) => about_commands::answer(second, words)?,
            (CONFIG, b"GET", 3..) => self.config_get(words.from(2)),
            (CONFIG, b"SET", len @ 4..) if len % 2 == 0 => self.config_set(words.from(2))?.into(),
            (CONFIG, b"RESETSTAT", 2) => {
                node.metrics.reset();
                Answer::Done
            }
            (ASKING, ..) => cluster::check_enabled(node)?.into(),
            (CLUSTER, ..) => self.cluster(second, words)?,
            (ROLE, ..) => self.role(),
            (SHUTDOWN, _, 1) | (SHUTDOWN, b"SAVE" | b"NOSAVE" | b"NOW" | b"FORCE", 2) => {
                return Ok(Outcome::ShutDown);
            }
            (SHUTDOWN, _, 2) => return Err(unsupported_option(word(0), word(1))),
            (AUTH | PING | SHUTDOWN, ..) => return Err(no_such_command(words)),
            (CLIENT | CONFIG | FUNCTION, ..) => return Err(no_such_subcommand(words)),
        };
        self.reply.answer(&answer);
        Ok(if name == QUIT { Outcome::Close } else { Outcome::Continue })
    }

    /// A request of another node.
    fn on_peer(&mut self, words: Words) -> Result<Answer> {
        let Session { peer_session, socket, batch, restricted, .. } = &mut *self.session;
        let answer = self.node.answer_peer(words, peer_session, Some(socket), batch)?;
        if peer_session.greeted.is_some() {
            // Others beyond the limit must not push it out.
            *restricted = None;
        }
        Ok(answer)
    }

    /// `CLIENT REPLY`.
    fn choose_replies(&mut self, mode: &[u8]) -> Result<Outcome> {
        let replies = &mut self.session.replies;
        match mode.to_ascii_uppercase().as_slice() {
            b"ON" => {
                *replies = Replies::Sent;
                self.reply.ok();
                return Ok(Outcome::Continue);
            }
            b"OFF" => *replies = Replies::LeftOut,
            // Without replies, there is no next one to leave out.
            b"SKIP" if *replies == Replies::LeftOut => {}
            b"SKIP" => *replies = Replies::NextLeftOut,
            _ => return Err(Error::refused("syntax error: CLIENT REPLY ON, OFF or SKIP")),
        }
        Ok(Outcome::Silent)
    }

    /// `SCAN cursor [MATCH pattern] [COUNT count] [TYPE type]`.
    fn scan(&mut self, words: Words) -> Result<Answer> {
        // Predis begins with an empty cursor.
        let cursor = Some(words.get(1)).filter(|it| !it.is_empty()).map_or(Some(0), number);
        let cursor = cursor.ok_or_else(|| Error::refused("invalid cursor"))?;
        let (mut matching, mut count, mut has_type) = (None, SCAN_COUNT, true);
        let mut options = words.from(2).iter();
        while let Some(option) = options.next() {
            match (option.to_ascii_uppercase().as_slice(), options.next()) {
                (b"MATCH", Some(argument)) => matching = Some(pattern(argument)?),
                (b"COUNT", Some(argument)) => {
                    count = number(argument).ok_or_else(not_an_integer)?;
                    if count == 0 {
                        return Err(Error::refused("syntax error: COUNT is at least 1"));
                    }
                }
                // All values are strings.
                (b"TYPE", Some(argument)) => has_type = argument.eq_ignore_ascii_case(b"string"),
                (b"MATCH" | b"COUNT" | b"TYPE", None) => {
                    return Err(Error::refused("syntax error"));
                }
                _ => return Err(unsupported_option(b"SCAN", option)),
            }
        }
        // An empty pattern matches no key.
        let pattern = if has_type { matching } else { Some(&b""[..]) };
        let page =
            self.node.list(Listing::scan(cursor, count, pattern), &mut self.session.batch)?;
        Ok(Answer::List(vec![page.next.to_string().into(), values(page.keys)]))
    }
}

fn values(keys: Vec<Box<[u8]>>) -> Answer {
    keys.into_iter().map(|key| Answer::Value(key.into())).collect()
}

/// Checks a pattern for keys.
fn pattern(word: &[u8]) -> Result<&[u8]> {
    if word.len() <= PATTERN_BYTES_MAX {
        return Ok(word);
    }
    let (len, max) = (word.len(), PATTERN_BYTES_MAX);
    Err(Error::refused(format!("pattern too long: {len} bytes, at most {max}")))
}
