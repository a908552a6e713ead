//! Passthrough, route options and weights, as a tenant sets them through the registry.

use harness::ca::{Ca, KeyKind};
use harness::clients::http1::TlsClient;
use harness::edge::HOST;
use harness::edge::router::tool;
use harness::servers::nginx::Ingress;
use harness::{folder, wait};
use serde_json::json;

use crate::single_router::{command, edge, put};

#[test]
fn a_tenant_sets_them_by_command_and_by_registrar() {
    let edge = edge("route-options");
    let ca = Ca::new("the tenant's CA").unwrap();
    let leaf = ca.issue(&[HOST], KeyKind::Ecdsa).unwrap();
    let (plain, secure) = (edge.port(9080), edge.port(9443));
    let ingress = Ingress {
        https: Some((vec![secure], &leaf)),
        ..Ingress::plain("acme", "w1", plain)
    };
    let _nginx = ingress.start(edge.folder()).unwrap();
    let _router = edge.start().unwrap();
    put(
        &edge,
        "/v1/zones/acme/*.acme.example.org",
        &json!({"addresses": [plain.ip()]}),
    );
    let route = |line: String| {
        let output = command(&edge, "tenant/acme", &format!("route {line}"));
        assert!(output.status.success(), "{}", output.stderr);
        output.stdout
    };
    // The status of a request by a client that trusts only `ca`, or why it has none.
    let expect = |ca: &Ca, expected: &str| {
        let tls = TlsClient::new(ca, &["http/1.1"]);
        wait::until_true(expected, || {
            let request = format!("GET / HTTP/1.1\r\nHost: {HOST}\r\n\r\n");
            let response = tls
                .connect(edge.https[0], HOST)
                .and_then(|mut it| it.exchange(request));
            let seen = response.map_or_else(|it| format!("{it:#}"), |it| it.status.to_string());
            seen.contains(expected)
        })
        .unwrap();
    };

    route(format!(
        "add {HOST} --endpoint {plain} --allow 192.0.2.0/24"
    ));
    expect(&edge.ca, "403");
    route(format!(
        "add {HOST} --endpoint {plain} --hsts 1y --set-response-header X-Edge:one"
    ));
    expect(&edge.ca, "200");
    let request = format!("GET / HTTP/1.1\r\nHost: {HOST}\r\n\r\n");
    let response = edge.connect(HOST).unwrap().exchange(request).unwrap();
    assert_eq!(response.header("x-edge"), Some("one"));
    assert!(route(format!("get {HOST}")).contains("hsts: \"365d\""));
    route(format!("add {HOST} --endpoint {secure} --passthrough"));
    expect(&ca, "200");
    route(format!("add {HOST} --endpoint {plain} --allow 127.0.0.0/8"));
    expect(&edge.ca, "200");

    let identity = edge
        .ca
        .issue_client("spiffe://gatehouse/tenant/acme/instance/w1");
    identity.unwrap().write(edge.folder(), "w1").unwrap();
    let announce = |more: &str| {
        let text = format!(
            "tenant: acme\ninstance: w1\nregistries: ['https://{}']\nca: ca.pem\ncredentials: {{certificate: w1.crt, key: w1.key}}\n\
             routes: [{{host: {HOST}, endpoint: '{secure}', passthrough: true, check: {{kind: tcp}}, {more}}}]\n",
            edge.port(8444)
        );
        folder::write(&edge.folder().join("registrar.yaml"), &text).unwrap();
        let tool = tool(&["announce", "--once", "--config", "registrar.yaml"]).unwrap();
        tool.folder(edge.folder()).succeed().unwrap();
    };
    // One passthrough source outweighs the plain one, whose allow list still applies.
    announce("weight: 5");
    expect(&ca, "200");
    let shown = route(format!("get {HOST}"));
    for part in ["passthrough, allows [127.0.0.0/8]", &format!("{secure}=5")] {
        assert!(shown.contains(part), "{shown}");
    }
    let line = format!("route add {HOST} --endpoint {plain} --hsts 1y");
    let rejected = command(&edge, "tenant/acme", &line).stderr;
    assert!(rejected.contains("`hsts` from another"), "{rejected}");
    announce("deny: [127.0.0.0/8]");
    expect(&ca, "AccessDenied");
    announce("client_connections: 9");
    expect(&ca, "200");
    announce("allow: [192.0.2.0/24]");
    expect(&ca, "AccessDenied");
}
