//! What only clients of HTTP/3 do.

use std::net::UdpSocket;
use std::time::Duration;

use anyhow::{Result, bail};
use harness::clients::any::{Body, Client, Version, body};
use harness::clients::http1::TlsClient;
use harness::clients::http2::run;
use harness::clients::http3::Quic;
use harness::edge::router::tool;
use harness::edge::upgradable::{Upgradable, is_running};
use harness::edge::{Edge, HOST};
use harness::servers::backend::{Backend, OK};
use harness::tool::Tool;
use harness::wait;
use http::Request;
use http_body_util::BodyExt as _;
use nix::sys::signal::Signal;
use quinn::{ConnectionError, ReadError, ReadToEndError};

const URL: &str = "https://shop.acme.example.org/";

/// `/events` sends a byte every 20 ms.
fn edge(label: &str) -> (Edge, Backend) {
    let mut edge = Edge::with_backend(label, 9001).unwrap();
    (edge.http3, edge.workers) = (true, 4);
    let backend = Backend::start(edge.port(9001), |conversation| {
        while let Some(request) = conversation.request()? {
            if request.starts_with(b"GET /events") {
                conversation.send("HTTP/1.1 200 OK\r\n\r\n")?;
                loop {
                    conversation.send(".")?;
                    std::thread::sleep(Duration::from_millis(20));
                }
            }
            conversation.send(OK)?;
        }
        Ok(())
    });
    (edge, backend.unwrap())
}

async fn open(edge: &Edge) -> Result<Client> {
    Client::open(&Version::H3.tls(&edge.ca), edge.https[0], HOST).await
}

async fn connect(edge: &Edge, name: &str) -> Result<Quic> {
    Quic::connect(
        &TlsClient::new(&edge.ca, &["h3"]),
        edge.https[0],
        name,
        1 << 20,
    )
    .await
}

/// A response that never ends.
struct Events(Client, Body);

impl Events {
    async fn open(edge: &Edge) -> Result<Self> {
        let mut client = open(edge).await?;
        let response = client
            .send(Request::get(format!("{URL}events")).body(body(""))?)
            .await?;
        Ok(Self(client, response.into_body()))
    }

    fn quic(&self) -> &Quic {
        let Client::H3(connection) = &self.0 else {
            unreachable!()
        };
        &connection.quic
    }

    /// Reads until the stream is silent for a moment, and then a few more bytes.
    async fn continues(&mut self) -> Result<()> {
        while let Ok(Some(Ok(_))) =
            tokio::time::timeout(Duration::from_millis(5), self.1.frame()).await
        {}
        for _ in 0..5 {
            let Some(frame) = self.1.frame().await else {
                bail!("the response ended")
            };
            frame?;
        }
        Ok(())
    }
}

#[test]
fn it_is_off_until_it_is_set() {
    let edge = Edge::with_backend("h3-off", 9001).unwrap();
    let _backend =
        Backend::answering(edge.port(9001), "HTTP/1.1 204 OK\r\nAlt-Svc: clear\r\n\r\n").unwrap();
    let _router = edge.start().unwrap();
    UdpSocket::bind(edge.https[0]).unwrap();
    let response = run(async {
        Client::open(&Version::H2.tls(&edge.ca), edge.https[0], HOST)
            .await?
            .get(URL)
            .await
    });
    assert_eq!(response.unwrap().headers()["alt-svc"], "clear");
}

#[test]
fn it_starts_and_is_advertised_once_its_port_is_free() {
    let (edge, _backend) = edge("h3-taken");
    let holder = UdpSocket::bind(edge.https[0]).unwrap();
    let router = edge.start().unwrap();
    router
        .wait_for_log(&["another process has the UDP port"])
        .unwrap();
    let is_advertised = || {
        let response = run(async {
            Client::open(&Version::H1.tls(&edge.ca), edge.https[0], HOST)
                .await?
                .get(URL)
                .await
        });
        response.unwrap().headers().contains_key("alt-svc")
    };
    assert!(!is_advertised());
    drop(holder);
    wait::until_true("Alt-Svc", is_advertised).unwrap();
    assert_eq!(
        run(async { open(&edge).await?.get(URL).await })
            .unwrap()
            .status(),
        200
    );
}

