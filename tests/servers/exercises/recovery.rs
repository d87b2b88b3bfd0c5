//! The single-file stores recover from their logs. The judge almost never produces a torn write or
//! a late duplicate, so these tests write the logs themselves.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::path::Path;

use super::{Compiler, can_patch, patch_third_store, start_node};
use crate::common::{ChildGuard, WAIT_TIMEOUT, free_port, poll, require, test_cases};

/// A running node of a single-file store, without peers.
struct SmallNode {
    _process: ChildGuard,
    connection: BufReader<TcpStream>,
}

impl SmallNode {
    fn start(program: &str, port: u16, data_dir: &Path) -> SmallNode {
        let process = start_node(program, port, &[], data_dir);

        let stream = TcpStream::connect(("127.0.0.1", port)).unwrap();
        stream.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
        SmallNode { _process: process, connection: BufReader::new(stream) }
    }

    /// Retries while the node refuses the request, as the third store does before its election.
    fn request(&mut self, line: &str) -> String {
        poll("the node accepts the request", || {
            self.connection.get_mut().write_all(format!("{line}\n").as_bytes()).unwrap();
            let mut reply = String::new();
            self.connection.read_line(&mut reply).unwrap();
            (!reply.starts_with("ERROR")).then(|| reply.trim_end().to_string())
        })
    }
}

// Each log holds a complete write of `name`, and a write of `city` that ends in mid-character.
const SECOND_LOG: &[u8] = b"*4\r\n$4\r\nCOPY\r\n$4\r\nname\r\n$1\r\n1\r\n$5\r\nDylan\r\n\
                            *4\r\n$4\r\nCOPY\r\n$4\r\ncity\r\n$1\r\n2\r\n$5\r\nK\xc3";
// The line without a candidate lacks its last space, as when a reader of chapter 8 types it.
const THIRD_LOG: &[u8] = b"VOTE 1\n0 1 PUT name Dylan\n1 1 PUT city K\xc3";
const FOURTH_LOG: &[u8] = b"name 1 Dylan\ncity 2 K\xc3";

fn assert_recovers(store: &str, log: &[u8]) {
    let compiler = Compiler::with_opt_level(0);
    let program = compiler.compile(&format!("src/book/{store}.rs"));
    let data_dir = tempfile::tempdir().unwrap();
    let port = free_port();
    fs::write(data_dir.path().join(format!("{store}-{port}.log")), log).unwrap();

    let mut node = SmallNode::start(&program, port, data_dir.path());
    assert_eq!(node.request("PUT day Monday"), "OK");
    drop(node);

    // The new write must have replaced the torn one, and must not have overwritten the first.
    let mut node = SmallNode::start(&program, port, data_dir.path());
    assert_eq!(node.request("GET name"), "Dylan");
    assert_eq!(node.request("GET city"), "NOT_FOUND");
    assert_eq!(node.request("GET day"), "Monday");
}

test_cases! {
    #[ignore = "compiles a store"]
    second_store_discards_a_torn_write => assert_recovers("second", SECOND_LOG);
    #[ignore = "compiles a store, and waits for two elections"]
    third_store_discards_a_torn_write => assert_recovers("third", THIRD_LOG);
    #[ignore = "compiles a store"]
    fourth_store_discards_a_torn_write => assert_recovers("fourth", FOURTH_LOG);
}

#[test]
#[ignore = "compiles a store, and waits for an election"]
fn sessions_execute_neither_a_retry_nor_a_late_duplicate() {
    let patch = "src/book/patches/sessions.patch";
    require!(can_patch("third.rs", &[patch]));
    let compiler = Compiler::with_opt_level(0);
    let program = compiler.compile_text("sessions", &patch_third_store(patch));

    let log = "VOTE 1\n\
               0 1 ONCE ann 9 INCR visits\n\
               1 1 ONCE ann 10 INCR visits\n\
               2 1 ONCE ann 9 INCR visits\n";
    let data_dir = tempfile::tempdir().unwrap();
    let port = free_port();
    fs::write(data_dir.path().join(format!("third-{port}.log")), log).unwrap();

    let mut node = SmallNode::start(&program, port, data_dir.path());
    assert_eq!(node.request("ONCE ann 10 INCR visits"), "2");
    assert_eq!(node.request("GET visits"), "2");
}
