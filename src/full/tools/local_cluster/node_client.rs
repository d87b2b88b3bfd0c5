//! How the supervisor of a local cluster talks to its nodes.
//!
//! [`crate::client::Client`] hides failures by moving to another node. The demo exists to show
//! them, so each request here goes to one node, on a connection of its own, and is never repeated.
//! Every wait has a timeout, because a paused node accepts connections and then says nothing.
//!
//! Another program may take the port of a node that has died, or has not bound it yet. So the
//! password goes only to a node that is known to listen.

use std::io::{self, BufReader, Read, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, TcpStream};
use std::sync::Arc;
use std::time::Duration;

use super::node_processes::NodeProcesses;
use crate::base::addresses::socket_address;
use crate::base::error::{Error, Result};
use crate::base::sockets;
use crate::client::{Response, encode_request};
use crate::config::Configuration;
use crate::config::options::local_node_address;
use crate::web::basic_auth_header;

/// The timeout for connecting, and for HTTP requests, none of which waits for another node.
const SHORT_TIMEOUT: Duration = Duration::from_secs(1);

/// Sends requests to the nodes of a local cluster.
pub(in crate::tools) struct NodeClient {
    /// The address on which the nodes listen, which may be the wildcard.
    bind: IpAddr,
    password: Option<Vec<u8>>,
    processes: Arc<NodeProcesses>,
}

impl NodeClient {
    pub(in crate::tools) fn new(
        configuration: &Configuration,
        processes: &Arc<NodeProcesses>,
    ) -> Self {
        let password = configuration.passwords.first.clone();
        NodeClient { bind: configuration.bind, password, processes: Arc::clone(processes) }
    }

    /// Returns the address by which the other nodes know the node on `port`.
    pub(in crate::tools) fn node_address(&self, port: u16) -> String {
        local_node_address(self.bind, port)
    }

    /// Sends an HTTP request without a body, and returns the body of the response.
    ///
    /// Fails with [`Error::Refused`] if the node responds with a status other than 2xx.
    pub(in crate::tools) fn fetch(&self, port: u16, method: &str, target: &str) -> Result<String> {
        let credentials = self.password_for(port)?.map(basic_auth_header).unwrap_or_default();
        self.send_http(port, &format!("{method} {target} HTTP/1.0\r\n{credentials}\r\n"))
    }

    /// Returns whether the node on `port` passes its readiness probe, which needs no password.
    pub(in crate::tools) fn is_ready(&self, port: u16) -> bool {
        self.send_http(port, "GET /readyz HTTP/1.0\r\n\r\n").is_ok()
    }

    /// Returns the password, if there is one. Fails if it is not safe to send to `port`.
    fn password_for(&self, port: u16) -> Result<Option<&[u8]>> {
        if self.password.is_some() && !self.processes.is_listening(port) {
            return Err(Error::Unreachable(format!("node {port} is not running")));
        }
        Ok(self.password.as_deref())
    }

    fn send_http(&self, port: u16, request: &str) -> Result<String> {
        let mut stream = self.connect(port, SHORT_TIMEOUT)?;
        stream.write_all(request.as_bytes())?;
        let mut response = String::new();
        stream.read_to_string(&mut response)?;

        // The node may have died while it was sending the response.
        let Some((head, body)) = split_complete_response(&response) else {
            return Err(Error::Unreachable(format!("node {port} sent an incomplete response")));
        };
        if !head.starts_with("HTTP/1.1 2") {
            return Err(Error::refused(body.trim()));
        }
        Ok(body.to_string())
    }

    /// Sends commands in one batch, and returns the reply to the last one.
    ///
    /// Fails with [`Error::Unreachable`] if nothing was sent, and with [`Error::OutcomeUnknown`] if
    /// the node may have executed the commands.
    pub(in crate::tools) fn execute(
        &self,
        port: u16,
        commands: &[&[&[u8]]],
        timeout: Duration,
    ) -> Result<Response> {
        let mut requests = Vec::new();
        if let Some(password) = self.password_for(port)? {
            requests.push(encode_request(&[b"AUTH", password]));
        }
        requests.extend(commands.iter().map(|args| encode_request(args)));

        let stream =
            self.connect(port, timeout).map_err(|error| Error::Unreachable(error.to_string()))?;
        send_batch(stream, &requests).map_err(|error| Error::OutcomeUnknown(error.to_string()))
    }

