//! `router upgrade` and SIGUSR2: the binary is replaced while clients are served.

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::time::{Duration, Instant};

use harness::clients::any::{Client, Version};
use harness::clients::http1::Connection;
use harness::clients::load::Load;
use harness::clients::{http2, websocket};
use harness::edge::router::tool;
use harness::edge::upgradable::{Upgradable, is_running};
use harness::edge::{Edge, HOST, Upstream, route_file};
use harness::servers::backend::{Backend, OK};
use harness::tool::Tool;
use harness::{folder, wait};
use nix::sys::signal::Signal;

use crate::every_protocol::{edge_for_all, for_every_protocol};

for_every_protocol! {
    twenty_upgrades_under_load_lose_no_request_and_cut_no_websocket,
    a_client_that_has_just_connected_gets_its_first_response,
    after_a_failed_upgrade_the_old_process_serves_and_says_why,
}

const SOCKETS: &str = "sockets.acme.example.org";

fn get() -> String {
    format!("GET / HTTP/1.1\r\nHost: {HOST}\r\n\r\n")
}

fn status(connection: anyhow::Result<Connection>, path: &str) -> anyhow::Result<u16> {
    let request = format!("GET {path} HTTP/1.1\r\nHost: {HOST}\r\n\r\n");
    Ok(connection?.exchange(request)?.status)
}

/// An edge with a backend at [`HOST`] and a WebSocket server at [`SOCKETS`].
fn edge(label: &str) -> (Edge, Backend, websocket::EchoServer) {
    let edge = edge_for_all(label);
    let backend = Backend::answering(edge.port(9001), OK).unwrap();
    let echo = websocket::EchoServer::start(None, edge.port(9002)).unwrap();
    let upstream = Upstream::plain("echo", &[echo.address()]);
    let routes = route_file("acme", &[upstream], &[(SOCKETS, "echo")]);
    edge.routes("sockets", &routes).unwrap();
    (edge, backend, echo)
}

fn open_websocket(edge: &Edge) -> websocket::Client {
    let connection = edge.connect(SOCKETS).unwrap();
    websocket::Client::open(&format!("wss://{SOCKETS}/"), connection).unwrap()
}

fn is_accepting(edge: &Edge, pid: u32) -> bool {
    let address = edge.https[0].to_string();
    let listeners = Tool::new("ss").args(["-Hltnp", "src", &address]);
    let listeners = listeners.succeed().unwrap();
    assert!(listeners.contains("pid="), "{listeners}");
    listeners.contains(&format!("pid={pid},"))
}

fn load(edge: &Edge, version: Version) -> Load {
    Load::start(2, &version.tls(&edge.ca), edge.https[0], &[HOST], None)
}

/// Stops the clients also when the test panics.
struct StopOnDrop<'a>(&'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Relaxed);
    }
}

