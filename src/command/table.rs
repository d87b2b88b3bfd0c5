//! The table of commands, for the parsers, `COMMAND` and the client's `HELP`. A new command begins
//! here, with a row. The compiler then names the two other places: the manual, and what it does.

/// The page of commands.
const PAGE: &str = include_str!("../book/commands.md");

/// A row of the table, which describes one command.
#[derive(Debug)]
pub struct Row {
    /// The name, in capitals.
    pub name: &'static str,
    /// Number of words, including the name; negative: at least that many (Redis's convention).
    pub arity: i64,
    /// Which words are keys.
    pub keys: KeyPositions,
    /// Whether it may change data.
    pub writes: bool,
    /// Whether the line protocol has the command.
    pub on_lines: bool,
    pub(super) home: Home,
    /// The page of commands, from the row of this one on.
    manual: &'static str,
}

/// Where a command is executed.
#[derive(Clone, Copy, Debug)]
pub(super) enum Home {
    /// It reads or writes keys: `parse` in `src/command/data.rs`.
    Data(DataName),
    /// Any other: `on_other` in `src/server/commands.rs`.
    Other(OtherName),
}

/// Which words of a command are keys, as in Redis. All are 0 if there are no keys.
#[derive(Clone, Copy, Debug)]
pub struct KeyPositions {
    /// Index of the first key.
    pub first: i64,
    /// Index of the last key; a negative one counts from the end.
    pub last: i64,
    /// Distance from one key to the next.
    pub step: i64,
}

impl Row {
    /// The arguments, and what the command does, in a few words.
    pub fn about(&self) -> (String, &'static str) {
        let row = self.manual.lines().next().unwrap_or_default();
        let (usage, cells) = row.split_once("` |").unwrap_or_default();
        let arguments = usage.split_once(' ').map_or("", |(_, arguments)| arguments);
        let summary = cells.trim_end_matches(" |").rsplit("| ").next().unwrap_or_default();
        (arguments.replace("\\|", "|"), summary)
    }

    /// Whether a request may have this number of words, including the name.
    pub fn takes(&self, words: usize) -> bool {
        let words = words as i64;
        words == self.arity || self.arity < 0 && words >= -self.arity
    }

    /// Which words of a request with this many words are keys.
    pub fn key_places(&self, words: usize) -> impl Iterator<Item = usize> + use<> {
        let KeyPositions { first, last, step } = self.keys;
        let end = if last < 0 { words as i64 + last } else { last };
        // None if all are 0.
        let places = (first.max(1)..=end).step_by(step.max(1) as usize);
        places.map(|place| place as usize)
    }

    /// Whether a request says how many keys it has, in its third word.
    pub fn counts_its_keys(&self) -> bool {
        self.name.starts_with("EVAL")
    }

    /// Whether the command reads data and does nothing else.
    pub fn reads(&self) -> bool {
        let reads_all = matches!(self.name, "DBSIZE" | "SCAN" | "KEYS");
        !self.writes && self.name != "WATCH" && (reads_all || self.keys.step > 0)
    }
}

const READ: bool = false;
const WRITE: bool = true;
const LINES: bool = true;
const RESP: bool = false;
const NO_KEYS: KeyPositions = KeyPositions { first: 0, last: 0, step: 0 };
const ONE_KEY: KeyPositions = KeyPositions { first: 1, last: 1, step: 1 };
const ALL_KEYS: KeyPositions = KeyPositions { first: 1, last: -1, step: 1 };
const PAIRS: KeyPositions = KeyPositions { first: 1, last: -1, step: 2 };

/// Makes the [`TABLE`] from its rows, and an enum of the names in each group. A `match` on that
/// enum executes the commands, so the compiler reports a row that nothing executes.
macro_rules! commands {
    ($($group:ident($names:ident) {
        $($name:ident $arity:literal $keys:ident $writes:ident $on_lines:ident;)*
    })*) => {
        $(#[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[allow(missing_docs, clippy::upper_case_acronyms)] // As the manual has them.
        pub enum $names { $($name),* })*

        /// All commands, the everyday ones first.
        pub const TABLE: &[Row] = &[$($(Row {
            name: stringify!($name), arity: $arity, keys: $keys, writes: $writes,
            on_lines: $on_lines, home: Home::$group($names::$name),
            manual: const { manual_from(stringify!($name)) }
                .expect(concat!(stringify!($name), " needs a row in src/book/commands.md")),
        },)*)*];
    };
}

