//! The recipes of `src/book/manual/retries.md` hold through real client libraries.
//!
//! `tests/servers/manual/retries.rs` shows that the recipes are right on the wire. But a library
//! may resend a request unseen, return an error as if it were null, keep a connection that has
//! timed out, or add a prefix to keys. So here each library keeps its default of resending, and a
//! proxy loses the reply to its first script in each way of [`Fault`].
//!
//! The programs `retry.*` in `tests/common/clients` send the page's requests, and retry as the page
//! says. A test whose library is missing reports a skip.

use std::io::{self, ErrorKind, Write};
use std::net::TcpStream;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use crate::common::relay::{Direction, Flow, relay};
use crate::common::resp_mock::read_message;
use crate::common::retry_recipes::{
    increment_request, lock_request, release_request, write_request,
};
use crate::common::{
    PHPREDIS_PROBE, RawConnection, Server, client_script, external_tests, have_client,
    have_library, have_module, listen, node_js, python, run_with_libraries, split_args,
    with_timeout,
};

external_tests! {
    // redis-py has no option for a key prefix.
    redis_py if have_module("redis") => check_recipes(python(), "retry.py", "");
    ioredis if have_client("node_modules/ioredis") => check_recipes(node_js(), "retry.mjs", "app:");
    phpredis if have_library(&PHPREDIS_PROBE, "php-redis") =>
        check_recipes("php".into(), "retry.php", "app:");
}

/// A client library, and the program in `tests/common/clients` that sends requests through it.
struct Library {
    interpreter: PathBuf,
    program: &'static str,
    /// What the program tells the library to put before each key.
    key_prefix: &'static str,
}

/// What the client gets in place of the reply to a script that the server has executed.
#[derive(Clone, Copy, Debug)]
enum Fault {
    /// The connection closes.
    BrokenConnection,
    /// Nothing, until the client sends its next request on that connection. Then the reply arrives.
    Timeout,
    /// The error of a Raft follower that has lost its leader.
    OutcomeUnknown,
}

fn check_recipes(interpreter: PathBuf, program: &'static str, key_prefix: &'static str) {
    let library = Library { interpreter, program, key_prefix };

    for fault in [Fault::BrokenConnection, Fault::Timeout, Fault::OutcomeUnknown] {
        eprintln!("{fault:?} with {program}");
        let scenario = Scenario { library: &library, fault, server: Server::start(&[]) };

        check_counter(&scenario);
        check_plain_write(&scenario);
        check_lock(&scenario);
    }
}

fn check_counter(scenario: &Scenario) {
    // The second increment would get the wrong result if a late reply were still on its way.
    let increments = [increment_request("ann-1"), increment_request("ann-2")];
    let results = scenario.send(&increments, &scenario.prefix_key("INCRBY KEY 10", "visits"));
    assert_eq!(results, ["1", "12"]);
    assert_eq!(scenario.get("visits"), "'12'");

    // Naive: without a request id, the same fault makes one increment count twice.
    let naive = r#"EVAL 'return redis.call("INCR", KEYS[1])' 1 blind"#.to_string();
    assert_eq!(scenario.send(&[naive], "PING"), ["2"]);
}

fn check_plain_write(scenario: &Scenario) {
    // The other client appends, so the value also shows that the write was stored at all.
    let append = scenario.prefix_key("APPEND KEY dish", "colour");
    assert_eq!(scenario.send(&[write_request("ann-1")], &append), ["1"]);
    assert_eq!(scenario.get("colour"), "'reddish'");
}

fn check_lock(scenario: &Scenario) {
    let take_for_carl = scenario.prefix_key("SET KEY carl-1 NX", "lock");

    // Ann learns that she holds the lock, and Bob that he does not.
    assert_eq!(scenario.send(&[lock_request("ann-1")], &take_for_carl), ["ann-1"]);
    assert_eq!(scenario.send(&[lock_request("bob-1")], &take_for_carl), ["ann-1"]);
    assert_eq!(scenario.get("lock"), "'ann-1'");

    // Ann's first attempt frees the lock for Carl, and her retry leaves his lease alone.
    assert_eq!(scenario.send(&[release_request("ann-1")], &take_for_carl), ["0"]);
    assert_eq!(scenario.get("lock"), "'carl-1'");

    // Only the first reply is lost, so Ann takes the free lock at her first attempt. A result of
    // null would not do, because phpredis could not tell it from an error.
    let release_and_take = [release_request("carl-1"), lock_request("ann-2")];
    assert_eq!(scenario.send(&release_and_take, "PING"), ["0", "ann-2"]);
}