#[test]
fn ngtcp2s_client_is_served() {
    let (mut edge, backend) = edge("h3-ngtcp2");
    // Given an address, it sends the server name `localhost`.
    edge.default_certificate = Some("acme".to_owned());
    let router = edge.start().unwrap();
    let (address, upload) = (edge.https[0], edge.folder().join("upload"));
    std::fs::write(&upload, vec![b'a'; 300_000]).unwrap();
    Tool::new("gtlsclient")
        .args([
            "--quiet",
            "--exit-on-all-streams-close",
            "--nstreams=5",
            "--http-method=POST",
        ])
        .args([format!("--data={}", upload.display())])
        .args([&address.ip().to_string(), &address.port().to_string(), URL])
        .succeed()
        .unwrap();
    router
        .wait_for_metric("router_requests_total{protocol=\"h3\",status=\"2xx", 5)
        .unwrap();
    assert_eq!(backend.count("POST / HTTP/1.1"), 5);
}

#[test]
fn a_transfer_survives_new_addresses_and_later_requests_need_a_new_handshake() {
    let (edge, _backend) = edge("h3-migration");
    let _router = edge.start().unwrap();
    run(async {
        let mut events = Events::open(&edge).await?;
        // The kernel's own choice of a socket depends on the port.
        for _ in 0..8 {
            events
                .quic()
                .endpoint
                .rebind(UdpSocket::bind("0.0.0.0:0")?)?;
            events.continues().await?;
            assert_eq!(events.0.get(URL).await?.status(), 200);
        }
        events
            .quic()
            .endpoint
            .rebind(UdpSocket::bind("127.0.0.77:0")?)?;
        while events.0.get(URL).await.is_ok() {}
        events.continues().await
    })
    .unwrap();
}

#[test]
fn connections_survive_upgrades_and_a_failed_one() {
    let (mut edge, _backend) = edge("h3-upgrade");
    edge.more = "timeouts: {drain: 2s, upgrade_drain: 5m}\n".to_owned();
    let mut router = Upgradable::start(&edge).unwrap();
    let sockets = || {
        Tool::new("ss")
            .args(["-Huan", "src", &edge.https[0].to_string()])
            .succeed()
            .unwrap()
            .lines()
            .count()
    };
    run(async {
        let (mut all, first) = (Vec::new(), router.pid());
        for _ in 0..3 {
            all.push(Events::open(&edge).await?);
            router.upgrade()?;
        }
        std::fs::write(edge.configuration(), "broken")?;
        assert!(router.upgrade().is_err());
        edge.write_settings()?;
        for events in &mut all {
            events.continues().await?;
        }
        assert_eq!(sockets(), 16);

        drop(all.remove(0));
        tokio::task::spawn_blocking(move || {
            wait::until_true("the first process to exit", || !is_running(first))
        })
        .await??;
        router.upgrade()?;
        assert_eq!(sockets(), 16, "the first process's sockets are used again");
        for _ in 0..12 {
            assert_eq!(open(&edge).await?.get(URL).await?.status(), 200);
        }
        for events in &mut all {
            events.continues().await?;
        }
        Ok(())
    })
    .unwrap();
}

#[test]
fn after_a_crash_clients_are_reset_at_once() {
    let (edge, _backend) = edge("h3-crash");
    let mut router = edge.start().unwrap();
    run(async {
        let mut events = Events::open(&edge).await?;
        events.continues().await?;
        router.process.signal(Signal::SIGKILL);
        router.process.wait(wait::PATIENCE)?;
        let _router = edge.start()?;
        assert!(events.0.get(URL).await.is_err());
        assert_eq!(
            events.quic().connection.closed().await,
            ConnectionError::Reset
        );
        Ok(())
    })
    .unwrap();
}

#[test]
fn clients_of_an_earlier_process_that_has_died_are_reset() {
    let (mut edge, _backend) = edge("h3-orphans");
    edge.more = "timeouts: {upgrade_drain: 5m}\n".to_owned();
    let mut router = Upgradable::start(&edge).unwrap();
    run(async {
        let mut events = Events::open(&edge).await?;
        router.upgrade()?;
        events.continues().await?;
        router.first.process.crash();
        // The client has got a GOAWAY and sends no request any more. This stream has a reserved type.
        let mut stream = events.quic().connection.open_uni().await?;
        stream.write_all(&[0x21; 100]).await?;
        assert_eq!(
            events.quic().connection.closed().await,
            ConnectionError::Reset
        );
        Ok(())
    })
    .unwrap();
}

