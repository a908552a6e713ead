//! The line emulator. Durations have only lower bounds, which hold on any machine. Needs root.

use std::io::{Read, Write};
use std::net::{IpAddr, TcpListener, TcpStream};
use std::time::{Duration, Instant};

use harness::hosts::line::{Line, Shape};
use harness::hosts::namespace::{Namespace, Network};
use harness::tool::Tool;

const ROUND_TRIP: Duration = Duration::from_millis(30);

fn download(client: &Namespace, server: &Namespace, address: IpAddr, bytes: usize) -> Duration {
    let listener = server.run(|| TcpListener::bind((address, 80))).unwrap();
    let (sent, mut received) = (b"0123456789".repeat(bytes / 10), Vec::new());
    let start = Instant::now();
    let mut stream = client.run(|| TcpStream::connect((address, 80))).unwrap();
    std::thread::scope(|scope| {
        scope.spawn(|| listener.accept().unwrap().0.write_all(&sent).unwrap());
        stream.read_to_end(&mut received).unwrap();
    });
    assert!(received == sent);
    start.elapsed()
}

#[test]
fn a_line_delays_and_limits_the_rate() {
    let [a, b] = [(); 2].map(|()| Namespace::new().unwrap());
    let [near, far] = [1, 2].map(|it| IpAddr::from([10, 78, 0, it]));
    let shape = Shape::new(400_000, ROUND_TRIP);
    let _line = Line::between([(&a, near), (&b, far)], shape).unwrap();
    assert!(download(&a, &b, far, 10) >= 2 * ROUND_TRIP);
    assert!(download(&b, &a, near, 50_000_000) >= Duration::from_secs(1));
}

#[test]
fn a_lossy_line_makes_tcp_retransmit() {
    let mut network = Network::new().unwrap();
    let [client, server] = ["client", "server"].map(|it| network.host(it).unwrap());
    let _line = Line::to(&client, Shape::new(100_000, ROUND_TRIP).lossy(0.05, 1)).unwrap();
    download(&client.namespace, &server.namespace, server.v4, 300_000);
    // nstat omits counters that are zero.
    let nstat = Tool::new("nstat").args(["-as", "TcpExtTCPSackRecovery"]);
    let counters = nstat.namespace(Some(&server.namespace)).succeed().unwrap();
    assert!(counters.contains("SackRecovery"), "{counters}");
}
