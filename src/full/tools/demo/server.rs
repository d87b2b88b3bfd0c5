//! The demo's HTTP server: a thread for each connection, on the loopback interface.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{Ipv4Addr, Ipv6Addr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use super::Demo;
use crate::base::error::{Code, Error, Result};
use crate::base::locks::{lock, spawn};
use crate::protocol::http::{HttpRequest, HttpResponse, Parser, is_head_request};
use crate::web;

/// The page's port is this far above the first node's: 9080 for 8080. The ports right after the
/// nodes stay free for more nodes.
const PAGE_PORT_OFFSET: u16 = 1000;

/// The ports above 1,000 that browsers refuse to open: the "bad ports" of the Fetch standard.
const BLOCKED_PORTS: [u16; 19] = [
    1719, 1720, 1723, 2049, 3659, 4045, 4190, 5060, 5061, 6000, 6566, 6665, 6666, 6667, 6668, 6669,
    6679, 6697, 10080,
];

/// Makes the system choose a free port.
const ANY_PORT: u16 = 0;

/// The most connections that one listener serves at a time. A browser opens about six.
const CONNECTIONS_MAX: usize = 64;

/// A connection is closed after it has been silent for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// The pause after `accept` has failed, for example for lack of file descriptors.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// How long a wrong password holds up all password checks, which makes guessing slow.
const WRONG_PASSWORD_DELAY: Duration = Duration::from_millis(500);

/// The sockets of the page.
pub(in crate::tools) struct PageListener {
    pub(in crate::tools) port: u16,
    sockets: Vec<TcpListener>,
}

impl PageListener {
    /// Opens a port for the page of the cluster whose first node is at `first_port`.
    pub(in crate::tools) fn bind(first_port: u16) -> Result<Self> {
        let sockets = listen_on_localhost(choose_page_port(first_port))
            .or_else(|_| listen_on_localhost(ANY_PORT))
            .map_err(|error| Error::Fatal(format!("cannot open a port for the page: {error}")))?;
        Ok(PageListener { port: sockets[0].local_addr()?.port(), sockets })
    }

    /// Starts the threads that serve the page.
    pub(super) fn serve(self, demo: &Arc<Demo>) -> Result<()> {
        for socket in self.sockets {
            let demo = Arc::clone(demo);
            spawn("page-accept", move || accept_connections(&socket, &demo))?;
        }
        Ok(())
    }
}

/// The result is the same at each start, so that a bookmark or an SSH tunnel keeps working.
fn choose_page_port(first_port: u16) -> u16 {
    let Some(preferred) = first_port.checked_add(PAGE_PORT_OFFSET) else { return ANY_PORT };
    (preferred..=u16::MAX).find(|port| !BLOCKED_PORTS.contains(port)).unwrap_or(ANY_PORT)
}

/// Listens on both addresses that `localhost` can stand for, so that the name cannot lead a browser
/// to another program.
fn listen_on_localhost(port: u16) -> io::Result<Vec<TcpListener>> {
    let ipv4 = TcpListener::bind((Ipv4Addr::LOCALHOST, port))?;

    match TcpListener::bind((Ipv6Addr::LOCALHOST, ipv4.local_addr()?.port())) {
        Ok(ipv6) => Ok(vec![ipv4, ipv6]),
        Err(error) if error.kind() == ErrorKind::AddrInUse => Err(error),
        // The machine may not have IPv6.
        Err(_) => Ok(vec![ipv4]),
    }
}

fn accept_connections(listener: &TcpListener, demo: &Arc<Demo>) {
    // Each connection's thread holds a clone, so the reference count is the number of connections.
    let connections = Arc::new(());

    for stream in listener.incoming() {
        let Ok(stream) = stream else {
            thread::sleep(ACCEPT_RETRY_DELAY);
            continue;
        };
        if Arc::strong_count(&connections) > CONNECTIONS_MAX {
            continue;
        }

        let slot = Arc::clone(&connections);
        let demo = Arc::clone(demo);
        let _ = spawn("page-client", move || {
            // If the connection fails, the browser opens another.
            let _ = serve_connection(stream, &demo);
            drop(slot);
        });
    }
}

fn serve_connection(mut stream: TcpStream, demo: &Demo) -> io::Result<()> {
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(IDLE_TIMEOUT))?;
    stream.set_write_timeout(Some(IDLE_TIMEOUT))?;

    // The parser limits the length of a head, and bodies are refused, so this buffer stays small.
    let mut input = Vec::new();
    loop {
        let request = match parse_request(&input, demo) {
            Ok(Some(request)) => request,
            Ok(None) => {
                let mut chunk = [0; 4096];
                let len = stream.read(&mut chunk)?;
                if len == 0 {
                    return Ok(());
                }
                input.extend_from_slice(&chunk[..len]);
                continue;
            }
            Err(error) => {
                let response = HttpResponse::from(&error.refusal());
                let keep_alive = false;
                return send_response(&mut stream, &response, &input, keep_alive);
            }
        };

        let response = authorize(&request, demo)
            .and_then(|()| demo.route(&request))
            .unwrap_or_else(|error| HttpResponse::from(&error.refusal()));
        send_response(&mut stream, &response, &input, request.keep_alive)?;

        if !request.keep_alive {
            return Ok(());
        }
        let request_len = request.len;
        input.drain(..request_len);
    }
}

/// Returns the request at the start of `input`, or `None` if its head is incomplete.
fn parse_request<'a>(input: &'a [u8], demo: &Demo) -> Result<Option<HttpRequest<'a>>> {
    let request = Parser::default().parse(input, &demo.configuration.limits)?;

    if request.as_ref().is_some_and(|request| request.body != Some(&[])) {
        return Err(Error::refused_as(Code::Http("413"), "requests to the demo have no body"));
    }
    Ok(request)
}

/// Sends the response to the request at the start of `input`.
fn send_response(
    stream: &mut TcpStream,
    response: &HttpResponse,
    input: &[u8],
    keep_alive: bool,
) -> io::Result<()> {
    let mut output = Vec::new();
    response.write(&mut output, is_head_request(input), keep_alive);
    stream.write_all(&output)
}

/// Applies a node's access rules. If the nodes have a password, the page needs it too.
fn authorize(request: &HttpRequest, demo: &Demo) -> Result<()> {
    static PASSWORD_CHECK: Mutex<()> = Mutex::new(());

    let passwords = &demo.configuration.passwords;
    web::authorize(request, &demo.configuration, &mut |guess| {
        let _one_at_a_time = lock(&PASSWORD_CHECK);

        let is_correct = passwords.accepts(guess);
        if !is_correct {
            thread::sleep(WRONG_PASSWORD_DELAY);
        }
        Ok(is_correct)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_page_avoids_a_port_that_is_blocked_or_does_not_exist() {
        for (first_port, page_port) in
            [(8080, 9080), (5000, 6001), (5666, 6670), (9080, 10081), (65000, ANY_PORT)]
        {
            assert_eq!(choose_page_port(first_port), page_port, "{first_port}");
        }
    }
}