fn twenty_upgrades_under_load_lose_no_request_and_cut_no_websocket(version: Version) {
    let (mut edge, _backend, _echo) = edge("upgrade-20");
    let readiness = edge.port(9902);
    edge.more = format!("readiness: \"{readiness}\"\ntimeouts: {{drain: 10m}}\n");
    edge.workers = 2;
    let mut router = Upgradable::start(&edge).unwrap();
    let keep_alive = load(&edge, version);
    let stop = AtomicBool::new(false);
    let expect = |expected: u16, status: u16| {
        anyhow::ensure!(status == expected, "status {status}");
        Ok(())
    };
    let clients: [(&str, &(dyn Fn() -> anyhow::Result<()> + Sync)); 4] = [
        ("https", &|| expect(200, status(edge.connect(HOST), "/")?)),
        ("redirect", &|| {
            expect(308, status(Connection::plain(edge.http[0]), "/")?)
        }),
        ("readiness", &|| {
            expect(200, status(Connection::plain(readiness), "/readyz")?)
        }),
        ("admin", &|| {
            let request = "GET /readyz HTTP/1.1\r\nHost: localhost\r\n\r\n";
            expect(
                200,
                Connection::plain(edge.admin)?.exchange(request)?.status,
            )
        }),
    ];
    let rounds = [(); 4].map(|()| AtomicUsize::new(0));
    let mut websockets = Vec::new();
    std::thread::scope(|scope| {
        let _stop = StopOnDrop(&stop);
        for ((name, client), rounds) in clients.iter().zip(&rounds) {
            let stop = &stop;
            scope.spawn(move || {
                while !stop.load(Relaxed) {
                    client().unwrap_or_else(|error| panic!("{name}: {error:#}"));
                    rounds.fetch_add(1, Relaxed);
                    std::thread::sleep(Duration::from_millis(5));
                }
            });
        }
        for round in 0..20 {
            websockets.push((router.pid(), open_websocket(&edge)));
            // Sockets are added for more workers, and kept for fewer.
            let workers = format!("workers: {}", [2, 3, 1][round % 3]);
            let settings = edge.settings().replace("workers: 2", &workers);
            folder::write(&edge.configuration(), settings).unwrap();
            router.upgrade().unwrap();
            keep_alive.wait_for(50).unwrap();
            for (_, websocket) in &mut websockets {
                websocket.echo(&format!("round {round}")).unwrap();
            }
        }
    });
    assert_eq!(keep_alive.finish().failures, [""; 0]);
    assert!(rounds.iter().all(|it| it.load(Relaxed) >= 10), "{rounds:?}");
    // Each old process lives as long as its WebSocket.
    for (pid, websocket) in websockets {
        assert!(is_running(pid));
        websocket.close().unwrap();
        wait::until_true("the old process to exit", || !is_running(pid)).unwrap();
    }
    assert!(router.first.process.ended().unwrap().success());
    assert_eq!(router.first.metric("router_workers ").unwrap(), 3);
}

/// A client retries at most once, and a browser may not retry at all on a new connection.
fn a_client_that_has_just_connected_gets_its_first_response(version: Version) {
    let (mut edge, _backend, _echo) = edge("upgrade-first");
    edge.more = "timeouts: {drain: 10m}\n".into();
    edge.workers = 1;
    let mut router = Upgradable::start(&edge).unwrap();
    let (tls, url) = (version.tls(&edge.ca), format!("https://{HOST}/"));
    http2::run(async {
        let mut new = Client::open(&tls, edge.https[0], HOST).await?;
        let mut used = Client::open(&tls, edge.https[0], HOST).await?;
        used.get(&url).await?;
        router.upgrade()?;
        // The old process has begun to drain once it turns this connection away.
        while used.get(&url).await.is_ok() {}
        assert_eq!(new.get(&url).await?.status(), 200);
        Ok(())
    })
    .unwrap();
}

#[test]
fn the_old_process_serves_idle_connections_and_exits_at_the_drain_deadline() {
    let (mut edge, _backend, _echo) = edge("upgrade-deadline");
    edge.more = "timeouts: {drain: 10s}\n".into();
    let mut router = Upgradable::start(&edge).unwrap();
    let mut websocket = open_websocket(&edge);
    let [mut used, mut unused, mut probe] = [(); 3].map(|()| edge.connect(HOST).unwrap());
    assert!(!used.exchange(get()).unwrap().closes());
    let started = Instant::now();
    router.signal(Signal::SIGUSR2);
    router.first.wait_for_log(&["draining"]).unwrap();
    router.adopt().unwrap();
    // The worker starts to drain a moment after the log says so.
    wait::until_true("the drain", || probe.exchange(get()).unwrap().closes()).unwrap();
    for connection in [&mut used, &mut unused] {
        let response = connection.exchange(get()).unwrap();
        assert!(response.status == 200 && response.closes());
    }
    wait::until_true("the deadline", || websocket.echo("open?").is_err()).unwrap();
    assert!(started.elapsed() >= Duration::from_secs(10));
    assert!(router.first.process.wait(wait::PATIENCE).unwrap().success());

    // The new process stops like any other.
    router.signal(Signal::SIGTERM);
    wait::until_true("its exit", || !is_running(router.pid())).unwrap();
    assert!(edge.connect(HOST).is_err());
}

