//! Sends random commands over a connection that breaks at random, to this server and to Redis.
//!
//! After each step, the test asks the server for the state of the connection, and compares it with
//! what the client believes. It also checks what a lost connection must never do: change a setting,
//! repeat a write, or let any part of a transaction take effect. `SEED` selects other sessions.

use std::io::Write;
use std::net::{Shutdown, TcpStream};
use std::sync::{Arc, Mutex};

use kvstore::client::{Client, Response};
use kvstore::error::Result;
use kvstore::internals::base::Random;

use crate::common::resp_mock::read_message;
use crate::common::{RawConnection, Redis, Server, have_redis, listen, pick, require, seed_or};

const SESSION_COUNT: u64 = 8;
const STEPS_PER_SESSION: usize = 100;

/// On average, the connection breaks in one of this many steps.
const STEPS_PER_FAULT: u64 = 7;

const PASSWORD: &str = "secret";

/// The databases that the sessions use. In each, the key `database` has the database's number.
const DATABASES: [i64; 3] = [0, 1, 2];

/// The requests to choose from. Those that are listed twice are chosen twice as often.
const REQUESTS: [&str; 27] = [
    "SELECT 0",
    "SELECT 1",
    "select 2",
    "SELECT 99",
    "HELLO",
    "HELLO 2",
    "HELLO 3",
    "HELLO 4",
    "HELLO 3 AUTH default secret",
    "AUTH secret",
    "AUTH wrong",
    "RESET",
    "RESET now",
    "WATCH a",
    "WATCH b",
    "UNWATCH",
    "MULTI",
    "MULTI",
    "EXEC",
    "EXEC",
    "EXEC now",
    "DISCARD",
    "DISCARD now",
    "JUMP",
    "INCR writes",
    "INCR writes",
    // A script that writes, and then returns an error that looks like a refusal. Requests are split
    // at spaces, so the space in its message is written as `\32`.
    "EVAL redis.call('INCR',KEYS[1])return{err=ARGV[1]..'\\32soon'} 1 writes LOADING",
];

#[test]
fn the_client_agrees_with_this_server_about_its_session() {
    let server = Server::with_password(PASSWORD, &[]);
    run_sessions(server.port);
}

#[test]
fn the_client_agrees_with_redis_about_its_session() {
    require!(have_redis());
    let redis = Redis::start(&[]);
    RawConnection::connect(redis.port).check(&format!("CONFIG SET requirepass {PASSWORD} -> +OK"));
    run_sessions(redis.port);
}

/// Runs all sessions against the server at `port`, which must require [`PASSWORD`].
fn run_sessions(port: u16) {
    let mut observer = RawConnection::connect(port);
    observer.check(&format!("AUTH {PASSWORD} -> +OK"));
    for database in DATABASES {
        observer.check(&format!("SELECT {database}; SET database {database} -> +OK; +OK"));
    }

    let proxy = LockstepProxy::start(port);
    let first_seed = seed_or(0);
    for seed in first_seed..first_seed + SESSION_COUNT {
        let mut session = TestSession::start(seed, &proxy, &mut observer);
        for _ in 0..STEPS_PER_SESSION {
            session.run_step();
        }
    }
}

/// When a connection breaks.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    WhileIdle,
    BeforeRequestArrives,
    BeforeReplyArrives,
}

/// A proxy that passes on one request at a time, and breaks the connection when it is told to.
struct LockstepProxy {
    port: u16,
    state: Arc<Mutex<ProxyState>>,
}

#[derive(Default)]
struct ProxyState {
    current_connection: Option<TcpStream>,
    next_fault: Option<Fault>,
}

