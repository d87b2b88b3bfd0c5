//! The client library as a Rust program uses it.
//!
//! - The typed methods send the right command, and convert its reply.
//! - The settings of the builder, or of a URL, apply to every connection.
//! - The type of an error tells a program what has happened.

use std::assert_matches;
use std::collections::BTreeSet;
use std::fmt::Debug;
use std::time::Duration;

use kvstore::client::{Client, Response, Ttl};
use kvstore::error::{Code, Error, Result};

use super::mocks::{start_mock_for_scans, start_mock_that_always_replies};
use crate::common::{Server, assert_has, assert_like, wait_until};

const HOUR: Duration = Duration::from_secs(3600);

#[test]
fn put_get_and_delete_accept_any_bytes() -> Result<()> {
    const KEY_BYTES_MAX: usize = 65_536;
    let server = Server::start(&[]);
    let mut client = Client::connect(&server.address())?;
    let all_bytes: Vec<u8> = (0..=255).collect();

    client.put("key", &all_bytes)?;
    client.put(&all_bytes, "")?;
    assert_eq!(client.get("key")?, Some(all_bytes.clone()));
    assert_eq!(client.get(&all_bytes)?, Some(vec![]));

    client.delete("key")?;
    assert_eq!(client.get("key")?, None);

    // Only the length of a key is limited.
    let result = client.put([b'k'; KEY_BYTES_MAX + 1], "v");
    assert_matches!(result, Err(Error::Refused(_)));
    assert_eq!(client.request(&[b"DBSIZE"])?, Response::Integer(1));
    Ok(())
}

#[test]
fn keys_expire() -> Result<()> {
    let server = Server::start(&[]);
    let mut client = Client::connect(&server.address())?;

    assert_eq!(client.ttl("key")?, Ttl::Missing);
    let has_existed = client.expire("key", HOUR)?;
    assert!(!has_existed);

    client.put_with_ttl("key", "value", HOUR)?;
    let Ttl::Remaining(remaining) = client.ttl("key")? else { panic!("the key has no expiry") };
    assert!(HOUR / 2 < remaining && remaining <= HOUR, "{remaining:?}");

    let had_expiry = client.persist("key")?;
    assert!(had_expiry);
    assert_eq!(client.ttl("key")?, Ttl::Persistent);

    let has_existed = client.expire("key", Duration::from_millis(1))?;
    assert!(has_existed);
    wait_until("the key has expired", || !client.exists("key").unwrap());
    Ok(())
}

#[test]
fn a_tiny_ttl_is_accepted_and_a_huge_one_is_refused() -> Result<()> {
    let server = Server::start(&[]);
    let mut client = Client::connect(&server.address())?;

    // Rounded down to 0 ms, this would be refused.
    client.put_with_ttl("key", "value", Duration::from_micros(1))?;

    let result = client.put_with_ttl("key", "value", Duration::MAX);
    assert_refused(result, Code::General);
    Ok(())
}

#[test]
fn a_counter_goes_up_and_down_but_does_not_overflow() -> Result<()> {
    let server = Server::start(&[]);
    let mut client = Client::connect(&server.address())?;

    let count = client.increment("visits")?;
    assert_eq!(count, 1);

    let count = client.increment_by("visits", -5)?;
    assert_eq!(count, -4);

    let result = client.increment_by("visits", i64::MIN);
    assert_refused(result, Code::General);
    Ok(())
}

#[test]
fn only_the_holder_of_a_lease_releases_it() -> Result<()> {
    let server = Server::start(&[]);
    let mut client = Client::connect(&server.address())?;

    let alice_has_acquired = client.put_if_absent_with_ttl("lock", "alice", HOUR)?;
    assert!(alice_has_acquired);
    assert!(matches!(client.ttl("lock")?, Ttl::Remaining(_)));

    let bob_has_acquired = client.put_if_absent("lock", "bob")?;
    let bob_has_released = client.delete_if_equal("lock", "bob")?;
    assert!(!bob_has_acquired);
    assert!(!bob_has_released);

    let alice_has_released = client.delete_if_equal("lock", "alice")?;
    let bob_has_acquired = client.put_if_absent("lock", "bob")?;
    assert!(alice_has_released);
    assert!(bob_has_acquired);
    Ok(())
}

