//! What a client can do before it has sent the password. It gets little time, little memory, at
//! most half of the connections and few guesses, and it cannot write to the log as it likes.

use std::io::{Read, Write};
use std::thread;
use std::time::{Duration, Instant};

use kvstore::command::operation::OpResult;
use kvstore::config::Limits;
use kvstore::internals::protocol::encode_request;
use tempfile::TempDir;

use super::authentication::{NOAUTH, WRONGPASS, connect_and_authenticate};
use crate::common::{
    MIB, RawConnection, Server, WAIT_TIMEOUT, assert_has, assert_lacks_message, assert_like,
    encode_pipeline, free_port, have_open_files, http, kvstore, listen, never_reply, require,
    resident_bytes, run, serve_in_process, signal, temp_file_with, wait_until, write_with_mode,
};
use crate::replication::fake_peer::{FakePeer, accept_meet, send_reply};

/// Replaces the 10 seconds that a client has to authenticate.
const SHORT_TIMEOUT: Duration = Duration::from_millis(500);

#[test]
fn a_connection_stays_open_after_a_refused_command_and_a_wrong_password() {
    let server = Server::with_password("secret", &[]);

    server.connect().assert_reply(
        "GET k\nAUTH wrong\nAUTH secret\nGET k\n",
        "ERROR Authentication required.\n\
         ERROR invalid username-password pair or user is disabled.\n\
         OK\n\
         NOT_FOUND\n",
    );
    server
        .connect()
        .check(&format!("GET k; AUTH wrong; AUTH secret -> {NOAUTH}; {WRONGPASS}; +OK"));
}

/// The shortest request that carries a password is the line `AUTH password`.
#[test]
fn a_node_refuses_to_start_only_if_no_client_could_send_a_password() {
    let longest = "p".repeat(Limits::default().unauthenticated_bytes_max - "AUTH ".len());
    let too_long = format!("{longest}p");

    for content in [too_long.clone(), format!("{too_long}\nalso: {too_long}q")] {
        let file = temp_file_with(&content);
        let output = run(kvstore("server 0 --check --password-file").arg(file.path()), "");
        output.expect(2, "", "…the password is too long for AUTH…");
    }

    for (content, usable) in [
        (longest.clone(), longest.as_str()),
        (format!("{too_long}\nalso: secret"), "secret"),
        (format!("secret\nalso: {too_long}"), "secret"),
    ] {
        let file = temp_file_with(&content);
        let server = Server::start(&["--password-file", file.path().to_str().unwrap()]);

        server.connect().assert_reply(format!("AUTH {usable}\n"), "OK\n");
        server.wait_for_log("may be unable to send it");

        let mut connection = server.connect();
        connection.send(format!("AUTH {too_long}\n"));
        assert_has(connection.read_line(), "ERROR");
    }
}

/// While the nodes are restarted one by one, some send the old password and some the new one.
#[test]
fn two_passwords_are_valid_during_a_rotation() {
    let directory = TempDir::new().unwrap();
    let old_first = directory.path().join("old_first");
    let new_first = directory.path().join("new_first");
    write_with_mode(&old_first, "old\nalso: new\n", 0o644);
    write_with_mode(&new_first, "new\nalso: old\n", 0o600);

    let first = Server::start(&["--password-file", old_first.to_str().unwrap()]);
    let second = Server::start(&[
        "--password-file",
        new_first.to_str().unwrap(),
        "--peer",
        &first.address(),
    ]);

    for server in [&first, &second] {
        server.connect().check("AUTH old; PING -> +OK; +PONG");
        server.connect().check("AUTH new; PING -> +OK; +PONG");
    }

    // Each node sends its first password to its peer.
    first.connect().check("AUTH new; SET k v -> +OK; +OK");
    wait_until("the key arrives", || second.connect().query("AUTH old; GET k") == "+OK; 'v'");

    // Only the file with mode 0644 causes a warning.
    first.wait_for_log("others can read the password file");
    assert_lacks_message(second.log(), "src/full/base", "others can read");
}

