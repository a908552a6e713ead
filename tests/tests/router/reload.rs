//! New files without a cut, bad files without a change, and a drain to the end.

use std::io::Read as _;
use std::sync::Mutex;
use std::sync::mpsc::{Sender, channel};
use std::time::{Duration, Instant};

use harness::ca::KeyKind;
use harness::clients::any::Version;
use harness::clients::http1::Connection;
use harness::clients::load::Load;
use harness::clients::websocket;
use harness::edge::{Edge, HOST, Upstream, route_file};
use harness::servers::backend::{Backend, OK};
use harness::servers::nginx::Ingress;
use harness::{folder, wait};

use crate::every_protocol::{edge_for_all, for_every_protocol, get};

for_every_protocol! {
    a_drain_ends_at_its_deadline,
    a_download_outlasts_a_reload_and_a_drain,
    sighup_brings_new_routes_in_and_takes_old_ones_out,
    a_changed_file_is_noticed_without_a_signal,
    a_bad_file_changes_nothing_of_its_own_and_nobody_elses,
    reloads_cut_neither_websocket_nor_download_nor_get,
    a_drain_that_is_to_wait_serves_meanwhile_and_says_that_it_is_not_ready,
}

const OTHER: &str = "other.acme.example.org";

fn raw_get(host: &str) -> String {
    format!("GET / HTTP/1.1\r\nHost: {host}\r\n\r\n")
}

/// The status of `host`, on a connection for [`HOST`].
fn status(edge: &Edge, version: Version, host: &str) -> u16 {
    let mut client = edge.client(version, HOST).unwrap();
    client
        .get(&format!("https://{host}/"))
        .unwrap()
        .status()
        .into()
}

/// Writes the edge's one route file with these hosts.
fn route(edge: &Edge, hosts: &[&str]) {
    let routes: Vec<_> = hosts.iter().map(|host| (*host, "workers")).collect();
    let upstream = Upstream::plain("workers", &[edge.port(9001)]);
    edge.routes("acme", &route_file("acme", &[upstream], &routes))
        .unwrap();
}

fn sighup_brings_new_routes_in_and_takes_old_ones_out(version: Version) {
    let edge = edge_for_all("reload-hup");
    let _backend = Backend::answering(edge.port(9001), OK).unwrap();
    let mut router = edge.start().unwrap();
    let mut open = edge.client(version, HOST).unwrap();
    assert_eq!(
        (
            open.exchange(get("/")).unwrap().status().as_u16(),
            status(&edge, version, OTHER)
        ),
        (200, 404)
    );
    route(&edge, &[OTHER]);
    router.reload();
    wait::until_true("the new route", || status(&edge, version, OTHER) == 200).unwrap();
    assert_eq!(status(&edge, version, HOST), 404, "the old route is gone");
    // A connection from before knows the new routes too.
    assert_eq!(
        open.get(&format!("https://{OTHER}/")).unwrap().status(),
        200
    );
}

fn a_changed_file_is_noticed_without_a_signal(version: Version) {
    let edge = edge_for_all("reload-watch");
    let _backend = Backend::answering(edge.port(9001), OK).unwrap();
    let _router = edge.start().unwrap();
    assert_eq!(status(&edge, version, OTHER), 404);
    // A new file, a changed one, a removed one.
    let extra = route_file(
        "acme",
        &[Upstream::plain("more", &[edge.port(9001)])],
        &[(OTHER, "more")],
    );
    edge.routes("acme-more", &extra).unwrap();
    wait::until_true("the new file", || status(&edge, version, OTHER) == 200).unwrap();
    let third = "third.acme.example.org";
    edge.routes("acme-more", &extra.replace(OTHER, third))
        .unwrap();
    wait::until_true("the changed file", || status(&edge, version, third) == 200).unwrap();
    assert_eq!(status(&edge, version, OTHER), 404);
    std::fs::remove_file(edge.folder().join("routes.d/acme-more.yaml")).unwrap();
    wait::until_true("the removed file", || status(&edge, version, third) == 404).unwrap();
    assert_eq!(status(&edge, version, HOST), 200);
}

