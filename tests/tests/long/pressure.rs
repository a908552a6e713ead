//! One tenant presses on the router's shared resources at once, and its neighbour notices nothing.

#[path = "../router/greedy.rs"]
mod greedy;

use std::collections::VecDeque;
use std::net::UdpSocket;
use std::thread;
use std::time::{Duration, Instant};

use greedy::{NEIGHBOUR, SQUATTERS, STALLERS, dropped, edge, request};
use harness::clients::http1::{Connection, TlsClient};
use harness::edge::{Edge, Upstream, route_file};
use harness::hosts::namespace::{Host, Network};
use harness::servers::pebble::Pebble;
use harness::tool::Tool;
use harness::wait;

/// The growth of the process plus its socket buffers, with `buffer_memory: 32MiB` and 400 connections.
const BOUND: u64 = 128 << 20;

/// The queues of the router's sockets.
fn kernel_bytes(edge: &Edge, host: &Host) -> u64 {
    let filter = format!(
        "sport = :{} or ( dport >= :9001 and dport <= :9007 )",
        edge.https[0].port()
    );
    let ss = Tool::new("ss").namespace(Some(&host.namespace));
    let sockets = ss.args(["-tnm", &filter]).succeed().unwrap();
    sockets
        .split(['(', ','])
        .filter_map(|it| it.strip_prefix(['r', 'w'])?.parse::<u64>().ok())
        .sum()
}

/// Sends the first 3 MiB of an HTTP/2 upload as a distant client, and returns the stream window that it was granted.
fn upload(edge: &Edge, host: &str) -> anyhow::Result<(Connection, i64)> {
    const CHUNK: i64 = 4096;
    let frame = |kind: u8, flags: u8, stream: u8, payload: &[u8]| {
        let [high, low] = (payload.len() as u16).to_be_bytes();
        [&[0, high, low, kind, flags, 0, 0, 0, stream][..], payload].concat()
    };
    let number = |bytes: &[u8]| bytes.iter().fold(0, |sum, it| sum * 256 + i64::from(*it));
    let mut client = TlsClient::new(&edge.ca, &["h2"]).connect(edge.https[0], host)?;
    // POST / with a Content-Length.
    let head = [
        &[0x83, 0x87, 0x84, 1, host.len() as u8][..],
        host.as_bytes(),
        b"\x0f\x0d\x079999999",
    ]
    .concat();
    client.send("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n")?;
    client.send([frame(4, 0, 0, &[]), frame(1, 4, 1, &head)].concat())?;
    // The updates are those of the connection and of the stream.
    let (mut sent, mut window, mut updates) = (0_i64, 65535_i64, [0_i64; 2]);
    while sent < 3 << 20 {
        if sent + CHUNK <= (65535 + updates[0]).min(window + updates[1]) {
            client.send(frame(0, 0, 1, &[0; CHUNK as usize]))?;
            sent += CHUNK;
            continue;
        }
        let head = client.take(9)?;
        let payload = client.take(number(&head[..3]) as usize)?;
        match (head[3], head[4]) {
            // SETTINGS
            (4, 0) => {
                let initial = payload.chunks(6).find(|it| it[1] == 4);
                window = initial.map_or(window, |it| number(&it[2..]));
                client.send(frame(4, 1, 0, &[]))?;
            }
            // PING, by which the router measures the round trip.
            (6, 0) => {
                thread::sleep(Duration::from_millis(500));
                client.send(frame(6, 1, 0, &payload))?;
            }
            // WINDOW_UPDATE
            (8, _) => updates[usize::from(head[8])] += number(&payload),
            _ => {}
        }
    }
    Ok((client, window))
}

/// Adds routes that need automatic certificates.
fn add_domains(edge: &Edge, tenant: &str, count: usize) {
    let hosts = Vec::from_iter((0..count).map(|it| format!("n{it}.{tenant}.example.com")));
    let routes = Vec::from_iter(hosts.iter().map(|it| (it.as_str(), "domains")));
    let upstreams = [Upstream::plain("domains", &[edge.port(9001)])];
    edge.routes(
        &format!("{tenant}-domains"),
        &route_file(tenant, &upstreams, &routes),
    )
    .unwrap();
}

#[test]
fn a_neighbour_loses_no_request_and_memory_stays_bounded() {
    let mut network = Network::new().unwrap();
    let [host, clients] = ["edge", "clients"].map(|it| network.host(it).unwrap());
    clients.namespace.run(|| press(&host));
}