impl LockstepProxy {
    fn start(server_port: u16) -> LockstepProxy {
        let state = Arc::new(Mutex::new(ProxyState::default()));
        let shared = Arc::clone(&state);

        let port = listen(move |mut client| {
            let mut server = TcpStream::connect(("127.0.0.1", server_port)).unwrap();
            shared.lock().unwrap().current_connection = client.try_clone().ok();

            while let Some(request) = read_message(&client) {
                let fault = shared.lock().unwrap().next_fault.take();
                if fault == Some(Fault::BeforeRequestArrives) {
                    break;
                }

                server.write_all(&request).unwrap();
                let reply = read_message(&server).expect("the server replies");
                if fault == Some(Fault::BeforeReplyArrives) || client.write_all(&reply).is_err() {
                    break;
                }
            }
            let _ = client.shutdown(Shutdown::Both);
        });
        LockstepProxy { port, state }
    }

    /// Sets what happens to the next request.
    fn inject(&self, fault: Option<Fault>) {
        let mut state = self.state.lock().unwrap();
        state.next_fault = fault;

        if fault == Some(Fault::WhileIdle)
            && let Some(connection) = &state.current_connection
        {
            let _ = connection.shutdown(Shutdown::Both);
        }
    }
}

/// The settings of a connection, as the server reports them.
#[derive(Clone, Copy, Debug, PartialEq)]
struct ServerSettings {
    database: i64,
    protocol: i64,
}

/// A transaction as its user sees it.
#[derive(Default)]
struct UserTransaction {
    has_sent_multi: bool,
    is_lost: bool,
}

/// One client, and what the test knows about it.
struct TestSession<'a> {
    random: Random,
    client: Client,
    proxy: &'a LockstepProxy,
    observer: &'a mut RawConnection,
    settings: ServerSettings,
    transaction: Option<UserTransaction>,
    /// Whether a `WATCH` has failed that was to begin a transaction, and none has succeeded since.
    has_first_watch_failed: bool,
    /// The seed and the steps so far, for the message of a failure.
    history: String,
}

impl<'a> TestSession<'a> {
    fn start(
        seed: u64,
        proxy: &'a LockstepProxy,
        observer: &'a mut RawConnection,
    ) -> TestSession<'a> {
        // With two addresses, the client may fail over. Both lead to the same server.
        let address = format!("127.0.0.1:{}", proxy.port);
        let mut client = Client::builder().addresses([&address, &address]).connect().unwrap();
        client.command(["HELLO", "2", "AUTH", "default", PASSWORD]).unwrap();