fn a_bad_file_changes_nothing_of_its_own_and_nobody_elses(version: Version) {
    let edge = edge_for_all("reload-bad");
    let _backend = Backend::answering(edge.port(9001), OK).unwrap();
    let mut router = edge.start().unwrap();
    let good = route_file(
        "acme",
        &[Upstream::plain("workers", &[edge.port(9001)])],
        &[(HOST, "workers")],
    );
    for (what, bad, words) in [
        (
            "an unknown key",
            good.replace("upstream: workers", "upstraem: workers"),
            &["acme.yaml:8", "upstraem"][..],
        ),
        (
            "an upstream that is not there",
            good.replace("upstream: workers", "upstream: wokers"),
            &["acme.yaml:8", "wokers"],
        ),
        (
            "a bad address",
            good.replace(":9001", ":99999"),
            &["acme.yaml:5", "endpoints"],
        ),
        ("no YAML", "tenant: [".to_owned(), &["acme.yaml:1:9"]),
        ("an empty file", String::new(), &["acme.yaml"]),
    ] {
        let before = router.log().len();
        // The other, good change in the same load comes all the same.
        edge.routes(
            "zz-extra",
            &route_file(
                "acme",
                &[Upstream::plain("x", &[edge.port(9001)])],
                &[(OTHER, "x")],
            ),
        )
        .unwrap();
        edge.routes("acme", &bad).unwrap();
        router.reload();
        let said = wait::until(&format!("a word about {what}"), wait::PATIENCE, || {
            let log = router.log().split_off(before);
            words.iter().all(|word| log.contains(word)).then_some(log)
        });
        said.unwrap_or_else(|error| panic!("{error:#}; log: {}", router.log().split_off(before)));
        wait::until_true("the other file", || status(&edge, version, OTHER) == 200).unwrap();
        assert_eq!(status(&edge, version, HOST), 200, "{what}");
        // Back to good files, and the router is as able as before.
        edge.routes("acme", &good).unwrap();
        router.reload();
        wait::until_true("the good files", || status(&edge, version, OTHER) == 200).unwrap();
        std::fs::remove_file(edge.folder().join("routes.d/zz-extra.yaml")).unwrap();
        router.reload();
        wait::until_true("the extra route to go", || {
            status(&edge, version, OTHER) == 404
        })
        .unwrap();
    }
    // router.yaml itself.
    folder::write(
        &edge.configuration(),
        edge.settings().replace("https:\n", "htps:\n"),
    )
    .unwrap();
    router.reload();
    router.wait_for_log(&["router.yaml", "htps"]).unwrap();
    assert_eq!(status(&edge, version, HOST), 200);
}

#[test]
fn a_router_starts_beside_broken_files_with_what_was_last_good() {
    let edge = Edge::with_backend("reload-restart", 9001).unwrap();
    let _backend = Backend::answering(edge.port(9001), OK).unwrap();
    let name = "www.globex.example.net";
    edge.certificate("globex", &[name], KeyKind::Ecdsa).unwrap();
    let mut router = edge.start().unwrap();
    let shown = |name: &str| {
        let connection = edge.connect(name).ok()?;
        Some(connection.handshake()?.certificate.clone())
    };
    let before = shown(name).unwrap();
    let kept = || {
        let folders = std::fs::read_dir(edge.folder().join("state/last-good")).ok()?;
        let folder = folders.flatten().next()?.path();
        Some(std::fs::read_dir(folder).ok()?.count())
    };
    // Two pairs, a route file, whose they are, and a lock.
    wait::until_true("it to be kept", || kept() == Some(5)).unwrap();
    router.terminate();
    router.process.wait(wait::PATIENCE).unwrap();

    // A renewal that is caught half way, and a slip of the pen.
    let new = edge.ca.issue(&[name], KeyKind::Ecdsa).unwrap();
    let certs = edge.folder().join("certs");
    folder::write(&certs.join("globex.crt"), &new.chain).unwrap();
    edge.routes("acme", "tenant: [").unwrap();
    let mut router = edge.start().unwrap();
    assert_eq!(shown(name).as_ref(), Some(&before));
    assert_eq!(status(&edge, Version::H1, HOST), 200);
    for words in [["globex.key", "does not match"], ["acme.yaml", "1:9"]] {
        router.wait_for_log(&words).unwrap();
    }
    let ready = router.admin("/readyz").unwrap();
    assert!(
        ready.starts_with("ok\n") && ready.contains("globex.key"),
        "{ready}"
    );
    assert!(ready.contains("acme.yaml"), "{ready}");

    // The key follows.
    folder::write_secret(&certs.join("globex.key"), &new.key).unwrap();
    router.reload();
    wait::until_true("the new pair", || {
        shown(name).is_some_and(|it| it != before)
    })
    .unwrap();
}

