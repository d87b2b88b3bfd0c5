//! `HELLO`, `AUTH`, `CLIENT`, `RESET` and `MULTI` change the state of a connection as they do in
//! Redis. Client libraries send them unasked, and depend on the exact replies.

use super::authentication::{NOAUTH, WRONGPASS};
use crate::common::{
    MIB, Server, assert_like, encode_pipeline, query, resident_bytes, start_and_connect,
};

/// The reply to `HELLO 3`: a map of four strings, two numbers and an empty list.
const HELLO: &str = "{'server', '…', 'version', '…', 'proto', :3, 'id', :…, 'mode', '…', 'role', \
                     '…', 'modules', []}";

/// The reply to `EXEC` after a command that was refused.
const ABORTED: &str = "-EXECABORT Transaction discarded because of previous errors.";

#[test]
fn each_handshake_command_gets_the_expected_reply() {
    let (_server, mut connection) = start_and_connect(&[]);

    connection.check(&format!(
        "CLIENT SETINFO LIB-NAME x; CLIENT GETNAME           -> +OK; nil
         HELLO 3 AUTH default any SETNAME me; CLIENT GETNAME -> {HELLO}; 'me'
         # RESP3's null, also inside arrays: redis-py would wait for ever for the bytes of a `$-1`.
         GET nobody; MGET nobody none; COMMAND INFO nonsense -> _; [_, _]; [_]
         # A refused HELLO changes nothing.
         HELLO 4; GET nobody -> -NOPROTO unsupported protocol version; _
         # RESET goes back to RESP2, without a name.
         RESET; GET nobody; CLIENT GETNAME -> +RESET; nil; nil"
    ));
}

#[test]
fn each_connection_has_its_own_id_and_keeps_it() {
    let (server, mut connection) = start_and_connect(&[]);

    let id = connection.query("CLIENT ID");

    assert_ne!(server.connect().query("CLIENT ID"), id);
    assert_eq!(connection.query("CLIENT ID"), id);
}

/// valkey-py and older redis-py convert these fields to numbers without checking that they exist.
#[test]
fn client_info_has_the_numbers_that_libraries_require() {
    const REQUIRED_FIELDS: &str =
        "id age idle db sub psub multi qbuf qbuf-free argv-mem obl oll omem tot-mem";
    let (server, _connection) = start_and_connect(&[]);

    let line = query(&server, "CLIENT INFO");

    for name in REQUIRED_FIELDS.split(' ') {
        let prefix = format!("{name}=");
        let value = line.split_whitespace().find_map(|field| field.strip_prefix(&prefix));
        assert!(value.is_some_and(|value| value.parse::<i64>().is_ok()), "{name} in {line}");
    }
}

#[test]
fn the_handshake_works_with_a_password() {
    let server = Server::with_password("two words", &[]);
    let mut connection = server.connect();

    for command in ["PING", "MULTI", "EXEC", "DISCARD", "UNWATCH"] {
        assert_eq!(connection.query(command), NOAUTH, "{command}");
    }
    connection.check(&format!(
        "HELLO 3 -> -NOAUTH HELLO must be called with the client already authenticated…
         # A HELLO with a wrong password changes neither the protocol nor the name.
         HELLO 3 AUTH default wrong SETNAME me; GET k -> -WRONGPASS …; {NOAUTH}
         AUTH somebody 'two words'                    -> {WRONGPASS}
         AUTH 'two words'                             -> +OK
         MGET k; CLIENT GETNAME; EXEC                 -> [nil]; nil; -ERR EXEC without MULTI
         RESET; GET k                                 -> +RESET; {NOAUTH}
         HELLO 3 AUTH default 'two words'; GET k      -> {HELLO}; _"
    ));
}

#[test]
fn a_client_that_wants_no_replies_gets_none() {
    let (_server, mut connection) = start_and_connect(&[]);

    // SKIP drops one reply.
    let skipping = "CLIENT REPLY SKIP; SET k 1; GET k";
    // OFF drops all replies until ON, even errors. A SKIP in between does not end it.
    let silent = "CLIENT REPLY OFF; SELECT 3; SET k 2; nonsense; CLIENT REPLY SKIP; GET k";
    let requests = encode_pipeline(&format!("{skipping}; {silent}; CLIENT REPLY ON; GET k"));
    connection.assert_reply(requests, "$1\r\n1\r\n+OK\r\n$1\r\n2\r\n");

    // A SKIP takes effect even if it is itself the skipped request.
    let requests = encode_pipeline("CLIENT REPLY SKIP; CLIENT REPLY SKIP; GET none; GET k");
    connection.assert_reply(requests, "$1\r\n2\r\n");

    // No stray reply is left on the connection.
    connection.check("CONFIG GET databases -> ['databases', '16']");
}

