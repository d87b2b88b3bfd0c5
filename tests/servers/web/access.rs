//! Who may use the HTTP API. A browser sends requests on behalf of any site that its user visits,
//! even to `localhost`, so a node must tell its own page from all others. `src/full/web/access.rs`
//! describes the attacks.

use super::requests::{CREDENTIALS, PUT_HEAD};
use crate::common::{Server, assert_has, assert_like, byte_string_literals, http};

/// The probes reveal no data, so they need neither a password nor a known host name.
const PROBES: [&str; 3] = ["/livez", "/readyz", "/readyz?verbose"];

/// The routes are taken from the source, so that a new one is tested without being listed here.
#[test]
fn with_a_password_only_the_probes_are_open() {
    let server = Server::with_password("secret", &[]);

    for target in PROBES {
        let response = http::get(&server, target);
        assert_eq!(response.status, 200, "{target}");
        assert_eq!(response.header("WWW-Authenticate"), None, "{target}");
    }

    let mut routes = byte_string_literals(&["src/full/web"]);
    routes.retain(|route| route.starts_with('/') && !PROBES.contains(&route.as_str()));
    assert!(routes.contains("/records/"), "the routes have moved: {routes:?}");

    let mut targets = vec!["/nothing".to_string(), "/livez/../keys/k".to_string()];
    for route in routes {
        // A route may be a prefix, and no target becomes a probe by ending like one.
        targets.extend(["", "k", "1/cut", "1/readyz"].map(|suffix| format!("{route}{suffix}")));
    }
    for target in targets {
        for method in ["GET", "HEAD", "PUT", "DELETE", "POST", "OPTIONS"] {
            let response = http::request_once(&server, method, &target, &[], b"");
            assert_eq!(response.status, 401, "{method} {target}");
            assert!(response.header("WWW-Authenticate").is_some(), "{method} {target}");
        }
    }
}

#[test]
fn the_password_is_accepted_for_the_default_user_and_any_host_name() {
    let server = Server::with_password("secret", &[]);

    let transcript = "
        # In Base64: `default:secret`, `:secret`, `default:wrong`, `root:secret` and `secret`.
        PUT /keys/k v | Authorization: Basic ZGVmYXVsdDpzZWNyZXQ= -> 204
        PUT /keys/k v | Authorization: basic OnNlY3JldA==         -> 204
        PUT /keys/k v | Authorization: Basic ZGVmYXVsdDp3cm9uZw== -> 401
        PUT /keys/k v | Authorization: Basic cm9vdDpzZWNyZXQ=     -> 401
        PUT /keys/k v | Authorization: Basic c2VjcmV0             -> 401
        PUT /keys/k v | Authorization: Basic !                    -> 401
        PUT /keys/k v | Authorization: Bearer secret              -> 401

        # A client with the password may use any name, such as that of a container or a service.
        GET /keys/k | Host: kvstore.internal:8080 | Authorization: Basic OnNlY3JldA== -> 200 v
        GET /keys/k | Host: kvstore.internal:8080                                     -> 401
        GET /livez | Host: kvstore.internal:8080                                      -> 200";
    http::check(server.port, transcript);
}

/// Otherwise a client without the password could fill the node's memory.
#[test]
fn a_write_without_the_password_is_refused_before_its_body_is_read() {
    let server = Server::with_password("secret", &[]);

    let head = format!("{PUT_HEAD}Content-Length: 60000000\r\n\r\n");
    server.connect().assert_reply(head, "HTTP/1.1 401 ");
}

/// If a site makes its own name resolve to 127.0.0.1, the browser lets that site read the node's
/// responses. Only the `Host` header gives such a request away.
#[test]
fn only_host_names_safe_from_dns_rebinding_are_served() {
    let server = Server::start(&[]);

    for (host, status) in [
        ("localhost", 200),
        ("LOCALHOST:1", 200),
        ("127.0.0.1:8080", 200),
        ("[::1]:8080", 200),
        ("192.168.1.7", 200),
        ("evil.example", 403),
        ("evil.example:8080", 403),
        ("localhost.evil.example", 403),
        ("", 403),
    ] {
        let response = http::fetch(&server, &format!("GET /status.json | Host: {host}"));
        assert_eq!(response.status, status, "{host}");

        // An orchestrator calls the probes by whatever name it has given the node.
        for probe in PROBES {
            let response = http::fetch(&server, &format!("GET {probe} | Host: {host}"));
            assert_eq!(response.status, 200, "{probe} at {host}");
        }
    }
}

#[test]
fn the_advertised_host_name_is_served() {
    let server = Server::start(&["--advertise", "node1.example:8080"]);

    let transcript = "
        GET /metrics | Host: Node1.example:9999 -> 200
        GET /metrics | Host: node2.example:8080 -> 403";
    http::check(server.port, transcript);
}