#[test]
fn a_certificate_in_a_folder_of_its_own_comes_and_is_renewed_without_a_signal() {
    let edge = Edge::with_backend("reload-folders", 9001).unwrap();
    let _router = edge.start().unwrap();
    let name = "www.globex.example.net";
    let shown = || {
        let connection = edge.connect(name).ok()?;
        Some(connection.handshake()?.certificate.clone())
    };
    assert_eq!(shown(), None);
    let folder = edge.folder().join("certs/globex");
    std::fs::create_dir(&folder).unwrap();
    let write = || {
        let new = edge.ca.issue(&[name], KeyKind::Ecdsa).unwrap();
        folder::write_secret(&folder.join("privkey.pem"), &new.key).unwrap();
        folder::write(&folder.join("fullchain.pem"), &new.chain).unwrap();
    };
    write();
    let first = wait::until("the certificate", wait::PATIENCE, shown).unwrap();
    write();
    wait::until_true("the new one", || shown().is_some_and(|it| it != first)).unwrap();
}

#[test]
fn settings_change_without_a_restart() {
    let mut edge = Edge::with_backend("reload-settings", 9001).unwrap();
    let mut router = edge.start().unwrap();
    let status = |edge: &Edge| {
        Connection::plain(edge.http[0])
            .unwrap()
            .exchange(raw_get(HOST))
            .unwrap()
            .status
    };
    assert_eq!(status(&edge), 308);
    edge.redirect = Some(301);
    edge.write_settings().unwrap();
    router.reload();
    wait::until_true("the new redirect", || status(&edge) == 301).unwrap();
}

fn reloads_cut_neither_websocket_nor_download_nor_get(version: Version) {
    let edge = edge_for_all("reload-live");
    let echo = websocket::EchoServer::start(None, edge.port(9000)).unwrap();
    let ingress = Ingress {
        websocket: Some(echo.address()),
        ..Ingress::plain("acme", "a1", edge.port(31380))
    };
    let _nginx = ingress.start(edge.folder()).unwrap();
    let (go_on, slow) = gated(&edge);
    let routes = |number: usize| {
        let workers = Upstream::plain("workers", &[edge.port(31380)]);
        let slow = Upstream::plain("slow", &[edge.port(9001)]);
        let extra = format!("extra-{number}.acme.example.org");
        let text = route_file(
            "acme",
            &[workers, slow],
            &[(HOST, "workers"), (OTHER, "slow"), (&extra, "slow")],
        );
        edge.routes("acme", &text).unwrap();
        extra
    };
    routes(0);
    let mut router = edge.start().unwrap();

    let mut socket =
        websocket::Client::open(&format!("wss://{HOST}/ws"), edge.connect(HOST).unwrap()).unwrap();
    socket.echo("before").unwrap();
    let client = edge.client(version, OTHER).unwrap();
    let mut download = client
        .download(&format!("https://{OTHER}/"))
        .unwrap()
        .into_body();
    download.read_exact(&mut [0; 7]).unwrap();
    let tls = version.tls(&edge.ca);
    let load = Load::start(2, &tls, edge.https[0], &[HOST], None);
    for number in 1..=5 {
        load.wait_for(20).unwrap();
        let extra = routes(number);
        router.reload();
        // Any answer but 404 says that the new routes are in force; the slow one gives none.
        wait::until_true("the reload", || {
            let mut probe = edge.connect(HOST).unwrap();
            probe
                .send(format!("GET /probe HTTP/1.1\r\nHost: {extra}\r\n\r\n"))
                .unwrap();
            probe.response("GET").unwrap().status == 200
        })
        .unwrap();
        socket.echo(&format!("after reload {number}")).unwrap();
    }
    go_on.send(()).unwrap();
    assert_eq!(std::io::read_to_string(download).unwrap(), "ends");
    socket.close().unwrap();
    assert_eq!(load.finish().failures, Vec::<String>::new());
    drop(slow);
}