// Name, number of words, keys, whether it may change data, and whether lines have it.
commands! {
    Data(DataName) {
        PUT          3  ONE_KEY   WRITE  LINES;
        GET          2  ONE_KEY   READ   LINES;
        DELETE       2  ONE_KEY   WRITE  LINES;
        SET         -3  ONE_KEY   WRITE  LINES;
        DEL         -2  ALL_KEYS  WRITE  LINES;
        UNLINK      -2  ALL_KEYS  WRITE  RESP;
        MGET        -2  ALL_KEYS  READ   RESP;
        MGETPXAT    -2  ALL_KEYS  READ   RESP;
        MSET        -3  PAIRS     WRITE  RESP;
        SETEX        4  ONE_KEY   WRITE  RESP;
        PSETEX       4  ONE_KEY   WRITE  RESP;
        SETNX        3  ONE_KEY   WRITE  RESP;
        GETSET       3  ONE_KEY   WRITE  RESP;
        GETDEL       2  ONE_KEY   WRITE  RESP;
        GETEX       -2  ONE_KEY   WRITE  RESP;
        EXPIRE      -3  ONE_KEY   WRITE  RESP;
        PEXPIRE     -3  ONE_KEY   WRITE  RESP;
        EXPIREAT    -3  ONE_KEY   WRITE  RESP;
        PEXPIREAT   -3  ONE_KEY   WRITE  RESP;
        PERSIST      2  ONE_KEY   WRITE  RESP;
        TTL          2  ONE_KEY   READ   RESP;
        PTTL         2  ONE_KEY   READ   RESP;
        EXPIRETIME   2  ONE_KEY   READ   RESP;
        PEXPIRETIME  2  ONE_KEY   READ   RESP;
        INCR         2  ONE_KEY   WRITE  RESP;
        DECR         2  ONE_KEY   WRITE  RESP;
        INCRBY       3  ONE_KEY   WRITE  RESP;
        DECRBY       3  ONE_KEY   WRITE  RESP;
        INCRBYFLOAT  3  ONE_KEY   WRITE  RESP;
        APPEND       3  ONE_KEY   WRITE  RESP;
        SETRANGE     4  ONE_KEY   WRITE  RESP;
        DELIFEQ      3  ONE_KEY   WRITE  RESP;
        MSETNX      -3  PAIRS     WRITE  RESP;
        GETRANGE     4  ONE_KEY   READ   RESP;
        EXISTS      -2  ALL_KEYS  READ   LINES;
        STRLEN       2  ONE_KEY   READ   LINES;
        TYPE         2  ONE_KEY   READ   LINES;
        FLUSHALL    -1  NO_KEYS   WRITE  RESP;
        FLUSHDB     -1  NO_KEYS   WRITE  RESP;
    }
    Other(OtherName) {
        DBSIZE       1  NO_KEYS   READ   LINES;
        SCAN        -2  NO_KEYS   READ   RESP;
        KEYS         2  NO_KEYS   READ   RESP;
        WAIT         3  NO_KEYS   READ   LINES;
        INFO        -1  NO_KEYS   READ   LINES;
        PEERS        1  NO_KEYS   READ   LINES;
        PARTITION    2  NO_KEYS   READ   LINES;
        HEAL         1  NO_KEYS   READ   LINES;
        PEER        -2  NO_KEYS   READ   RESP;
        READONLY     1  NO_KEYS   READ   RESP;
        READWRITE    1  NO_KEYS   READ   RESP;
        ASKING       1  NO_KEYS   READ   RESP;
        CLUSTER     -2  NO_KEYS   READ   RESP;
        ROLE         1  NO_KEYS   READ   RESP;
        SHUTDOWN    -1  NO_KEYS   READ   LINES;
        PING        -1  NO_KEYS   READ   LINES;
        ECHO         2  NO_KEYS   READ   RESP;
        TIME         1  NO_KEYS   READ   RESP;
        AUTH        -2  NO_KEYS   READ   LINES;
        HELLO       -1  NO_KEYS   READ   RESP;
        CLIENT      -2  NO_KEYS   READ   RESP;
        COMMAND     -1  NO_KEYS   READ   RESP;
        CONFIG      -2  NO_KEYS   READ   RESP;
        FUNCTION    -2  NO_KEYS   READ   RESP;
        SELECT       2  NO_KEYS   READ   RESP;
        QUIT        -1  NO_KEYS   READ   LINES;
        RESET        1  NO_KEYS   READ   RESP;
        MULTI        1  NO_KEYS   READ   RESP;
        EXEC         1  NO_KEYS   READ   RESP;
        DISCARD      1  NO_KEYS   READ   RESP;
        WATCH       -2  ALL_KEYS  READ   RESP;
        UNWATCH      1  NO_KEYS   READ   RESP;
        EVAL        -3  NO_KEYS   WRITE  RESP;
        EVALSHA     -3  NO_KEYS   WRITE  RESP;
        SCRIPT      -2  NO_KEYS   READ   RESP;
    }
}

/// The page of commands from the row of this one on. The compiler runs this, and has no iterators.
const fn manual_from(name: &str) -> Option<&'static str> {
    let (mut page, name) = (PAGE.as_bytes(), name.as_bytes());
    while let [_, rest @ ..] = page {
        if let [b'\n', b'|', b' ', b'`', row @ ..] = page
            && let Some((first, [b' ' | b'`', ..])) = row.split_at_checked(name.len())
            && first.eq_ignore_ascii_case(name)
        {
            return Some(PAGE.split_at(PAGE.len() - row.len()).1);
        }
        page = rest;
    }
    None
}

/// The row of a command, whose name may be in any case.
pub fn row(name: &[u8]) -> Option<&'static Row> {
    TABLE.iter().find(|row| row.name.as_bytes().eq_ignore_ascii_case(name))
}