/// A deployment script may repeat a setting as it is written on the server's command line.
#[test]
fn config_set_accepts_the_current_size_in_any_unit() {
    let (_server, mut connection) =
        start_and_connect(&["--max-memory=48mb", "--idle-timeout=1024"]);

    connection.check(
        "CONFIG SET maxmemory 50331648                      -> +OK
         CONFIG SET maxmemory 48mb                          -> +OK
         CONFIG SET MAXMEMORY 49152KiB                      -> +OK
         CONFIG SET maxmemory 48MB proto-max-bulk-len 64mb  -> +OK
         CONFIG SET maxmemory 48m                           -> -ERR CONFIG SET failed…
         CONFIG SET maxmemory 48                            -> -ERR CONFIG SET failed…
         CONFIG SET maxmemory 48gb                          -> -ERR CONFIG SET failed…
         CONFIG SET maxmemory plenty                        -> -ERR CONFIG SET failed…
         CONFIG SET maxmemory 48mb proto-max-bulk-len 512mb -> -ERR CONFIG SET failed…",
    );

    // Other settings are not sizes.
    connection.check(
        "CONFIG SET timeout 1024   -> +OK
         CONFIG SET timeout 1k     -> -ERR CONFIG SET failed…
         CONFIG SET appendonly yes -> -ERR CONFIG SET failed…",
    );
}

#[test]
fn config_set_reads_short_units_and_words_as_redis_does() {
    let (_server, mut connection) = start_and_connect(&["--max-memory=2000000000"]);

    connection.check(
        "CONFIG SET maxmemory 2g maxmemory 2000M maxmemory 2000000k -> +OK
         CONFIG SET appendonly NO maxmemory-policy NoEviction       -> +OK
         CONFIG SET maxmemory 2gb                                   -> -ERR CONFIG SET failed…
         CONFIG SET maxmemory 99999999999999999g                    -> -ERR CONFIG SET failed…",
    );
}

#[test]
fn shutdown_save_is_refused_if_there_is_nowhere_to_save() {
    let (_server, mut connection) = start_and_connect(&[]);

    connection.check(
        "SHUTDOWN save -> -ERR this node has no --data-dir…
         SET k v       -> +OK",
    );
}

/// The library fred connects this way: it sends `HELLO 3` as a line, and then RESP arrays.
#[test]
fn an_inline_hello_switches_the_connection_to_resp() {
    const HELLO_LINES: [&str; 4] = [
        "HELLO 3\r\n",
        "hello 3\n",
        "\r\nHeLLo  3 \r\n",
        "HELLO 3 AUTH default any SETNAME me\r\n",
    ];

    let server = Server::start(&[]);

    for hello_line in HELLO_LINES {
        let mut connection = server.connect();
        connection.send([hello_line.as_bytes(), &encode_pipeline("GET nobody")].concat());
        assert_like(connection.read_reply(), HELLO);
        assert_eq!(connection.read_reply(), "_");
        connection.set("k", "a\r\nb");

        // From now on, the server accepts only arrays.
        let refusal = connection.send_and_read_to_end("HELLO 3\r\n");
        assert_eq!(refusal, "-ERR Protocol error: expected '*', got 'H'\r\n");
    }
}

#[test]
fn a_line_has_the_limit_of_resp_on_words() {
    let server = Server::with_password("secret", &[]);
    let refusal = server.connect().call_line(format!("DEL{}", " k".repeat(100)));
    assert_like(refusal, "…Authentication required…");

    let server = Server::start(&[]);
    for command in ["DEL", "HELLO"] {
        let refusal = server.connect().call_line(format!("{command}{}", " k".repeat(1 << 20)));
        assert_like(refusal, "…too many words in a line: at most 1048576…");
    }
}

#[test]
fn an_inline_hello_with_a_wrong_version_or_none_selects_resp2() {
    let server = Server::start(&[]);

    // The line may arrive in two pieces.
    let mut connection = server.connect();
    connection.send("HEL");
    connection.assert_reply("LO 4\r\n", "-NOPROTO unsupported protocol version\r\n");
    connection.check("GET nobody -> nil");

    server.connect().assert_reply("hello\n", "*14\r\n$6\r\nserver\r\n");
}

#[test]
fn only_a_hello_command_on_the_first_line_switches_to_resp() {
    let server = Server::start(&[]);

    server.connect().assert_reply("PING\nHELLO 3\n", "PONG\nERROR use RESP\n");

    let unknown =
        "ERROR unknown command 'HELLOS', with args beginning with: '3' (Did you mean HELLO?)\n";
    server.connect().assert_reply("HELLOS 3\n", unknown);

    let response = server.connect().send_and_read_to_end("HELLO a/ HTTP/1.1\r\n");
    assert_like(response, "HTTP/1.1 400 …");
}

