//! How long the client waits for the reply to a request.
//!
//! Five seconds of silence after a `GET` suggest that the server is down. After `WAIT 2 10000` they
//! are expected. A timeout is the client's only *failure detector*, and a false alarm makes the
//! outcome of a write unknown, so requests that are slow by design get extra time.

use std::time::Duration;

use crate::command::parse_unsigned;

/// The extra time for commands that visit every key, and for `SHUTDOWN`.
const LONG_COMMAND_TIMEOUT: Duration = Duration::from_secs(60);

/// The most bytes that Linux buffers for sending on one socket, with its default settings.
const IN_FLIGHT_BYTES_MAX: usize = 4 * 1024 * 1024;

/// The throughput of the slowest network that the client allows for.
const SLOW_BYTES_PER_SECOND: usize = 128 * 1024;

/// Returns how long the server may be silent after this request, or `None` if there is no limit.
pub(super) fn reply_timeout(args: &[&[u8]], silence_timeout: Duration) -> Option<Duration> {
    let name = args.first().map(|name| name.to_ascii_uppercase()).unwrap_or_default();
    let extra_time = match name.as_slice() {
        b"WAIT" => wait_timeout(args)?,
        b"SHUTDOWN" | b"FLUSHALL" | b"FLUSHDB" | b"KEYS" => LONG_COMMAND_TIMEOUT,
        _ => {
            let request_bytes = args.iter().map(|arg| arg.len()).sum();
            transfer_allowance(request_bytes)
        }
    };
    Some(silence_timeout + extra_time)
}

/// Returns the timeout argument of `WAIT peers timeout_ms`, or `None` for 0, which means "wait
/// forever". The argument is parsed as the server parses it.
fn wait_timeout(args: &[&[u8]]) -> Option<Duration> {
    match args.get(2).and_then(|arg| parse_unsigned(arg)) {
        Some(0) => None,
        Some(timeout_ms) => Some(Duration::from_millis(timeout_ms)),
        // The server refuses a missing or malformed argument at once.
        None => Some(Duration::ZERO),
    }
}

/// Returns how long a request of this size may still need to reach the server once it is written.
///
/// A write to a socket returns as soon as the kernel has buffered the bytes. On a slow network, the
/// server receives the end of a large request much later, and cannot reply before that.
pub(super) fn transfer_allowance(request_bytes: usize) -> Duration {
    let buffered_bytes = request_bytes.min(IN_FLIGHT_BYTES_MAX);
    Duration::from_secs((buffered_bytes / SLOW_BYTES_PER_SECOND) as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SILENCE: Duration = Duration::from_secs(5);

    fn timeout_of(line: &str) -> Option<Duration> {
        let args: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        reply_timeout(&args, SILENCE)
    }

    #[test]
    fn only_a_wait_for_zero_milliseconds_has_no_timeout() {
        assert_eq!(timeout_of("WAIT 1 0"), None);
        assert_eq!(timeout_of("WAIT 1 00"), None);
        assert_eq!(timeout_of("WAIT 1 010"), Some(SILENCE + Duration::from_millis(10)));

        for malformed in ["WAIT 1", "WAIT 1 soon", "WAIT 1 +10", "WAIT 1 -0", "WAIT 1 -9000"] {
            assert_eq!(timeout_of(malformed), Some(SILENCE), "{malformed}");
        }
    }
}
