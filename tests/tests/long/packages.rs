//! The Debian packages on real hosts: installed, started, upgraded and removed as an administrator does it.

use std::fs;
use std::io::Read as _;
use std::path::PathBuf;
use std::time::Duration;

use harness::clients::http1::Connection;
use harness::cluster::bundle::{Bundle, describe, open_item};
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

/// Checks the index, a page that an error message names, and linked files that are large enough for debhelper to compress.
fn assert_manual_is_installed(host: &RealHost, program: &str) {
    for file in [
        "docs/README.md",
        "docs/operator/broker/host-providers.md",
        "docs/openapi.json",
        "config/examples/cluster.yaml",
        "ARCHITECTURE.md",
    ] {
        let path = format!("/usr/share/doc/gatehouse-{program}/{file}");
        host.succeed(&["ls", &path]).unwrap();
    }
}

#[test]
fn the_client_installs_on_a_bare_host() {
    let (root, mut network) = (Root::get().unwrap(), Network::new().unwrap());
    let mut laptop = RealHost::new(&root, network.host("laptop").unwrap()).unwrap();
    laptop.boot().unwrap();
    install(&laptop, "client", "now");
    let script = "ls /usr/share/man/man1/gatehouse-create.1.gz /usr/share/bash-completion/completions/gatehouse; ! gatehouse list 2>&1";
    assert!(
        laptop
            .succeed(&["sh", "-ec", script])
            .unwrap()
            .contains("run `gatehouse login URL`")
    );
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

    // The timer runs whenever the router does.
    shell("systemctl stop gatehouse-router-renew.timer; systemctl restart gatehouse-router");
    shell("systemctl is-active gatehouse-router-renew.timer");
    shell("systemctl start gatehouse-router-renew.service");

    // A running version without binary upgrades is restarted.
    let drop_in = "/etc/systemd/system/gatehouse-router.service.d/old.conf";
    let old = b"[Service]\nType=simple\nExecStart=\nExecStart=/bin/sleep infinity\n";
    edge.write(drop_in, old, 0o644).unwrap();
    shell(&format!(
        "systemctl daemon-reload; systemctl restart gatehouse-router; rm {drop_in}"
    ));
    install(&edge, "router", "now");
    wait::until_true("the router that was restarted", page).unwrap();
    assert_manual_is_installed(&edge, "router");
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
fn the_provisioners_package_has_the_binaries_of_a_bundle_and_no_other_service() {
    let root = Root::get().unwrap();
    let mut network = Network::new().unwrap();
    let mut host = RealHost::new(&root, network.host("operator").unwrap()).unwrap();
    host.boot().unwrap();
    install(&host, "provisioner", "now");
    assert_manual_is_installed(&host, "provisioner");
    let files = host.succeed(&["dpkg", "--listfiles", "gatehouse-provisioner"]);
    let files = files.unwrap();
    let units: Vec<&str> = files
        .lines()
        .filter(|it| it.ends_with(".service"))
        .collect();
    assert_eq!(units, ["/lib/systemd/system/gatehouse-broker.service"]);
    for name in ["router", "nodeguard", "provisioner-agent"] {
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

/// Configures a broker from the package's examples, as docs/operator/standalone/broker.md does. The router's `init` supplies a certificate.
const BROKER_SETUP: &str = "\
    router init broker.example.org 127.0.0.1:8000 --config /etc/gatehouse/router.yaml
    cd /etc/gatehouse
    cp /usr/share/doc/gatehouse-provisioner/examples/broker.yaml .
    mkdir -m 700 secrets
    provisioner backup key --output secrets/backup.key
    for name in cloud-foundry acme operator.token; do (umask 077; echo the-password-of-$name >secrets/$name); done
    install -m 644 certs/broker.example.org.crt broker.crt
    install -m 600 -o gatehouse-broker certs/broker.example.org.key broker.key
    chown -R gatehouse-broker secrets";

/// What the broker's tasks need of the sandbox, and what it must deny.
const SANDBOX_PROBE: &str = r#"
    for name in broker backups pool; do touch /var/lib/gatehouse/$name/probe; done
    if touch /var/lib/probe/file || ls /var/lib/gatehouse/router; then exit 1; fi
    ssh -G localhost >/dev/null
    cd "$(mktemp -d)"
    cp /opt/bundle/etcd /opt/bundle/etcdctl .
    ./etcd --data-dir data >log 2>&1 &
    ./etcdctl --dial-timeout 60s --command-timeout 60s put key value
    kill $!
    wait"#;

#[test]
fn an_installed_broker_runs_in_its_sandbox_next_to_a_router() {
    let root = Root::get().unwrap();
    let mut network = Network::new().unwrap();
    let mut host = RealHost::new(&root, network.host("broker").unwrap()).unwrap();
    host.boot().unwrap();
    install(&host, "provisioner", "before");
    install(&host, "router", "now");
    let shell = |line: &str| host.succeed(&["sh", "-ec", line]).unwrap();
    let show = |property: &str| {
        let value = shell(&format!(
            "systemctl show --value -p {property} gatehouse-broker"
        ));
        value.trim().to_owned()
    };
    // An upgrade does not start it either.
    install(&host, "provisioner", "before");
    assert_eq!([show("UnitFileState"), show("MainPID")], ["disabled", "0"]);

    // Until an order arrives, the broker reads only the bundle's manifest.
    let bundle = Bundle::current().unwrap();
    shell("mkdir -m 755 /opt/bundle; mkdir -m 777 /var/lib/probe");
    for name in ["bundle.json", "etcd", "etcdctl"] {
        let (mut item, mut bytes) = (open_item(bundle.folder(), name).unwrap(), Vec::new());
        item.read_to_end(&mut bytes).unwrap();
        let path = format!("/opt/bundle/{name}");
        host.write(&path, &bytes, 0o755).unwrap();
    }
    let kubelet = describe(bundle.folder(), "kubelet").unwrap();
    let plans = format!(
        "releases: [{{kubernetes: {}, bundle: /opt/bundle}}]\n\
         cluster: {{dns: {{zone: k8s.example.org}}, routers: [{{name: edge-1, addresses: [10.0.0.11]}}], \
           registry: {{addresses: ['https://127.0.0.1:8444'], credentials: {{token: secrets/operator.token}}}}}}\n\
         plans: [{{name: single, description: One host, topology: single}}]\n",
        kubelet["version"]
    );
    let drop_in = "[Service]\nExecStartPre=/bin/sh -e /opt/probe\n";
    for (path, text) in [
        ("/etc/gatehouse/plans.yaml", &*plans),
        ("/opt/probe", SANDBOX_PROBE),
        (
            "/etc/systemd/system/gatehouse-broker.service.d/probe.conf",
            drop_in,
        ),
    ] {
        host.write(path, text.as_bytes(), 0o644).unwrap();
    }
    shell(BROKER_SETUP);
    shell("systemctl daemon-reload; systemctl start gatehouse-router");
    let started = host.run(&["systemctl", "start", "gatehouse-broker"]);
    let journal = || host.journal("gatehouse-broker").unwrap();
    assert!(started.unwrap().status.success(), "{}", journal());
    assert!(shell("provisioner fleet status").starts_with("0 clusters"));
    assert_eq!(
        shell("cd /var/lib/gatehouse; stat -c '%U %a' . router broker broker/broker.sock"),
        "root 755\ngatehouse 700\ngatehouse-broker 700\ngatehouse-broker 600\n"
    );
    let denied = "runuser -u gatehouse -- provisioner fleet list 2>&1 || :";
    assert!(shell(denied).contains("run this command as root"));

    let before = show("MainPID");
    install(&host, "provisioner", "now");
    assert_ne!(show("MainPID"), before);
    assert_eq!(shell("provisioner fleet list"), "No clusters.\n");
    shell("dpkg --remove gatehouse-provisioner");
    assert_eq!(show("MainPID"), "0");
    shell("test -e /var/lib/gatehouse/broker/broker.redb; systemctl is-active gatehouse-router");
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
    assert_manual_is_installed(&host, "nodeguard");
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
