//! Parses HTTP requests.

use std::time::Duration;

use crate::base::error::{Code, Error, Refusal, Result};
use crate::command::parse_unsigned;
use crate::config::{Limits, VALUE_BYTES_MAX};
use crate::protocol::line::strip_line_ending;

/// Headers that must not be repeated, because a proxy and this server might use different copies.
const SINGLETON_HEADERS: [&str; 5] =
    ["host", "origin", "sec-fetch-site", "authorization", "content-length"];

/// Headers that change the meaning of a body. A write that ignored them would store something other
/// than the client intended, such as part of a value, or its compressed form.
const UNSUPPORTED_WRITE_HEADERS: [&str; 2] = ["content-range", "content-encoding"];

/// Finds requests in the read buffer. A head is short, so the parser simply starts over when more
/// of it arrives.
#[derive(Debug, Default)]
pub struct Parser {
    /// The total length of the current request while its body is incomplete, and otherwise 0.
    expected_len: usize,
}

impl Parser {
    /// Returns the request at the start of `bytes`, or `None` if more bytes are needed.
    ///
    /// If the head arrives before the body, the request is returned twice: first without its body,
    /// so that the server can refuse it early or send `100 Continue`, and then complete. The caller
    /// must only consume a complete request.
    pub fn parse<'a>(
        &mut self,
        bytes: &'a [u8],
        limits: &Limits,
    ) -> Result<Option<HttpRequest<'a>>> {
        if bytes.len() < self.expected_len {
            return Ok(None);
        }

        let head_bytes_max = limits.http_head_bytes_max;
        let window = &bytes[..bytes.len().min(head_bytes_max)];
        let Some(mut request) = HttpRequest::parse_head(window)? else {
            if window.len() == head_bytes_max {
                let message = format!("request head too long: at most {head_bytes_max} bytes");
                return Err(fatal_http_error("431", message));
            }
            return Ok(None);
        };

        let head_len = request.len;
        let body_len = request.process_headers()?;
        request.len = head_len + body_len;
        request.body = bytes.get(head_len..request.len);

        if request.body.is_some() {
            request.wants_continue = false;
            self.expected_len = 0;
        } else {
            self.expected_len = request.len;
        }
        Ok(Some(request))
    }
}

/// A request that borrows from the read buffer. Its body may not have arrived yet.
#[derive(Clone, Debug, Default)]
pub struct HttpRequest<'a> {
    /// The method, in upper case, such as `GET`.
    pub method: &'a [u8],
    /// The path and the query, still percent-encoded. This starts with `/`, except in `OPTIONS *`.
    pub target: &'a [u8],
    headers: Vec<HttpHeader<'a>>,
    /// The body, or `None` while it is incomplete.
    pub body: Option<&'a [u8]>,
    /// The length of the head and the body together, in bytes.
    pub len: usize,

    /// False for HTTP/1.0, and true for any later minor version.
    is_http_1_1: bool,
    /// Whether the client is waiting for [`CONTINUE`](super::CONTINUE) before it sends the body.
    pub wants_continue: bool,
    /// Whether the client wants to keep the connection open after the response.
    pub keep_alive: bool,

    /// How long the client is willing to wait for a change, from `Prefer: wait=SECONDS` (RFC 7240).
    /// This is zero unless the request is a long poll.
    pub wait: Duration,
    /// Set by the connection when a long poll must be answered, even if nothing has changed.
    pub long_poll_expired: bool,
}

#[derive(Clone, Debug)]
struct HttpHeader<'a> {
    /// In lower case, because header names ignore case.
    name: String,
    value: &'a [u8],
}

impl<'a> HttpRequest<'a> {
    /// Creates a complete request without headers, such as one that another node has passed on.
    pub(crate) fn without_headers(method: &'a [u8], target: &'a [u8], body: &'a [u8]) -> Self {
        HttpRequest { method, target, body: Some(body), len: body.len(), ..Default::default() }
    }

    /// Adds a header, whose name must be given in lower case.
    pub(crate) fn add_header(&mut self, name: &str, value: &'a [u8]) {
        self.headers.push(HttpHeader { name: name.to_string(), value });
    }

