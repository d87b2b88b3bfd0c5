//! Moving data into and out of Redis: a single server, a server that is short of memory, and a
//! cluster. Every key arrives, or the export or the restore says which ones may be missing.
//!
//! A Redis Cluster needs a few seconds to form, so those tests run only in CI.

use kvstore::client::Response;
use kvstore::internals::protocol::encode_request;

use super::datasets::{Dataset, fill, read_dataset, restore};
use super::redis_cluster::start_redis_cluster;
use crate::common::{
    LoadBalancer, MIB, Output, RawConnection, Redis, Server, encode_pipeline, export, have_redis,
    kvstore, redis_cli, require, run_kvstore, start_and_connect,
};

/// The number of keys in [`make_numbered_backup`].
const KEY_COUNT: usize = 300;

#[test]
fn an_export_goes_through_redis_cli_into_redis_into_another_node_and_back() {
    require!(have_redis());
    let source = Server::start(&[]);
    let redis = Redis::start(&[]);
    let copy_of_source = Server::start(&[]);
    let copy_of_redis = Server::start(&[]);

    let dataset = make_varied_dataset();
    fill(&source, &dataset);
    source.connect().check("SET deleted 1; DEL deleted -> +OK; :1");

    for (from, to) in [
        (source.port, redis.port),
        (source.port, copy_of_source.port),
        (redis.port, copy_of_redis.port),
    ] {
        redis_cli(to, "--pipe", export_bytes(from)).expect(0, "…errors: 0,…", "");
        assert!(read_dataset(to) == dataset, "the data on port {to} differs from port {from}");
    }

    // An export can also be limited to one database.
    let one_database = export(&source, "--database 3");
    one_database.expect(0, "…in database 3.…", "…exported 1 key in …");
    assert_eq!(one_database.stdout.matches("\r\nSET\r\n").count(), 1);
    assert_eq!(export(&source, "-n 3").success(), one_database.stdout);
}

/// A backup can hold only strings, so it lacks the other types of Redis, such as lists.
#[test]
fn an_export_from_redis_keeps_expiries_and_reports_skipped_keys() {
    require!(have_redis());
    let redis = Redis::start(&[]);
    RawConnection::connect(redis.port).check(
        "SET session v PXAT 9999999999999; RPUSH list a -> +OK; :1
         SELECT 1; SET other v                          -> +OK; +OK",
    );

    let exported = export_from(redis.port);
    exported.expect(1, "…", "…exported 2 keys in…It is missing 1 key, 'list': …");

    // The backup itself records that it is incomplete, so the restore fails too.
    let (server, mut connection) = start_and_connect(&[]);
    let message = "keys written: 2 …the backup is incomplete: its export could not read all data…";
    restore(server.port, &exported.stdout).expect(1, "", message);
    connection.check("EXISTS session; FLUSHALL -> :1; +OK");

    // The expiry time is approximate: the export adds up the replies to `TIME` and `PTTL`, and
    // Redis reads its clock again between the two.
    redis_cli(server.port, "--pipe", &exported.stdout).expect(1, "…errors: 1,…", "…");
    connection.check("PEXPIRETIME session -> :9999999999…");
}

/// Replies count towards Redis's `maxmemory`. An export that asked for many values at once would
/// make it evict the very keys that are being exported.
#[test]
fn an_export_does_not_make_redis_evict_keys() {
    require!(have_redis());
    let redis = Redis::start(&["--maxmemory-policy", "allkeys-lru"]);
    let mut connection = RawConnection::connect(redis.port);
    set_large_values(&mut connection, 50);
    limit_free_memory(&mut connection, 1_000_000);

    export_from(redis.port).expect(0, "…", "…exported 50 keys…");

    assert_eq!(connection.info_number("evicted_keys"), 0);
}

#[test]
fn a_redis_that_may_evict_is_read_in_large_batches_while_it_has_room() {
    // This is far fewer than one for each key.
    const ROUND_TRIPS_MAX: usize = 50;

    require!(have_redis());
    let redis = Redis::start(&["--maxmemory", "1gb", "--maxmemory-policy", "volatile-lru"]);
    let mut connection = RawConnection::connect(redis.port);
    for number in 0..KEY_COUNT {
        connection.set(format!("page:{number}"), "x".repeat(10_000));
    }
    let balancer = LoadBalancer::start(&[redis.port]);

    export_from(balancer.port).expect(0, "…", "…exported 300 keys…");

    let round_trips = balancer.traffic.count_round_trips();
    assert!(round_trips < ROUND_TRIPS_MAX, "{round_trips} round trips");
}

