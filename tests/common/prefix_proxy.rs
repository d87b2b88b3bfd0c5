//! An HTTP proxy that serves a page under a path prefix, as Jupyter or an ingress does.

use std::io::{self, Read, Write};
use std::net::TcpStream;

use super::listen;
use super::relay::relay;

/// Starts a proxy for the server on `port`, and returns the URL of that server's `/`.
pub fn serve_under_prefix(port: u16) -> String {
    let proxy_port = listen(move |client| drop(proxy_request(client, port)));
    format!("http://127.0.0.1:{proxy_port}/kvstore/")
}

/// Passes one request on to the server on `port`, if its path begins with `/kvstore/`.
fn proxy_request(mut client: TcpStream, port: u16) -> io::Result<()> {
    let mut request_line = Vec::new();
    while !request_line.ends_with(b"\r\n") {
        let mut byte = [0];
        client.read_exact(&mut byte)?;
        request_line.push(byte[0]);
    }

    let request_line = String::from_utf8_lossy(&request_line);
    let Some((method, rest)) = request_line.split_once(" /kvstore/") else {
        return client.write_all(b"HTTP/1.0 404 Not Found\r\n\r\n");
    };

    // Only the first request of a connection is rewritten, so there must be no second one.
    let mut server = TcpStream::connect(("127.0.0.1", port))?;
    write!(server, "{method} /{rest}Connection: close\r\n")?;

    relay(&client, &server, |flow| flow.forward(|_chunk| {}));
    Ok(())
}