/// A backend whose answer to `/` is in two parts, the second one when told.
fn gated(edge: &Edge) -> (Sender<()>, Backend) {
    let (go_on, gate) = channel::<()>();
    let gate = Mutex::new(gate);
    let backend = Backend::start(edge.port(9001), move |conversation| {
        while let Some(request) = conversation.request()? {
            if request.starts_with(b"GET / ") {
                conversation.send("HTTP/1.1 200 OK\r\nContent-Length: 11\r\n\r\nbegins;")?;
                let gate = gate.lock().expect("nobody panics with the gate in hand");
                let _ = gate.recv_timeout(wait::PATIENCE);
                conversation.send("ends")?;
            } else {
                conversation.send(OK)?;
            }
        }
        Ok(())
    })
    .unwrap();
    (go_on, backend)
}

/// The last four bytes of the gated answer.
trait ResponseRest {
    fn response_rest(&mut self) -> String;
}

impl ResponseRest for Connection {
    fn response_rest(&mut self) -> String {
        String::from_utf8(self.take(4).unwrap()).unwrap()
    }
}

#[test]
fn sigterm_lets_requests_finish_and_takes_no_new_ones() {
    let edge = Edge::with_backend("drain", 9001).unwrap();
    let (go_on, _backend) = gated(&edge);
    let mut router = edge.start().unwrap();
    let mut idle = edge.connect(HOST).unwrap();
    assert_eq!(
        idle.exchange(format!("GET /idle HTTP/1.1\r\nHost: {HOST}\r\n\r\n"))
            .unwrap()
            .status,
        200
    );
    let mut plain = Connection::plain(edge.http[0]).unwrap();
    assert_eq!(plain.exchange(raw_get(HOST)).unwrap().status, 308);
    let mut busy = edge.connect(HOST).unwrap();
    busy.send(raw_get(HOST)).unwrap();
    let head = busy.take_through(b"begins;").unwrap();
    assert!(
        !String::from_utf8_lossy(&head)
            .to_ascii_lowercase()
            .contains("connection: close")
    );

    router.terminate();
    wait::until_true("the listeners to close", || {
        router.connect(edge.https[0]).is_err()
    })
    .unwrap();
    assert!(
        router.connect(edge.http[0]).is_err(),
        "plain HTTP is closed too"
    );
    // An idle connection ends by itself; one that is in a request, with it.
    assert_eq!(idle.rest().unwrap(), b"");
    assert_eq!(plain.rest().unwrap(), b"");
    assert!(
        router.process.ended().is_none(),
        "a request is still in flight"
    );
    go_on.send(()).unwrap();
    assert_eq!(busy.response_rest(), "ends");
    assert_eq!(busy.rest().unwrap(), b"");
    assert!(
        router.process.wait(wait::PATIENCE).unwrap().success(),
        "{}",
        router.log()
    );
}

