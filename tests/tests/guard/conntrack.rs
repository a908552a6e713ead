//! Connection tracking entries that contradict the policy: older DNAT, and connections that were picked up after a flush.

use std::io::{Read as _, Write as _};
use std::net::{TcpStream, UdpSocket};
use std::time::Duration;

use harness::clients::http1::Connection;
use harness::guard::nftables::script;
use harness::guard::page;
use harness::hosts::namespace::Namespace;
use harness::tool::Tool;
use harness::wait;

use crate::site::{Site, assert_carries, behind, connect, reaches};

pub(crate) fn conntrack(site: &Site, arguments: &str) -> String {
    let tool = Tool::new("conntrack").args(arguments.split(' '));
    tool.namespace(Some(&site.node.namespace))
        .succeed()
        .unwrap()
}

#[track_caller]
pub(crate) fn assert_cut_off(mut client: &TcpStream, mut server: &TcpStream) {
    server
        .set_read_timeout(Some(Duration::from_secs(1)))
        .unwrap();
    wait::until_true("the connection to be cut off", || {
        client.write_all(b"x").unwrap();
        server.read_exact(&mut [0]).is_err()
    })
    .unwrap();
}

/// Redirects new IPv4 flows for any host to a pod that drops them.
fn redirect_everything(site: &Site) -> Namespace {
    let pod = behind(&site.node, "cni0", "10.244.1");
    script(
        &pod,
        "table ip pod { chain c { type filter hook input priority 0; drop; }; }",
    );
    for hook in ["prerouting", "output"] {
        let chain = format!(
            "chain c {{ type nat hook {hook} priority -100; ip daddr 10.77.0.0/24 dnat to 10.244.1.2; }}"
        );
        script(
            &site.node.namespace,
            &format!("table ip at_{hook} {{ {chain}; }}"),
        );
    }
    pod
}

#[test]
fn a_worker_reaches_the_masters_ports_and_leaves_its_own_to_pods() {
    let mut site = Site::new("worker");
    let _pod = redirect_everything(&site);
    site.apply("", "");
    for port in [2379, 8443] {
        assert!(reaches(&site.node.namespace, &format!("10.77.0.2:{port}")));
        assert!(!site.admits(&site.peer, port));
    }
}

#[test]
fn a_flow_loses_its_dnat_when_the_host_needs_the_port() {
    let mut site = Site::new("worker");
    let _pod = redirect_everything(&site);
    site.apply("", "");
    // The flows must not disappear by expiring.
    let timeout = "/proc/sys/net/netfilter/nf_conntrack_udp_timeout";
    site.node
        .namespace
        .run(|| std::fs::write(timeout, "3600"))
        .unwrap();
    let socket = site
        .peer
        .namespace
        .run(|| UdpSocket::bind("0.0.0.0:51820"))
        .unwrap();
    for port in [4000, 8443, 51820] {
        socket.send_to(b"x", (site.node.v4, port)).unwrap();
    }
    let redirected = |site: &Site| conntrack(site, "-L -p udp --reply-src 10.244.1.2");
    wait::until_true("three flows", || redirected(&site).lines().count() == 3).unwrap();
    site.apply("", "tunnel: {device: gatehouse0}");
    wait::until_true("the tunnel's flow to be deleted", || {
        !redirected(&site).contains("sport=51820 dport=51820")
    })
    .unwrap();
    assert_eq!(redirected(&site).lines().count(), 2);
}

#[test]
fn a_removed_source_is_cut_off_although_the_server_sent_first_after_a_flush() {
    let mut site = Site::new("worker");
    let node = site.node.clone();
    for address in [node.v4, node.v6] {
        site.apply("", "");
        let removed = connect(&site.neighbour, &node, (address, 22));
        let allowed = connect(&site.peer, &node, (address, 80));
        let outgoing = connect(
            &node,
            &site.neighbour,
            (site.neighbour.v4, 80 + u16::from(address.is_ipv6())),
        );
        conntrack(&site, "-F");
        assert_carries(&removed.1, &removed.0);
        assert_carries(&allowed.1, &allowed.0);
        assert_carries(&outgoing.0, &outgoing.1);
        site.apply("ssh: {from: [10.77.0.4]}", "");
        assert_cut_off(&removed.0, &removed.1);
        assert_carries(&allowed.0, &allowed.1);
        assert_carries(&outgoing.1, &outgoing.0);
    }
}

#[test]
fn a_restart_cuts_off_a_connection_that_a_flush_has_revived() {
    let mut site = Site::new("worker");
    site.apply("", "");
    let (client, server, _listener) = connect(&site.neighbour, &site.node, (site.node.v4, 22));
    site.apply("ssh: {from: [10.77.0.4]}", "");
    site.guard.kill();
    conntrack(&site, "-F");
    assert_carries(&server, &client);
    assert_carries(&client, &server);
    site.guard.start().unwrap();
    assert_cut_off(&client, &server);
}

#[test]
fn a_failed_sweep_is_reported_and_retried() {
    const PROBLEM: &str = "cannot update conntrack entries";
    let mut site = Site::new("worker");
    let pid = site.guard.process().pid();
    let limit_files = |count: u32| {
        Tool::new("prlimit")
            .args([format!("--pid={pid}"), format!("--nofile={count}:")])
            .succeed()
            .unwrap();
    };
    site.apply("ssh: {from: [10.77.0.4]}", "");
    // A rollback changes the rules without opening a file.
    site.apply("ssh: {from: [10.77.0.5]}, confirm_within: 5s", "");
    let mut page = site
        .node
        .namespace
        .run(|| Connection::plain(page()))
        .unwrap();
    site.guard.page("/").unwrap();
    limit_files(0);
    let (client, server, _listener) = connect(&site.neighbour, &site.node, (site.node.v4, 22));
    conntrack(&site, "-F");
    assert_carries(&server, &client);
    site.guard.wait_for_log(&[PROBLEM]).unwrap();
    let status = page
        .exchange("GET /status HTTP/1.1\r\nHost: 127.0.0.1:9901\r\n\r\n")
        .unwrap();
    assert!(status.text().contains(PROBLEM), "{}", status.text());
    limit_files(1024);
    assert_cut_off(&client, &server);
    assert!(!site.guard.page("/status").unwrap().contains(PROBLEM));
}