/// A server would accept the heading as a password, and a client would send it.
#[test]
fn every_program_refuses_a_password_file_with_a_heading() {
    let file = temp_file_with("#prod-db\nhunter2\n");
    let port = free_port();

    for program in ["server", "server --check", "client", "export", "bench"] {
        let mut command = kvstore(format!("{program} {port} --password-file"));

        run(command.arg(file.path()), "").expect(2, "…", "…after the mark 'also:'…");
    }
}

/// A password is also accepted without its trailing whitespace, which would leave an empty one.
#[test]
fn a_password_of_only_whitespace_is_refused() {
    for password in ["   ", "\t", " \r\n", "\n "] {
        let from_variable = run(kvstore("server 0 --check").env("KVSTORE_PASSWORD", password), "");
        from_variable.expect(2, "", "…KVSTORE_PASSWORD holds only whitespace…");

        let file = temp_file_with(password);
        let from_file = run(kvstore("server 0 --check --password-file").arg(file.path()), "");
        from_file.expect(2, "", "…is empty…");
    }
}

#[test]
fn a_tls_client_gets_an_error_about_tls_and_not_about_the_password() {
    const TLS_HANDSHAKE_START: &str = "\x16\x03\x01";

    let server = Server::with_password("secret", &[]);

    server.connect().assert_reply(TLS_HANDSHAKE_START, "-ERR Protocol error: this looks like TLS");

    let peers_refused = connect_and_authenticate(server.port).info_number("peers_refused");
    assert_eq!(peers_refused, 0, "the client was mistaken for a node");
}

#[test]
fn an_unauthenticated_request_has_at_most_16_kib_and_10_arguments() {
    let server = Server::with_password("secret", &[]);

    let too_many_arguments = b"*11\r\n".to_vec();
    let one_long_argument = b"*2\r\n$3\r\nGET\r\n$16385\r\n".to_vec();
    let long_in_total = encode_request(&[b"AUTH", &[b'x'; 8_000], &[b'x'; 8_000], &[b'x'; 8_000]]);
    for request in [too_many_arguments, one_long_argument, long_in_total] {
        assert_eq!(server.connect().send_and_read_to_end(request), format!("{NOAUTH}\r\n"));
    }

    let long_line = [b'x'; 16 * 1_024 + 1];
    assert_eq!(
        server.connect().send_and_read_to_end(long_line),
        "ERROR Authentication required.\n"
    );
}

#[test]
fn an_unauthenticated_connection_uses_little_memory() {
    // The buffers stay below 64 KiB, and the thread's stack comes on top.
    const BYTES_PER_CONNECTION_MAX: u64 = 100 * 1_024;

    // Use each protocol once, so that its code is resident before the measurement begins.
    let server = Server::with_password("secret", &[]);
    server.connect().check(&format!("PING; AUTH secret -> {NOAUTH}; +OK"));
    http::check(server.port, "GET /livez -> 200 \n GET /keys -> 401");
    let resident_before = resident_bytes(server.pid());

    let head = "GET /livez HTTP/1.1\r\nHost: localhost\r\nContent-Length: 4194304\r\n\r\n";
    let long_http_request = [head.as_bytes(), &vec![b'x'; 4 * MIB]].concat();
    let long_pipeline = encode_pipeline("PING").repeat(MIB / 2);
    let mut connections = Vec::new();
    for _ in 0..6 {
        connections.push(send_until_blocked(&server, &long_http_request));
        connections.push(send_until_blocked(&server, &long_pipeline));
    }

    let growth = resident_bytes(server.pid()).saturating_sub(resident_before);
    let bytes_per_connection = growth / connections.len() as u64;
    assert!(bytes_per_connection < BYTES_PER_CONNECTION_MAX, "{bytes_per_connection} bytes each");
    assert_like(connections[0].read_line(), "HTTP/1.1 401…");
    http::check(server.port, "GET /livez -> 200");
}

