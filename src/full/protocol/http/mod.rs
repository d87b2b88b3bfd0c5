//! The subset of HTTP/1.1 that browsers, `curl`, probes and Prometheus need (RFC 9110, RFC 9112).
//!
//! A request consists of a *head*, which is the request line and the headers up to a blank line,
//! and a body of `Content-Length` bytes.
//!
//! Suppose that a request has two `Content-Length` headers. A proxy believes the first, and the
//! server behind it believes the second. Part of the body then looks like a new request to the
//! server, and the proxy has never checked that one. This attack is called *request smuggling*. So
//! the parser refuses whatever two programs might frame differently: two lengths, a length together
//! with a transfer coding, folded headers, and a space before a header's colon.
//!
//! A connection that starts with HTTP never switches to another protocol, so a body cannot be
//! mistaken for commands. The parser's errors carry their status as a
//! [`Code::Http`](crate::base::error::Code::Http), and all of them close the connection.
//!
//! Transfer codings, including `chunked`, are left out and get status 501. The routes are in
//! [`crate::web`].

mod request;
mod response;

pub use request::{HttpRequest, Parser};
pub(crate) use response::AwaitedChange;
pub use response::{CONTINUE, HttpResponse, content_type};

/// Whether `bytes` start with a `HEAD` request. No response to it may have a body, so the server
/// must know this even of a request that does not parse.
pub(crate) fn is_head_request(bytes: &[u8]) -> bool {
    bytes.trim_ascii_start().starts_with(b"HEAD ")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Some clients send an empty line after the body of the previous request.
    #[test]
    fn a_head_request_may_follow_an_empty_line() {
        assert!(is_head_request(b"\r\nHEAD / HTTP/1.1"));
        assert!(!is_head_request(b"\r\nGET / HTTP/1.1"));
    }
}