    /// The value of the first header with this name, which must be given in lower case.
    pub fn header(&self, name: &str) -> Option<&'a [u8]> {
        let header = self.headers.iter().find(|header| header.name == name)?;
        Some(header.value)
    }

    /// The elements of a comma-separated list, which may be spread over several headers with this
    /// name.
    pub fn header_values(&self, name: &str) -> impl Iterator<Item = &'a [u8]> {
        self.headers
            .iter()
            .filter(move |header| header.name == name)
            .flat_map(|header| header.value.split(|&byte| byte == b','))
            .map(<[u8]>::trim_ascii)
    }

    /// The part of the target before any `?`.
    pub fn path(&self) -> &'a [u8] {
        self.target.split(|&byte| byte == b'?').next().unwrap_or_default()
    }

    /// The part of the target after the first `?`, which is empty if there is none.
    pub fn query(&self) -> &'a [u8] {
        self.target.get(self.path().len() + 1..).unwrap_or_default()
    }

    /// Whether this is a *conditional request*, whose effect depends on the resource's `ETag`.
    pub fn has_conditions(&self) -> bool {
        self.has_header("if-match") || self.has_header("if-none-match")
    }

    fn has_header(&self, name: &str) -> bool {
        self.header(name).is_some()
    }

    /// Whether the list in the header `name` includes `element`, ignoring case.
    fn header_contains(&self, name: &str, element: &[u8]) -> bool {
        self.header_values(name).any(|value| value.eq_ignore_ascii_case(element))
    }

    /// Parses the request line and the headers, and sets `len` to the length of the head. Returns
    /// `None` if the blank line that ends the head has not arrived yet.
    fn parse_head(bytes: &'a [u8]) -> Result<Option<Self>> {
        let mut request = HttpRequest::default();

        for raw_line in bytes.split_inclusive(|&byte| byte == b'\n') {
            if !raw_line.ends_with(b"\n") {
                break;
            }
            request.len += raw_line.len();
            let line = strip_line_ending(raw_line);

            let expects_request_line = request.method.is_empty();
            if expects_request_line {
                // Blank lines before a request are ignored.
                if !line.is_empty() {
                    request.parse_request_line(line)?;
                }
            } else if line.is_empty() {
                return Ok(Some(request));
            } else {
                request.parse_header_line(line)?;
            }
        }
        Ok(None)
    }

    /// Parses a line such as `GET /keys/name HTTP/1.1`.
    fn parse_request_line(&mut self, line: &'a [u8]) -> Result<()> {
        // A fourth field is enough to tell that there are too many.
        let fields: Vec<&[u8]> = line.splitn(4, |&byte| byte == b' ').collect();
        let [method, target, version] = fields[..] else {
            return Err(malformed_request_line_error());
        };

        let is_valid_method = !method.is_empty() && method.iter().all(u8::is_ascii_uppercase);
        if !is_valid_method || !is_valid_target(method, target) {
            return Err(malformed_request_line_error());
        }
        let Some(&[minor_version]) = version.strip_prefix(b"HTTP/1.") else {
            return Err(fatal_http_error("505", "unsupported HTTP version; use HTTP/1.1"));
        };

        self.method = method;
        self.target = target;
        self.is_http_1_1 = minor_version != b'0';
        Ok(())
    }

    /// Parses a line such as `Host: localhost`.
    fn parse_header_line(&mut self, line: &'a [u8]) -> Result<()> {
        let Some(colon) = line.iter().position(|&byte| byte == b':') else {
            return Err(malformed_header_error());
        };
        let name = &line[..colon];
        let value = line[colon + 1..].trim_ascii();

        // A name cannot contain whitespace. So this also refuses a space before the colon, and a
        // folded line, which starts with whitespace.
        if name.is_empty() || !name.iter().all(is_token_byte) {
            return Err(malformed_header_error());
        }
        if value.iter().any(|byte| byte.is_ascii_control() && *byte != b'\t') {
            return Err(fatal_http_error("400", "a header contains a control character"));
        }

        let name = String::from_utf8_lossy(name).to_ascii_lowercase();
        if SINGLETON_HEADERS.contains(&name.as_str()) && self.has_header(&name) {
            return Err(fatal_http_error("400", format!("duplicate {name} header")));
        }
        self.headers.push(HttpHeader { name, value });
        Ok(())
    }

    /// Validates the headers, and fills in the fields that depend on them. Returns the length of
    /// the body.
    fn process_headers(&mut self) -> Result<usize> {
        // The host in an absolute target overrides the `Host` header. Put it at the front of the
        // list, because `header` returns the first match.
        if let Some((host, path)) = split_absolute_target(self.target) {
            self.headers.insert(0, HttpHeader { name: "host".into(), value: host });
            self.target = if path.is_empty() { b"/" } else { path };
        }

        self.check_write_headers()?;
        let body_len = self.body_len()?;

        if self.is_http_1_1 {
            if !self.has_header("host") {
                return Err(fatal_http_error("400", "the Host header is missing"));
            }
            self.keep_alive = !self.header_contains("connection", b"close");
            self.wants_continue = self.header_contains("expect", b"100-continue");
        } else {
            // HTTP/1.0 closes the connection by default, and has no `100 Continue`.
            self.keep_alive = self.header_contains("connection", b"keep-alive");
        }

        let wait = self.header_values("prefer").find_map(parse_prefer_wait);
        self.wait = wait.unwrap_or_default();
        Ok(body_len)
    }

    /// Refuses a write whose body is not simply the value to store.
    fn check_write_headers(&self) -> Result<()> {
        if !matches!(self.method, b"PUT" | b"DELETE") {
            return Ok(());
        }

        for name in UNSUPPORTED_WRITE_HEADERS {
            if self.has_header(name) {
                let reason = "is not supported in a write, so nothing was changed; remove it";
                return Err(fatal_http_error("501", format!("{name} {reason}")));
            }
        }

        // `curl -F` wraps a file in a form, and that wrapping would become part of the value.
        let content_type = self.header("content-type").unwrap_or_default();
        let media_type = content_type.split(|&byte| byte == b';').next().unwrap_or_default();
        let is_form = media_type.trim_ascii().eq_ignore_ascii_case(b"multipart/form-data");
        if self.method == b"PUT" && is_form {
            let message = "multipart forms are not supported; upload the file with curl -T FILE";
            return Err(fatal_http_error("415", message));
        }
        Ok(())
    }

    /// Determines the length of the body, and so where the next request starts.
    fn body_len(&self) -> Result<usize> {
        match (self.header("content-length"), self.header("transfer-encoding")) {
            (Some(digits), None) => parse_content_length(digits),
            (Some(_), Some(_)) => {
                Err(fatal_http_error("400", "Content-Length conflicts with Transfer-Encoding"))
            }
            (None, Some(_)) => Err(fatal_http_error(
                "501",
                "Transfer-Encoding is not supported; send a Content-Length instead (with curl, use \
                 --data-binary @file)",
            )),
            (None, None) if self.method == b"PUT" => {
                Err(fatal_http_error("411", "PUT needs a Content-Length"))
            }
            (None, None) => Ok(0),
        }
    }
}

