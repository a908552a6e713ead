//! The Debian packages on real hosts: installed, started, upgraded and removed as an administrator does it.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use harness::clients::http1::Connection;
use harness::guard::real_host::{Knocker, node_file, peer_file};
use harness::hosts::namespace::{Host, Network};
use harness::hosts::real_host::{RealHost, Root};
use harness::program::build_folder;
use harness::servers::nginx::Ingress;
use harness::tool::Tool;
use harness::wait;

/// An isolated port, on which the host has a listener.
const PORT: u16 = 10250;

/// Installs the package of a program: the newest one, or the one `before` it.
fn install(host: &RealHost, program: &str, which: &str) {
    let folder = build_folder().unwrap().join("packages").join(which);
    let files = fs::read_dir(&folder).unwrap_or_else(|error| panic!("{folder:?}: {error}"));
    let mut files = files.map(|file| file.unwrap().path());
    let is_wanted = |file: &PathBuf| {
        let name = file.file_name().unwrap().to_string_lossy();
        name.starts_with(&format!("gatehouse-{program}_"))
    };
    let package = files.find(is_wanted).unwrap();
    host.copy_in(&package, "/root/new.deb", 0o644).unwrap();
    host.succeed(&["dpkg", "--install", "/root/new.deb"])
        .unwrap();
}

#[test]
fn an_installed_router_serves_the_first_page() {
    let root = Root::get().unwrap();
    let mut network = Network::new().unwrap();
    let mut edge = RealHost::new(&root, network.host("edge").unwrap()).unwrap();
    let worker = network.host("worker").unwrap();
    let address = (worker.v4, 8000).into();
    let folder = tempfile::tempdir().unwrap();
    let app = Ingress {
        namespace: Some(&worker.namespace),
        ..Ingress::plain("first", "w1", address)
    };
    let _app = app.start(folder.path()).unwrap();
    edge.boot().unwrap();

    install(&edge, "router", "before");
    let config = ["--config", "/etc/gatehouse/router.yaml"];
    let first = ["router", "init", "shop.example.org", &address.to_string()];
    edge.succeed(&[&first[..], &config].concat()).unwrap();
    edge.succeed(&["systemctl", "enable", "--now", "gatehouse-router"])
        .unwrap();
    let authority = folder.path().join("authority.crt");
    let text = edge.succeed(&["cat", "/etc/gatehouse/authority.crt"]);
    fs::write(&authority, text.unwrap()).unwrap();
    let page = || {
        let resolve = format!("shop.example.org:443:{}", edge.host().v4);
        Tool::new("curl")
            .args(["--silent", "--fail", "--resolve", &resolve, "--cacert"])
            .args([authority.to_str().unwrap(), "https://shop.example.org/"])
            .namespace(Some(&worker.namespace))
            .run()
            .is_ok_and(|it| it.status.success())
    };
    assert!(page());

    let shell = |line: &str| edge.succeed(&["sh", "-ec", line]).unwrap();
    let show = |property: &str| {
        shell(&format!(
            "systemctl show --value -p {property} gatehouse-router"
        ))
    };
    let (first, invocation) = (show("MainPID"), show("InvocationID"));
    // A new version that cannot start leaves the old one running.
    shell("echo 'unknown: 1' >>/etc/gatehouse/router.yaml");
    install(&edge, "router", "before");
    assert!(show("MainPID") == first && page());
    assert!(show("StatusText").starts_with("upgrade failed"));

    // An open connection survives the upgrade, and the service is not restarted.
    shell(
        "sed -i 's,^unknown.*,access_log_file: /var/log/gatehouse/access.log,' /etc/gatehouse/router.yaml",
    );
    let http = (edge.host().v4, 80).into();
    let mut open = worker.namespace.run(|| Connection::plain(http)).unwrap();
    open.send("GET / HTTP/1.1\r\n").unwrap();
    install(&edge, "router", "now");
    let response = open.exchange("Host: shop.example.org\r\n\r\n").unwrap();
    assert!(response.status == 308 && page());
    assert!(show("MainPID") != first && show("InvocationID") == invocation);
    shell("test -e /var/log/gatehouse/access.log");

    // A running version without binary upgrades is restarted.
    let drop_in = "/etc/systemd/system/gatehouse-router.service.d/old.conf";
    let old = b"[Service]\nType=simple\nExecStart=\nExecStart=/bin/sleep infinity\n";
    edge.write(drop_in, old, 0o644).unwrap();
    shell(&format!(
        "systemctl daemon-reload; systemctl restart gatehouse-router; rm {drop_in}"
    ));
    install(&edge, "router", "now");
    wait::until_true("the router that was restarted", page).unwrap();
    let documents = [
        "/usr/share/man/man1/router-init.1.gz",
        "/usr/share/bash-completion/completions/router",
        "/usr/share/doc/gatehouse-router/examples/monitoring/dashboard.json",
        "/etc/logrotate.d/gatehouse-router",
    ];
    edge.succeed(&[&["ls"][..], &documents].concat()).unwrap();
    edge.succeed(&["dpkg", "--remove", "gatehouse-router"])
        .unwrap();
    assert!(!page());
    // Keys and routes are the administrator's.
    edge.succeed(&["ls", "/etc/gatehouse/certs/shop.example.org.key"])
        .unwrap();

    // In a container no systemd runs.
    install(&edge, "router", "now");
    let remove = "mount -t tmpfs none /run/systemd && dpkg --remove gatehouse-router";
    edge.succeed(&["unshare", "--mount", "sh", "-c", remove])
        .unwrap();
    edge.shutdown().unwrap();
}