/// A queued command has no result until `EXEC`, so the method would have nothing true to return.
#[test]
fn a_typed_method_is_not_queued_in_a_transaction() -> Result<()> {
    let server = Server::start(&[]);
    let mut client = Client::connect(&server.address())?;

    client.command(["MULTI"])?;
    let typed_results = [
        client.put_if_absent("lock", "alice").map(drop),
        client.put("name", "Dylan"),
        client.get("name").map(drop),
        client.delete("name"),
    ];
    client.command(["INCR", "visits"])?;
    let replies = client.command(["EXEC"])?;

    for result in typed_results {
        assert_matches!(result, Err(Error::Usage(_)));
    }
    assert_eq!(replies, Response::Array(vec![Response::Integer(1)]));
    Ok(())
}

#[test]
fn a_scan_returns_each_matching_key_once() -> Result<()> {
    // Enough keys for several pages.
    const USER_COUNT: usize = 2_000;
    let server = Server::start(&[]);
    let mut client = Client::connect(&server.address())?;

    let mut request = vec!["MSET".to_string()];
    let mut expected = BTreeSet::new();
    for number in 0..USER_COUNT {
        request.extend([format!("user:{number}"), "a".into()]);
        request.extend([format!("post:{number}"), "b".into()]);
        expected.insert(format!("user:{number}").into_bytes());
    }
    client.command(&request)?;

    let keys = client.scan("user:*").collect::<Result<Vec<_>>>()?;

    assert_eq!(keys.len(), expected.len());
    assert_eq!(BTreeSet::from_iter(keys), expected);
    Ok(())
}

/// A page is empty if none of the keys that the server has examined for it match the pattern. A
/// scan that ended there would miss a few matching keys among many others, and report no error.
#[test]
fn a_scan_continues_after_empty_pages() -> Result<()> {
    const PAGES: &[&[&str]] = &[&[], &["user:1"], &[], &[], &["user:2", "user:3"], &[]];
    let mut client = Client::connect(&start_mock_for_scans(PAGES))?;

    let keys = client.scan("user:*").collect::<Result<Vec<_>>>()?;

    assert_eq!(keys, [b"user:1", b"user:2", b"user:3"]);
    Ok(())
}

/// Otherwise a loop that only logs its errors would run forever.
#[test]
fn a_scan_ends_after_its_first_error() -> Result<()> {
    let mut server = Server::start(&[]);
    let mut client = Client::connect(&server.address())?;
    server.kill();

    let results: Vec<_> = client.scan("*").take(2).collect();

    assert!(matches!(results[..], [Err(Error::Unreachable(_))]), "{results:?}");
    Ok(())
}

#[test]
fn a_raw_request_returns_an_error_reply_as_a_response() -> Result<()> {
    let server = Server::start(&[]);
    let mut client = Client::connect(&server.address())?;

    let reply = client.request(&[b"JUMP"])?;

    assert_matches!(reply, Response::Error(..));
    Ok(())
}

/// A server ignores an empty request, so the client would wait for a reply in vain.
#[test]
fn an_empty_request_is_not_sent() -> Result<()> {
    let server = Server::start(&[]);
    let mut client = Client::connect(&server.address())?;

    let error = client.request(&[]).unwrap_err();

    assert_eq!(error.to_string(), "a request needs a command");
    Ok(())
}

/// The server sends no reply to `SHUTDOWN`, and only closes the connection.
#[test]
fn a_shutdown_is_reported_as_a_success() -> Result<()> {
    let mut server = Server::start(&[]);
    let mut client = Client::connect(&server.address())?;

    let reply = client.request(&[b"SHUTDOWN"])?;

    assert_eq!(reply, Response::Simple("OK".into()));
    assert_eq!(server.exit_code(), Some(0));
    Ok(())
}

#[test]
fn a_displayed_reply_has_its_control_characters_escaped() -> Result<()> {
    let server = Server::start(&[]);
    let mut client = Client::connect(&server.address())?;

    let reply = client.command(["ECHO", "a\x1bb"])?;

    assert_eq!(reply.to_string(), "a\\x1bb");
    Ok(())
}