#[test]
fn an_answer_that_begins_during_a_drain_says_close() {
    let edge = Edge::with_backend("drain-close", 9001).unwrap();
    let (backend, go_on) = Backend::gated(edge.port(9001)).unwrap();
    let mut router = edge.start().unwrap();
    let mut client = edge.connect(HOST).unwrap();
    client.send(raw_get(HOST)).unwrap();
    backend.wait_for("GET / ").unwrap();
    router.terminate();
    wait::until_true("the listeners to close", || {
        router.connect(edge.https[0]).is_err()
    })
    .unwrap();
    go_on.send(()).unwrap();
    let answer = client.response("GET").unwrap();
    assert_eq!((answer.status, answer.text()), (200, "ok".into()));
    assert!(answer.closes(), "{:?}", answer.headers);
    assert!(router.process.wait(wait::PATIENCE).unwrap().success());
}

fn a_drain_ends_at_its_deadline(version: Version) {
    let mut edge = edge_for_all("drain-deadline");
    edge.more = "timeouts:\n  drain: 1s\n".into();
    // Nobody ever tells it to go on.
    let (_go_on, _backend) = gated(&edge);
    let mut router = edge.start().unwrap();
    let client = edge.client(version, HOST).unwrap();
    let mut stuck = client.download(&format!("https://{HOST}/")).unwrap();
    stuck.body_mut().read_exact(&mut [0; 7]).unwrap();
    router.terminate();
    router.process.wait(wait::PATIENCE).unwrap();
    let began = Instant::now();
    stuck.body_mut().read(&mut [0]).unwrap_err();
    assert!(began.elapsed() < wait::PATIENCE, "the client was not told");
}

fn a_download_outlasts_a_reload_and_a_drain(version: Version) {
    let edge = edge_for_all("drain-download");
    let (go_on, _backend) = gated(&edge);
    let mut router = edge.start().unwrap();
    let _idle = edge.client(version, HOST).unwrap();
    let client = edge.client(version, HOST).unwrap();
    let mut busy = client.download(&format!("https://{HOST}/")).unwrap();
    edge.routes("acme", "tenant: acme\nupstreams: {}\nroutes: []\n")
        .unwrap();
    router
        .wait_for_metric("router_snapshot_generation ", 2)
        .unwrap();
    router.terminate();
    wait::until_true("new connections to be refused", || {
        edge.client(version, HOST).is_err()
    })
    .unwrap();
    go_on.send(()).unwrap();
    assert_eq!(
        std::io::read_to_string(busy.body_mut()).unwrap(),
        "begins;ends"
    );
    assert!(router.process.wait(wait::PATIENCE).unwrap().success());
}

fn a_drain_that_is_to_wait_serves_meanwhile_and_says_that_it_is_not_ready(version: Version) {
    let mut edge = edge_for_all("drain-delay");
    edge.more = "timeouts:\n  drain_delay: 2s\n  drain: 1s\n".into();
    let _backend = Backend::answering(edge.port(9001), OK).unwrap();
    let mut router = edge.start().unwrap();
    let mut kept = edge.client(version, HOST).unwrap();
    assert_eq!(kept.exchange(get("/")).unwrap().status(), 200);
    let since = Instant::now();
    router.terminate();
    wait::until_true("it to say that it is not ready", || {
        router.admin("/readyz").is_err()
    })
    .unwrap();
    assert!(router.admin("/healthz").is_err());
    while since.elapsed() < Duration::from_millis(1_500) {
        let old = kept.exchange(get("/"));
        let new = edge
            .client(version, HOST)
            .and_then(|mut it| it.exchange(get("/")));
        // After a stall the delay may be over.
        if since.elapsed() < Duration::from_secs(2) {
            assert_eq!(old.unwrap().status(), 200, "an old one");
            assert_eq!(new.unwrap().status(), 200, "a new one");
        }
    }
    router.process.wait(wait::PATIENCE).unwrap();
    assert!(since.elapsed() >= Duration::from_secs(2));

    // Whoever does not want to wait says so twice.
    edge.more = "timeouts:\n  drain_delay: 5m\n".into();
    let mut router = edge.start().unwrap();
    router.terminate();
    wait::until_true("it to say that it is not ready", || {
        router.admin("/readyz").is_err()
    })
    .unwrap();
    router.terminate();
    router.process.wait(wait::PATIENCE).unwrap();
}
