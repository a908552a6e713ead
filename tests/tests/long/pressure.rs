//! One tenant presses on the router's shared resources at once, and its neighbour notices nothing.

#[path = "../router/greedy.rs"]
mod greedy;

use std::collections::VecDeque;
use std::net::UdpSocket;
use std::thread;
use std::time::{Duration, Instant};

use greedy::{NEIGHBOUR, SQUATTERS, STALLERS, dropped, edge, request};
use harness::edge::Edge;
use harness::tool::Tool;

/// The growth of the process plus its socket buffers, with `buffer_memory: 32MiB` and 400 connections.
const BOUND: u64 = 128 << 20;

/// The queues of the router's sockets.
fn kernel_bytes(edge: &Edge) -> u64 {
    let filter = format!(
        "sport = :{} or ( dport >= :9001 and dport <= :9007 )",
        edge.https[0].port()
    );
    let sockets = Tool::new("ss").args(["-tnm", &filter]).succeed().unwrap();
    sockets
        .split(['(', ','])
        .filter_map(|it| it.strip_prefix(['r', 'w'])?.parse::<u64>().ok())
        .sum()
}

#[test]
fn a_neighbour_loses_no_request_and_memory_stays_bounded() {
    let (mut edge, _backends) = edge("connections: 400, buffer_memory: 32MiB");
    let _silent_dns = UdpSocket::bind(edge.port(5353)).unwrap();
    edge.more += &format!("name_servers: ['{}']\n", edge.port(5353));
    for index in 0..300 {
        let text = format!(
            "tenant: greedy\nupstreams: {{u{index}: {{endpoints: ['{}', 'n{index}.test:9002'], check: {{interval: 1s, timeout: 1s}}}}}}\n\
             routes: [{{host: n{index}.example.org, upstream: u{index}}}]\n",
            edge.port(9002)
        );
        edge.routes(&format!("n{index}"), &text).unwrap();
    }
    // Nobody reads the access log.
    let stalled_log = format!(
        "cd {} && mkfifo fifo && exec \"$0\" \"$@\" 1<>fifo",
        edge.folder().display()
    );
    let router = edge.start_under(&["sh", "-c", &stalled_log]).unwrap();
    let (edge, before) = (&edge, router.process.resident_bytes().unwrap());
    let mut flooder = edge.connect("small.example.org").unwrap();
    let long = format!(
        "GET /{} HTTP/1.1\r\nHost: small.example.org\r\n\r\n",
        "x".repeat(2000)
    );
    (0..1500).for_each(|_| drop(flooder.exchange(&long).unwrap()));
    let end = Instant::now() + Duration::from_secs(45);
    let watch: greedy::Client = |edge| {
        let mut client = edge.connect("small.example.org")?;
        client.send("GET /watch HTTP/1.1\r\nHost: small.example.org\r\n\r\n")?;
        Ok(client)
    };
    let (mut served, mut peak) = (0, 0);
    thread::scope(|scope| {
        for (_, open) in SQUATTERS
            .into_iter()
            .chain(STALLERS)
            .chain([("watch", watch)])
        {
            scope.spawn(move || {
                let mut held = VecDeque::new();
                while Instant::now() < end {
                    held.push_front(open(edge));
                    held.truncate(200);
                    thread::sleep(Duration::from_millis(100));
                }
            });
        }
        let mut kept = edge.connect(NEIGHBOUR).unwrap();
        while Instant::now() < end {
            let first = request(edge, "neighbour", "").unwrap().response("GET");
            let again = kept.exchange(format!("GET / HTTP/1.1\r\nHost: {NEIGHBOUR}\r\n\r\n"));
            assert_eq!([first, again].map(|it| it.unwrap().status), [200; 2]);
            served += 2;
            peak = peak.max(
                router
                    .process
                    .resident_bytes()
                    .unwrap()
                    .saturating_sub(before)
                    + kernel_bytes(edge),
            );
            thread::sleep(Duration::from_millis(50));
        }
    });
    let losses = |tenant| {
        ["connection", "transfer", "log_record"]
            .map(|it| router.metric(&dropped(tenant, it)).unwrap())
    };
    let lost = losses("greedy");
    eprintln!(
        "{served} requests served, peak {} MiB, the greedy tenant lost {lost:?}",
        peak >> 20
    );
    assert!(!lost.contains(&0) && peak < BOUND);
    assert_eq!(losses("neighbour"), [0; 3]);
}