fn is_valid_target(method: &[u8], target: &[u8]) -> bool {
    let is_server_wide_options = method == b"OPTIONS" && target == b"*";
    let has_valid_form = target.starts_with(b"/")
        || split_absolute_target(target).is_some()
        || is_server_wide_options;

    // Bytes outside ASCII should be percent-encoded, but curl sends them in a query as they are.
    let has_valid_bytes = target.iter().all(|byte| byte.is_ascii_graphic() || !byte.is_ascii());

    has_valid_form && has_valid_bytes
}

/// Splits a target such as `http://host/path` into its host and its path. This form is meant for
/// proxies, but every server must accept it (RFC 9112, section 3.2.2).
fn split_absolute_target(target: &[u8]) -> Option<(&[u8], &[u8])> {
    const SCHEME: &[u8] = b"http://";

    let (scheme, rest) = target.split_at_checked(SCHEME.len())?;
    if !scheme.eq_ignore_ascii_case(SCHEME) {
        return None;
    }

    let host_len = rest.iter().position(|&byte| byte == b'/').unwrap_or(rest.len());
    Some(rest.split_at(host_len))
}

fn parse_content_length(digits: &[u8]) -> Result<usize> {
    if digits.is_empty() || !digits.iter().all(u8::is_ascii_digit) {
        return Err(fatal_http_error("400", "Content-Length is not a number"));
    }

    // Parsing can now only fail by overflow, which also means that the body is too long.
    match parse_unsigned::<usize>(digits) {
        Some(len) if len <= VALUE_BYTES_MAX => Ok(len),
        _ => {
            let message = format!("value too long: at most {VALUE_BYTES_MAX} bytes");
            Err(fatal_http_error("413", message))
        }
    }
}

