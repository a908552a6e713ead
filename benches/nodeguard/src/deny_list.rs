//! What a deny list of 100,000 ranges costs the visitors who are not on it.

use std::fmt::Write as _;
use std::io::Write as _;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::thread;
use std::time::Duration;

use anyhow::{Result, anyhow, ensure};
use harness::bench::statistics::Spread;
use harness::guard::{Guard, Peer, knock};
use harness::hosts::namespace::Namespace;
use harness::wait::PATIENCE;
use harness::{folder, interrupt};
use serde::{Deserialize, Serialize};
use socket2::{SockRef, Type};

use crate::paths::hosts::cable;
use crate::paths::{BURSTS, burst, tcp_round_trip};
use crate::site::lines;
use crate::window::claim;

/// The length of the list.
const RANGES: u32 = 100_000;

const PUBLIC_PORT: ([u8; 4], u16) = ([10, 0, 7, 1], 443);
const CONFIG: &str = "inbound:
  deny: {files: [deny.txt]}
  expose: [{ports: [443], from: [0.0.0.0/0]}, {ports: [443], protocol: udp, from: [0.0.0.0/0]}]";

/// What a visitor does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Exchange {
    OpenConnection,
    NewConnection,
    Datagram,
}

/// The medians of one round, in microseconds of CPU time.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct DenyListCost {
    pub(crate) exchange: Exchange,
    pub(crate) without_us: f64,
    pub(crate) with_us: f64,
    /// The time with the list as a multiple of the time without, in neighbouring bursts.
    pub(crate) ratio: f64,
}

impl Exchange {
    pub(crate) const ALL: [Self; 3] = [Self::OpenConnection, Self::NewConnection, Self::Datagram];

    pub(crate) fn title(self) -> &'static str {
        match self {
            Self::OpenConnection => "Round trip on an open TCP connection",
            Self::NewConnection => "New TCP connection, without TLS",
            Self::Datagram => "UDP round trip, without QUIC",
        }
    }
}

/// Measures on `core`. The daemons run on `daemon_core`.
pub(crate) fn measure(
    rounds: u32,
    core: usize,
    daemon_core: &'static str,
) -> Result<Vec<DenyListCost>> {
    let mut edges = [
        Edge::new("", daemon_core)?,
        Edge::new(&list()?, daemon_core)?,
    ];
    let mut costs = Vec::new();
    for _ in 0..rounds {
        for exchange in Exchange::ALL {
            interrupt::check()?;
            let measured =
                thread::scope(|scope| scope.spawn(|| round(exchange, &edges, core)).join());
            costs.push(measured.map_err(|_| anyhow!("the measuring thread panicked"))??);
        }
    }
    edges.iter_mut().try_for_each(|it| it.guard.teardown())?;
    Ok(costs)
}

/// Ranges of the lengths 24 to 32, spread over the IPv4 space. The visitor's neighbour is among them.
fn list() -> Result<String> {
    let mut text = "10.0.7.8\n".to_owned();
    for number in 1..RANGES {
        let base = Ipv4Addr::from((number * 167) << 8);
        writeln!(text, "{base}/{}", 24 + number % 9)?;
    }
    Ok(text)
}

fn round(exchange: Exchange, edges: &[Edge; 2], core: usize) -> Result<DenyListCost> {
    claim(core)?;
    let mut bursts = [[0.0; 2]; BURSTS];
    for (number, times) in bursts.iter_mut().enumerate() {
        for turn in 0..times.len() {
            let index = (number + turn) % times.len();
            times[index] = edges[index].burst(exchange)?;
        }
    }
    let median = |value: fn([f64; 2]) -> f64| {
        Spread::of(bursts.map(value))
            .expect("there are bursts")
            .median
    };
    Ok(DenyListCost {
        exchange,
        without_us: median(|[without, _]| without),
        with_us: median(|[_, with]| with),
        ratio: median(|[without, with]| with / without),
    })
}

/// A guarded edge host, and a visitor with a connection and a UDP socket to it.
struct Edge {
    guard: Guard,
    listener: TcpListener,
    connection: [TcpStream; 2],
    datagram_sockets: [UdpSocket; 2],
    outside: Namespace,
    _host: Namespace,
}

impl Edge {
    fn new(list: &str, daemon_core: &'static str) -> Result<Self> {
        let address = SocketAddr::from(PUBLIC_PORT);
        let host = Namespace::new()?;
        let outside = Namespace::new()?;
        cable("eth0", [(&host, "10.0.7.1"), (&outside, "10.0.7.8")])?;
        let node = Peer {
            name: "edge".to_owned(),
            role: "edge",
            addresses: vec![address.ip()],
        };
        let mut guard = Guard::inside(&host, node, "deny")?;
        guard.wrapper = vec!["taskset", "--cpu-list", daemon_core];
        CONFIG.clone_into(&mut guard.files.more);
        folder::write(&guard.folder().join("deny.txt"), list)?;
        guard.write()?;
        guard.start()?;
        let is_admitted = knock::send(&outside, address, Type::STREAM) != knock::Response::Silence;
        ensure!(
            is_admitted == list.is_empty(),
            "the deny list is not enforced"
        );
        lines(
            "ip",
            &outside,
            "address flush dev eth0\naddress add 10.0.7.9/24 dev eth0\n",
        )?;

        let listener = host.run(|| TcpListener::bind(address))?;
        let client = outside.run(|| TcpStream::connect_timeout(&address, PATIENCE))?;
        let connection = [client, listener.accept()?.0];
        let visitor = SocketAddr::from(([10, 0, 7, 9], 50_000));
        let datagram_sockets = [
            outside.run(|| UdpSocket::bind(visitor))?,
            host.run(|| UdpSocket::bind(address))?,
        ];
        for (socket, peer) in datagram_sockets.iter().zip([address, visitor]) {
            socket.connect(peer)?;
            socket.set_read_timeout(Some(PATIENCE))?;
        }
        Ok(Self {
            guard,
            listener,
            connection,
            datagram_sockets,
            outside,
            _host: host,
        })
    }

    /// Microseconds per exchange.
    fn burst(&self, exchange: Exchange) -> Result<f64> {
        match exchange {
            Exchange::OpenConnection => burst(|| tcp_round_trip(&self.connection)),
            Exchange::NewConnection => self.outside.run(|| burst(|| self.connect())),
            Exchange::Datagram => burst(|| self.udp_round_trip()),
        }
    }

    fn connect(&self) -> Result<()> {
        let mut client = TcpStream::connect_timeout(&PUBLIC_PORT.into(), PATIENCE)?;
        // A reset leaves no socket in TIME_WAIT, which would slow the later rounds.
        SockRef::from(&client).set_linger(Some(Duration::ZERO))?;
        let _server = self.listener.accept()?;
        client.write_all(b"x")?;
        drop(client);
        Ok(())
    }

    fn udp_round_trip(&self) -> Result<()> {
        let [client, server] = &self.datagram_sockets;
        for (from, to) in [(client, server), (server, client)] {
            from.send(b"x")?;
            to.recv(&mut [0])?;
        }
        Ok(())
    }
}