#[test]
fn the_builder_sets_up_every_connection() -> Result<()> {
    let mut first = Server::with_password("secret", &[]);
    let second = Server::with_password("secret", &[]);
    let builder = Client::builder()
        .addresses([first.address(), second.address()])
        .password("secret")
        .database(3);
    assert!(!format!("{builder:?}").contains("secret"), "the debug output shows the password");
    let mut client = builder.connect()?;

    // After the failover, the client must authenticate and select the database again.
    first.kill();
    client.put("key", "value")?;

    let observer = Client::builder().address(second.address()).password("secret");
    assert_eq!(observer.connect()?.get("key")?, None);
    assert_eq!(observer.database(3).connect()?.get("key")?, Some(b"value".to_vec()));
    Ok(())
}

#[test]
fn a_url_has_the_address_the_password_and_the_database() -> Result<()> {
    let server = Server::with_password("p@ss word", &[]);
    let address = server.address();

    let mut writer = Client::connect(&format!("redis://:p%40ss%20word@{address}/2"))?;
    writer.put("key", "value")?;

    let mut reader = Client::connect(&format!("redis://default:p%40ss%20word@{address}"))?;
    assert!(!reader.exists("key")?);
    reader.command(["SELECT", "2"])?;
    assert!(reader.exists("key")?);
    Ok(())
}

/// A client has one password and one database for all its servers, so it would have to ignore the
/// settings of one URL.
#[test]
fn urls_that_differ_in_more_than_their_address_are_rejected() -> Result<()> {
    let host = start_mock_that_always_replies("+OK");

    for (urls, setting) in [
        (["redis://HOST/1", "redis://HOST/2"], "database"),
        (["redis://HOST", "redis://HOST/2"], "database"),
        (["redis://:one@HOST", "redis://:two@HOST"], "user or password"),
    ] {
        let error = connect_to_urls(urls, &host).unwrap_err();
        assert_like(error.to_string(), format!("…the URLs differ in their {setting}…"));
    }

    // Database 0 is the default, and a plain address has no settings that could conflict.
    connect_to_urls(["redis://HOST/0", "redis://HOST"], &host)?;
    connect_to_urls(["redis://:one@HOST/2", "HOST"], &host)?;
    Ok(())
}

#[test]
fn invalid_settings_are_usage_errors() {
    let server = Server::with_password("secret", &[]);
    let valid = Client::builder().address(server.address()).password("secret");

    for (builder, cause) in [
        (Client::builder(), "at least one server"),
        (valid.clone().timeout(Duration::ZERO), "timeout"),
        (valid.clone().url("rediss://localhost"), "TLS"),
        (valid.clone().database(1_000_000), "rejected SELECT 1000000"),
        (valid.clone().password("wrong"), "rejected the password"),
    ] {
        let error = builder.connect().unwrap_err();
        let Error::Usage(message) = error else { panic!("not a usage error: {error:?}") };
        assert_has(message, cause);
    }
}

#[test]
fn an_address_without_a_port_gets_advice() {
    let error = Client::connect("localhost").unwrap_err();

    assert_has(error.to_string(), "expected host:port");
}

#[test]
fn a_refusal_has_a_code() -> Result<()> {
    let server = Server::start(&["--max-memory", "1mb"]);
    let mut client = Client::connect(&server.address())?;

    assert_refused(client.command(["NO_SUCH_COMMAND"]), Code::General);

    let unknown_sha1 = "0".repeat(40);
    assert_refused(client.command(["EVALSHA", &unknown_sha1, "0"]), Code::NoScript);

    server.fill_memory();
    assert_refused(client.put("key", "value"), Code::OutOfMemory);
    Ok(())
}

/// The library reads neither `--password-file` nor `KVSTORE_PASSWORD`.
#[test]
fn a_missing_password_is_refused_with_the_method_that_sets_it() -> Result<()> {
    let server = Server::with_password("secret", &[]);

    let error = Client::connect(&server.address())?.get("key").unwrap_err();

    assert_eq!(error.refusal().code, Code::NoPassword);
    assert!(error.to_string().contains("ClientBuilder::password"), "{error}");
    Ok(())
}

/// Connects to two URLs, in which `HOST` stands for `host`.
fn connect_to_urls(urls: [&str; 2], host: &str) -> Result<Client> {
    Client::builder().addresses(urls.map(|url| url.replace("HOST", host))).connect()
}

/// Asserts that the server has refused a request with this code.
#[track_caller]
fn assert_refused<T: Debug>(result: Result<T>, code: Code) {
    match result {
        Err(Error::Refused(refusal)) => assert_eq!(refusal.code, code),
        other => panic!("expected a refusal, got {other:?}"),
    }
}
