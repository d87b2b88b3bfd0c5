//! Macros that declare or skip tests.

/// Returns from the test unless the condition is true. The condition itself must report the skip,
/// as [`have`](super::have) does.
macro_rules! require {
    ($condition:expr) => {
        if !$condition {
            return;
        }
    };
}
pub(crate) use require;

/// Declares tests that need third-party programs. The tests are `#[ignore]`d, and skip themselves
/// if their program is not installed.
///
/// ```text
/// external_tests! {
///     test_name if have("ruby", "ruby") => run_ruby_client();
/// }
/// ```
macro_rules! external_tests {
    ($($name:ident if $is_installed:expr => $body:expr;)*) => {$(
        #[test]
        #[ignore = "drives a program that a base system lacks"]
        fn $name() {
            $crate::common::require!($is_installed);
            $body;
        }
    )*};
}
pub(crate) use external_tests;

/// Declares tests that consist of one or more calls, usually of the same check at different sizes.
///
/// ```text
/// test_cases! {
///     small_cluster_converges => check_convergence(3);
///     #[ignore = "takes a minute"]
///     large_clusters_converge => check_convergence(5), check_convergence(7);
/// }
/// ```
macro_rules! test_cases {
    ($($(#[$attribute:meta])* $name:ident => $($check:expr),+;)*) => {$(
        #[test]
        $(#[$attribute])*
        fn $name() {
            $($check;)+
        }
    )*};
}
pub(crate) use test_cases;
