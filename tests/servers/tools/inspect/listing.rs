//! Runs `kvstore inspect`, and interprets its lines by the rules of "Reading the files".

use std::collections::BTreeMap;
use std::path::Path;
use std::time::SystemTime;

use kvstore::internals::base::log_time;

use crate::common::{Output, kvstore, run};

/// The live keys, by database and key.
pub type Data = BTreeMap<(u8, Vec<u8>), Value>;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Value {
    pub bytes: Vec<u8>,
    /// The expiry time, as the listing spells it.
    pub expiry: Option<String>,
}

pub fn inspect(path: &Path) -> Output {
    run(kvstore("inspect").arg(path), "")
}

/// Returns the data that the listing of a directory describes.
pub fn replay(listing: &str) -> Data {
    let mut lines: Vec<Vec<&str>> = listing.lines().map(split_columns).collect();
    lines.retain(|columns| columns[3] != "replaced");

    // The sort is stable, so the records of one Raft entry keep their order.
    lines.sort_by_key(|columns| match columns[2].split_once('@') {
        Some((index, _term)) => (index.parse::<u64>().unwrap(), "", ""),
        None => (0, columns[2], columns[3]),
    });

    let mut data = Data::new();
    for columns in lines {
        match columns[4..] {
            ["SET", rest] => insert_key(&mut data, rest),
            ["DEL" | "EXPIRED", rest] => {
                data.remove(&parse_key(rest).0);
            }
            ["TTL", rest] => {
                let (key, expiry) = parse_key(rest);
                if let Some(value) = data.get_mut(&key) {
                    value.expiry = parse_expiry(expiry);
                }
            }
            ["FLUSHALL"] => data.clear(),
            _ => {}
        }
    }

    let now = log_time(SystemTime::now());
    data.retain(|_, value| value.expiry.as_ref().is_none_or(|expiry| *expiry > now));
    data
}

/// Returns the data that the listing of a backup describes.
pub fn parse_backup(listing: &str) -> Data {
    let mut data = Data::new();
    for line in listing.lines() {
        insert_key(&mut data, line);
    }
    data
}

/// Splits a line into its file, offset, two columns of version, kind, and all the rest.
fn split_columns(line: &str) -> Vec<&str> {
    line.splitn(6, ' ').collect()
}

/// Adds the key that `dbN KEY VALUE [expires=TIME]` describes.
fn insert_key(data: &mut Data, text: &str) {
    assert!(!text.contains(char::is_control), "{text:?}");

    let (key, rest) = parse_key(text);
    assert!(!rest.starts_with("expires="), "the value looks like an expiry time: {text}");

    let (bytes, rest) = parse_word(rest);
    data.insert(key, Value { bytes, expiry: parse_expiry(rest) });
}

/// Parses `dbN KEY` as `cut` would, by its spaces. Also returns the rest of `text`.
fn parse_key(text: &str) -> ((u8, Vec<u8>), &str) {
    let mut fields = text.splitn(3, ' ');
    let database = fields.next().unwrap().strip_prefix("db").unwrap().parse().unwrap();
    let (key, _) = parse_word(fields.next().unwrap());
    ((database, key), fields.next().unwrap_or_default())
}

fn parse_expiry(text: &str) -> Option<String> {
    if text.is_empty() {
        return None;
    }
    Some(text.strip_prefix("expires=").expect("only an expiry time can follow").into())
}

/// Parses a key or a value, which may be in quotes. Also returns the text after it.
fn parse_word(text: &str) -> (Vec<u8>, &str) {
    let Some(quoted) = text.strip_prefix('"') else {
        let (word, rest) = text.split_once(' ').unwrap_or((text, ""));
        return (word.into(), rest);
    };

    let mut bytes = Vec::new();
    let mut rest = quoted.as_bytes();
    loop {
        let (byte, len) = match rest {
            [b'"', after @ ..] => return (bytes, str::from_utf8(after).unwrap().trim_start()),
            [b'\\', b'x', ..] => {
                let digits = str::from_utf8(&rest[2..4]).unwrap();
                (u8::from_str_radix(digits, 16).unwrap(), 4)
            }
            [b'\\', b'n', ..] => (b'\n', 2),
            [b'\\', b'r', ..] => (b'\r', 2),
            [b'\\', b't', ..] => (b'\t', 2),
            [b'\\', byte, ..] => (*byte, 2),
            [byte, ..] => (*byte, 1),
            [] => panic!("the quote is not closed: {text}"),
        };
        bytes.push(byte);
        rest = &rest[len..];
    }
}
