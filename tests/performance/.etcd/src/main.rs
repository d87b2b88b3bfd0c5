//! What `../compare_with_etcd.sh` needs besides `redis-benchmark`: a load for etcd, and writes
//! after the death of a leader. All nodes are on this machine, and known by their ports.
//!
//! ```text
//! etcd-load set|get CLIENTS SECONDS REQUESTS VALUE_BYTES PORT…
//!                                             prints requests a second, and p50 in milliseconds
//! etcd-load fail-over etcd|kvstore PID PORT…  prints the milliseconds from `kill -9` to a write
//! etcd-load link ADDRESS PORT MILLISECONDS    links ADDRESS to PORT, with this round-trip time
//! ```
//!
//! A load ends after SECONDS or after REQUESTS, whichever comes first.
//!
//! The clients of a node share one connection, which is etcd's best: with a connection for each of
//! 50 clients it does less than half as much.

#[path = "../../../common/delayed_link.rs"]
mod delayed_link;
#[allow(dead_code)]
#[path = "../../../common/relay.rs"]
mod relay;
#[allow(dead_code)]
#[path = "../../../common/traffic.rs"]
mod traffic;

use std::error::Error;
use std::net::TcpListener;
use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use delayed_link::DelayedLink;
use etcd_client::{Client, KvClient};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinSet;

type Result<T> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

/// As with `redis-benchmark -r 100000`.
const KEYS: u64 = 100_000;

/// From one key to the next. It shares no factor with their number, so each has its turn, in an
/// order that looks random.
const KEY_STEP: u64 = 61_803;

/// Pause between two attempts to write while there is no leader.
const ATTEMPT_PAUSE: Duration = Duration::from_millis(5);

/// What the clients send, and when they stop.
#[derive(Clone, Copy)]
struct Workload {
    is_set: bool,
    value_bytes: usize,
    end: Instant,
    /// For all clients together.
    requests_max: u64,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let words: Vec<String> = std::env::args().skip(1).collect();
    match words.iter().map(String::as_str).collect::<Vec<_>>().as_slice() {
        ["fail-over", system, pid, ports @ ..] => fail_over(*system == "etcd", pid, ports).await,
        ["link", address, port, round_trip_ms] => {
            let round_trip_time = Duration::from_millis(round_trip_ms.parse()?);
            serve_link(address, &DelayedLink::new(port.parse()?, round_trip_time))
        }
        [command @ ("set" | "get"), clients, seconds, requests, value_bytes, ports @ ..] => {
            let workload = Workload {
                is_set: *command == "set",
                value_bytes: value_bytes.parse()?,
                end: Instant::now() + Duration::from_secs(seconds.parse()?),
                requests_max: requests.parse()?,
            };
            load(workload, clients.parse()?, ports).await
        }
        _ => Err("the head of tests/performance/.etcd/src/main.rs says how to use this".into()),
    }
}

fn serve_link(address: &str, link: &DelayedLink) -> Result<()> {
    let listener = TcpListener::bind(address)?;

    std::thread::scope(|scope| {
        for client in listener.incoming().flatten() {
            scope.spawn(|| link.serve(client));
        }
    });
    Ok(())
}

async fn connect(port: &str) -> Result<KvClient> {
    Ok(Client::connect([format!("http://127.0.0.1:{port}")], None).await?.kv_client())
}

async fn load(workload: Workload, clients: usize, ports: &[&str]) -> Result<()> {
    let mut nodes = Vec::new();
    for port in ports {
        nodes.push(connect(port).await?);
    }
    let start = Instant::now();
    let (mut running, mut latencies) = (JoinSet::new(), Vec::new());
    for client in 0..clients {
        running.spawn(ask(nodes[client % nodes.len()].clone(), workload));
    }
    while let Some(done) = running.join_next().await {
        latencies.extend(done??);
    }
    let rate = latencies.len() as f64 / start.elapsed().as_secs_f64();
    latencies.sort_unstable();
    println!("{rate:.0} {:.3}", latencies[latencies.len() / 2].as_secs_f64() * 1_000.0);
    Ok(())
}

/// One client: the latencies of its requests until the end.
async fn ask(mut node: KvClient, workload: Workload) -> Result<Vec<Duration>> {
    /// Requests of all clients.
    static COUNT: AtomicU64 = AtomicU64::new(0);
    let mut latencies = Vec::new();
    while Instant::now() < workload.end {
        let number = COUNT.fetch_add(1, Ordering::Relaxed);
        if number >= workload.requests_max {
            break;
        }

        let key = format!("key:{:012}", number * KEY_STEP % KEYS);
        let start = Instant::now();
        if workload.is_set {
            node.put(key, vec![b'x'; workload.value_bytes], None).await?;
        } else {
            node.get(key, None).await?;
        }
        latencies.push(start.elapsed());
    }
    Ok(latencies)
}

/// Kills the leader and writes again and again, at each survivor in turn, as it would be with many
/// clients: an attempt that hangs does not delay the next.
async fn fail_over(is_etcd: bool, pid: &str, survivors: &[&str]) -> Result<()> {
    Command::new("kill").args(["-9", pid]).status()?;
    let (start, mut attempts) = (Instant::now(), JoinSet::new());
    for port in survivors.iter().cycle() {
        attempts.spawn(write(is_etcd, port.to_string()));
        tokio::time::sleep(ATTEMPT_PAUSE).await;
        while let Some(attempt) = attempts.try_join_next() {
            if attempt?.is_ok() {
                println!("{}", start.elapsed().as_millis());
                return Ok(());
            }
        }
    }
    Err("no survivor is named".into())
}

async fn write(is_etcd: bool, port: String) -> Result<()> {
    if is_etcd {
        connect(&port).await?.put("probe", "x", None).await?;
        return Ok(());
    }
    let (mut stream, mut reply) = (TcpStream::connect(format!("127.0.0.1:{port}")).await?, [0; 5]);
    stream.write_all(b"*3\r\n$3\r\nSET\r\n$5\r\nprobe\r\n$1\r\nx\r\n").await?;
    stream.read_exact(&mut reply).await?;
    if reply == *b"+OK\r\n" { Ok(()) } else { Err("refused".into()) }
}
