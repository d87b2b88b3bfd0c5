//! Turns a seed into a case: a data set, the server that has it, and the server that gets it.

use std::collections::BTreeMap;
use std::fmt;

use kvstore::internals::base::{Random, cluster_time_ms};

use crate::common::{MIB, pick};

/// The prefix to delete. It has every character that is special in a glob pattern.
pub const PREFIX: &str = "a*[1]?\\ ";

/// How many keys the tools list or restore at once.
pub const PAGE_KEYS: usize = 1_000;

/// How many keys the tools list before they know how long the names are.
const FIRST_PAGE_KEYS: usize = 100;

/// The seed with [`Shape::LongNames`]. It follows the first two rounds of [`Case::generate`].
pub const LONG_NAMES_SEED: u64 = 2 * SERVER_KINDS.len() as u64;
const LONG_NAME_COUNT: usize = 20;
const LONG_NAME_BYTES: usize = 60_000;

/// About how long the values of [`Shape::LargeValues`] are.
const LARGE_VALUE_LENS: [usize; 6] = [MIB + 1, 0, 300_000, 0, 50_000, 0];

const HOUR_MS: i64 = 3_600_000;
pub const DAY_MS: i64 = 24 * HOUR_MS;

/// A database, and a name in it.
pub type Key = (u8, Vec<u8>);