#[test]
fn an_inline_hello_works_with_a_password() {
    let server = Server::with_password("secret", &[]);

    let mut connection = server.connect();
    connection.send("HELLO 3 AUTH default secret\r\n");
    assert_like(connection.read_reply(), HELLO);
    connection.check("GET k -> _");

    // Without the right password, the connection still switches to RESP, and AUTH can follow.
    for (hello_line, refusal) in [
        ("hello 3\r\n", "-NOAUTH HELLO must be called…"),
        ("HELLO 3 AUTH default x\r\n", "-WRONGPASS …"),
    ] {
        let mut connection = server.connect();
        connection.send(hello_line);
        assert_like(connection.read_reply(), refusal);
        connection.check(&format!("GET k; AUTH secret; GET k -> {NOAUTH}; +OK; nil"));
    }

    // Like every request before the password, the line may have at most 16 KiB.
    let too_long = format!("HELLO {}", "x".repeat(20_000));
    assert_like(server.connect().send_and_read_to_end(too_long), "…Authentication required.…");
}

#[test]
fn each_transaction_command_gets_the_expected_reply() {
    const NOT_ALLOWED: &str = "-ERR Command not allowed inside a transaction";

    let (server, mut connection) = start_and_connect(&[]);

    connection.check(&format!(
        "SET n 1 -> +OK
         MULTI; INCR n; SET n x NX; APPEND n 5; GET n; DEL n; EXEC -> \
             +OK; +QUEUED; +QUEUED; +QUEUED; +QUEUED; +QUEUED; [:2, nil, :2, '25', :1]
         EXEC; DISCARD; UNWATCH -> -ERR EXEC without MULTI; -ERR DISCARD without MULTI; +OK
         multi; MULTI           -> +OK; -ERR MULTI calls can not be nested
         WATCH k; SET never x   -> -ERR WATCH inside MULTI is not allowed; +QUEUED
         SHUTDOWN; WAIT 1 0     -> {NOT_ALLOWED}; +QUEUED
         EXEC                   -> {ABORTED}
         MULTI; NONSENSE        -> +OK; -ERR unknown command 'NONSENSE', with args beginning with:…
         SET never x; EXEC      -> +QUEUED; {ABORTED}
         MULTI; GET; EXEC       -> +OK; -ERR wrong number of arguments for 'get' command; {ABORTED}
         MULTI; HELLO 3; DISCARD              -> +OK; {NOT_ALLOWED}: HELLO …; +OK
         MULTI; SET never x; RESET; GET never -> +OK; +QUEUED; +RESET; nil
         MULTI; EXEC                          -> +OK; []
         # Even the client's own write to a watched key aborts its transaction.
         WATCH n; WATCH ''; SET n 3           -> +OK; +OK; +OK
         MULTI; SET never x; EXEC             -> +OK; +QUEUED; *-1
         MULTI; SET never x; QUIT             -> +OK; +QUEUED; +OK"
    ));

    assert_eq!(connection.read_to_end(), b"");
    server.connect().check("MGET n never -> ['3', nil]");
}

#[test]
fn transactions_are_refused_in_the_line_protocol() {
    let (_server, mut connection) = start_and_connect(&[]);

    connection.assert_reply("MULTI\nEXEC\nWATCH k\n", "ERROR use RESP\n".repeat(3));
}

/// The transaction stays open until the client sends `EXEC`, which it may never do.
#[test]
fn an_oversized_transaction_is_refused_and_its_memory_is_freed() {
    // A quarter of what is queued.
    const GROWTH_BYTES_MAX: u64 = 16 * MIB as u64;

    let (server, mut connection) = start_and_connect(&[]);
    let value = vec![b'x'; MIB];
    let request: [&[u8]; 3] = [b"SET", b"never", &value];
    connection.check("MULTI -> +OK");

    // The first request grows the connection's buffers, so measure after it.
    assert_eq!(connection.call(&request), "+QUEUED");
    let resident_before = resident_bytes(server.pid());

    // A transaction may have 64 MiB, so 63 values fit, and one of the next two is refused.
    for _ in 2..=63 {
        assert_eq!(connection.call(&request), "+QUEUED");
    }
    let last_replies = [connection.call(&request), connection.call(&request)];
    assert_like(last_replies.concat(), "…64 MiB, or a million keys (not stored)…");

    let growth = resident_bytes(server.pid()).saturating_sub(resident_before);
    assert!(growth < GROWTH_BYTES_MAX, "the refused transaction still uses {growth} bytes");
    connection.check(&format!("EXEC; DBSIZE -> {ABORTED}; :0"));
}