#[test]
fn websockets_outlast_the_drain_timeout_in_the_eight_newest_old_processes() {
    let (mut edge, _backend, _echo) = edge("upgrade-long");
    edge.more = "timeouts: {drain: 1s, upgrade_drain: 1h}\n".into();
    let mut router = Upgradable::start(&edge).unwrap();
    let mut old = Vec::new();
    for _ in 0..9 {
        let pid = router.pid();
        old.push((pid, open_websocket(&edge)));
        router.upgrade().unwrap();
        // Its workers stop accepting a moment later, and could take the next WebSocket.
        wait::until_true("it to stop accepting", || !is_accepting(&edge, pid)).unwrap();
    }
    wait::until_true("the oldest to exit", || !is_running(old[0].0)).unwrap();
    // One that has exited makes room.
    let (newest, websocket) = old.pop().unwrap();
    websocket.close().unwrap();
    wait::until_true("the newest to exit", || !is_running(newest)).unwrap();
    let idle = router.pid();
    router.upgrade().unwrap();
    wait::until_true("the idle one to exit", || !is_running(idle)).unwrap();
    for (_, websocket) in &mut old[1..] {
        websocket.echo("open").unwrap();
    }
}

#[test]
fn if_needed_upgrades_only_for_what_a_reload_cannot_apply() {
    let upgrade = || tool(&["upgrade", "--if-needed"]).unwrap().run().unwrap();
    let (mut edge, _backend, _echo) = edge("upgrade-if-needed");
    let mut router = Upgradable::start(&edge).unwrap();
    let mut websocket = open_websocket(&edge);
    install_script(router.binary(), "#!/bin/sh\nexit 7\n");
    assert!(upgrade().stderr.contains("exit status: 7"));
    router.install().unwrap();
    folder::write(&edge.configuration(), edge.settings() + "unknown: 1\n").unwrap();
    assert!(upgrade().stderr.contains("unknown"));

    edge.more = "limits: {max_body_size: 1KiB}\n".into();
    edge.write_settings().unwrap();
    assert!(upgrade().stdout.starts_with("reloaded"));
    let large = format!("POST / HTTP/1.1\r\nHost: {HOST}\r\nContent-Length: 2000\r\n\r\n");
    assert_eq!(
        edge.connect(HOST).unwrap().exchange(large).unwrap().status,
        413
    );
    assert_eq!(
        router
            .first
            .metric("router_binary_upgrade_failed ")
            .unwrap(),
        0
    );

    edge.workers += 1;
    edge.write_settings().unwrap();
    assert!(upgrade().stdout.starts_with("upgraded"));
    router.adopt().unwrap();
    router
        .first
        .wait_for_log(&["draining", "\"deadline_s\":86"])
        .unwrap();
    websocket.echo("open").unwrap();
}

fn install_script(binary: &Path, script: &str) {
    let _ = std::fs::remove_file(binary);
    std::fs::write(binary, script).unwrap();
    std::fs::set_permissions(binary, std::fs::Permissions::from_mode(0o755)).unwrap();
}

