//! Real hosts carry what a cluster's nodes do: containers of both runtimes, and a network of pods. Needs root.

use std::fmt::Write;
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use harness::ca::KeyKind;
use harness::cluster::images::Image;
use harness::cluster::parts::{Parts, Release};
use harness::folder::Folder;
use harness::hosts::namespace::{Host, Network};
use harness::hosts::real_host::{RealHost, Root};
use harness::program;
use harness::servers::etcd::{Cluster, Place};
use harness::tool::Tool;
use harness::wait;

/// A runtime's program: where Debian has it, and where the host gets it.
const PROGRAMS: [(&str, &str); 6] = [
    ("/usr/bin/containerd", "containerd"),
    (
        "/usr/bin/containerd-shim-runc-v2",
        "containerd-shim-runc-v2",
    ),
    ("/usr/bin/ctr", "ctr"),
    ("/usr/sbin/runc", "runc"),
    ("/usr/sbin/dockerd", "dockerd"),
    ("/usr/bin/docker", "docker"),
];

/// As the real one's unit is written.
const SERVICE: &str = "Type=notify\nDelegate=yes\nKillMode=process\n";

/// Where flannel keeps its things, and by which right: nothing else in etcd is its business.
const PREFIX: &str = "/coreos.com/network";

fn unit(host: &RealHost, name: &str, command: &str) {
    let text = format!("[Service]\nExecStart={command}\n{SERVICE}");
    host.write(
        &format!("/etc/systemd/system/{name}.service"),
        text.as_bytes(),
        0o644,
    )
    .unwrap();
}

/// What the web image answers, if it does.
fn page(from: &Host, of: &RealHost) -> Option<String> {
    let address = format!("http://{}/", of.host().v4);
    let curl = Tool::new("curl").args(["--silent", "--fail", "--max-time", "2", &address]);
    let answer = curl.namespace(Some(&from.namespace)).run().unwrap();
    answer
        .status
        .success()
        .then(|| answer.stdout.trim().to_owned())
}

#[test]
fn an_image_of_ours_runs_under_containerd_and_under_docker() {
    let parts = Parts::get().unwrap();
    let mut network = Network::new().unwrap();
    let client = network.host("client").unwrap();
    let mut host = RealHost::new(&Root::get().unwrap(), network.host("node").unwrap()).unwrap();
    host.add_node_volumes().unwrap();
    for (source, name) in PROGRAMS {
        let source = parts.file(Release::Stable, source).unwrap();
        host.copy_in(&source, &format!("/usr/local/bin/{name}"), 0o755)
            .unwrap();
    }
    let folder = Folder::new("images").unwrap();
    let file = folder.path().join("web.tar");
    let image = Image::web(&parts).unwrap();
    image.save(&file).unwrap();
    host.copy_in(&file, "/root/web.tar", 0o644).unwrap();
    unit(&host, "containerd", "/usr/local/bin/containerd");
    unit(
        &host,
        "docker",
        "/usr/local/bin/dockerd --bridge=none --iptables=false",
    );
    host.boot().unwrap();
    // Two containers that have the host's network cannot be there at the same time.
    let serves = |name: &str| {
        let what = format!("an answer of {name}");
        let answer = wait::until(&what, wait::PATIENCE, || page(&client, &host)).unwrap();
        assert_eq!(answer, name);
    };

    host.succeed(&["systemctl", "start", "containerd"]).unwrap();
    host.succeed(&["ctr", "images", "import", "/root/web.tar"])
        .unwrap();
    let run = [
        "ctr",
        "run",
        "--detach",
        "--net-host",
        "--env",
        "HOSTNAME=one",
        image.name(),
        "one",
    ];
    host.succeed(&run).unwrap();
    serves("node");
    host.succeed(&["ctr", "tasks", "kill", "one"]).unwrap();
    wait::until_true("the container to end by SIGTERM", || {
        page(&client, &host).is_none()
    })
    .unwrap();

    // Debian's dockerd is linked with it.
    host.install(&["libdevmapper1.02.1"]).unwrap();
    host.succeed(&["systemctl", "start", "docker"]).unwrap();
    host.succeed(&["docker", "load", "--input", "/root/web.tar"])
        .unwrap();
    // What kubelet asks for with each pod, and what the kernel refuses without the harness' help.
    let run = [
        "docker",
        "run",
        "--detach",
        "--name=two",
        "--network=host",
        "--oom-score-adj=-998",
        image.name(),
    ];
    host.succeed(&run).unwrap();
    serves("node");
    let shell = ["docker", "exec", "two", "tar", "-cf", "-", "/bin/serve"];
    assert!(host.succeed(&shell).unwrap().contains("httpd -f"));
    host.succeed(&["docker", "stop", "--time=20", "two"])
        .unwrap();
    let code = ["docker", "inspect", "--format={{.State.ExitCode}}", "two"];
    assert_eq!(host.succeed(&code).unwrap().trim(), "0", "it was killed");
}

