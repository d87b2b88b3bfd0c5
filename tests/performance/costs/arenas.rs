//! All threads of a server allocate from one arena. `src/full/cli/memory.rs` explains why, and
//! `sizing.rs` measures what that saves, but takes too long for an unoptimized build.

use std::fs;
use std::process::Command;

use crate::common::{MIB, Server, have_proc, kvstore, require};

#[test]
fn a_server_has_one_arena_unless_the_operator_asks_for_more() {
    require!(have_proc("arenas"));

    let mut command = kvstore("server 0");
    command.env_remove("MALLOC_ARENA_MAX");
    assert_eq!(count_extra_arenas(command), 0);

    let mut command = kvstore("server 0");
    command.env("MALLOC_ARENA_MAX", "");
    assert_eq!(count_extra_arenas(command), 0);

    let mut command = kvstore("server 0");
    command.env("MALLOC_ARENA_MAX", "2");
    assert_eq!(count_extra_arenas(command), 1);
}

/// Starts a server, and counts its arenas besides the first. For each of those, glibc reserves
/// 64 MiB of addresses, which have no permissions until they are used.
fn count_extra_arenas(command: Command) -> usize {
    const RESERVED_BYTES_MIN: usize = 32 * MIB;

    let server = Server::spawn(command).expect("the server starts");
    server.connect().set("k", "v");

    // A line begins like `7f3c28021000-7f3c2c000000 ---p`.
    let maps = fs::read_to_string(format!("/proc/{}/maps", server.pid())).unwrap();
    let mut count = 0;
    for line in maps.lines() {
        let Some((range, _)) = line.split_once(" ---p") else { continue };
        let (start, end) = range.split_once('-').unwrap();
        let [start, end] = [start, end].map(|hex| usize::from_str_radix(hex, 16).unwrap());
        if end - start >= RESERVED_BYTES_MIN {
            count += 1;
        }
    }
    count
}
