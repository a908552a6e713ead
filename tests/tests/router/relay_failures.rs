//! A relayed session that fails, or loses its route, ends at once and as a failure.

use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::thread;
use std::time::Duration;

use harness::edge::router::Router;
use harness::edge::upgradable::Upgradable;
use harness::edge::{Edge, HOST};
use harness::hosts::namespace::Network;
use harness::servers::backend::{Backend, Conversation};
use harness::wait;
use socket2::SockRef;

const PORT: u16 = 2222;
const NO_ROUTES: &str = "tenant: acme\nupstreams: {}\nroutes: []\n";
const UPGRADE: &str = "Connection: Upgrade\r\nUpgrade: websocket\r\n\r\n";

fn edge() -> Edge {
    let mut edge = Edge::with_backend("relay-failures", 9000).unwrap();
    edge.more = format!("tcp: {{ports: [{PORT}]}}\n");
    edge.workers = 1;
    edge
}

/// Routes the port to `endpoints`, and [`HOST`] to the first of them.
fn write_routes(edge: &Edge, endpoints: &[SocketAddr], options: &str) {
    let endpoints = Vec::from_iter(endpoints.iter().map(SocketAddr::to_string));
    let web = &endpoints[0];
    let text = format!(
        "tenant: acme\nupstreams: {{tcp: {{endpoints: {endpoints:?}, passthrough: true}}, web: {{endpoints: ['{web}']}}}}\n\
         routes: [{{host: tcp:{PORT}, upstream: tcp, {options}}}, {{host: {HOST}, upstream: web, {options}}}]\n"
    );
    edge.routes("acme", &text).unwrap();
}

fn connect(address: SocketAddr) -> TcpStream {
    let stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(2 * wait::PATIENCE)).unwrap();
    stream
}

/// Echoes, after it has agreed to an upgrade if the first data asks for one.
fn echo(conversation: &mut Conversation) -> std::io::Result<()> {
    loop {
        match conversation.some()? {
            bytes if bytes.is_empty() => return Ok(()),
            bytes if bytes.starts_with(b"GET ") => {
                conversation.send(format!("HTTP/1.1 101 Switching Protocols\r\n{UPGRADE}"))?
            }
            bytes => conversation.send(bytes)?,
        }
    }
}

fn ping(stream: &mut TcpStream) {
    let mut reply = [0; 4];
    stream.write_all(b"ping").unwrap();
    stream.read_exact(&mut reply).unwrap();
    assert_eq!(&reply, b"ping");
}

fn abort(stream: TcpStream) {
    SockRef::from(&stream)
        .set_linger(Some(Duration::ZERO))
        .unwrap();
}

/// What is left to read, and the error that follows it.
fn ending(mut stream: TcpStream) -> (usize, Option<ErrorKind>) {
    let mut rest = Vec::new();
    let error = stream.read_to_end(&mut rest).err();
    (rest.len(), error.map(|it| it.kind()))
}

const RESET: Option<ErrorKind> = Some(ErrorKind::ConnectionReset);

#[test]
fn a_reset_arrives_as_a_reset_after_the_data_before_it() {
    let edge = edge();
    let listener = TcpListener::bind(edge.port(9001)).unwrap();
    write_routes(&edge, &[edge.port(9001)], "");
    let mut router = edge.start().unwrap();
    let session = || {
        let mut client = connect(edge.port(PORT));
        let (mut server, _) = listener.accept().unwrap();
        server.write_all(b"!").unwrap();
        client.read_exact(&mut [0]).unwrap();
        (client, server)
    };
    for is_aborted in [false, true] {
        let (client, server) = session();
        let (other_client, other_server) = session();
        for (mut sender, receiver) in [(server, client), (other_client, other_server)] {
            sender.write_all(&[0; 5000]).unwrap();
            if is_aborted {
                abort(sender);
            } else {
                drop(sender);
            }
            assert_eq!(ending(receiver), (5000, RESET.filter(|_| is_aborted)));
        }
    }
    router
        .wait_for_log(&["\"reason\":\"upstream-gone\""])
        .unwrap();
    router
        .wait_for_log(&["\"reason\":\"client-gone\""])
        .unwrap();

    let (client, server) = session();
    router.process.crash();
    assert_eq!([ending(client), ending(server)], [(0, RESET); 2]);
}

#[test]
fn an_endpoint_that_accepts_and_closes_is_ejected_and_loses_no_client_that_has_sent_nothing() {
    for server_speaks_first in [false, true] {
        let edge = edge();
        let _working = Backend::start(edge.port(9001), move |conversation| {
            if server_speaks_first {
                conversation.send("!")?;
            }
            echo(conversation)
        })
        .unwrap();
        let broken = TcpListener::bind(edge.port(9002 + u16::from(server_speaks_first))).unwrap();
        write_routes(&edge, &[edge.port(9001), broken.local_addr().unwrap()], "");
        thread::spawn(move || broken.incoming().for_each(drop));
        let router = edge.start().unwrap();
        let mut sessions = Vec::new();
        for _ in 0..30 {
            let mut client = connect(edge.port(PORT));
            if server_speaks_first {
                client.read_exact(&mut [0]).unwrap();
                ping(&mut client);
            } else if client.write_all(b"?").is_err() || client.read_exact(&mut [0]).is_err() {
                continue;
            }
            sessions.push(client);
        }
        assert!(sessions.len() >= 25, "{} were served", sessions.len());
        router
            .wait_for_log(&["endpoint ejected after failed requests"])
            .unwrap();
    }
}