/// A site cannot read the response to a forged request, but the write would have happened anyway.
#[test]
fn other_sites_cannot_write() {
    let server = Server::start(&[]);

    // Each of these requests has `Host: localhost:8080`.
    let writes = "
        WRITE /keys/k                                                               -> 204
        WRITE /keys/k | Sec-Fetch-Site: same-origin | Origin: http://localhost:8080 -> 204
        WRITE /keys/k | Sec-Fetch-Site: none                                        -> 204
        WRITE /keys/k | Origin: http://localhost:8080                               -> 204
        WRITE /keys/k | Origin: https://localhost:8080                              -> 204
        WRITE /keys/k | Sec-Fetch-Site: cross-site                                  -> 403
        WRITE /keys/k | Sec-Fetch-Site: same-site                                   -> 403
        WRITE /keys/k | Sec-Fetch-Site: same-origin | Origin: http://evil.example   -> 403
        WRITE /keys/k | Origin: http://localhost:9090                               -> 403
        WRITE /keys/k | Origin: null                                                -> 403
        WRITE /keys/k | Origin: file://                                             -> 403";
    http::check(server.port, &writes.replace("WRITE", "PUT"));
    http::check(server.port, &writes.replace("WRITE", "DELETE"));

    // A browser asks with `OPTIONS` before it sends a `PUT`, but sends a `POST` without asking.
    let preflight = "Origin: http://evil.example | Access-Control-Request-Method: PUT";
    http::check(server.port, &format!("OPTIONS /keys/k | {preflight} -> 403"));
    http::check(server.port, &format!("POST /keys/k | {preflight} -> 403"));
}

/// A browser shows a response to another site only if CORS headers allow it.
#[test]
fn other_sites_cannot_read() {
    let server = Server::start(&[]);

    for target in ["/", "/status.json", "/keys", "/keys/k", "/previews", "/metrics", "/nothing"] {
        let response = http::fetch(&server, &format!("GET {target} | Origin: http://evil.example"));

        assert!(!response.head.to_lowercase().contains("access-control"), "{}", response.head);
        assert_eq!(response.header("Cross-Origin-Resource-Policy"), Some("same-origin"));
    }
}

/// A reverse proxy such as nginx replaces the `Host` header by default, so that it differs from
/// `Origin` even for the node's own page.
#[test]
fn the_page_writes_through_a_proxy_with_a_password() {
    let server = Server::with_password("secret", &[]);
    let put = format!("PUT /keys/k | Origin: https://kv.example | {CREDENTIALS}");

    let transcript = format!(
        "{put} | Sec-Fetch-Site: same-origin -> 204
         {put} | Sec-Fetch-Site: same-site   -> 403
         {put} | Sec-Fetch-Site: cross-site  -> 403"
    );
    http::check(server.port, &transcript);
}

/// A stored script that ran as a page of the node would pass every check above.
#[test]
fn a_browser_is_forbidden_to_display_or_run_a_stored_value() {
    let server = Server::start(&[]);
    http::check(server.port, "PUT /keys/hostile.html <html><script>alert(1)</script> -> 204");

    let response = http::get(&server, "/keys/hostile.html");

    assert_eq!(response.header("Content-Type"), Some("application/octet-stream"));
    assert_eq!(response.header("X-Content-Type-Options"), Some("nosniff"));
    let policy = response.header("Content-Security-Policy").unwrap();
    assert_has(policy, "sandbox;");
    assert_has(policy, "default-src 'none'");
}

/// A browser runs only a script that has the policy's nonce. If the nonce were predictable,
/// injected markup could have it too.
#[test]
fn the_page_runs_only_its_own_script() {
    let server = Server::start(&[]);

    let first = http::get(&server, "/");
    let second = http::get(&server, "/");

    for page in [&first, &second] {
        assert_strict_headers(page);
        assert_one_self_contained_script(page);
    }
    assert_ne!(find_nonce(&first), find_nonce(&second));
}

/// Asserts that the headers let the page load nothing by default, and let no site frame it.
fn assert_strict_headers(page: &http::Response) {
    assert_eq!(page.status, 200);
    assert_eq!(page.header("Content-Type"), Some("text/html; charset=utf-8"));
    assert_eq!(page.header("X-Frame-Options"), Some("DENY"));

    let policy = page.header("Content-Security-Policy").unwrap();
    assert_like(policy, "…frame-ancestors 'none'…");
    assert_has(policy, "default-src 'none'");
    assert!(!policy.contains("unsafe"), "{policy}");
}

/// Asserts that the page has one script, which neither turns text into markup or code nor names
/// another site.
fn assert_one_self_contained_script(page: &http::Response) {
    // Neither of these loads anything: the namespace of SVG, and a prefix for a node's address.
    let html = page.text().replace("http://www.w3.org/2000/svg", "").replace("\"http://\" +", "");

    let script_tag = format!("<script nonce=\"{}\">", find_nonce(page));
    assert_eq!(html.matches(&script_tag).count(), 1);
    assert_eq!(html.matches("<script").count(), 1);

    for forbidden in [
        "innerHTML",
        "outerHTML",
        "insertAdjacentHTML",
        "document.write",
        "eval(",
        "http://",
        "https://",
    ] {
        assert!(!html.contains(forbidden), "the page contains {forbidden}");
    }
}

/// Returns the nonce that the page's Content Security Policy requires of a script.
fn find_nonce(page: &http::Response) -> &str {
    let policy = page.header("Content-Security-Policy").unwrap();
    let (_, rest) = policy.split_once("script-src 'nonce-").expect("the policy has a nonce");
    rest.split('\'').next().unwrap()
}
