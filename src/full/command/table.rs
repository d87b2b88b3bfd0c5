//! The table of all commands.
//!
//! The row `MSET -3 PAIRS WRITE RESP_ONLY` says that `MSET` has at least three arguments including
//! its name, that every second one is a key, that it may change data, and that the line protocol
//! does not offer it. The parsers, the `COMMAND` command and the client's `HELP` all read this
//! table. Its conventions for arities and key positions are those of Redis's `COMMAND`.
//!
//! To add a command, start with a row here. The build then fails until the command also has a row
//! in the manual and an arm in the `match` that handles its group.

use std::collections::HashMap;
use std::sync::LazyLock;

use crate::base::hasher::KeyHashBuilder;

/// No command has a longer name.
const NAME_BYTES_MAX: usize = 16;

/// The manual's page of commands, from which `HELP` and `COMMAND DOCS` take their texts.
pub(super) const COMMAND_DOCS: &str = include_str!("../../book/manual/commands.md");

/// The description of one command: a row of [`TABLE`].
#[derive(Debug)]
pub struct CommandSpec {
    /// The name, in upper case.
    pub name: &'static str,
    /// The number of arguments, including the name. An arity of `-n` means at least `n`.
    pub arity: i64,
    /// Which arguments are keys.
    pub keys: KeyPositions,
    /// Whether the command may change data.
    pub writes: bool,
    /// Whether the line protocol offers the command. RESP offers all of them.
    pub on_lines: bool,
    pub(super) kind: CommandKind,
    /// The rest of [`COMMAND_DOCS`], starting at this command's name in its row.
    doc_row: &'static str,
}

/// The group of a command, which determines the code that handles it.
#[derive(Clone, Copy, Debug)]
pub(super) enum CommandKind {
    /// Handled by `parse` in `src/full/command/data.rs`.
    Data(DataCommandName),
    /// Handled by `execute_server_command` in `src/full/server/commands.rs`.
    Server(ServerCommand),
}

/// Which arguments of a command are keys. All three fields are 0 if none is at a fixed position.
#[derive(Clone, Copy, Debug)]
pub struct KeyPositions {
    /// The index of the first key.
    pub first: i64,
    /// The last index that can hold a key. -1 stands for the last argument.
    pub last: i64,
    /// The distance from one key to the next.
    pub step: i64,
}

impl CommandSpec {
    /// Returns the syntax of the command's arguments and a short description, both from the manual.
    pub fn usage_and_summary(&self) -> (String, &'static str) {
        let (_syntax, summary) = self.doc_cells();

        // Markdown needs a `|` inside a cell to be escaped.
        (self.syntax_markdown().replace("\\|", "|"), summary)
    }

    /// Returns the syntax of the command's arguments as it is written in the manual.
    pub(crate) fn syntax_markdown(&self) -> &'static str {
        let (syntax, _summary) = self.doc_cells();
        syntax.split_once(' ').map_or("", |(_name, arguments)| arguments)
    }

    /// Returns the two cells of the command's row in the manual.
    fn doc_cells(&self) -> (&'static str, &'static str) {
        // From the name on, a row looks like this: NAME arguments` | summary |
        let row = self.doc_row.lines().next().unwrap_or_default();
        row.trim_end_matches(" |").split_once("` | ").unwrap_or_default()
    }

    /// Returns which server command this is, or `None` for a data command.
    pub(crate) fn server_command(&self) -> Option<ServerCommand> {
        match self.kind {
            CommandKind::Data(_) => None,
            CommandKind::Server(command) => Some(command),
        }
    }

    /// Returns whether a request may have `count` arguments, including the name.
    pub fn accepts_arg_count(&self, count: usize) -> bool {
        let count = count as i64;
        if self.arity < 0 { count >= -self.arity } else { count == self.arity }
    }

    /// Returns the indexes of the keys in a request with `arg_count` arguments. This leaves out the
    /// keys of a script: see [`CommandSpec::has_numkeys`].
    pub fn key_indexes(&self, arg_count: usize) -> impl Iterator<Item = usize> + use<> {
        let KeyPositions { first, last, step } = self.keys;
        let last = if last < 0 { arg_count as i64 + last } else { last };

        // A command without keys has 0 in all three fields. Its range must be empty (`1..=0`), and
        // `step_by` would panic on a step of 0.
        let first = first.max(1);
        let step = step.max(1) as usize;

        (first..=last).step_by(step).map(|index| index as usize)
    }

    /// Returns whether the command has keys at positions that the table knows. This is not so for
    /// `EVAL`, where an argument gives the number of keys.
    pub(crate) fn has_fixed_keys(&self) -> bool {
        self.keys.step > 0
    }

    /// Returns whether argument 2 says how many keys follow, as in `EVAL script numkeys key ...`.
    pub fn has_numkeys(&self) -> bool {
        self.name.starts_with("EVAL")
    }

    /// Returns whether the command reads data and has no other effect, which Redis flags as
    /// `readonly`. That excludes `PING`, which reads no data, and `WATCH`, which affects `EXEC`.
    pub fn is_read_only(&self) -> bool {
        let reads_whole_database = matches!(self.name, "DBSIZE" | "SCAN" | "KEYS");
        let has_effect = self.writes || self.name == "WATCH";
        (self.has_fixed_keys() || reads_whole_database) && !has_effect
    }

    /// Returns whether the command reads, watches or changes any key.
    pub(crate) fn uses_keys(&self) -> bool {
        self.writes || self.is_read_only() || matches!(self.name, "WATCH" | "EXPORT")
    }
}