        TestSession {
            random: Random(seed),
            client,
            proxy,
            observer,
            settings: ServerSettings { database: 0, protocol: 2 },
            transaction: None,
            has_first_watch_failed: false,
            history: format!("SEED={seed}\n"),
        }
    }

    /// Sends one random request, perhaps with a fault, and checks its consequences.
    fn run_step(&mut self) {
        let request = pick(&mut self.random, &REQUESTS);
        let mut fault = None;
        if self.random.one_in(STEPS_PER_FAULT) {
            let faults = [Fault::WhileIdle, Fault::BeforeRequestArrives, Fault::BeforeReplyArrives];
            fault = Some(pick(&mut self.random, &faults));
        }

        let args: Vec<&[u8]> = request.split(' ').map(str::as_bytes).collect();
        self.proxy.inject(fault);
        let result = self.client.request(&args);
        self.proxy.inject(None);
        let outcome = result.as_ref().map(Response::to_string);
        self.history += &format!("{request} with fault {fault:?}: {outcome:?}\n");

        // A request whose only fault is the loss of its reply was executed before that loss.
        if fault == Some(Fault::BeforeReplyArrives) {
            self.check_writes(request);
            self.lose_transaction();
        } else {
            if fault.is_some() {
                self.lose_transaction();
            }
            self.check_writes(request);
        }

        self.follow_transaction(request, &result);
        self.compare_states(&result);
    }

    /// Notes that the open transaction, if there is one, has lost its connection.
    fn lose_transaction(&mut self) {
        if let Some(transaction) = &mut self.transaction {
            transaction.is_lost = true;
        }
    }

    /// Checks how often the step has incremented the key `writes`.
    fn check_writes(&mut self, request: &str) {
        let mut writes = 0;
        for database in DATABASES {
            let replies = self.observer.pipeline(&format!("SELECT {database}; GETDEL writes"));
            let count: u32 = replies[1].trim_matches('\'').parse().unwrap_or(0);

            // A transaction may contain a `SELECT`, so `EXEC` can write to any database.
            let may_write = database == self.settings.database || request == "EXEC";
            assert!(count == 0 || may_write, "a write to database {database}: {}", self.history);
            writes += count;
        }

        let writes_max = match &self.transaction {
            Some(transaction) if transaction.is_lost => 0,
            Some(_) if request == "EXEC" => u32::MAX,
            Some(transaction) if transaction.has_sent_multi => 0,
            _ => 1,
        };
        assert!(writes <= writes_max, "{writes} writes after {}", self.history);
    }

    /// Notes whether the user has begun or ended a transaction.
    fn follow_transaction(&mut self, request: &str, result: &Result<Response>) {
        let name = request.split(' ').next().unwrap();
        let has_sent_multi = self.transaction.as_ref().is_some_and(|open| open.has_sent_multi);

        if let Ok(Response::Error(code, _)) = result {
            if code == "EXECABORT" {
                self.transaction = None;
            }
        } else if name == "WATCH" && self.transaction.is_none() && result.is_err() {
            self.has_first_watch_failed = true;
        } else if matches!(name, "WATCH" | "MULTI") {
            let is_unwatched = name == "MULTI" && self.has_first_watch_failed;
            assert!(!is_unwatched || result.is_err(), "MULTI was sent: {}", self.history);
            self.has_first_watch_failed = false;

            let transaction = self.transaction.get_or_insert_default();
            transaction.has_sent_multi |= name == "MULTI";
            transaction.is_lost |= result.is_err();
        } else if matches!(name, "EXEC" | "DISCARD" | "RESET")
            || (name == "UNWATCH" && !has_sent_multi)
        {
            self.transaction = None;
            self.has_first_watch_failed = false;
        }
    }

    /// Compares the client's state, which its `Debug` form shows, with the server's.
    fn compare_states(&mut self, step_result: &Result<Response>) {
        let believed = format!("{:?}", self.client);
        let mut reply = self.client.command(["GET", "database"]);

        // After a refused `SELECT`, this server uses no key until a `SELECT` succeeds.
        if reply.as_ref().is_err_and(|error| error.to_string().contains("SELECT was refused")) {
            if self.transaction.as_ref().is_some_and(|transaction| transaction.has_sent_multi) {
                return;
            }
            self.client.command(["SELECT", &self.settings.database.to_string()]).unwrap();
            reply = self.client.command(["GET", "database"]);
        }

        let is_lost = self.transaction.as_ref().is_some_and(|transaction| transaction.is_lost);
        assert_eq!(reply.is_err(), is_lost, "{reply:?} after {}", self.history);
        let Ok(reply) = reply else { return };

        // Between `MULTI` and `EXEC`, the server only queues the question, and no setting changes.
        let is_queuing = reply == Response::Simple("QUEUED".into());
        if let Response::Bulk(database) = reply {
            let database = String::from_utf8(database).unwrap().parse().unwrap();
            let settings = ServerSettings { database, protocol: self.ask_for_protocol() };
            let has_step_failed = matches!(step_result, Err(_) | Ok(Response::Error(..)));
            if has_step_failed {
                assert_eq!(settings, self.settings, "a setting changed after {}", self.history);
            }
            self.settings = settings;
        }

        let ServerSettings { database, protocol } = self.settings;
        let actual =
            format!("database: {database}, protocol: {protocol}, is_queuing: {is_queuing}");
        assert!(believed.contains(&actual), "{believed} but {actual} after {}", self.history);
    }

    /// Returns the protocol version that the server reports for the client's connection.
    fn ask_for_protocol(&mut self) -> i64 {
        if let Ok(Response::Array(fields)) = self.client.command(["HELLO"]) {
            for pair in fields.chunks(2) {
                if let [Response::Bulk(name), Response::Integer(protocol)] = pair
                    && name == b"proto"
                {
                    return *protocol;
                }
            }
        }
        panic!("HELLO reports no protocol after {}", self.history);
    }
}
