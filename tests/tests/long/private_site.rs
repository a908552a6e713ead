//! A cluster at a site with its own registry mirror, CA, proxy and name server. Needs root.

use std::net::SocketAddr;
use std::process::Command;

use harness::ca::{Ca, KeyKind};
use harness::checks::Checks;
use harness::cluster::bundle::Bundle;
use harness::cluster::provisioned::{ClusterPlan, Site};
use harness::cluster::wait;
use harness::process::Process;
use harness::servers::backend::Backend;

/// Starts a server on the operator's machine, which the cluster's host reaches.
fn serve(site: &Site, program: &str, arguments: &[&str]) -> Process {
    let mut command = Command::new(program);
    command
        .env("PATH", "/usr/sbin:/usr/bin")
        .args(arguments)
        .current_dir(&site.home);
    Process::start(
        program,
        command,
        Some(&site.fleet.client.namespace),
        &site.home,
    )
    .unwrap()
}

#[test]
fn pods_use_the_sites_mirror_proxy_and_name_server() {
    let bundle = Bundle::current().unwrap();
    let site = Site::start("private-site", &["m1"], bundle.folder()).unwrap();
    let (host, server) = (site.host("m1"), site.fleet.client.v4);

    let ca = Ca::new("site").unwrap();
    site.write("site.pem", ca.pem()).unwrap();
    let leaf = ca.issue(&[&server.to_string()], KeyKind::Ecdsa).unwrap();
    leaf.write(&site.home, "mirror").unwrap();
    let registry = format!(
        "version: 0.1\nstorage: {{inmemory: {{}}}}\nhttp: {{addr: '{server}:5000', tls: {{certificate: mirror.crt, key: mirror.key}}}}\n"
    );
    site.write("registry.yaml", &registry).unwrap();
    let _mirror = serve(&site, "docker-registry", &["serve", "registry.yaml"]);
    let records = [
        "--no-daemon",
        "--conf-file=/dev/null",
        "--no-resolv",
        "--port=5353",
        "--address=/intranet.test/192.0.2.7",
    ];
    let _names = serve(&site, "dnsmasq", &records);
    let proxy = Backend::start_in(
        &site.fleet.client.namespace,
        SocketAddr::new(server, 3128),
        |it| {
            it.head()?;
            it.send("HTTP/1.1 403 Forbidden\r\nContent-Length: 0\r\n\r\n")
        },
    )
    .unwrap();

    let more = format!(
        "image_pulls:\n  mirrors: {{registry.test: ['https://{server}:5000/cache']}}\n  ca: site.pem\n  \
         proxy: http://user:s3cret@{server}:3128\n  no_proxy: [{server}]\n"
    );
    site.write_cluster(&ClusterPlan {
        more: more.clone(),
        ..ClusterPlan::new(1, 0)
    })
    .unwrap();
    site.edit_cluster(
        "dns: {",
        &format!("dns: {{name_servers: ['{server}:5353'], "),
    )
    .unwrap();
    site.apply().unwrap();

    site.load_shop(&["m1"]).unwrap();
    let mirrored = format!("{server}:5000/cache/team/web:1");
    let push = [
        "/opt/gatehouse/bin/ctr",
        "-n",
        "k8s.io",
        "images",
        "push",
        "--local",
        "--skip-verify",
        &mirrored,
        "gatehouse.test/web:1",
    ];
    host.succeed(&push).unwrap();
    let kubectl = |arguments: &[&str]| site.kubectl("m1", arguments);
    kubectl(&["run", "mirrored", "--image=registry.test/team/web:1"]).unwrap();
    kubectl(&["run", "proxied", "--image=elsewhere.test/team/web:1"]).unwrap();
    let lookup = [
        "exec",
        "mirrored",
        "--",
        "nslookup",
        "-type=a",
        "wiki.intranet.test.",
    ];
    let mut checks = Checks::default();
    checks.run(|| {
        let resolved = wait::until_ok("a pod from the mirror to resolve a name", || {
            kubectl(&lookup)
        });
        assert!(resolved.unwrap().contains("192.0.2.7"));
    });
    checks.run(|| {
        proxy.wait_for("CONNECT elsewhere.test:443").unwrap();
        // "user:s3cret"
        proxy.wait_for("Basic dXNlcjpzM2NyZXQ=").unwrap();
    });
    checks.run(|| {
        let readable = [
            "find", "/etc", "-type", "f", "-perm", "-o=r", "-exec", "grep", "-l", "s3cret", "{}",
            "+",
        ];
        assert_eq!(host.run(&readable).unwrap().stdout, "");
    });

    // What is taken out of the file leaves the host.
    site.edit_cluster(&more, "").unwrap();
    site.apply().unwrap();
    let left = host
        .run(&["ls", "-R", "/etc/gatehouse/image-pulls"])
        .unwrap();
    assert!(!left.status.success(), "{}", left.stdout);
    site.settled().unwrap();
    site.verify().unwrap();
}