#[test]
fn a_refused_upload_may_be_sent_to_its_end() {
    let (mut edge, _backend) = edge("h3-refused");
    edge.more = "limits: {max_body_size: 1KiB}\n".to_owned();
    let _router = edge.start().unwrap();
    // POST https://HOST/ with Content-Length: 2097152, and the start of a DATA frame of that size.
    let fields = [
        &b"\0\0\xd4\xd7\xc1\x50"[..],
        &[HOST.len() as u8],
        HOST.as_bytes(),
        b"\x54\x072097152",
    ]
    .concat();
    let start = [&[1, fields.len() as u8][..], &fields, b"\0\x80\x20\0\0"].concat();
    run(async {
        let quic = connect(&edge, HOST).await?;
        let (mut output, mut input) = quic.connection.open_bi().await?;
        output.write_all(&start).await?;
        input.read_to_end(4096).await?;
        output.write_all(&vec![0; 2 << 20]).await?;
        Ok(output.finish()?)
    })
    .unwrap();
}

#[test]
fn an_idle_connection_is_closed_and_a_busy_one_is_not() {
    let (mut edge, _backend) = edge("h3-idle");
    edge.more = "timeouts: {client_idle: 1s}\n".to_owned();
    let router = edge.start().unwrap();
    run(async {
        let mut events = Events::open(&edge).await?;
        let idle = connect(&edge, HOST).await?;
        match idle.connection.closed().await {
            ConnectionError::ApplicationClosed(it) => assert_eq!(it.error_code, 0x100u32.into()),
            // A late acknowledgement gets a stateless reset, which quinn reports in place of the close before it.
            ConnectionError::Reset => {
                assert_eq!(idle.connection.stats().frame_rx.connection_close, 1)
            }
            reason => panic!("{reason}"),
        }
        router.wait_for_metric("router_connections_open{listener=\"https", 1)?;
        events.continues().await
    })
    .unwrap();
}

#[test]
fn unknown_and_passthrough_names_get_no_handshake() {
    let (edge, _backend) = edge("h3-names");
    let routes = "tenant: acme\nupstreams: {own: {endpoints: ['127.0.0.1:9'], passthrough: true}}\nroutes: [{host: own.acme.example.org, upstream: own}]\n";
    edge.routes("own", routes).unwrap();
    let _router = edge.start().unwrap();
    for name in ["own.acme.example.org", "shop.globex.example.org"] {
        let error = run(connect(&edge, name)).unwrap_err();
        assert!(
            matches!(
                error.downcast_ref(),
                Some(ConnectionError::ConnectionClosed(_))
            ),
            "{error:#}"
        );
    }
}

#[test]
fn a_body_that_contradicts_its_length_never_completes_a_request() {
    let (edge, backend) = edge("h3-length");
    let _router = edge.start().unwrap();
    // POST https://HOST/ with Content-Length: 4.
    let fields = [
        &b"\0\0\xd4\xd7\xc1\x50"[..],
        &[HOST.len() as u8],
        HOST.as_bytes(),
        b"\x54\x014",
    ]
    .concat();
    run(async {
        let quic = connect(&edge, HOST).await?;
        for (data, is_served) in [
            ("abc", false),
            ("abcdGET /smuggled HTTP/1.1\r\n\r\n", false),
            ("abcd", true),
        ] {
            let (mut output, mut input) = quic.connection.open_bi().await?;
            output
                .write_all(
                    &[
                        &[1, fields.len() as u8][..],
                        &fields,
                        &[0, data.len() as u8],
                        data.as_bytes(),
                    ]
                    .concat(),
                )
                .await?;
            output.finish()?;
            let expected =
                (!is_served).then_some(ReadToEndError::Read(ReadError::Reset(0x10eu32.into())));
            assert_eq!(input.read_to_end(4096).await.err(), expected);
        }
        Ok(())
    })
    .unwrap();
    assert_eq!([backend.count("abcd"), backend.count("smuggled")], [1, 0]);
}