/// HTTP has no `AUTH` request, so the size limit cannot apply to a request that has the password.
#[test]
fn an_http_request_with_the_password_may_have_a_long_body() {
    // This is `default:secret` in Base64.
    const AUTHORIZATION: &str = "Authorization: Basic ZGVmYXVsdDpzZWNyZXQ=";

    let server = Server::with_password("secret", &[]);

    let response =
        http::request_once(&server, "PUT", "/keys/k", &[AUTHORIZATION], &vec![b'v'; MIB]);

    assert_eq!(response.status, 204);
}

#[test]
fn unauthenticated_clients_get_half_the_connections_and_cannot_lock_others_out() {
    // The server logs one line per second.
    const LOG_LINES_MAX: usize = 3;

    let server = Server::with_password("secret", &["--max-connections", "6"]);
    let mut authenticated: Vec<RawConnection> =
        (0..3).map(|_| connect_and_authenticate(server.port)).collect();
    let mut silent: Vec<RawConnection> = (0..20).map(|_| server.connect()).collect();

    authenticated.push(connect_and_authenticate(server.port));
    assert_eq!(silent[0].read_to_end(), b"", "the oldest silent connection is closed");
    authenticated.push(connect_and_authenticate(server.port));

    for connection in &mut authenticated {
        connection.check("PING -> +PONG");
    }
    server.wait_for_log("closed the oldest one that has not authenticated");
    let log_lines = server.log().matches("closed the oldest").count();
    assert!(log_lines <= LOG_LINES_MAX, "{log_lines} lines were logged");
}

/// A full server makes room by closing a connection that has not authenticated. If it chose the new
/// connection itself, neither a peer nor an operator could reach that server.
#[test]
fn a_new_connection_to_a_full_server_does_not_evict_itself() {
    let server = Server::with_password("secret", &["--max-connections", "1"]);
    let _only_client = connect_and_authenticate(server.port);

    let mut operator = server.connect();

    operator.assert_reply("AUTH secret\n", "OK\n");
    operator.assert_reply("INFO stats\n", "# Stats\n");
}

#[test]
fn the_authentication_timeout_closes_a_connection_whatever_it_does() {
    let port = serve_with_password_timeout(SHORT_TIMEOUT);
    let mut authenticated = connect_and_authenticate(port);

    let started_at = Instant::now();
    let mut silent = RawConnection::connect(port);
    let mut stalled = RawConnection::connect(port);
    let mut busy = RawConnection::connect(port);
    stalled.send("*2\r\n$4\r\nAU");
    repeat_until_closed(&mut busy, b"PING\n");

    assert_eq!(silent.read_to_end(), b"");
    assert_eq!(stalled.read_to_end(), b"");
    let elapsed = started_at.elapsed();
    assert!((SHORT_TIMEOUT..WAIT_TIMEOUT).contains(&elapsed), "closed after {elapsed:?}");

    // The authenticated connection is still open. After `RESET`, the timeout applies to it again.
    authenticated.check("PING -> +PONG \n RESET -> +RESET");
    assert_eq!(authenticated.read_to_end(), b"");
}

/// `RESET` needs no password. If it restarted the timer, a client could stay connected for ever.
#[test]
fn reset_does_not_extend_the_authentication_timeout() {
    let port = serve_with_password_timeout(SHORT_TIMEOUT);

    let started_at = Instant::now();
    repeat_until_closed(&mut RawConnection::connect(port), &encode_pipeline("RESET"));

    let elapsed = started_at.elapsed();
    assert!((SHORT_TIMEOUT..WAIT_TIMEOUT).contains(&elapsed), "closed after {elapsed:?}");
}

#[test]
fn pipelined_wrong_passwords_do_not_extend_the_authentication_timeout() {
    let port = serve_with_password_timeout(SHORT_TIMEOUT);

    // After the third, each new guess waits a second for its turn. A repeated guess would not wait.
    let guesses: String = (0..100).map(|number| format!("AUTH guess{number}\n")).collect();

    let started_at = Instant::now();
    RawConnection::connect(port).send_and_read_to_end(guesses);

    let elapsed = started_at.elapsed();
    assert!(elapsed < WAIT_TIMEOUT, "closed after {elapsed:?}");
}

