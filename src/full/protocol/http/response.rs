//! Builds and encodes HTTP responses.
//!
//! An attacker stores a value that contains a script, and sends an operator the link to it. If the
//! browser ran that script, it could use the operator's access to the store. So every response has
//! headers that keep a browser from guessing its type, caching it or embedding it in another site.

use std::io::Write;
use std::time::SystemTime;

use crate::base::dates::http_time;
use crate::base::error::{Code, Refusal};
use crate::base::locks::Latch;

/// The interim response to `Expect: 100-continue`, which tells the client to send its body.
pub const CONTINUE: &[u8] = b"HTTP/1.1 100 Continue\r\n\r\n";

/// The headers that every response has.
const SECURITY_HEADERS: &str = "Cache-Control: no-store\r\n\
                                X-Content-Type-Options: nosniff\r\n\
                                X-Frame-Options: DENY\r\n\
                                Referrer-Policy: no-referrer\r\n\
                                Cross-Origin-Resource-Policy: same-origin\r\n";

/// The content security policy for every body except the web page. Such a body may not run scripts,
/// load other resources, or be shown in a frame.
const SANDBOX_CSP: &str =
    "Content-Security-Policy: sandbox; default-src 'none'; frame-ancestors 'none'\r\n";

/// The header of a 401 response, which makes a browser ask for the password.
const BASIC_AUTH_CHALLENGE: &str =
    "WWW-Authenticate: Basic realm=\"kvstore, user default\", charset=\"UTF-8\"\r\n";

/// The values of the `Content-Type` header.
pub mod content_type {
    /// A stored value. A browser neither displays nor runs this type.
    pub const BYTES: &str = "application/octet-stream";
    /// Plain text, such as an error message.
    pub const TEXT: &str = "text/plain; charset=utf-8";
    /// The web page.
    pub const HTML: &str = "text/html; charset=utf-8";
    /// A JSON document.
    pub const JSON: &str = "application/json";
    /// Metrics in the text format of Prometheus.
    pub const PROMETHEUS: &str = "text/plain; version=0.0.4; charset=utf-8";
}

/// The response to an HTTP request.
#[derive(Debug, Default)]
pub struct HttpResponse {
    /// The status code, as three digits.
    pub status: String,
    /// Additional header lines, each of which ends in CRLF.
    pub headers: String,
    /// The content type and the bytes of the body, if there is one.
    pub body: Option<(&'static str, Vec<u8>)>,
    /// In a response to `HEAD`, the length of a body that was too costly to put into `body`.
    pub(crate) omitted_body_len: Option<usize>,
    /// Set if a long poll has nothing new to report. The connection then does not send this
    /// response, but waits for the change and executes the request again.
    pub(crate) next_change: Option<AwaitedChange>,
}

/// What a long poll waits for: a write to its key, or the expiry of the value that it has read.
#[derive(Debug)]
pub(crate) struct AwaitedChange {
    /// Opens when the key changes.
    pub(crate) latch: Latch,
    /// When the value expires, if it does.
    pub(crate) expiry_ms: Option<u64>,
}

impl HttpResponse {
    /// Creates a response without a body.
    pub fn empty(status: &str, headers: impl Into<String>) -> Self {
        HttpResponse { status: status.into(), headers: headers.into(), ..Default::default() }
    }

    /// Creates a response with a body.
    pub fn with_body(status: &str, content_type: &'static str, body: impl Into<Vec<u8>>) -> Self {
        let body = Some((content_type, body.into()));
        HttpResponse { status: status.into(), body, ..Default::default() }
    }

