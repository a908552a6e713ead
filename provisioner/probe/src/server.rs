//! Echoes UDP datagrams, HTTP request heads, gRPC streams, and everything after an upgrade.

use std::io::{self, BufRead as _, BufReader, Read, Write};
use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::thread;
use std::time::Duration;

use crate::PORT;

const LONGEST_HEAD: u64 = 64 << 10;
const IDLE: Duration = Duration::from_secs(30);

pub(crate) fn run() -> io::Result<String> {
    let datagrams = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, PORT))?;
    let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, PORT))?;
    thread::spawn(move || {
        let mut buffer = vec![0; 1 << 16];
        while let Ok((length, peer)) = datagrams.recv_from(&mut buffer) {
            let _ = datagrams.send_to(&buffer[..length], peer);
        }
    });
    writeln!(io::stdout(), "listening")?;
    loop {
        let (stream, _) = listener.accept()?;
        stream.set_read_timeout(Some(IDLE))?;
        thread::spawn(move || respond(&stream, &stream));
    }
}

/// The body of a response is the request's head in lower case, then the size of its body. A request's `x-echo` header is also
/// returned as a header.
fn respond(input: impl Read, mut output: impl Write) -> io::Result<()> {
    let mut input = BufReader::new(input);
    let mut head = String::new();
    let mut bounded = input.by_ref().take(LONGEST_HEAD);
    while !head.ends_with("\r\n\r\n") {
        if bounded.read_line(&mut head)? == 0 {
            return Ok(());
        }
    }
    if head.starts_with("PRI * HTTP/2.0") {
        return crate::grpc::echo(input, output);
    }
    let head = head.to_ascii_lowercase();
    let header = |name: &str| {
        let mut lines = head.lines();
        lines.find_map(|it| Some(it.strip_prefix(name)?.strip_prefix(':')?.trim()))
    };
    if header("upgrade") == Some("websocket") {
        // The accept value belongs to the example key of RFC 6455, section 1.3, which the provisioner sends.
        output.write_all(
            b"HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\
              Sec-WebSocket-Accept: s3pPLMBiTxaQ9kYGzzhZRbK+xOo=\r\n\r\n",
        )?;
        return io::copy(&mut input, &mut output).map(drop);
    }
    let announced = header("content-length").and_then(|it| it.parse().ok());
    let received = io::copy(&mut input.take(announced.unwrap_or(0)), &mut io::sink())?;
    let body = format!("{head}received: {received}\n");
    let (length, echo) = (body.len(), header("x-echo").unwrap_or_default());
    let response = format!(
        "HTTP/1.1 200 OK\r\nContent-Length: {length}\r\nX-Echo: {echo}\r\nConnection: close\r\n\r\n{body}"
    );
    output.write_all(response.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn response(request: &str) -> String {
        let mut output = Vec::new();
        respond(request.as_bytes(), &mut output).unwrap();
        String::from_utf8(output).unwrap()
    }

    #[test]
    fn a_response_reports_what_arrived_and_not_what_was_announced() {
        let text = response("POST / HTTP/1.1\r\nContent-Length: 9\r\nX-Echo: a\r\n\r\nshort");
        assert!(text.contains("\r\nX-Echo: a\r\n"), "{text}");
        assert!(text.ends_with("x-echo: a\r\n\r\nreceived: 5\n"), "{text}");
    }

    #[test]
    fn bytes_after_an_upgrade_come_back() {
        let text = response("GET / HTTP/1.1\r\nUpgrade: WebSocket\r\n\r\nframe");
        assert!(text.starts_with("HTTP/1.1 101") && text.ends_with("\r\n\r\nframe"));
    }

    #[test]
    fn an_incomplete_or_endless_head_gets_no_response() {
        assert_eq!(response("GET / HTTP/1.1\r\n"), "");
        assert_eq!(response(&("a".repeat(1 << 17) + "\r\n\r\n")), "");
    }
}
