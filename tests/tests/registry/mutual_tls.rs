//! The routers' client certificates, verified by NGINX.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;

use harness::address::Claim;
use harness::ca::KeyKind;
use harness::edge::router::tool;
use harness::edge::{Edge, HOST};
use harness::process::Process;
use harness::servers::etcd::{Cluster, Place};
use harness::servers::nginx::{Ingress, Nginx};
use harness::{folder, wait};
use serde_json::json;

use crate::single_router::{command, edge, put};

const PORT: u16 = 9443;
/// NGINX's status for a missing or untrusted client certificate.
const REJECTED: u16 = 400;

fn operator(edge: &Edge, line: &str) -> String {
    let output = command(edge, "operator/ops", line);
    assert!(output.status.success(), "{}", output.stderr);
    output.stdout
}

fn ingress(edge: &Edge, client_ca: &str) -> Nginx {
    let leaf = edge.ca.issue(&["ingress.test"], KeyKind::Ecdsa).unwrap();
    let ingress = Ingress {
        https: Some((vec![edge.port(PORT)], &leaf)),
        client_ca: Some(client_ca),
        ..Ingress::plain("acme", "w1", edge.port(9080))
    };
    ingress.start(edge.folder()).unwrap()
}

fn route_file(edge: &Edge, tenant: &str, host: &str, more: &str) {
    let text = format!(
        "tenant: {tenant}\nroutes: [{{host: {host}, upstream: web}}]\nupstreams:\n  web: {{endpoints: ['{}'], \
         tls: {{server_name: ingress.test, ca: ../ca.pem, client_certificate: true}}, {more}}}\n",
        edge.port(PORT)
    );
    edge.routes(tenant, &text).unwrap();
}

fn expect(edge: &Edge, host: &str, status: u16) {
    wait::until_true(&format!("{status} from {host}"), || {
        let request = format!("GET / HTTP/1.1\r\nHost: {host}\r\n\r\n");
        edge.connect(host)
            .unwrap()
            .exchange(request)
            .unwrap()
            .status
            == status
    })
    .unwrap();
}

#[test]
fn an_endpoint_admits_the_router_only_on_behalf_of_its_own_tenant() {
    let edge = edge("mutual-tls");
    route_file(
        &edge,
        "acme",
        HOST,
        "protocol: http2, check: {path: /, interval: 1s, timeout: 1s, failures: 1}",
    );
    route_file(&edge, "globex", "globex.acme.example.org", "");
    let router = edge.start().unwrap();
    router.wait_for_log(&["endpoint is unhealthy"]).unwrap();
    let _nginx = ingress(&edge, &operator(&edge, "client-ca get acme"));
    router.wait_for_log(&["endpoint is healthy again"]).unwrap();
    expect(&edge, HOST, 200);
    expect(&edge, "globex.acme.example.org", REJECTED);

    let (host, endpoint) = ("added.acme.example.org", edge.port(PORT));
    put(
        &edge,
        &format!("/v1/zones/acme/{host}"),
        &json!({"addresses": [endpoint.ip()]}),
    );
    for (flag, status) in [(" --tls-client-certificate", 200), ("", REJECTED)] {
        let tls = format!("--tls-server-name ingress.test --tls-ca ca.pem{flag}");
        operator(
            &edge,
            &format!("route add {host} --tenant acme --endpoint {endpoint} {tls}"),
        );
        expect(&edge, host, status);
    }
}

/// A server that checks client certificates in the handshake. Its page says whether the session was resumed.
fn openssl_server(edge: &Edge, port: u16, client_ca: &str) -> Process {
    let (name, address) = (format!("server-{port}"), edge.port(port));
    let leaf = edge.ca.issue(&["ingress.test"], KeyKind::Ecdsa).unwrap();
    leaf.write(edge.folder(), &name).unwrap();
    folder::write(&edge.folder().join(format!("{name}.ca")), client_ca).unwrap();
    let mut command = Command::new("openssl");
    command.args([
        "s_server",
        "-www",
        "-Verify",
        "2",
        "-verify_return_error",
        "-accept",
        &address.to_string(),
    ]);
    for (flag, extension) in [("-cert", "crt"), ("-key", "key"), ("-CAfile", "ca")] {
        command
            .arg(flag)
            .arg(edge.folder().join(format!("{name}.{extension}")));
    }
    let server = Process::start(&name, command, None, edge.folder()).unwrap();
    wait::until_true("openssl to listen", || {
        std::net::TcpStream::connect(address).is_ok()
    })
    .unwrap();
    server
}