#[test]
fn flannels_double_carries_packets_between_hosts_with_rights_to_its_prefix_alone() {
    let mut network = Network::new().unwrap();
    let folder = Folder::new("flannel").unwrap();
    let store = network.host("etcd").unwrap();
    let etcd = Cluster::start(folder.path(), &[Place::on(&store)]).unwrap();
    let config = r#"{"Network": "10.244.0.0/16", "Backend": {"Type": "vxlan"}}"#;
    for command in [
        &["put", &format!("{PREFIX}/config"), config][..],
        &["role", "add", "flannel"],
        &[
            "role",
            "grant-permission",
            "--prefix=true",
            "flannel",
            "readwrite",
            &format!("{PREFIX}/"),
        ],
        &["user", "add", "flannel", "--no-password"],
        &["user", "grant-role", "flannel", "flannel"],
        &["user", "add", "root", "--no-password"],
        &["user", "grant-role", "root", "root"],
        &["auth", "enable"],
    ] {
        etcd.etcdctl(command).unwrap();
    }
    // etcd takes the certificate's common name for the user's.
    let identity = etcd
        .authority()
        .issue_mutual(&["flannel"], KeyKind::Ecdsa)
        .unwrap();
    let root = Root::get().unwrap();
    let mut hosts =
        ["one", "two"].map(|name| RealHost::new(&root, network.host(name).unwrap()).unwrap());
    let mut command = "/usr/local/bin/flanneld --ip-masq".to_owned();
    for (flag, value) in [
        ("etcd-endpoints", etcd.endpoints().join(",").as_str()),
        ("etcd-prefix", PREFIX),
        ("etcd-cafile", "/etc/flannel/ca.crt"),
        ("etcd-certfile", "/etc/flannel/etcd.crt"),
        ("etcd-keyfile", "/etc/flannel/etcd.key"),
        ("iface", "eth0"),
    ] {
        write!(command, " --{flag}={value}").unwrap();
    }
    for host in &mut hosts {
        let program = program::binary("flanneld").unwrap();
        host.copy_in(&program, "/usr/local/bin/flanneld", 0o755)
            .unwrap();
        host.copy_in(&etcd.ca(), "/etc/flannel/ca.crt", 0o644)
            .unwrap();
        host.write("/etc/flannel/etcd.crt", identity.chain.as_bytes(), 0o644)
            .unwrap();
        host.write("/etc/flannel/etcd.key", identity.key.as_bytes(), 0o600)
            .unwrap();
        unit(host, "flanneld", &command);
        host.boot().unwrap();
        // Returns once the subnet is there.
        host.succeed(&["systemctl", "start", "flanneld"]).unwrap();
    }
    let subnet = |host: &RealHost| {
        let file = host.succeed(&["cat", "/run/flannel/subnet.env"]).unwrap();
        let line = file
            .lines()
            .find_map(|it| it.strip_prefix("FLANNEL_SUBNET="));
        line.unwrap().to_owned()
    };
    let device = |host: &RealHost| subnet(host).replace(".1/24", ".0");
    assert_ne!(subnet(&hosts[0]), subnet(&hosts[1]));
    // Its sshd, by the address that only VXLAN leads to.
    let reach = |from: &RealHost, to: &RealHost| {
        let address = SocketAddr::new(device(to).parse().unwrap(), 22);
        let attempt = || TcpStream::connect_timeout(&address, Duration::from_secs(1));
        let what = format!("{address} to answer");
        wait::until_true(&what, || from.host().namespace.run(attempt).is_ok()).unwrap();
    };
    reach(&hosts[0], &hosts[1]);
    reach(&hosts[1], &hosts[0]);

    // A host that comes back keeps its subnet, and the others learn of its new device.
    let before = subnet(&hosts[1]);
    hosts[1].reboot().unwrap();
    hosts[1]
        .succeed(&["systemctl", "start", "flanneld"])
        .unwrap();
    assert_eq!(subnet(&hosts[1]), before);
    reach(&hosts[0], &hosts[1]);
    let rules = hosts[0].succeed(&["iptables-save", "-t", "nat"]).unwrap();
    assert_eq!(rules.matches("-A FLANNEL-POSTRTG").count(), 6, "{rules}");
}