/// A quarter of the free memory is much more than Redis allows its clients here.
#[test]
fn an_export_from_a_cache_stays_below_the_usual_limit_for_clients() {
    require!(have_redis());
    let redis = Redis::start(&["--maxmemory", "100mb", "--maxmemory-policy", "allkeys-lru"]);
    let mut connection = RawConnection::connect(redis.port);
    set_large_values(&mut connection, 100);
    connection.check("CONFIG SET maxmemory-clients 5% -> +OK");

    export_from(redis.port).expect(0, "…", "…exported 100 keys…");

    assert_eq!(connection.info_number("evicted_clients"), 0);
}

/// Redis closes the export's connection, in a cache several times for one page of keys. Each new
/// connection leads to the same process, so nothing is missing.
#[test]
fn an_export_is_complete_although_redis_closes_its_connections() {
    require!(have_redis());

    for (policy, connections_min) in [("allkeys-lru", 3), ("noeviction", 2)] {
        for limit in ["maxmemory-clients 600kb", "client-output-buffer-limit 'normal 600kb 0 0'"] {
            // The values exceed a quarter of the free memory, so a cache is read in several groups.
            let redis = Redis::start(&["--maxmemory", "16mb", "--maxmemory-policy", policy]);
            set_large_values(&mut RawConnection::connect(redis.port), 50);
            RawConnection::connect(redis.port).check(&format!("CONFIG SET {limit} -> +OK"));
            let mut connection = RawConnection::connect(redis.port);
            let count_before = connection.info_number("total_connections_received");

            export_from(redis.port).expect(0, "…kvstore-export-ends…", "…exported 50 keys…");

            // Redis 8 closes no connection for `maxmemory-clients` here.
            if limit.starts_with("maxmemory") && connection.info_number("evicted_clients") == 0 {
                continue;
            }
            let opened = connection.info_number("total_connections_received") - count_before;
            assert!(opened >= connections_min, "{opened} connections with {policy} and {limit}");
        }
    }
}

/// A Redis that is full and cannot evict may refuse the transaction in which an export usually
/// reads a value and its expiry time.
#[test]
fn a_full_redis_is_exported_with_its_expiry_times() {
    require!(have_redis());
    let redis = Redis::start(&[]);
    let mut connection = RawConnection::connect(redis.port);
    connection.check("SET session v PXAT 9999999999000 -> +OK");
    set_large_values(&mut connection, 10);
    limit_free_memory(&mut connection, -500_000);
    connection.check("SET more v -> -OOM…");

    export_from(redis.port).expect(0, "…PXAT\r\n$13\r\n999999999…", "…exported 11 keys…");
}

/// The usual ACL for a backup refuses `TIME`, without which a `PTTL` cannot be made absolute.
#[test]
fn an_export_without_the_servers_time_reports_the_keys_that_expire() {
    require!(have_redis());
    let redis = Redis::start(&[]);
    RawConnection::connect(redis.port).check(
        "SET session v EX 3600; SET name Ada                  -> +OK; +OK
         ACL SETUSER default -@all +@read +@connection +info -> +OK",
    );

    let exported = export_from(redis.port);

    exported.expect(1, "…Ada…", "…exported 1 key…It is missing 1 key, 'session': …TIME…");
    assert!(!exported.stdout.contains("session"), "{}", exported.stdout);
}

/// These are the permissions that the manual lists.
#[test]
fn an_export_and_a_restore_need_only_a_few_commands() {
    require!(have_redis());
    let redis = Redis::start(&["--maxmemory", "1gb", "--maxmemory-policy", "allkeys-lru"]);
    RawConnection::connect(redis.port).check(
        "SELECT 1; SET session v EX 3600                           -> +OK; +OK
         ACL SETUSER default -@all +acl +info +time +select        -> +OK
         ACL SETUSER default +dbsize +scan +strlen +get +pttl      -> +OK
         ACL SETUSER default +exists +set                          -> +OK",
    );

    let backup = export_from(redis.port).success();

    restore(redis.port, backup).expect(0, "", "keys written: 1 (replaced: 1)…");
}

#[test]
fn a_key_that_redis_refuses_does_not_count_as_replaced() {
    require!(have_redis());
    let redis = Redis::start(&[]);
    let mut connection = RawConnection::connect(redis.port);
    connection.check("MSET a 1 b 1 -> +OK");

    // An expiry time of zero is invalid.
    let requests = encode_pipeline("SET a 2; SET b 2 EX 0; SET c 2");
    restore(redis.port, &requests).expect(1, "", "keys written: 2 (replaced: unknown)…");

    connection.check("CONFIG SET maxmemory 1 -> +OK");
    restore(redis.port, &requests).expect(1, "", "keys written: 0 (replaced: 0)…");
}

