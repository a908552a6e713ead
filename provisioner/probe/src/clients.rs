//! What a pod tries on the provisioner's behalf. Each function returns what is printed.

use std::io::{self, Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpStream, ToSocketAddrs as _, UdpSocket};
use std::time::Duration;
use std::{fs, thread};

use crate::PORT;

const TIMEOUT: Duration = Duration::from_secs(3);
const IP_AND_UDP_HEADERS: usize = 28;
const DATAGRAMS: u32 = 4;

/// One line for each pod: `full` if TCP and packets as large as the MTU get through, `small` if only the large ones do not,
/// and otherwise `none`.
pub(crate) fn reach(pods: &[&str]) -> io::Result<String> {
    let mtu = fs::read_to_string("/sys/class/net/eth0/mtu")?;
    let mtu: usize = mtu.trim().parse().map_err(io::Error::other)?;
    Ok(each(pods, |pod| {
        let Ok(ip) = pod.parse() else { return "none" };
        let address = SocketAddr::new(ip, PORT);
        if TcpStream::connect_timeout(&address, TIMEOUT).is_err() || !echoes(address, 1) {
            "none"
        } else if echoes(address, mtu - IP_AND_UDP_HEADERS) {
            "full"
        } else {
            "small"
        }
    }))
}

/// One line for each address: `open` if it accepts a TCP connection, and otherwise `closed`.
pub(crate) fn open(addresses: &[&str]) -> String {
    each(addresses, |address| {
        let accepts = |it| TcpStream::connect_timeout(&it, TIMEOUT).is_ok();
        match address.parse().is_ok_and(accepts) {
            true => "open",
            false => "closed",
        }
    })
}

/// The first address of a name.
pub(crate) fn resolve(name: &str) -> io::Result<String> {
    Ok(address(name)?.ip().to_string())
}

/// The response of another probe.
pub(crate) fn get(host: &str) -> io::Result<String> {
    let mut stream = TcpStream::connect_timeout(&address(host)?, TIMEOUT)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    let request = format!("GET / HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes())?;
    let mut response = String::new();
    stream.take(1 << 16).read_to_string(&mut response)?;
    Ok(response)
}

#[expect(clippy::disallowed_methods, reason = "it tests the resolver")]
fn address(host: &str) -> io::Result<SocketAddr> {
    let first = (host, PORT).to_socket_addrs()?.next();
    first.ok_or_else(|| io::Error::other("the name has no address"))
}

fn echoes(address: SocketAddr, size: usize) -> bool {
    let attempt = || -> io::Result<bool> {
        let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
        socket.set_read_timeout(Some(TIMEOUT / DATAGRAMS))?;
        socket.send_to(&vec![0; size], address)?;
        Ok(socket.recv(&mut vec![0; size])? == size)
    };
    (0..DATAGRAMS).any(|_| attempt().unwrap_or(false))
}

/// Tries all targets at once; the lines are in their order.
fn each(targets: &[&str], attempt: impl Fn(&str) -> &'static str + Sync) -> String {
    thread::scope(|scope| {
        let threads: Vec<_> = targets
            .iter()
            .map(|target| scope.spawn(|| attempt(target)))
            .collect();
        let results = threads.into_iter().map(|it| it.join().unwrap_or_default());
        results.map(|it| format!("{it}\n")).collect()
    })
}