pub type Contents = BTreeMap<Key, Stored>;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stored {
    pub value: Vec<u8>,
    pub expires_at_ms: Option<i64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ServerKind {
    /// A real node of this store.
    Store,
    /// A real node that seems not to know `EXPORT`, like those up to 0.27. An export scans it.
    StoreWithoutExport,
    /// A real node whose link to a member heals as the tool begins. Only that member has some keys.
    StoreAfterPartition,
    Redis,
    /// A Redis with little free memory, from which an export reads a few values at a time.
    Cache,
    /// A Redis whose ACL refuses `MULTI` and `EXEC`.
    WithoutTransactions,
    /// A Redis replica that also accepts writes.
    Replica,
    /// A server that reports no run id.
    Anonymous,
    /// Three masters with several databases. The tool is given the first master.
    ValkeyCluster,
    /// Three masters with only database 0. The tool is given a replica.
    RedisCluster,
    /// A Valkey Cluster at an address that leads each new connection to the next master.
    BalancedCluster,
    /// Three real `redis-server` processes.
    RealCluster,
}

/// The kinds that take turns. They need no other program.
pub const SERVER_KINDS: [ServerKind; 9] = [
    ServerKind::Store,
    ServerKind::ValkeyCluster,
    ServerKind::Redis,
    ServerKind::Cache,
    ServerKind::WithoutTransactions,
    ServerKind::Replica,
    ServerKind::Anonymous,
    ServerKind::BalancedCluster,
    ServerKind::RedisCluster,
];

impl ServerKind {
    pub fn is_cluster(self) -> bool {
        matches!(self, Self::ValkeyCluster | Self::BalancedCluster) || self.has_one_database()
    }

    pub fn has_one_database(self) -> bool {
        matches!(self, Self::RedisCluster | Self::RealCluster)
    }

    pub fn is_real(self) -> bool {
        matches!(
            self,
            Self::Store | Self::StoreWithoutExport | Self::StoreAfterPartition | Self::RealCluster
        )
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Shape {
    /// A large database, two small ones, and three with a single key.
    Uneven,
    /// More keys than fit into one block of a backup, which has no `SELECT`. Between this store
    /// and a mock, they also exceed a page, a group and a batch.
    OnlyDatabaseZero,
    OnlyAnotherDatabase,
    /// A few values of very different sizes, one of which exceeds a block and a batch by itself.
    LargeValues,
    /// Some names are so long that the pages stay short, and that one `DEL` cannot take a page.
    LongNames,
    Empty,
}

/// The shapes that take turns.
pub const SHAPES: [Shape; 5] = [
    Shape::Uneven,
    Shape::OnlyAnotherDatabase,
    Shape::OnlyDatabaseZero,
    Shape::Empty,
    Shape::LargeValues,
];

pub struct Case {
    pub seed: u64,
    pub shape: Shape,
    pub source: ServerKind,
    pub target: ServerKind,
    /// The time on the source. The clock of a mock stands still, days away from the real time.
    pub source_time_ms: i64,
    pub target_time_ms: i64,
    /// What the source has.
    pub contents: Contents,
}

impl Case {
    /// Consecutive seeds go through all kinds of servers in rounds. Every second round has uneven
    /// data sets, and the rounds between them have the other shapes.
    pub fn generate(seed: u64) -> Case {
        if seed == LONG_NAMES_SEED {
            return Case::new(seed, Shape::LongNames, ServerKind::Store, ServerKind::Store);
        }

        let position = seed as usize % SERVER_KINDS.len();
        let round = seed as usize / SERVER_KINDS.len();

        let source = SERVER_KINDS[position];
        let target = SERVER_KINDS[(position + round) % SERVER_KINDS.len()];

        let other_shapes = &SHAPES[1..];
        let mut shape = Shape::Uneven;
        if round % 2 == 1 {
            shape = other_shapes[seed as usize % other_shapes.len()];
        }
        Case::new(seed, shape, source, target)
    }

    pub fn new(seed: u64, shape: Shape, source: ServerKind, target: ServerKind) -> Case {
        let mut random = Random(seed);

        // The target's clock is never behind the source's, so keys can expire in between.
        let now_ms = cluster_time_ms() as i64;
        let source_time_ms = if source.is_real() { now_ms } else { now_ms - 2 * DAY_MS };
        let mut target_time_ms = now_ms;
        if !target.is_real() {
            let is_ahead = source.is_real() || random.one_in(2);
            target_time_ms += if is_ahead { DAY_MS } else { -DAY_MS };
        }

        let contents = Contents::new();
        let mut case =
            Case { seed, shape, source, target, source_time_ms, target_time_ms, contents };
        for (database, key_count) in case.choose_database_sizes(&mut random) {
            let database = if source.has_one_database() { 0 } else { database };
            for number in 0..key_count {
                let name = if shape == Shape::LongNames && number < LONG_NAME_COUNT {
                    format!("{PREFIX}{number}{}", ".".repeat(LONG_NAME_BYTES)).into_bytes()
                } else {
                    generate_name(number, key_count, &mut random)
                };
                let stored = case.generate_stored(number, &mut random);
                case.contents.insert((database, name), stored);
            }
        }
        case
    }

    /// Returns each database with its number of keys.
    fn choose_database_sizes(&self, random: &mut Random) -> Vec<(u8, usize)> {
        // This store needs hundreds of keys for several short pages. The mock's are even shorter.
        let has_store = self.source == ServerKind::Store || self.target == ServerKind::Store;
        let has_mock = !self.source.is_real() || !self.target.is_real();
        let many = if has_store { 220 } else { 30 };
        let (large_database, small_database) = pick(random, &[(0, 12), (12, 0)]);

        match self.shape {
            Shape::Uneven => {
                vec![(large_database, many), (small_database, 8), (1, 8), (3, 1), (7, 1), (15, 1)]
            }
            Shape::OnlyDatabaseZero if has_store && has_mock => {
                vec![(0, FIRST_PAGE_KEYS + PAGE_KEYS + 50)]
            }
            Shape::OnlyDatabaseZero => vec![(0, 120)],
            Shape::OnlyAnotherDatabase => vec![(3, 10)],
            Shape::LargeValues => vec![(0, LARGE_VALUE_LENS.len())],
            Shape::LongNames => vec![(0, many)],
            Shape::Empty => Vec::new(),
        }
    }

    fn generate_stored(&self, number: usize, random: &mut Random) -> Stored {
        let mut value = generate_bytes(random);
        if self.shape == Shape::LargeValues {
            value.extend(vec![b'x'; LARGE_VALUE_LENS[number]]);
        } else if self.source == ServerKind::Cache && random.one_in(6) {
            // Two of these exceed what an export asks a full cache for.
            value.extend(vec![b'x'; 10_000]);
        } else if self.shape == Shape::OnlyDatabaseZero && self.source == ServerKind::Store {
            // Together, these exceed what an export reads at once.
            value.extend(vec![b'x'; 250]);
        }

        // On a real target, a key that expires soon might do so before the test has looked.
        let soon_ms = if self.target.is_real() { DAY_MS } else { 30_000 };
        let remaining_ms = pick(random, &[-HOUR_MS, 500, soon_ms, 10 * DAY_MS]);
        let expiry_ms = self.target_time_ms + remaining_ms;

        let lasts_on_source = expiry_ms > self.source_time_ms + HOUR_MS;
        let expires = random.one_in(2) && lasts_on_source;
        Stored { value, expires_at_ms: expires.then_some(expiry_ms) }
    }

    /// Returns what the target has before a restore: older values of some keys, and other keys.
    pub fn generate_earlier_contents(&self) -> Contents {
        let mut random = Random(self.seed);
        let mut names = vec![(0, b"bystander".to_vec()), (1, b"bystander".to_vec())];
        names.extend(self.contents.keys().step_by(3).cloned());

        let mut contents = Contents::new();
        for key in names {
            let expires_at_ms = random.one_in(2).then_some(self.target_time_ms + 5 * DAY_MS);
            contents.insert(key, Stored { value: b"earlier".to_vec(), expires_at_ms });
        }
        contents
    }
}

impl fmt::Display for Case {
    fn fmt(&self, formatter: &mut fmt::Formatter) -> fmt::Result {
        let Case { seed, shape, source, target, .. } = self;
        let key_count = self.contents.len();
        write!(formatter, "SEED={seed}: {key_count} keys, {shape:?}, from {source:?} to {target:?}")
    }
}

/// Databases share some names, such as the empty one. Half of the others begin with [`PREFIX`].
fn generate_name(number: usize, key_count: usize, random: &mut Random) -> Vec<u8> {
    if number == 0 && key_count > 1 {
        return Vec::new();
    }

    // `ab1c ` would match the prefix if that were taken for a pattern.
    let beginning = pick(random, &[PREFIX, PREFIX, "ab1c ", "user:"]);
    [format!("{beginning}{number}:").into_bytes(), generate_bytes(random)].concat()
}

/// Returns bytes that may be empty, may not be UTF-8, or may look like a request.
fn generate_bytes(random: &mut Random) -> Vec<u8> {
    let arbitrary = random.next_u64().to_le_bytes();
    let pieces: [&[u8]; 6] =
        [b"\r\n", b"\0\xff", b" ", b"*1\r\n$4\r\nPING\r\n", b"Ada", &arbitrary];

    let mut bytes = Vec::new();
    for _ in 0..random.below(3) {
        bytes.extend(pick(random, &pieces));
    }
    bytes
}

/// Returns every second key of `contents`, like a replica that lags far behind.
pub fn make_partial_copy(contents: &Contents) -> Contents {
    contents.clone().into_iter().step_by(2).collect()
}