/// Looks up a command by its name, in upper or lower case.
pub fn find_command(name: &[u8]) -> Option<&'static CommandSpec> {
    // Searching the table would be a tenth of the work of a short transaction or script.
    static BY_NAME: LazyLock<HashMap<&[u8], &CommandSpec, KeyHashBuilder>> =
        LazyLock::new(|| TABLE.iter().map(|spec| (spec.name.as_bytes(), spec)).collect());

    let mut buffer = [0; NAME_BYTES_MAX];
    let upper_case = buffer.get_mut(..name.len())?;
    upper_case.copy_from_slice(name);
    upper_case.make_ascii_uppercase();
    BY_NAME.get(&*upper_case).copied()
}

// The values of the table's columns.
const NO_KEYS: KeyPositions = KeyPositions { first: 0, last: 0, step: 0 };
const ONE_KEY: KeyPositions = KeyPositions { first: 1, last: 1, step: 1 };
const TWO_KEYS: KeyPositions = KeyPositions { first: 1, last: 2, step: 1 };
const ALL_KEYS: KeyPositions = KeyPositions { first: 1, last: -1, step: 1 };
const PAIRS: KeyPositions = KeyPositions { first: 1, last: -1, step: 2 };
const READ: bool = false;
const WRITE: bool = true;
const ANY_PROTOCOL: bool = true;
const RESP_ONLY: bool = false;

/// Defines [`TABLE`], and for each group of rows an enum with one variant per command.
///
/// The code that handles a group matches on its enum, so the compiler reports a command that
/// nothing handles.
macro_rules! commands {
    ($(
        $group:ident($names:ident) {
            $($name:ident $arity:literal $keys:ident $writes:ident $on_lines:ident;)*
        }
    )*) => {
        $(
            /// The names of one group of commands, spelled as in the manual.
            #[derive(Clone, Copy, Debug, PartialEq, Eq)]
            #[allow(missing_docs, clippy::upper_case_acronyms)]
            pub enum $names {
                $($name),*
            }
        )*

        /// All commands. A lookup searches from the start, so the common ones come first.
        pub const TABLE: &[CommandSpec] = &[$($(
            CommandSpec {
                name: stringify!($name),
                arity: $arity,
                keys: $keys,
                writes: $writes,
                on_lines: $on_lines,
                kind: CommandKind::$group($names::$name),
                doc_row: const { find_doc_row(stringify!($name)) }
                    .expect(concat!(stringify!($name), " needs a row in manual/commands.md")),
            },
        )*)*];
    };
}