#[test]
fn unproven_addresses_get_a_retry_only_under_pressure() {
    let (mut edge, _backend) = edge("h3-retry");
    edge.workers = 1;
    edge.more = "timeouts: {handshake: 2m}\n".to_owned();
    let router = edge.start().unwrap();
    run(async {
        let mut events = Events::open(&edge).await?;
        assert_eq!(router.metric("router_quic_retries_total")?, 0);
        // Passes packets on, and no response back: to the router, their source looks forged.
        let (relay, output) = (
            tokio::net::UdpSocket::bind("127.0.0.1:0").await?,
            UdpSocket::bind("127.0.0.1:0")?,
        );
        let (address, target) = (relay.local_addr()?, edge.https[0]);
        tokio::spawn(async move {
            let mut packet = [0; 2048];
            while let Ok(length) = relay.recv(&mut packet).await {
                output.send_to(&packet[..length], target).unwrap();
            }
        });
        let tls = TlsClient::new(&edge.ca, &["h3"]);
        while router.metric("router_quic_retries_total")? < 20 {
            let tls = tls.clone();
            tokio::spawn(async move { Quic::connect(&tls, address, HOST, 1).await });
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        assert!(router.metric("router_connections_open{listener=\"https")? <= 65);
        assert_eq!(open(&edge).await?.get(URL).await?.status(), 200);
        events.continues().await
    })
    .unwrap();
}

#[test]
fn one_tenants_stalled_downloads_cost_its_neighbour_no_request() {
    const GREEDY: &str = "greedy.acme.example.org";
    let (mut edge, _backend) = edge("h3-neighbour");
    edge.workers = 1;
    edge.more = "limits: {connections: 50, buffer_memory: 16MiB}\n".to_owned();
    let routes = format!(
        "tenant: greedy\nupstreams: {{video: {{endpoints: ['{}']}}}}\nroutes: [{{host: {GREEDY}, upstream: video}}]\n",
        edge.port(9002)
    );
    edge.routes("greedy", &routes).unwrap();
    let _video = Backend::start(edge.port(9002), |conversation| {
        conversation.request()?;
        conversation.send("HTTP/1.1 200 OK\r\n\r\n")?;
        loop {
            conversation.send([0; 65_536])?;
        }
    })
    .unwrap();
    let _router = edge.start().unwrap();
    run(async {
        let (mut events, mut stalled) = (Events::open(&edge).await?, Vec::new());
        for _ in 0..80 {
            let download = async {
                let mut client =
                    Client::open(&Version::H3.tls(&edge.ca), edge.https[0], GREEDY).await?;
                let request = Request::get(format!("https://{GREEDY}/")).body(body(""))?;
                anyhow::Ok((client.send(request).await?, client))
            };
            stalled.push(tokio::time::timeout(Duration::from_millis(200), download).await);
            for version in [Version::H3, Version::H1] {
                let mut client = Client::open(&version.tls(&edge.ca), edge.https[0], HOST).await?;
                assert_eq!(client.get(URL).await?.status(), 200);
            }
        }
        events.continues().await
    })
    .unwrap();
}

#[test]
fn explain_says_whether_it_is_offered() {
    let (mut edge, _backend) = edge("h3-explain");
    for is_on in [true, false] {
        edge.http3 = is_on;
        edge.write_settings().unwrap();
        let explain = tool(&[
            "explain",
            "--config",
            edge.configuration().to_str().unwrap(),
            URL,
        ]);
        assert_eq!(
            explain.unwrap().succeed().unwrap().contains("Alt-Svc"),
            is_on
        );
    }
}

#[test]
fn responses_that_are_not_read_do_not_block_the_connection() {
    let (edge, backend) = edge("h3-unread");
    drop(backend);
    let _backend = Backend::start(edge.port(9001), |conversation| {
        while let Some(request) = conversation.request()? {
            if request.starts_with(b"GET /video") {
                conversation.send("HTTP/1.1 200 OK\r\n\r\n")?;
                loop {
                    conversation.send([0; 65_536])?;
                }
            }
            conversation.send(OK)?;
        }
        Ok(())
    })
    .unwrap();
    let _router = edge.start().unwrap();
    run(async {
        let (mut client, mut paused) = (open(&edge).await?, Vec::new());
        for _ in 0..12 {
            paused.push(
                client
                    .send(Request::get(format!("{URL}video")).body(body(""))?)
                    .await?,
            );
            assert_eq!(client.get(URL).await?.status(), 200);
        }
        Ok(())
    })
    .unwrap();
}
