//! `router announce --check` fails where an announcement would, and announces nothing.

use harness::edge::router::tool;
use harness::edge::{HOST, Upstream, route_file};
use harness::folder;
use serde_json::json;

use crate::single_router::{command, edge, put};

#[test]
fn check_reports_what_the_registry_would_reject() {
    let edge = edge("registry-dry-run");
    let (endpoint, in_a_file) = (edge.port(9001), "file.acme.example.org");
    let routes = route_file(
        "platform",
        &[Upstream::plain("web", &[endpoint])],
        &[(in_a_file, "web")],
    );
    edge.routes("platform", &routes).unwrap();
    let _router = edge.start().unwrap();
    put(
        &edge,
        "/v1/zones/acme/*.acme.example.org",
        &json!({"addresses": [endpoint.ip()]}),
    );
    let identity = edge
        .ca
        .issue_client("spiffe://gatehouse/tenant/acme/instance/w1");
    identity.unwrap().write(edge.folder(), "w1").unwrap();
    let check = |instance: &str, host: &str, endpoint: &str| {
        let api = edge.port(8444);
        let text = format!(
            "tenant: acme\ninstance: {instance}\nregistries: ['https://{api}']\nca: ca.pem\n\
             credentials: {{certificate: w1.crt, key: w1.key}}\n\
             routes: [{{host: {host}, endpoint: '{endpoint}', check: {{kind: tcp, address: '{api}'}}}}]\n"
        );
        folder::write(&edge.folder().join("registrar.yaml"), &text).unwrap();
        let tool = tool(&["announce", "--check", "--config", "registrar.yaml"]).unwrap();
        tool.folder(edge.folder()).run().unwrap()
    };
    let endpoint = endpoint.to_string();
    for (instance, host, endpoint, reason) in [
        ("w2", HOST, &*endpoint, "scope"),
        ("w1", "www.example.net", &endpoint, "outside-zones"),
        ("w1", HOST, "127.0.0.1:9001", "address-outside-zones"),
        ("w1", in_a_file, &endpoint, "stands-in-a-file"),
    ] {
        let output = check(instance, host, endpoint);
        assert!(
            !output.status.success() && output.stdout.contains(reason),
            "{reason}: {output:?}"
        );
    }
    let output = check("w1", HOST, &endpoint);
    assert!(output.status.success(), "{output:?}");
    let instances = command(&edge, "operator/ops", "instance list --json");
    assert_eq!(instances.stdout.trim(), "[]");
}