/// The clients reach `host` through its guard. The endpoints and the CA run beside the router.
fn press(host: &Host) {
    let inside = &host.namespace;
    let (mut edge, _backends) = inside.run(|| edge("connections: 400, buffer_memory: 32MiB"));
    edge.move_to(host);
    let _guard = edge.start_guard().unwrap();
    let _silent_dns = inside.run(|| UdpSocket::bind(edge.port(5353))).unwrap();
    edge.more += &format!("name_servers: ['{}']\n", edge.port(5353));
    edge.more += "trusted_cdns: [{addresses: [10.77.0.0/24], header: X-Real-IP}]\n";
    let ports = serde_json::json!({"httpPort": 80, "tlsPort": 443});
    let pebble = Pebble::start_on(host, &ports).unwrap();
    edge.more += &pebble.section("  limits: {orders_per_tenant: 5, new_orders: 10}\n");
    // Each has a name that does not resolve, and a dead endpoint to check and log.
    for index in 0..300 {
        let text = format!(
            "tenant: greedy\nupstreams: {{u{index}: {{endpoints: ['{}', '{}', 'n{index}.test:9002'], check: {{interval: 1s, timeout: 1s}}}}}}\n\
             routes: [{{host: n{index}.example.org, upstream: u{index}, client_requests_per_second: 1, client_request_burst: 1}}]\n",
            edge.port(9002),
            edge.port(10_000 + index)
        );
        edge.routes(&format!("n{index}"), &text).unwrap();
    }
    // Nobody reads the access log. A tenant's share is 200 requests, and about 170 connections to endpoints.
    let stalled_log = format!(
        "ulimit -n 860 && cd {} && mkfifo fifo && exec \"$0\" \"$@\" 1<>fifo",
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
    let watch: greedy::Client = |edge| {
        let mut client = edge.connect("small.example.org")?;
        client.send("GET /watch HTTP/1.1\r\nHost: small.example.org\r\n\r\n")?;
        Ok(client)
    };
    // A window narrows when its upload pauses, so only simultaneous uploads use up a share.
    let mut uploads = Vec::new();
    wait::until_true("the upload share to run out", || {
        thread::scope(|scope| {
            let start = |_| scope.spawn(|| upload(edge, "small.example.org").unwrap());
            let threads = Vec::from_iter((0..18).map(start));
            uploads = Vec::from_iter(threads.into_iter().map(|it| it.join().unwrap()));
        });
        let metric = "router_tenant_slowed_total{tenant=\"greedy\",limit=\"tenant-upload-share";
        router.metric(metric).unwrap() > 0
    })
    .unwrap();
    let credit: i64 = uploads.iter().map(|it| it.1).sum();
    assert!(credit >= 8 << 20, "{credit}");
    assert!(upload(edge, NEIGHBOUR).unwrap().1 > 64 << 10);
    // Streams to an HTTP/2 endpoint need no more connections than the first one.
    let stream: greedy::Client = |edge| request(edge, "h2", "");
    let mut held = vec![stream(edge).unwrap()];
    for (open, effect, limit) in [
        (watch, "slowed", "connection"),
        (stream, "limited", "request"),
    ] {
        let metric =
            format!("router_tenant_{effect}_total{{tenant=\"greedy\",limit=\"tenant-{limit}-share");
        wait::until_true(&metric, || {
            held.extend((0..10).map(|_| open(edge).unwrap()));
            router.metric(&metric).unwrap() > 0
        })
        .unwrap();
    }
    assert!(upload(edge, NEIGHBOUR).unwrap().1 > 64 << 10);
    drop(held);
    add_domains(edge, "greedy", 50);
    let end = Instant::now() + Duration::from_secs(45);
    let (mut served, mut peak) = (0, 0);
    thread::scope(|scope| {
        scope.spawn(|| {
            wait::until("the ACME budget to run out", 2 * wait::PATIENCE, || {
                router
                    .admin("/acme")
                    .ok()
                    .filter(|it| it.contains("\"limited\""))
            })
            .unwrap();
            add_domains(edge, "neighbour", 1);
            pebble
                .wait_for(edge.https[0], "n0.neighbour.example.com")
                .unwrap();
        });
        // Each request is from a new client address.
        scope.spawn(|| {
            for index in (0..u16::MAX).take_while(|_| Instant::now() < end) {
                let client = request(edge, "n0", &format!("X-Real-IP: 2001:db8:{index:x}::1\r\n"));
                let _ = client.and_then(|mut it| it.response("GET"));
                thread::sleep(Duration::from_millis(50));
            }
        });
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
                    + kernel_bytes(edge, host),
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
    router
        .wait_for_log(&["too many log lines", "greedy"])
        .unwrap();
}