/// Redis closes the connection at either limit, and says why only at the first.
#[test]
fn a_value_beyond_a_limit_of_redis_fails_the_restore_until_the_limit_is_raised() {
    require!(have_redis());
    let request = encode_request(&[b"SET", b"large", &vec![b'v'; 2 * MIB]]);

    for limit in ["proto-max-bulk-len", "client-query-buffer-limit"] {
        let redis = Redis::start(&[&format!("--{limit}"), "1mb"]);
        let mut connection = RawConnection::connect(redis.port);

        restore(redis.port, &request).expect(1, "", "keys written: 0 …Error: …");
        connection.check("EXISTS large -> :0");

        connection.check(&format!("CONFIG SET {limit} 8mb -> +OK"));
        restore(redis.port, &request).expect(0, "", "keys written: 1 …");
        connection.check(&format!("STRLEN large -> :{}", 2 * MIB));
    }
}

/// An export reads one master after the other, so it could miss a key that moves between them.
#[test]
#[ignore = "starts a Redis Cluster"]
fn a_slot_migration_redirects_a_restore_and_fails_an_export() {
    require!(have_redis());
    let [seed, target, source] = start_redis_cluster();

    // The keys with the hash tag `{foo}` are in slot 12182.
    source.request("SET {foo}old 1");
    target.request(&format!("CLUSTER SETSLOT 12182 IMPORTING {}", source.query("CLUSTER MYID")));
    source.request(&format!("CLUSTER SETSLOT 12182 MIGRATING {}", target.query("CLUSTER MYID")));

    // A new key goes to the target. A key that the source still has must be replaced there.
    let requests = encode_pipeline("SET {foo}new 2; SET {foo}old 3");
    restore(seed.port(), requests).expect(0, "", "keys written: 2 (replaced: 1)…");
    assert_eq!(target.request("KEYS *"), Response::Array(vec![Response::Bulk("{foo}new".into())]));
    assert_eq!(source.query("GET {foo}old"), "3");

    export_from(seed.port()).expect(1, "…", "…the export is incomplete…slots are migrating…");
}

#[test]
#[ignore = "starts a Redis Cluster"]
fn a_master_that_is_down_fails_an_export_and_a_restore() {
    require!(have_redis());
    let [seed, other, lost] = start_redis_cluster();
    let backup = make_numbered_backup();
    restore(seed.port(), &backup).success();

    let lost_keys = lost.count_keys();
    let lost_address = format!("127.0.0.1:{}", lost.port());
    drop(lost);

    let exported = export_from(seed.port());
    exported.expect(1, "…", &format!("…It is missing the keys of the master {lost_address}…"));
    assert!(!exported.stdout.contains("kvstore-export-ends"));

    let written = KEY_COUNT - lost_keys;
    let summary = format!("keys written: {written} …{lost_keys} keys, …{lost_address} is unavail…");
    restore(other.port(), &backup).expect(1, "", &summary);
}

/// Runs `kvstore export` for the server on `port`.
fn export_from(port: u16) -> Output {
    run_kvstore(format!("export 127.0.0.1:{port}"))
}

/// Like [`export_from`], but returns the exact bytes of the backup, which need not be UTF-8.
fn export_bytes(port: u16) -> Vec<u8> {
    let output = kvstore(format!("export 127.0.0.1 {port}")).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    output.stdout
}

/// Returns keys and values of many sizes, with any bytes, in two databases. The length of every
/// value is even, so none gets an expiry time, which an export from Redis would not keep exactly.
fn make_varied_dataset() -> Dataset {
    let mut dataset = Dataset::new();
    for number in 0..200 {
        dataset.insert((0, format!("key {number}").into()), vec![b'v'; 20 * number]);
    }
    dataset.insert((0, (0..=255).collect()), b"\r\n*3\r\n$3\r\nSET\r\n\0\xff\n".to_vec());
    dataset.insert((0, vec![b'k'; 65_536]), vec![b'x'; 3_000_000]);
    dataset.insert((3, b"key 1".to_vec()), b"in database 3.".to_vec());
    dataset
}

/// Returns a backup of the keys `key0`, `key1` and so on, whose values are their numbers.
fn make_numbered_backup() -> String {
    let (server, mut connection) = start_and_connect(&[]);
    for number in 0..KEY_COUNT {
        connection.set(format!("key{number}"), number.to_string());
    }
    export(&server, "").success()
}

/// Stores `count` values of 100 kB.
fn set_large_values(connection: &mut RawConnection, count: usize) {
    for number in 0..count {
        connection.set(format!("page:{number}"), "x".repeat(100_000));
    }
}

/// Limits Redis to the memory that it uses now, plus `free_bytes`, which may be negative.
fn limit_free_memory(connection: &mut RawConnection, free_bytes: i64) {
    let limit = connection.info_number("used_memory") as i64 + free_bytes;
    connection.check(&format!("CONFIG SET maxmemory {limit} -> +OK"));
}
