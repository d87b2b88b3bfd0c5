//! Reads a backup with a parser of its own. An export and a restore share code, such as that of the
//! checksum. With a mistake there, they would still agree with each other, but not with the format.

use std::sync::LazyLock;

use kvstore::internals::protocol::encode_request;

use super::cases::{Key, Stored};
use super::gateway::parse_number;
use crate::common::MIB;
use crate::common::resp_mock::read_request;

/// A block ends as soon as it reaches either of these sizes.
const BLOCK_REQUESTS_MAX: usize = 100;
const BLOCK_BYTES_MAX: usize = MIB;

/// The CRC-32 remainder of each byte.
static CRC32_TABLE: LazyLock<[u32; 256]> = LazyLock::new(|| {
    const POLYNOMIAL: u32 = 0xedb8_8320;

    std::array::from_fn(|byte| {
        let mut crc = byte as u32;
        for _ in 0..8 {
            crc = if crc & 1 == 0 { crc >> 1 } else { (crc >> 1) ^ POLYNOMIAL };
        }
        crc
    })
});

/// What a server would make of a backup, which may have been cut off.
#[derive(Default)]
pub struct Backup {
    pub keys: Vec<(Key, Stored)>,
    pub has_select: bool,
    pub has_end_marker: bool,
}

impl Backup {
    pub fn parse(mut bytes: &[u8]) -> Backup {
        let mut backup = Backup::default();
        let mut database = 0;

        while let Some(args) = read_request(&mut bytes) {
            match args[0].as_slice() {
                b"SELECT" => {
                    database = parse_number(&args[1]);
                    backup.has_select = true;
                }
                b"SET" => {
                    let expires_at_ms = args.get(4).map(|digits| parse_number(digits));
                    let stored = Stored { value: args[2].clone(), expires_at_ms };
                    backup.keys.push(((database, args[1].clone()), stored));
                }
                b"CLIENT" => backup.has_end_marker |= args[2].starts_with(b"kvstore-export-ends"),
                other => assert_eq!(other, b"kvstore-export-incomplete"),
            }
        }
        backup
    }
}

/// Returns a backup with the same effect, in which a wrong value precedes each right one. It has
/// format 1, which needs no checksums.
pub fn add_outdated_writes(mut bytes: &[u8]) -> Vec<u8> {
    let mut backup = encode_request(&[b"CLIENT", b"SETNAME", b"kvstore-export-begins"]);
    let mut write_count = 0;

    while let Some(request) = read_request(&mut bytes) {
        let args: Vec<&[u8]> = request.iter().map(Vec::as_slice).collect();
        if args[0] == b"SET" {
            let mut outdated = args.clone();
            outdated[2] = b"outdated";
            backup.extend(encode_request(&outdated));
            write_count += 2;
        }
        if args[0] != b"CLIENT" {
            backup.extend(encode_request(&args));
        }
    }

    let end_marker = format!("kvstore-export-ends-keys:{write_count}");
    backup.extend(encode_request(&[b"CLIENT", b"SETNAME", end_marker.as_bytes()]));
    backup
}

/// Checks that each block ends where the format says, with the checksum of all data so far.
pub fn check_blocks(mut bytes: &[u8]) -> Result<(), String> {
    let mut checksum = 0;
    let mut block_requests = 0;
    let mut block_bytes = 0;

    loop {
        let unread = bytes;
        let Some(args) = read_request(&mut bytes) else { return Ok(()) };
        let encoded = &unread[..unread.len() - bytes.len()];
        let is_full = block_requests >= BLOCK_REQUESTS_MAX || block_bytes >= BLOCK_BYTES_MAX;

        if args[0] != b"CLIENT" {
            if is_full {
                return Err("a block is too long".into());
            }
            checksum = extend_crc32(checksum, encoded);
            block_requests += 1;
            block_bytes += encoded.len();
        } else if block_requests > 0 {
            if args[2] != format!("kvstore-export-crc32:{checksum:08x}").as_bytes() {
                return Err(format!("a block ends with {}", args[2].escape_ascii()));
            }

            let mut rest = bytes;
            let is_last = read_request(&mut rest).is_some_and(|next| next[0] == b"CLIENT");
            if !is_full && !is_last {
                return Err("a block is too short".into());
            }
            block_requests = 0;
            block_bytes = 0;
        }
    }
}

/// Returns the CRC-32 of some data followed by `bytes`, given the `checksum` of that data.
fn extend_crc32(checksum: u32, bytes: &[u8]) -> u32 {
    let table = &*CRC32_TABLE;

    let mut crc = !checksum;
    for &byte in bytes {
        crc = table[usize::from(crc as u8 ^ byte)] ^ (crc >> 8);
    }
    !crc
}
