//! A setting that a server accepts, but that would fail only later, gets one warning at the start.
//! A harmless setting gets none, or operators would learn to ignore the warnings.

use tempfile::TempDir;

use crate::common::{Node, Server, write_with_mode};

/// Counts the lines that contain `text` in what the server has logged during its start.
fn count_in_startup_log(server: &Server, text: &str) -> usize {
    server.wait_for_log("listening on");
    server.log().lines().filter(|line| line.contains(text)).count()
}

#[test]
fn only_a_time_that_is_too_short_for_a_healthy_cluster_gets_a_warning() {
    let cases = [
        (Node::memory(), "--max-clock-skew", "0", 1),
        (Node::disk(), "--max-clock-skew", "0", 1),
        (Node::memory(), "--max-clock-skew", "1", 0),
        // Raft orders writes without a clock.
        (Node::raft(), "--max-clock-skew", "0", 0),
        (Node::raft(), "--election-timeout", "199", 1),
        (Node::raft(), "--election-timeout", "200", 0),
    ];

    for (node, option, value, expected) in cases {
        let server = node.with(&[option, value]).start();

        assert_eq!(count_in_startup_log(&server, option), expected, "{option} {value}");
    }
}

#[test]
fn only_a_password_file_with_two_different_passwords_gets_a_warning() {
    let cases = [
        ("#x7Qp\nalso:secret\n", 1),
        ("\u{feff}secret\r\nalso: secret2\r\n", 1),
        ("secret\n\n", 0),
        ("secret \r\n", 0),
        ("\u{feff}secret \r\nalso: secret", 0),
    ];

    for (contents, expected) in cases {
        let directory = TempDir::new().unwrap();
        let file = directory.path().join("passwords");
        write_with_mode(&file, contents, 0o600);

        let server = Server::start(&["--password-file", file.to_str().unwrap()]);

        let count = count_in_startup_log(&server, "'Changing the password'");
        assert_eq!(count, expected, "{contents:?}");
        let log = server.log();
        assert!(!log.contains("secret") && !log.contains("x7Qp"), "{log}");
    }
}