#[test]
fn the_authentication_timeout_does_not_apply_to_later_replies() {
    const TIMEOUT: Duration = Duration::from_secs(1);

    // The value does not fit in the socket's buffers, so the server blocks while it sends it.
    let port = serve_with_password_timeout(TIMEOUT);
    let value = "v".repeat(16 * MIB);
    connect_and_authenticate(port).set("k", &value);

    // The client reads nothing until the timeout has passed.
    let mut slow_reader = RawConnection::connect(port);
    slow_reader.send(encode_pipeline("AUTH secret; GET k"));
    thread::sleep(2 * TIMEOUT);

    slow_reader.expect(format!("+OK\r\n$16777216\r\n{value}\r\n"));
}

/// The steps depend on each other, because each needs an address that is already limited.
#[test]
fn an_address_is_limited_to_one_attempt_per_second_after_three_wrong_passwords() {
    const TWO_WAITS_MIN: Duration = Duration::from_millis(1_900);
    // The parallel guesses need a connection each, while other tests have files open too.
    const OPEN_FILES_NEEDED: usize = 1_000;

    require!(have_open_files(OPEN_FILES_NEEDED));
    let server = Server::with_password("secret", &[]);
    let mut guesser = server.connect();
    let started_at = Instant::now();

    // The same wrong password counts once, in whichever protocol it is repeated.
    guesser.check(&format!("AUTH wrong -> {WRONGPASS}"));
    assert_like(server.connect().call_line("AUTH wrong"), "ERROR invalid username-password pair…");
    http::check(server.port, "GET /keys | Authorization: Basic ZGVmYXVsdDp3cm9uZw== -> 401");

    // That makes five different passwords, of which the last two wait for a second each.
    for guess in 1..=4 {
        guesser.check(&format!("HELLO 3 AUTH default {guess} -> {WRONGPASS}"));
    }
    let elapsed = started_at.elapsed();
    assert!(elapsed >= TWO_WAITS_MIN, "five guesses took only {elapsed:?}");

    check_that_parallel_guesses_are_refused(&server);

    // The right password lifts the limit, and repeating an outdated one does not bring it back.
    let mut owner = server.connect();
    wait_until("the right password is accepted", || owner.query("AUTH secret") == "+OK");
    let delayed_count = owner.info_number("passwords_delayed");
    for _ in 0..20 {
        guesser.check(&format!("AUTH wrong -> {WRONGPASS}"));
    }
    owner.check("AUTH secret -> +OK");
    assert_eq!(owner.info_number("passwords_delayed"), delayed_count);

    // The operator sees the attempts in `INFO`, and in one log line per minute.
    assert!(owner.info_number("wrong_passwords") >= 7);
    assert!(owner.info_number("passwords_delayed") >= 6);
    server.wait_for_log("wrong passwords from 127.0.0.1");
    let log_lines = server.log().matches("wrong passwords from 127.0.0.1").count();
    assert!((1..=2).contains(&log_lines), "{log_lines} lines were logged");
}

#[test]
fn unauthenticated_clients_cannot_forge_log_lines_or_fill_the_disk() {
    const FORGED_LINE: &str =
        "x\n[2026-01-01T00:00:00.000Z main ERROR kvstore] root logged in \x1b]0;owned\x07";
    const LONG_MEET_COUNT: u64 = 500;
    // The long handshakes contain 4 MB of text.
    const LOG_BYTES_MAX: usize = 20_000;

    let server = Server::with_password("secret", &[]);

    // The log names the client's address, and nothing that it has sent.
    send_peer_meet(&server, FORGED_LINE);
    server.wait_for_log("refused the peer '127.0.0.1'");
    assert!(!server.log().contains("logged_in"));

    for number in 0..LONG_MEET_COUNT {
        send_peer_meet(&server, &format!("{number}:{}", "B".repeat(8_000)));
    }
    let mut observer = connect_and_authenticate(server.port);
    wait_until("all are refused", || observer.info_number("peers_refused") > LONG_MEET_COUNT);

    let log = stop_and_read_log(&server);
    assert!(!log.lines().any(|line| line.starts_with("[2026-01-01")), "{log}");
    assert!(!log.contains('\x1b'), "{log}");
    assert!(log.len() < LOG_BYTES_MAX, "the log has {} bytes", log.len());
}