#[test]
fn data_that_an_endpoint_has_read_without_a_reply_is_not_sent_again() {
    let edge = edge();
    let sinks = [9001, 9002]
        .map(|port| Backend::start(edge.port(port), |it| it.through(b"\n").map(drop)).unwrap());
    write_routes(&edge, &sinks.each_ref().map(Backend::address), "");
    let router = edge.start().unwrap();
    for round in 0..12 {
        let mut client = connect(edge.port(PORT));
        client.write_all(b"event\n").unwrap();
        if round % 2 == 0 {
            client.shutdown(Shutdown::Write).unwrap();
        }
        assert_eq!(ending(client), (0, None));
    }
    assert_eq!(sinks.iter().map(|it| it.count("event")).sum::<usize>(), 12);
    assert_eq!(
        router
            .metric("router_upstream_endpoint_ejections_total")
            .unwrap(),
        0
    );
}

#[test]
fn data_that_an_endpoint_has_read_before_a_reset_is_not_sent_again() {
    let edge = edge();
    let listener = TcpListener::bind(edge.port(9001)).unwrap();
    let other = Backend::start(edge.port(9002), echo).unwrap();
    write_routes(&edge, &[edge.port(9001), other.address()], "");
    let (executed, commands) = std::sync::mpsc::channel();
    thread::spawn(move || {
        for mut server in listener.incoming().map(Result::unwrap) {
            server.read_exact(&mut [0]).unwrap();
            executed.send(()).unwrap();
            abort(server);
        }
    });
    let _router = edge.start().unwrap();
    wait::until_true("a command reaches the endpoint that resets", || {
        let mut client = connect(edge.port(PORT));
        client.write_all(b"+").unwrap();
        let is_answered = client.read_exact(&mut [0]).is_ok();
        let was_executed = commands.try_recv().is_ok();
        assert_ne!(is_answered, was_executed);
        was_executed
    })
    .unwrap();
}

#[test]
fn a_ban_and_a_deletion_end_open_sessions_and_other_changes_do_not() {
    let edge = edge();
    let backend = Backend::start(edge.port(9001), echo).unwrap();
    write_routes(&edge, &[backend.address()], "");
    let mut router = edge.start().unwrap();
    let mut change = |options| {
        let loads = |router: &Router| router.log().matches("configuration loaded").count();
        let before = loads(&router);
        match options {
            Some(options) => write_routes(&edge, &[backend.address()], options),
            None => edge.routes("acme", NO_ROUTES).unwrap(),
        }
        router.reload();
        wait::until_true("the reload", || loads(&router) > before).unwrap();
    };
    for revocation in [Some("allow: [192.0.2.0/24]"), None] {
        let mut session = connect(edge.port(PORT));
        let mut tunnel = edge.connect(HOST).unwrap();
        let switched = tunnel.exchange(format!("GET / HTTP/1.1\r\nHost: {HOST}\r\n{UPGRADE}"));
        assert_eq!(switched.unwrap().status, 101);
        ping(&mut session);
        change(Some("deny: [192.0.2.0/24]"));
        // Sessions check their routes once a second.
        thread::sleep(Duration::from_millis(1500));
        ping(&mut session);
        tunnel.send("ping").unwrap();
        assert_eq!(tunnel.take_through(b"ping").unwrap(), b"ping");

        change(revocation);
        assert_eq!(ending(session), (0, RESET));
        assert_eq!(tunnel.rest().unwrap(), b"");
        change(Some(""));
    }
    for reason in ["client-not-allowed", "route-deleted"] {
        for status in ["\"status\":200", "\"status\":101"] {
            router.wait_for_log(&[reason, status]).unwrap();
        }
    }
}

#[test]
fn a_deletion_ends_a_session_that_is_older_than_an_upgrade() {
    let edge = edge();
    let backend = Backend::start(edge.port(9001), echo).unwrap();
    write_routes(&edge, &[backend.address()], "");
    let mut router = Upgradable::start(&edge).unwrap();
    let mut session = connect(edge.port(PORT));
    ping(&mut session);
    router.upgrade().unwrap();
    ping(&mut session);
    edge.routes("acme", NO_ROUTES).unwrap();
    assert_eq!(ending(session), (0, RESET));
}

#[test]
fn sessions_with_a_dead_host_fail_even_if_its_window_is_closed() {
    let mut network = Network::new().unwrap();
    let [router_host, worker] = ["edge", "worker"].map(|name| network.host(name).unwrap());
    let mut edge = edge();
    edge.move_to(&router_host);
    let listener = worker
        .namespace
        .run(|| TcpListener::bind((worker.v4, 5432)));
    let listener = listener.unwrap();
    write_routes(&edge, &[listener.local_addr().unwrap()], "");
    let router = edge.start().unwrap();
    let open = || {
        let mut session = router_host
            .namespace
            .run(|| connect((router_host.v4, PORT).into()));
        let (mut server, _) = listener.accept().unwrap();
        server.write_all(b"hello").unwrap();
        session.read_exact(&mut [0; 5]).unwrap();
        (session, server)
    };
    let (mut query, _idle_server) = open();
    let (mut import, _busy_server) = open();
    import
        .set_write_timeout(Some(Duration::from_secs(1)))
        .unwrap();
    import.write_all(&vec![0; 64 << 20]).unwrap_err();
    network.unplug(&worker).unwrap();
    query.write_all(b"query").unwrap();
    for session in [query, import] {
        assert_eq!(ending(session), (0, RESET));
    }
    router.wait_for_log(&["upstream-lost"]).unwrap();
}