#[test]
fn a_connection_check_fails_while_the_endpoint_rejects_the_certificate() {
    let edge = edge("rejected-certificate");
    let router = edge.start().unwrap();
    let server = openssl_server(&edge, PORT, &operator(&edge, "client-ca get globex"));
    route_file(
        &edge,
        "acme",
        HOST,
        "check: {interval: 1s, timeout: 1s, failures: 1}",
    );
    router
        .wait_for_log(&["endpoint is unhealthy", "client CA"])
        .unwrap();
    drop(server);
    let _server = openssl_server(&edge, PORT, &operator(&edge, "client-ca get acme"));
    router.wait_for_log(&["endpoint is healthy again"]).unwrap();
}

#[test]
fn each_endpoint_needs_only_one_full_handshake() {
    let edge = edge("endpoint-sessions");
    let router = edge.start().unwrap();
    let (ca, ports) = (
        operator(&edge, "client-ca get acme"),
        [PORT, PORT + 1, PORT + 2],
    );
    let _servers = ports.map(|port| openssl_server(&edge, port, &ca));
    let tls = json!({"server_name": "ingress.test", "ca": "../ca.pem", "client_certificate": true});
    let routes = json!({
        "tenant": "acme",
        "upstreams": {"web": {"endpoints": ports.map(|it| edge.port(it)), "tls": tls}},
        "routes": [{"host": HOST, "upstream": "web"}],
    });
    edge.routes("acme", &routes.to_string()).unwrap();
    router.wait_for_metric("router_routes ", 1).unwrap();
    let is_resumed = |_: &u32| {
        let request = format!("GET / HTTP/1.1\r\nHost: {HOST}\r\n\r\n");
        let response = edge.connect(HOST).unwrap().exchange(request).unwrap();
        response.text().contains("Reused, TLS")
    };
    let resumed = (0..30).filter(is_resumed).count();
    assert!(resumed >= 27, "{resumed} of 30");
}

#[test]
fn an_old_ca_works_after_a_rotation_a_restart_without_the_store_and_its_loss() {
    let mut edge = edge("client-ca");
    let claim = Claim::new().unwrap();
    let mut etcd = Cluster::start(edge.folder(), &[Place::at(&claim)]).unwrap();
    let store = json!({"endpoints": etcd.endpoints(), "ca": etcd.ca(), "certificate": etcd.certificate(), "key": etcd.key()});
    edge.more += &format!("  store:\n    etcd: {store}\n");
    route_file(&edge, "acme", HOST, "");
    let router = edge.start().unwrap();
    let old = operator(&edge, "client-ca get acme");
    let nginx = ingress(&edge, &old);
    operator(&edge, "client-ca rotate");
    let new = operator(&edge, "client-ca get acme");
    assert_ne!(old, new);
    expect(&edge, HOST, 200);

    let state = edge.folder().join("state");
    let copy = state.join("client-ca.jsonl");
    wait::until_true("both secrets on disk", || {
        fs::read_to_string(&copy).is_ok_and(|it| it.lines().count() == 2)
    })
    .unwrap();
    assert_eq!(
        fs::metadata(&copy).unwrap().permissions().mode() & 0o777,
        0o600
    );
    drop(router);
    etcd.kill(0);
    let router = edge.start().unwrap();
    expect(&edge, HOST, 200);

    etcd.replace(None).unwrap();
    wait::until_true("both secrets in the new store", || {
        let keys = etcd.etcdctl(&["get", "/gatehouse/", "--prefix", "--keys-only"]);
        keys.is_ok_and(|it| it.matches("client-ca/").count() == 2)
    })
    .unwrap();
    drop(router);
    harness::folder::remove(state).unwrap();
    let _router = edge.start().unwrap();
    expect(&edge, HOST, 200);
    assert_eq!(operator(&edge, "client-ca get acme"), new);
    drop(nginx);
    let _nginx = ingress(&edge, &new);
    expect(&edge, HOST, 200);
}

#[test]
fn a_route_file_that_needs_a_client_certificate_is_rejected_without_a_registry() {
    let edge = Edge::with_backend("no-client-ca", PORT).unwrap();
    folder::write(&edge.folder().join("ca.pem"), edge.ca.pem()).unwrap();
    route_file(&edge, "acme", HOST, "");
    edge.write_settings().unwrap();
    let check = tool(&["check", "--config"])
        .unwrap()
        .args([edge.configuration()]);
    let error = check.succeed().unwrap_err().to_string();
    assert!(error.contains("needs the route registry"), "{error}");
}