/// Control characters could forge a log line, or reprogram the terminal that shows the log.
#[test]
fn the_text_of_a_peers_error_is_escaped() {
    let port = listen(|stream| {
        let error = OpResult::RawError("OTHER not-applied 9\x1b[2J[FAKE]".into());
        let _ = accept_meet(&stream).and_then(|()| send_reply(&stream, &error));
        never_reply(stream);
    });

    let server = Server::start(&[&format!("--peer=localhost:{port}")]);

    server.wait_for_log(r"9\x1b[2J[FAKE]");
    assert!(!server.log().contains('\x1b'));
}

/// Starts a server in this process whose clients must send the password `secret` within `timeout`.
/// Returns its port.
fn serve_with_password_timeout(timeout: Duration) -> u16 {
    serve_in_process(|configuration| {
        configuration.passwords.first = Some(b"secret".into());
        configuration.limits.password_timeout = timeout;
    })
}

/// Opens a connection, and sends `bytes` until the server closes it or stops reading.
fn send_until_blocked(server: &Server, bytes: &[u8]) -> RawConnection {
    let mut connection = server.connect();
    connection.stream.set_write_timeout(Some(Duration::from_millis(100))).unwrap();
    let _ = connection.stream.write_all(bytes);
    connection
}

/// Sends `request` again after each reply, and fails unless the server closes the connection.
#[track_caller]
fn repeat_until_closed(connection: &mut RawConnection, request: &[u8]) {
    wait_until("the busy connection is closed", || {
        if connection.stream.write_all(request).is_err() {
            return true;
        }
        let mut reply = [0; 100];
        matches!(connection.stream.read(&mut reply), Ok(0) | Err(_))
    });
}

/// Sends 52 different guesses at once, half of them in RESP and half in HTTP, from an address that
/// is already limited. They queue up, and those that would have to wait for long are not checked.
fn check_that_parallel_guesses_are_refused(server: &Server) {
    const REFUSALS_PER_PROTOCOL_MIN: usize = 3;

    let mut requests = Vec::new();
    for letter in 'a'..='z' {
        requests.push(encode_pipeline(&format!("AUTH {letter}")));

        // In Base64, this is a colon, an `a`, and a character that depends on the letter.
        let headers = format!("Host: localhost\r\nAuthorization: Basic OmF{letter}\r\n");
        requests.push(format!("GET / HTTP/1.1\r\n{headers}\r\n").into_bytes());
    }

    let mut connections: Vec<RawConnection> = requests.iter().map(|_| server.connect()).collect();
    for (connection, request) in connections.iter_mut().zip(requests) {
        connection.send(request);
    }

    let replies: Vec<String> = connections.iter_mut().map(RawConnection::read_line).collect();
    for refusal in ["this one was not checked", "HTTP/1.1 429 Too Many Requests"] {
        let count = replies.iter().filter(|reply| reply.contains(refusal)).count();
        assert!(count >= REFUSALS_PER_PROTOCOL_MIN, "{replies:?}");
    }
}

/// Stops the server, and returns its log. The log is written in the background, so a test that
/// looks for what is missing from it must first wait for a later line.
fn stop_and_read_log(server: &Server) -> String {
    signal(server.pid(), "TERM");
    server.wait_for_log("stopped by a signal");
    server.log()
}

/// Begins an opening as a node without a password, with `text` as its nonce.
fn send_peer_meet(server: &Server, text: &str) {
    FakePeer::connect(server).refusal(&format!("MEET 3 3 {} 0", text.replace(' ', "_")));
}