    /// Appends the encoded response to `out`. With `head_only`, as for a `HEAD` request, the
    /// headers still describe the body, but the body is left out.
    pub fn write(&self, out: &mut Vec<u8>, head_only: bool, keep_alive: bool) {
        // Writing to a `Vec` cannot fail.
        let _ = write!(out, "HTTP/1.1 {} {}\r\n", self.status, reason_phrase(&self.status));
        let _ = write!(out, "Date: {}\r\n", http_time(SystemTime::now()));

        if let Some((body_type, body)) = &self.body {
            let body_len = self.omitted_body_len.unwrap_or(body.len());
            let _ = write!(out, "Content-Type: {body_type}\r\n");
            let _ = write!(out, "Content-Length: {body_len}\r\n");

            // The web page has to run its script, so it brings its own policy in `self.headers`.
            if *body_type != content_type::HTML {
                out.extend_from_slice(SANDBOX_CSP.as_bytes());
            }
        } else if !matches!(self.status.as_str(), "204" | "304") {
            // With any other status, the client expects a body. Without a length, it would wait for
            // that body until the connection is closed (RFC 9112, section 6.3).
            out.extend_from_slice(b"Content-Length: 0\r\n");
        }

        let connection = if keep_alive { "keep-alive" } else { "close" };
        out.extend_from_slice(self.headers.as_bytes());
        let _ = write!(out, "Connection: {connection}\r\n");
        out.extend_from_slice(SECURITY_HEADERS.as_bytes());
        out.extend_from_slice(b"\r\n");

        if !head_only && let Some((_, body)) = &self.body {
            out.extend_from_slice(body);
        }
    }
}

impl From<&Refusal> for HttpResponse {
    /// Creates an error response, whose body is the message.
    fn from(refusal: &Refusal) -> Self {
        let status = refusal.code.http_status();
        let body = format!("{}\n", refusal.message);
        let mut response = HttpResponse::with_body(status, content_type::TEXT, body);

        // Some statuses come with a header that tells the client how to proceed.
        response.headers = match refusal.code {
            Code::HttpMethod(allowed) => format!("Allow: {allowed}\r\n"),
            Code::TooManyPasswords => "Retry-After: 3\r\n".into(),
            _ if status == "401" => BASIC_AUTH_CHALLENGE.into(),
            _ => String::new(),
        };
        response
    }
}

/// The text that follows a status code in the first line of a response.
fn reason_phrase(status: &str) -> &'static str {
    match status {
        "200" => "OK",
        "204" => "No Content",
        "304" => "Not Modified",
        "400" => "Bad Request",
        "401" => "Unauthorized",
        "403" => "Forbidden",
        "404" => "Not Found",
        "405" => "Method Not Allowed",
        "411" => "Length Required",
        "412" => "Precondition Failed",
        "413" => "Content Too Large",
        "415" => "Unsupported Media Type",
        "429" => "Too Many Requests",
        "431" => "Request Header Fields Too Large",
        "500" => "Internal Server Error",
        "501" => "Not Implemented",
        "502" => "Bad Gateway",
        "503" => "Service Unavailable",
        "505" => "HTTP Version Not Supported",
        "507" => "Insufficient Storage",
        _ => "Error",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Encodes a response on a connection that stays open.
    fn encode(response: &HttpResponse, method: &str) -> String {
        let head_only = method == "HEAD";
        let keep_alive = true;

        let mut out = Vec::new();
        response.write(&mut out, head_only, keep_alive);
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn a_body_follows_its_length_and_the_security_headers() {
        let text = encode(&HttpResponse::with_body("200", content_type::BYTES, "abc"), "GET");
        let (head, body) = text.split_once("\r\n\r\n").unwrap();

        assert!(head.contains("\r\nContent-Length: 3\r\n"));
        assert!(head.contains("nosniff"));
        assert_eq!(body, "abc");
    }

    #[test]
    fn a_204_response_has_no_length_and_no_body() {
        let text = encode(&HttpResponse::empty("204", ""), "GET");
        let (head, body) = text.split_once("\r\n\r\n").unwrap();

        assert!(head.starts_with("HTTP/1.1 204 No Content\r\n"));
        assert!(!head.contains("Content-Length"));
        assert_eq!(body, "");
    }

    #[test]
    fn the_response_to_head_has_a_length_but_no_body() {
        let text = encode(&HttpResponse::with_body("200", content_type::BYTES, "abc"), "HEAD");
        let (head, body) = text.split_once("\r\n\r\n").unwrap();

        assert!(head.contains("\r\nContent-Length: 3\r\n"));
        assert_eq!(body, "");
    }
}