/// Parses the preference `wait=60` (RFC 7240), and returns `None` for any other. Case, spaces,
/// quotes, and parameters after a `;` are ignored.
fn parse_prefer_wait(preference: &[u8]) -> Option<Duration> {
    let normalized = String::from_utf8_lossy(preference).to_lowercase().replace([' ', '"'], "");
    let without_parameters = normalized.split(';').next()?;

    let seconds = without_parameters.strip_prefix("wait=")?.parse().ok()?;
    Some(Duration::from_secs(seconds))
}

/// Whether a header's name may contain this byte (RFC 9110, section 5.6.2).
fn is_token_byte(byte: &u8) -> bool {
    byte.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(byte)
}

/// An error that closes the connection. The body of the request has not been consumed, so the start
/// of the next request is unknown.
fn fatal_http_error(status: &'static str, message: impl Into<String>) -> Error {
    Error::Protocol(Refusal::new(Code::Http(status), message))
}

fn malformed_request_line_error() -> Error {
    fatal_http_error("400", "malformed request line; expected METHOD /target HTTP/1.1")
}

fn malformed_header_error() -> Error {
    fatal_http_error("400", "malformed header; expected Name: value")
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// Everything that the parser has made of a stream of bytes.
    #[derive(Debug, Default, PartialEq)]
    struct ParsedStream {
        /// A summary of each complete request.
        requests: Vec<String>,
        /// The status of the error that ended the stream, if any.
        error_status: Option<&'static str>,
    }

    fn parse(text: &str) -> ParsedStream {
        parse_in_pieces(text.as_bytes(), &[])
    }

    /// Parses `bytes` as if they had arrived in pieces that end at the offsets in `cuts`.
    fn parse_in_pieces(bytes: &[u8], cuts: &[usize]) -> ParsedStream {
        let limits = Limits { http_head_bytes_max: 200, ..Limits::default() };
        let mut parser = Parser::default();
        let mut parsed = ParsedStream::default();
        let mut consumed = 0;

        for received in cuts.iter().copied().chain([bytes.len()]) {
            loop {
                match parser.parse(&bytes[consumed..received], &limits) {
                    Ok(Some(request)) if request.body.is_some() => {
                        parsed.requests.push(summarize(&request));
                        consumed += request.len;
                    }
                    Ok(_) => break,
                    Err(Error::Protocol(refusal)) => {
                        parsed.error_status = Some(refusal.code.http_status());
                        return parsed;
                    }
                    Err(error) => panic!("not a protocol error: {error}"),
                }
            }
        }
        parsed
    }

    /// Formats the method, the target, the host, `keep_alive` and the body.
    fn summarize(request: &HttpRequest) -> String {
        let method = request.method.escape_ascii();
        let target = request.target.escape_ascii();
        let host = request.header("host").map(|host| host.escape_ascii().to_string());
        let body = request.body.unwrap_or_default().escape_ascii().to_string();
        format!("{method} {target} {host:?} {} {body:?}", request.keep_alive)
    }

    fn refused_with(status: &'static str) -> ParsedStream {
        ParsedStream { requests: Vec::new(), error_status: Some(status) }
    }

    #[test]
    fn prefer_wait_is_parsed_in_its_common_spellings() {
        for (value, expected_seconds) in [
            ("wait=60", 60),
            ("respond-async\r\nPrefer: wait=8", 8),
            ("respond-async, Wait = 5", 5),
            ("wait=\"7\"; why=poll, return=minimal", 7),
            ("wait=1, wait=9", 1),
            ("waiting=3, x;wait=3", 0),
            ("wait", 0),
            ("wait=soon", 0),
        ] {
            let head = format!("GET / HTTP/1.0\r\nPrefer: {value}\r\n\r\n");
            let parsed = Parser::default().parse(head.as_bytes(), &Limits::default()).unwrap();
            assert_eq!(parsed.unwrap().wait, Duration::from_secs(expected_seconds), "{value}");
        }
    }

    #[test]
    fn pipelined_requests_are_parsed_one_after_another() {
        let parsed = parse(
            "\r\nGET /a?b HTTP/1.1\r\nHost:h:1\r\n\r\n\
             PUT /k HTTP/1.0\nhost:  h \ncontent-length: 3\n\nabc\
             GET / HTTP/1.1\r\nHost: h\r\nConnection: x, Close\r\n\r\n\
             GET http://named/a HTTP/1.1\r\nHost: h\r\n\r\n\
             GET HTTP://named HTTP/1.1\r\nHost: h\r\n\r\n\
             GET / HTTP/1.1\r\nHost: h\r\nConnection: x\r\nConnection: close\r\n\r\n\
             GET / HTTP/1.0\r\nContent-Type: multipart/form-data\r\n\r\n\
             OPTIONS * HTTP/1.0\r\nConnection: Keep-Alive\r\n\r\n\
             GET /keys?prefix=m\u{fc} HTTP/1.2\r\nHost: h\r\n\r\n",
        );

        assert_eq!(parsed.error_status, None);
        assert_eq!(
            parsed.requests,
            [
                "GET /a?b Some(\"h:1\") true \"\"",
                "PUT /k Some(\"h\") false \"abc\"",
                "GET / Some(\"h\") false \"\"",
                "GET /a Some(\"named\") true \"\"",
                "GET / Some(\"named\") true \"\"",
                "GET / Some(\"h\") false \"\"",
                "GET / None false \"\"",
                "OPTIONS * None true \"\"",
                "GET /keys?prefix=m\\xc3\\xbc Some(\"h\") true \"\"",
            ]
        );
    }

    #[test]
    fn ambiguous_or_malformed_requests_are_refused() {
        for (head, status) in [
            ("GET / HTTP/1.1\r\n\r\n", "400"),
            ("GET / HTTP/1.1\r\nHost: a\r\nHost: a\r\n\r\n", "400"),
            ("GET / HTTP/2.0\r\n\r\n", "505"),
            ("GET  / HTTP/1.1\r\n\r\n", "400"),
            ("get / HTTP/1.1\r\n\r\n", "400"),
            ("GET * HTTP/1.1\r\n\r\n", "400"),
            ("GET /\x07 HTTP/1.1\r\n\r\n", "400"),
            ("GET / HTTP/1.1\r\nHost : a\r\n\r\n", "400"),
            ("GET / HTTP/1.1\r\nHost: a\r\n folded\r\n\r\n", "400"),
            ("GET / HTTP/1.1\r\nnonsense\r\n\r\n", "400"),
            ("GET / HTTP/1.1\r\nHost: a\rb\r\n\r\n", "400"),
            ("PUT / HTTP/1.1\r\nContent-Length: 1\r\nContent-Length: 1\r\n\r\n", "400"),
            ("PUT / HTTP/1.1\r\nContent-Length: +1\r\n\r\n", "400"),
            ("PUT / HTTP/1.1\r\nContent-Length: 1, 1\r\n\r\n", "400"),
            ("PUT / HTTP/1.1\r\nContent-Length:\r\n\r\n", "400"),
            ("PUT / HTTP/1.1\r\nContent-Length: 67108865\r\n\r\n", "413"),
            ("PUT / HTTP/1.1\r\nContent-Length: 99999999999999999999999\r\n\r\n", "413"),
            ("PUT / HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n", "501"),
            ("PUT / HTTP/1.1\r\nTransfer-Encoding: chunked\r\nContent-Length: 1\r\n\r\n", "400"),
            ("PUT / HTTP/1.1\r\nHost: h\r\n\r\n", "411"),
            ("PUT / HTTP/1.1\r\nContent-Type: multipart/form-data; boundary=x\r\n\r\n", "415"),
            ("PUT / HTTP/1.1\r\nContent-Type: Multipart/Form-Data; boundary=x\r\n\r\n", "415"),
        ] {
            assert_eq!(parse(head), refused_with(status), "{head:?}");
        }

        let oversized_head = format!("GET /{} HTTP/1.1\r\n", "x".repeat(200));
        assert_eq!(parse(&oversized_head), refused_with("431"));
    }

    #[test]
    fn a_head_without_its_body_is_returned_only_once() {
        let complete =
            b"PUT /k HTTP/1.1\r\nHost: h\r\nExpect: 100-continue\r\nContent-Length: 2\r\n\r\nab";
        let head = &complete[..complete.len() - 2];
        let limits = Limits::default();
        let mut parser = Parser::default();

        let request = parser.parse(head, &limits).unwrap().unwrap();
        assert!(request.wants_continue);
        assert_eq!(request.body, None);

        assert!(parser.parse(head, &limits).unwrap().is_none());

        let request = parser.parse(complete, &limits).unwrap().unwrap();
        assert!(!request.wants_continue);
        assert_eq!(request.body, Some(&b"ab"[..]));
    }

    /// Generates sequences of HTTP fragments, which sometimes add up to valid requests.
    fn http_fragments() -> impl Strategy<Value = Vec<u8>> {
        let fragment = prop_oneof![
            Just("GET / HTTP/1.1\r\n"),
            Just("PUT /keys/a%20b HTTP/1.1\r\n"),
            Just("Host: localhost\r\n"),
            Just("Content-Length: 5\r\n"),
            Just("Content-Length: 0\r\n"),
            Just("\r\n"),
            Just("\n"),
            Just("hello"),
            Just("Expect: 100-continue\r\n"),
            Just("Connection: close\r\n"),
            Just("Transfer-Encoding: chunked\r\n"),
            Just(" "),
            Just("\0"),
            Just(":"),
        ];
        prop::collection::vec(fragment, 0..14).prop_map(|fragments| fragments.concat().into_bytes())
    }

    proptest! {
        #[test]
        fn the_result_does_not_depend_on_how_the_bytes_are_split(
            bytes in http_fragments(),
            mut cuts in prop::collection::vec(0usize..200, 0..12),
        ) {
            for cut in &mut cuts {
                *cut = (*cut).min(bytes.len());
            }
            cuts.sort_unstable();

            prop_assert_eq!(parse_in_pieces(&bytes, &cuts), parse_in_pieces(&bytes, &[]));
        }

        #[test]
        fn arbitrary_bytes_never_panic(bytes in prop::collection::vec(any::<u8>(), 0..300)) {
            parse_in_pieces(&bytes, &[]);
        }

        #[test]
        fn a_put_keeps_its_target_and_body(
            key in "[a-z%]{0,20}",
            body in prop::collection::vec(any::<u8>(), 0..99),
        ) {
            let target = format!("/keys/{key}");
            let len = body.len();
            let head = format!("PUT {target} HTTP/1.1\r\nHost: h\r\nContent-Length: {len}\r\n\r\n");
            let bytes = [head.as_bytes(), &body].concat();

            let request = Parser::default().parse(&bytes, &Limits::default()).unwrap().unwrap();
            prop_assert_eq!(request.target, target.as_bytes());
            prop_assert_eq!(request.body, Some(&body[..]));
            prop_assert_eq!(request.len, bytes.len());
        }
    }
}