fn after_a_failed_upgrade_the_old_process_serves_and_says_why(version: Version) {
    let (edge, _backend, _echo) = edge("upgrade-broken");
    // No last good version can be stored.
    folder::write(&edge.folder().join("state"), "").unwrap();
    edge.routes("broken-before", "tenant: [").unwrap();
    let mut router = Upgradable::start(&edge).unwrap();
    let load = load(&edge, version);
    let fails = |router: &mut Upgradable, reason: &str| {
        let error = router.upgrade().unwrap_err().to_string();
        assert!(
            error.contains("keeps serving") && error.contains(reason),
            "{error}"
        );
        (router.first.wait_for_log(&["upgrade failed", reason])).unwrap();
        load.wait_for(20).unwrap();
    };
    let binary = router.binary().to_owned();
    std::fs::remove_file(&binary).unwrap();
    fails(&mut router, "No such file");
    install_script(&binary, "#!/bin/sh\nexit 7\n");
    fails(&mut router, "exit status: 7");
    install_script(&binary, "#!/bin/sh\necho nonsense >&0\nexec sleep 600\n");
    fails(&mut router, "cannot read from the new process");
    router.install().unwrap();

    folder::write(&edge.configuration(), edge.settings() + "unknown: 1\n").unwrap();
    fails(&mut router, "unknown");
    let taken = edge.port(9001).to_string();
    let settings = edge.settings().replace(&edge.http[0].to_string(), &taken);
    folder::write(&edge.configuration(), settings).unwrap();
    fails(&mut router, &format!("cannot listen on {taken}"));
    edge.write_settings().unwrap();
    edge.routes("sockets", "tenant: [").unwrap();
    fails(&mut router, "sockets.yaml is rejected");
    let failed = "router_binary_upgrade_failed ";
    assert_eq!(router.first.metric(failed).unwrap(), 1);

    // A file of which the old process serves nothing either does not block the upgrade.
    std::fs::remove_file(edge.folder().join("routes.d/sockets.yaml")).unwrap();
    router.upgrade().unwrap();
    router.first.wait_for_metric(failed, 0).unwrap();
    assert_eq!(load.finish().failures, [""; 0]);
}

#[test]
fn an_upgrade_applies_changed_addresses() {
    let (mut edge, _backend, _echo) = edge("upgrade-addresses");
    let mut router = Upgradable::start(&edge).unwrap();
    let removed = edge.http[0];
    edge.http = vec![edge.port(8081)];
    edge.write_settings().unwrap();
    router.upgrade().unwrap();
    assert_eq!(status(Connection::plain(edge.http[0]), "/").unwrap(), 308);
    wait::until_true("the old address to close", || {
        Connection::plain(removed).is_err()
    })
    .unwrap();
}

#[test]
fn a_stop_cancels_an_upgrade_that_hangs() {
    let (edge, _backend, _echo) = edge("upgrade-stop");
    let mut router = Upgradable::start(&edge).unwrap();
    let script = "#!/bin/sh\necho \"hanging $$\"\nexec sleep 600\n";
    install_script(router.binary(), script);
    router.signal(Signal::SIGUSR2);
    let line = router.first.wait_for_log(&["hanging "]).unwrap();
    assert_eq!(status(edge.connect(HOST), "/").unwrap(), 200);
    router.signal(Signal::SIGTERM);
    assert!(router.first.process.wait(wait::PATIENCE).unwrap().success());
    assert!(!is_running(line["hanging ".len()..].parse().unwrap()));
}

#[test]
fn the_command_needs_one_router_and_its_user() {
    let upgrade = || tool(&["upgrade"]).unwrap().run().unwrap();
    assert_eq!(upgrade().status.code(), Some(3));
    let edges = ["upgrade-one", "upgrade-two"].map(|it| Edge::with_backend(it, 9001).unwrap());
    let mut router = Upgradable::start(&edges[0]).unwrap();
    let other = edges[1].start().unwrap();
    let several = upgrade();
    assert!(several.stderr.contains("--pid"), "{several:?}");
    drop(other);

    // The open file gives the other user a path to the binary.
    let as_nobody = "exec setpriv --reuid=65534 /proc/self/fd/3 upgrade 3<\"$0\"";
    let binary = router.binary().to_str().unwrap();
    let refused = Tool::new("sh").args(["-c", as_nobody, binary]).run();
    let refused = refused.unwrap();
    assert!(refused.stderr.contains("as root"), "{refused:?}");
    assert!(!router.first.log().contains("upgrading"));

    let only = upgrade();
    router.adopt().unwrap();
    let expected = format!("upgraded: process {} ", router.pid());
    assert!(only.stdout.starts_with(&expected), "{only:?}");
}