#[test]
fn the_provisioners_package_has_the_binaries_of_a_bundle_and_no_service() {
    let root = Root::get().unwrap();
    let mut network = Network::new().unwrap();
    let mut host = RealHost::new(&root, network.host("operator").unwrap()).unwrap();
    host.boot().unwrap();
    install(&host, "provisioner", "now");
    let files = host.succeed(&["dpkg", "--listfiles", "gatehouse-provisioner"]);
    assert!(!files.unwrap().contains("systemd"));
    for name in ["router", "nodeguard"] {
        host.succeed(&[&format!("/usr/lib/gatehouse/{name}"), "--version"])
            .unwrap();
    }

    // Gatehouse's own binaries are collected before the first upstream release, which is missing here.
    let error = || {
        let create = "mkdir -p /root/releases && \
            provisioner bundle create --kubernetes 1.34.3 --from /root/releases --output /root/bundle.tar";
        host.run(&["sh", "-c", create]).unwrap().stderr
    };
    let complete = error();
    assert!(complete.contains("/root/releases"), "{complete}");
    assert!(!complete.contains("/usr/lib/gatehouse"), "{complete}");
    host.succeed(&["rm", "/usr/lib/gatehouse/router"]).unwrap();
    let incomplete = error();
    assert!(
        incomplete.contains("/usr/lib/gatehouse/router"),
        "{incomplete}"
    );
    host.shutdown().unwrap();
}

#[test]
fn an_upgraded_guard_lets_no_stranger_in_and_keeps_no_friend_out() {
    let root = Root::get().unwrap();
    let mut network = Network::new().unwrap();
    let mut host = RealHost::new(&root, network.host("node").unwrap()).unwrap();
    let [friend, stranger] = ["friend", "stranger"].map(|name| network.host(name).unwrap());
    host.boot().unwrap();
    let listener =
        format!("socat TCP6-LISTEN:{PORT},ipv6only=0,reuseaddr,fork SYSTEM:'echo {PORT}'");
    host.succeed(&["systemd-run", "--unit=listener", "sh", "-c", &listener])
        .unwrap();
    install(&host, "nodeguard", "before");
    for (file, text) in [
        ("nodeguard.yaml", node_file(host.host())),
        ("peers.d/cluster.yaml", peer_file(host.host(), &friend)),
    ] {
        let file = format!("/etc/nodeguard/{file}");
        host.write(&file, text.as_bytes(), 0o600).unwrap();
    }
    let units = ["nodeguard-boot", "nodeguard"];
    host.succeed(&[&["systemctl", "enable", "--now"][..], &units].concat())
        .unwrap();
    let status = || host.run(&["nodeguard", "status"]).unwrap();
    assert!(status().status.success(), "{:?}", status());

    let knock = |from: &Host| Knocker::begin(from, host.host(), PORT).unwrap();
    let knockers = [&friend, &stranger].map(knock);
    let daemon = || host.succeed(&["systemctl", "show", "--property=MainPID", "nodeguard"]);
    let before = daemon().unwrap();
    install(&host, "nodeguard", "now");
    assert_ne!(
        daemon().unwrap(),
        before,
        "it still runs the program before"
    );
    wait::until_true("the guard that was upgraded", || status().status.success()).unwrap();
    let [friend, unwelcome] = knockers.map(Knocker::end);
    // A knock has little patience, and the machine may be busy.
    assert!(friend.answered > friend.tried * 9 / 10, "{friend:?}");
    assert!(
        unwelcome.tried > 0 && unwelcome.answered == 0,
        "{unwelcome:?}"
    );

    host.succeed(&["dpkg", "--remove", "gatehouse-nodeguard"])
        .unwrap();
    let knocker = knock(&stranger);
    // Nobody is left who could open the port.
    std::thread::sleep(Duration::from_millis(500));
    assert!(knocker.end().answered > 0);
    host.shutdown().unwrap();
}
