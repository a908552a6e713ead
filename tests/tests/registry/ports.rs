//! Leases of TCP ports, and their routes through a tunnel.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpStream};
use std::process::Command;
use std::thread;

use harness::ca::{Ca, KeyKind};
use harness::clients::http1::{Connection, TlsClient};
use harness::edge::Edge;
use harness::process::Process;
use harness::servers::backend::Backend;
use harness::servers::nginx::pattern;
use harness::{folder, wait};
use serde_json::{Value, json};

use crate::single_router::{self, command, put};

fn edge() -> Edge {
    let mut edge = single_router::edge("ports");
    edge.more += "tcp: {pool: 2000-2002, ports_per_tenant: 2}\n";
    edge
}

fn lease_names(edge: &Edge, tenant: &str) {
    let zone = json!({"addresses": [edge.port(0).ip()], "options": {"deny": ["192.0.2.1"]}});
    put(
        edge,
        &format!("/v1/zones/{tenant}/*.{tenant}.example.org"),
        &zone,
    );
}

/// The tenant's ports, or the reason of the refusal.
fn lease(edge: &Edge, tenant: &str, mut request: Value) -> Value {
    let identity = edge
        .ca
        .issue_client(&format!("spiffe://gatehouse/tenant/{tenant}"))
        .unwrap();
    let client = TlsClient::with_identity(&edge.ca, &identity, &["http/1.1"]).unwrap();
    let api = edge.port(8444);
    request["like"] = format!("*.{tenant}.example.org").into();
    let body = request.to_string();
    let request = format!(
        "POST /v1/ports/{tenant} HTTP/1.1\r\nHost: x\r\nContent-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    let response = client
        .connect(api, &api.ip().to_string())
        .unwrap()
        .exchange(request)
        .unwrap();
    let field = if response.status == 200 {
        "ports"
    } else {
        "reason"
    };
    serde_json::from_slice::<Value>(&response.body).unwrap()[field].take()
}

fn run(edge: &Edge, who: &str, line: &str) -> String {
    let output = command(edge, who, line);
    output.stdout + &output.stderr
}

#[test]
fn a_port_has_one_tenant_and_then_a_quarantine() {
    let mut edge = edge();
    let router = edge.start().unwrap();
    lease_names(&edge, "acme");
    lease_names(&edge, "globex");
    for _ in 0..2 {
        assert_eq!(lease(&edge, "acme", json!({"up_to": 1})), json!([2000]));
    }
    assert_eq!(
        lease(&edge, "acme", json!({"port": 2002})),
        json!([2000, 2002])
    );
    assert_eq!(lease(&edge, "acme", json!({})), "too-many-ports");
    assert_eq!(
        lease(&edge, "globex", json!({"port": 2000})),
        "port-unavailable"
    );
    let steal = format!(
        "route add tcp:2000 --passthrough --endpoint {}",
        edge.port(9001)
    );
    let refusal = run(&edge, "tenant/globex", &steal);
    assert!(refusal.contains("outside the tenant's zones"), "{refusal}");
    let zones = run(&edge, "operator/ops", "zone list --json");
    assert_eq!(zones.matches("192.0.2.1").count(), 4, "{zones}");

    run(&edge, "operator/ops", "zone delete acme tcp:2000");
    assert_eq!(lease(&edge, "globex", json!({})), json!([2001]));
    assert_eq!(lease(&edge, "globex", json!({})), "port-unavailable");
    for (port, expected) in [(2000, "quarantine"), (3000, "does not listen")] {
        let refusal = run(
            &edge,
            "operator/ops",
            &format!("zone add globex tcp:{port} --address 10.0.0.1"),
        );
        assert!(refusal.contains(expected), "{refusal}");
    }
    assert_eq!(lease(&edge, "acme", json!({})), json!([2000, 2002]));

    drop(router);
    edge.more = edge.more.replace("2000-2002", "2002-2004");
    let _router = edge.start().unwrap();
    assert_eq!(lease(&edge, "acme", json!({})), json!([2002, 2003]));
}

/// HAProxy ends the tunnel at port 9443 with a certificate from `ca`, and passes it on to port 9001.
fn tunnel_end(edge: &Edge, ca: &Ca) -> Process {
    let leaf = ca.issue(&["relay.test"], KeyKind::Ecdsa).unwrap();
    let (directory, address) = (edge.folder(), edge.port(9443));
    folder::write(
        &directory.join("relay.pem"),
        format!("{}{}", leaf.chain, leaf.key),
    )
    .unwrap();
    folder::write(
        &directory.join("routers.pem"),
        run(edge, "operator/ops", "client-ca get acme"),
    )
    .unwrap();
    let text = format!(
        "listen relay\n bind {address} ssl crt relay.pem ca-file routers.pem verify required\n server echo {}\n",
        edge.port(9001)
    );
    folder::write(&directory.join("haproxy.cfg"), text).unwrap();
    let mut command = Command::new("haproxy");
    command
        .args(["-db", "-f", "haproxy.cfg"])
        .current_dir(directory);
    let process = Process::start("haproxy", command, None, directory).unwrap();
    wait::until_true("HAProxy to listen", || TcpStream::connect(address).is_ok()).unwrap();
    process
}

#[test]
fn a_tunnel_carries_everything_to_its_endpoint_and_nothing_to_the_next_holder_of_the_address() {
    let edge = edge();
    let router = edge.start().unwrap();
    lease_names(&edge, "acme");
    lease(&edge, "acme", json!({}));
    let echo = Backend::start(edge.port(9001), |it| {
        it.send("hello")?;
        loop {
            match it.some()? {
                bytes if bytes.is_empty() => return Ok(()),
                bytes => it.send(bytes)?,
            }
        }
    })
    .unwrap();
    let worker = tunnel_end(&edge, &edge.ca);
    let tls = "--tls-server-name relay.test --tls-ca ca.pem --tls-client-certificate";
    let added = run(
        &edge,
        "tenant/acme",
        &format!(
            "route add tcp:2000 --passthrough --endpoint {} {tls}",
            edge.port(9443)
        ),
    );
    wait::until_true(&added, || {
        router.endpoints("tcp:2000").is_ok_and(|it| !it.is_empty())
    })
    .unwrap();

    let (client, data) = (
        TcpStream::connect(edge.port(2000)).unwrap(),
        pattern(20 << 20),
    );
    let mut received = vec![0; 5 + data.len()];
    thread::scope(|scope| {
        scope.spawn(|| (&client).write_all(&data).unwrap());
        (&client).read_exact(&mut received).unwrap();
    });
    assert!(received[..5] == *b"hello" && received[5..] == data);
    client.shutdown(Shutdown::Write).unwrap();
    router
        .wait_for_metric("router_passthrough_connections_open ", 0)
        .unwrap();

    drop(worker);
    let _impostor = tunnel_end(&edge, &Ca::new("another cluster").unwrap());
    let before = echo.connections();
    let mut client = Connection::plain(edge.port(2000)).unwrap();
    assert!(client.rest().unwrap().is_empty());
    router
        .wait_for_log(&["tcp:2000", "upstream-tls-failed"])
        .unwrap();
    assert_eq!(echo.connections(), before);
}

#[test]
fn a_port_in_quarantine_goes_only_to_another_tenant_of_the_same_owner() {
    let edge = edge();
    let _router = edge.start().unwrap();
    for (tenant, owner) in [("k1", "acme"), ("k2", "acme"), ("k3", "globex")] {
        run(
            &edge,
            "operator/ops",
            &format!("owner set {tenant} {owner}"),
        );
        lease_names(&edge, tenant);
    }
    assert_eq!(lease(&edge, "k1", json!({})), json!([2000]));
    run(&edge, "operator/ops", "zone delete k1 tcp:2000");
    run(&edge, "operator/ops", "owner delete k1");
    assert_eq!(
        lease(&edge, "k3", json!({"port": 2000})),
        "port-unavailable"
    );
    assert_eq!(lease(&edge, "k2", json!({})), json!([2000]));
}