    fn connect(&self, port: u16, timeout: Duration) -> io::Result<TcpStream> {
        // Not every system lets a program connect to the wildcard address.
        let ip = match self.bind {
            IpAddr::V4(Ipv4Addr::UNSPECIFIED) => Ipv4Addr::LOCALHOST.into(),
            IpAddr::V6(Ipv6Addr::UNSPECIFIED) => Ipv6Addr::LOCALHOST.into(),
            ip => ip,
        };

        let stream = sockets::connect(&socket_address(ip, port), SHORT_TIMEOUT)?;
        stream.set_read_timeout(Some(timeout))?;
        stream.set_write_timeout(Some(timeout))?;
        Ok(stream)
    }
}

/// Returns the head and the body of an HTTP response, or `None` if its end is missing.
fn split_complete_response(response: &str) -> Option<(&str, &str)> {
    let (head, body) = response.split_once("\r\n\r\n")?;

    // A response with status 204 has no body, and announces no length.
    let announced_len: usize =
        match head.lines().find_map(|line| line.strip_prefix("Content-Length: ")) {
            Some(digits) => digits.parse().ok()?,
            None => 0,
        };
    (body.len() == announced_len).then_some((head, body))
}

/// Sends encoded requests, reads a reply for each, and returns the last one.
fn send_batch(mut stream: TcpStream, requests: &[Vec<u8>]) -> io::Result<Response> {
    stream.write_all(&requests.concat())?;

    let mut reader = BufReader::new(stream);
    let mut last_reply = Response::Null;
    for _ in requests {
        last_reply = Response::read(&mut reader)?;
    }
    Ok(last_reply)
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use clap::{Args, Command, FromArgMatches};

    use super::*;
    use crate::config::options::ServerOptions;
    use crate::tools::local_cluster::node_processes::NodeOutput;
    use crate::tools::local_cluster::output::Output;

    #[test]
    fn a_stranger_on_the_port_of_a_node_does_not_get_the_password() {
        let stranger = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = stranger.local_addr().unwrap().port();
        let (events, _) = crossbeam_channel::unbounded();
        let output = Output::start().unwrap();
        let processes =
            NodeProcesses::new(port..port, Vec::new(), NodeOutput::Forwarded, output, events);
        let client = NodeClient {
            bind: Ipv4Addr::LOCALHOST.into(),
            password: Some(b"secret".into()),
            processes: Arc::new(processes),
        };

        assert!(client.fetch(port, "GET", "/status.json").is_err());
        assert!(client.execute(port, &[&[b"PING"]], SHORT_TIMEOUT).is_err());
        assert!(!client.is_ready(port));

        let mut first_request = String::new();
        stranger.accept().unwrap().0.read_to_string(&mut first_request).unwrap();
        assert_eq!(first_request, "GET /readyz HTTP/1.0\r\n\r\n");
    }

    /// The demo copies a body into its own JSON, so half a body would break the page's polls.
    #[test]
    fn a_response_that_is_cut_short_anywhere_is_incomplete() {
        for (head, body) in [
            ("HTTP/1.1 200 OK\r\nContent-Length: 4\r\nConnection: close", "1\n2\n"),
            ("HTTP/1.1 200 OK\r\nContent-Length: 4", "null"),
            ("HTTP/1.1 204 No Content", ""),
        ] {
            let response = format!("{head}\r\n\r\n{body}");
            assert_eq!(split_complete_response(&response), Some((head, body)));

            for len in 0..response.len() {
                assert_eq!(split_complete_response(&response[..len]), None, "{len} bytes");
            }
        }
    }

    /// A node refuses to cut a link if it does not know the peer by the given address.
    #[test]
    fn a_node_has_the_address_by_which_its_peers_know_it() {
        for bind in ["127.0.0.1", "127.0.0.2", "0.0.0.0", "::1", "::"] {
            let line = format!("server 9000 --nodes 2 --only 9000 --insecure --bind {bind}");
            let parser = ServerOptions::augment_args(Command::new("server"));
            let matches = parser.try_get_matches_from(line.split(' ')).unwrap();
            let options = ServerOptions::from_arg_matches(&matches).unwrap();
            let first_node = options.into_configuration().unwrap();

            let address = local_node_address(first_node.bind, 9001);

            assert_eq!(first_node.replication.seeds, [address], "{bind}");
        }
    }
}