/// A library, the fault that it meets, and its server.
struct Scenario<'a> {
    library: &'a Library,
    fault: Fault,
    server: Server,
}

impl Scenario<'_> {
    /// Sends `requests` through the library, and returns their results. The first reply is lost,
    /// and another client sends `other_request` before the library can retry.
    fn send(&self, requests: &[String], other_request: &str) -> Vec<String> {
        let proxy = Arc::new(FaultyProxy {
            server_port: self.server.port,
            fault: self.fault,
            other_request: Mutex::new(Some(other_request.to_string())),
        });
        let shared_proxy = Arc::clone(&proxy);
        let port = listen(move |client| shared_proxy.serve(client));

        let mut command = with_timeout(&self.library.interpreter);
        command.arg(client_script(self.library.program)).arg(port.to_string());
        for request in requests {
            command.arg(split_args(request).join("\t"));
        }
        command.env("KEY_PREFIX", self.library.key_prefix);
        let printed = run_with_libraries(&mut command).success();

        assert!(proxy.other_request.lock().unwrap().is_none(), "no reply was lost");
        printed.lines().map(String::from).collect()
    }

    /// Returns `request` with the full name of the library's `key` in place of `KEY`.
    fn prefix_key(&self, request: &str, key: &str) -> String {
        request.replace("KEY", &format!("{}{key}", self.library.key_prefix))
    }

    /// Reads the library's `key` directly from the server.
    fn get(&self, key: &str) -> String {
        self.server.connect().query(&self.prefix_key("GET KEY", key))
    }
}

/// Forwards everything except the reply to the first `EVAL`.
///
/// Requests are small, so each arrives in a single chunk.
struct FaultyProxy {
    server_port: u16,
    fault: Fault,
    /// The request of another client, which follows the first `EVAL`. `None` once it has been sent.
    other_request: Mutex<Option<String>>,
}

impl FaultyProxy {
    fn serve(&self, client: TcpStream) {
        let Ok(server) = TcpStream::connect(("127.0.0.1", self.server_port)) else { return };

        relay(&client, &server, |flow| match flow.direction {
            Direction::ToServer => self.forward_requests(&flow),
            Direction::ToClient => flow.forward(|_chunk| {}),
        });
    }

    fn forward_requests(&self, flow: &Flow) {
        let mut client = flow.from;
        let mut late_reply: Option<Vec<u8>> = None;

        flow.read_chunks(|request| {
            if let Some(reply) = late_reply.take() {
                client.write_all(&reply)?;
            }

            let Some(reply) = self.intercept_first_script(request)? else {
                return flow.write(request);
            };
            match self.fault {
                Fault::BrokenConnection => return Err(ErrorKind::ConnectionAborted.into()),
                Fault::Timeout => late_reply = Some(reply),
                Fault::OutcomeUnknown => client.write_all(b"-ERR outcome unknown\r\n")?,
            }
            Ok(())
        });
        flow.close();
    }

    /// If `request` is the first `EVAL`, executes it and the other client's request, and returns
    /// the reply to the `EVAL`.
    fn intercept_first_script(&self, request: &[u8]) -> io::Result<Option<Vec<u8>>> {
        let is_script = String::from_utf8_lossy(request).to_uppercase().contains("\nEVAL\r");
        if !is_script {
            return Ok(None);
        }
        // The lock is held to the end, so that a retry cannot overtake the two requests.
        let mut pending = self.other_request.lock().unwrap();
        let Some(other_request) = pending.take() else { return Ok(None) };

        let mut server = TcpStream::connect(("127.0.0.1", self.server_port))?;
        server.write_all(request)?;
        let reply = read_message(&server).expect("the server replies");

        RawConnection::connect(self.server_port).query(&other_request);
        Ok(Some(reply))
    }
}