// The columns are: name, arity, keys, whether it may change data, and the protocols that offer it.
commands! {
    Data(DataCommandName) {
        PUT          3  ONE_KEY   WRITE  ANY_PROTOCOL;
        GET          2  ONE_KEY   READ   ANY_PROTOCOL;
        DELETE       2  ONE_KEY   WRITE  ANY_PROTOCOL;
        SET         -3  ONE_KEY   WRITE  ANY_PROTOCOL;
        DEL         -2  ALL_KEYS  WRITE  ANY_PROTOCOL;
        UNLINK      -2  ALL_KEYS  WRITE  RESP_ONLY;
        MGET        -2  ALL_KEYS  READ   RESP_ONLY;
        MGETPXAT    -2  ALL_KEYS  READ   RESP_ONLY;
        MSET        -3  PAIRS     WRITE  RESP_ONLY;
        SETEX        4  ONE_KEY   WRITE  RESP_ONLY;
        PSETEX       4  ONE_KEY   WRITE  RESP_ONLY;
        SETNX        3  ONE_KEY   WRITE  RESP_ONLY;
        GETSET       3  ONE_KEY   WRITE  RESP_ONLY;
        GETDEL       2  ONE_KEY   WRITE  RESP_ONLY;
        GETEX       -2  ONE_KEY   WRITE  RESP_ONLY;
        EXPIRE      -3  ONE_KEY   WRITE  RESP_ONLY;
        PEXPIRE     -3  ONE_KEY   WRITE  RESP_ONLY;
        EXPIREAT    -3  ONE_KEY   WRITE  RESP_ONLY;
        PEXPIREAT   -3  ONE_KEY   WRITE  RESP_ONLY;
        PERSIST      2  ONE_KEY   WRITE  RESP_ONLY;
        TTL          2  ONE_KEY   READ   RESP_ONLY;
        PTTL         2  ONE_KEY   READ   RESP_ONLY;
        EXPIRETIME   2  ONE_KEY   READ   RESP_ONLY;
        PEXPIRETIME  2  ONE_KEY   READ   RESP_ONLY;
        INCR         2  ONE_KEY   WRITE  RESP_ONLY;
        DECR         2  ONE_KEY   WRITE  RESP_ONLY;
        INCRBY       3  ONE_KEY   WRITE  RESP_ONLY;
        DECRBY       3  ONE_KEY   WRITE  RESP_ONLY;
        INCRBYFLOAT  3  ONE_KEY   WRITE  RESP_ONLY;
        APPEND       3  ONE_KEY   WRITE  RESP_ONLY;
        SETRANGE     4  ONE_KEY   WRITE  RESP_ONLY;
        DELIFEQ      3  ONE_KEY   WRITE  RESP_ONLY;
        MSETNX      -3  PAIRS     WRITE  RESP_ONLY;
        GETRANGE     4  ONE_KEY   READ   RESP_ONLY;
        EXISTS      -2  ALL_KEYS  READ   ANY_PROTOCOL;
        STRLEN       2  ONE_KEY   READ   ANY_PROTOCOL;
        TYPE         2  ONE_KEY   READ   ANY_PROTOCOL;
        FLUSHALL    -1  NO_KEYS   WRITE  RESP_ONLY;
        FLUSHDB     -1  NO_KEYS   WRITE  RESP_ONLY;
    }
    Server(ServerCommand) {
        DBSIZE       1  NO_KEYS   READ   ANY_PROTOCOL;
        SCAN        -2  NO_KEYS   READ   RESP_ONLY;
        KEYS         2  NO_KEYS   READ   RESP_ONLY;
        EXPORT      -2  NO_KEYS   READ   RESP_ONLY;
        RENAME       3  TWO_KEYS  WRITE  RESP_ONLY;
        WAIT         3  NO_KEYS   READ   ANY_PROTOCOL;
        INFO        -1  NO_KEYS   READ   ANY_PROTOCOL;
        PEERS        1  NO_KEYS   READ   ANY_PROTOCOL;
        PARTITION    2  NO_KEYS   READ   ANY_PROTOCOL;
        HEAL         1  NO_KEYS   READ   ANY_PROTOCOL;
        PEER        -2  NO_KEYS   READ   RESP_ONLY;
        READONLY     1  NO_KEYS   READ   RESP_ONLY;
        READWRITE    1  NO_KEYS   READ   RESP_ONLY;
        ASKING       1  NO_KEYS   READ   RESP_ONLY;
        CLUSTER     -2  NO_KEYS   READ   RESP_ONLY;
        ROLE         1  NO_KEYS   READ   RESP_ONLY;
        SHUTDOWN    -1  NO_KEYS   READ   ANY_PROTOCOL;
        PING        -1  NO_KEYS   READ   ANY_PROTOCOL;
        ECHO         2  NO_KEYS   READ   RESP_ONLY;
        TIME         1  NO_KEYS   READ   RESP_ONLY;
        AUTH        -2  NO_KEYS   READ   ANY_PROTOCOL;
        HELLO       -1  NO_KEYS   READ   RESP_ONLY;
        CLIENT      -2  NO_KEYS   READ   RESP_ONLY;
        COMMAND     -1  NO_KEYS   READ   RESP_ONLY;
        CONFIG      -2  NO_KEYS   READ   RESP_ONLY;
        FUNCTION    -2  NO_KEYS   READ   RESP_ONLY;
        SELECT       2  NO_KEYS   READ   RESP_ONLY;
        QUIT        -1  NO_KEYS   READ   ANY_PROTOCOL;
        RESET        1  NO_KEYS   READ   RESP_ONLY;
        MULTI        1  NO_KEYS   READ   RESP_ONLY;
        EXEC         1  NO_KEYS   READ   RESP_ONLY;
        DISCARD      1  NO_KEYS   READ   RESP_ONLY;
        WATCH       -2  ALL_KEYS  READ   RESP_ONLY;
        UNWATCH      1  NO_KEYS   READ   RESP_ONLY;
        EVAL        -3  NO_KEYS   WRITE  RESP_ONLY;
        EVALSHA     -3  NO_KEYS   WRITE  RESP_ONLY;
        SCRIPT      -2  NO_KEYS   READ   RESP_ONLY;
    }
}

/// Finds the row of a command in the manual, and returns the rest of the page from the name on.
///
/// This runs at compile time, where `str::find` and iterators are not available.
const fn find_doc_row(name: &str) -> Option<&'static str> {
    let name = name.as_bytes();
    let mut page = COMMAND_DOCS.as_bytes();

    while let [_, after_first_byte @ ..] = page {
        // A row starts with "| `NAME". A space or a backtick must follow, or `GET` would also match
        // the row of `GETSET`.
        if let [b'\n', b'|', b' ', b'`', row @ ..] = page
            && let Some((row_name, [b' ' | b'`', ..])) = row.split_at_checked(name.len())
            && row_name.eq_ignore_ascii_case(name)
        {
            let (_, from_name) = COMMAND_DOCS.split_at(COMMAND_DOCS.len() - row.len());
            return Some(from_name);
        }
        page = after_first_byte;
    }
    None
}
