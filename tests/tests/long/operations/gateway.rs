//! The Gateway API through the router, with the real Traefik and helm, beside an Ingress.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use anyhow::ensure;
use harness::checks::Checks;
use harness::clients::http1::TlsClient;
use harness::clients::websocket;
use harness::cluster::images::Image;
use harness::cluster::parts::{self, Parts};
use harness::cluster::provisioned::{Person, Site, objects, shop};
use harness::cluster::wait;
use serde_json::json;

use super::mutual_tls::only_routers_reach;
use super::{SharedCluster, WORKERS};
use crate::kubectl;

pub(crate) const SETTINGS: &str = "gateway: false\n";

const BLOG: &str = "blog-apps-acme-7.k8s.example.org";
const PAGE: &str = "https://blog-apps-acme-7.k8s.example.org/";

/// Switches the gateway on, to another controller, and off again. The bundle must have Traefik.
pub(crate) fn serve_routes(cluster: &mut SharedCluster) {
    let SharedCluster { site, person } = &*cluster;
    let switch = |old: &str, new: &str| {
        site.edit_cluster(&format!("gateway: {old}"), &format!("gateway: {new}"))
            .unwrap();
        person
            .meanwhile("gateway-switch", &shop("acme-7"), || {
                drop(site.apply().unwrap())
            })
            .unwrap();
        site.settled().unwrap();
    };
    switch("false", "true");
    install_a_chart(site, person);

    let mut checks = Checks::default();
    checks.run(|| the_application_sees_its_client(site, person));
    for host in [BLOG, "shop-apps-acme-7.k8s.example.org"] {
        checks.run(|| only_routers_reach(site, host));
    }
    checks.run(|| streams_work(site, person));
    checks.run(|| traefik_is_replaced_without_a_failed_request(person));
    checks.run(|| a_deleted_gateway_is_restored(site, person));
    checks.run(|| site.verify().unwrap());

    // Any HTTP server can stand for the tenant's own controller.
    switch("true", "default/shop:80");
    expect(person, PAGE, |it| {
        it.starts_with("shop-") && it.ends_with(" 200")
    });
    assert_eq!(
        kubectl(person, "get deployments -n gateway-system -o name").unwrap(),
        ""
    );
    assert_ne!(kubectl(person, "get httproutes -o name").unwrap(), "");
    switch("default/shop:80", "false");
    expect(person, PAGE, |it| it.ends_with(" 404"));
    kubectl(person, "delete deployments,services blog chat").unwrap();
}

fn expect(person: &Person, url: &str, is_right: impl Fn(&str) -> bool) {
    wait::until_ok(url, || {
        // The router asks the workers in turn.
        for _ in 0..6 {
            let response = person.get(url)?;
            ensure!(is_right(&response), "{response}");
        }
        Ok(())
    })
    .unwrap();
}

/// helm's own starter chart, with the manual's values.
fn install_a_chart(site: &Site, person: &Person) {
    let helm = parts::downloaded("helm-4.2.0/helm").unwrap();
    let values = json!({
        "image": {"repository": "gatehouse.test/web", "tag": "1"},
        "httpRoute": {
            "enabled": true,
            "parentRefs": [{"name": "gatehouse", "namespace": "gateway-system"}],
            "hostnames": [BLOG],
            "rules": [{"matches": [{"path": {"type": "PathPrefix", "value": "/"}}]}],
        },
    });
    site.write("values.json", &values.to_string()).unwrap();
    for line in ["create blog", "install blog ./blog --values values.json"] {
        let output = person
            .run(&helm, &Vec::from_iter(line.split(' ')), "")
            .unwrap();
        assert!(
            output.status.success() && !output.stderr.contains("Warning"),
            "{}",
            output.stderr
        );
    }
    expect(person, PAGE, |it| {
        it.starts_with("blog-") && it.ends_with(" 200")
    });
    // The application's own, not NGINX's.
    assert_eq!(person.get(&format!("{PAGE}healthz")).unwrap(), "ok\n 200");
}

fn the_application_sees_its_client(site: &Site, person: &Person) {
    let client = site.fleet.client.v4;
    let url = format!("{PAGE}cgi-bin/forwarded");
    let headers = person
        .curl(&[
            "-H",
            "X-Forwarded-For: 192.0.2.1",
            "-H",
            "X-Real-IP: 192.0.2.1",
            &url,
        ])
        .unwrap();
    for header in [
        format!("X_FORWARDED_FOR={client}\n"),
        format!("X_REAL_IP={client}\n"),
        "X_FORWARDED_PROTO=https\n".to_owned(),
    ] {
        assert!(headers.contains(&header), "{headers}");
    }
    // A pod can pose as a client neither at the ingress nor at Traefik.
    let forge = |namespace: &str| {
        let target = kubectl(person, &format!("get pods -n {namespace} --sort-by=.metadata.creationTimestamp -o=jsonpath={{.items[-1].status.podIP}}")).unwrap();
        let wget = format!(
            "exec deploy/shop -- timeout 5 wget -qO- --header=Host:{BLOG} --header=X-Forwarded-For:192.0.2.1"
        );
        kubectl(person, &format!("{wget} http://{target}/cgi-bin/forwarded"))
    };
    assert!(!forge("ingress-nginx").unwrap().contains("192.0.2.1"));
    assert!(forge("gateway-system").is_err());
}

fn streams_work(site: &Site, person: &Person) {
    let image = Image::new("gatehouse.test/shop:1", &["/shop"]);
    let image = image
        .program(
            &Parts::get().unwrap(),
            Path::new(env!("CARGO_BIN_EXE_shop")),
            "/shop",
        )
        .unwrap();
    site.load(&image, "containerd", &WORKERS).unwrap();
    let pod = json!({"containers": [{"name": "chat", "image": image.name()}]});
    let route = |kind: &str, rule: serde_json::Value| {
        let spec = json!({
            "parentRefs": [{"name": "gatehouse", "namespace": "gateway-system"}],
            "hostnames": [BLOG],
            "rules": [{"matches": [rule], "backendRefs": [{"name": "chat", "port": 80}]}],
        });
        json!({"apiVersion": "gateway.networking.k8s.io/v1", "kind": kind, "metadata": {"name": "chat"}, "spec": spec}).to_string()
    };
    let manifest = [
        objects::deployment("chat", 1, pod, &json!({"port": 80})),
        route("HTTPRoute", json!({"path": {"value": "/chat"}})),
        route(
            "GRPCRoute",
            json!({"method": {"service": "grpc.chat", "method": "Echo"}}),
        ),
    ];
    person
        .kubectl_with(&["apply", "-f", "-"], &manifest.concat())
        .unwrap();
    expect(person, &format!("{PAGE}chat/account"), |it| it == " 401");

    let router = SocketAddr::new(site.fleet.routers[0].host.v4, 443);
    let tls = TlsClient::with_ca_file(&site.fleet.home().join("ca.pem"), &["http/1.1"]).unwrap();
    site.fleet.client.namespace.run(|| {
        let connection = tls
            .connect_within(router, BLOG, Duration::from_secs(30))
            .unwrap();
        let mut socket =
            websocket::Client::open(&format!("wss://{BLOG}/chat/socket"), connection).unwrap();
        socket.echo("hello").unwrap();
    });

    let url = format!("{PAGE}grpc.chat/Echo");
    let call = [
        "--http2",
        "-D-",
        "-Hcontent-type: application/grpc",
        "-Hte: trailers",
        "-Hcontent-length:",
        "-dhello",
        &url,
    ];
    let response = person.curl(&call).unwrap();
    assert!(
        response.contains("hello") && response.contains("grpc-status: 0"),
        "{response}"
    );
}

fn traefik_is_replaced_without_a_failed_request(person: &Person) {
    let restart = || {
        let old = kubectl(person, "get pods -n gateway-system -o name").unwrap();
        kubectl(person, "rollout restart -n gateway-system deployment").unwrap();
        kubectl(
            person,
            &format!(
                "wait -n gateway-system --for=delete --timeout=110s {}",
                old.trim().replace('\n', " ")
            ),
        )
        .unwrap();
    };
    person.meanwhile("traefik-restart", PAGE, restart).unwrap();
}

fn a_deleted_gateway_is_restored(site: &Site, person: &Person) {
    kubectl(person, "delete crd gateways.gateway.networking.k8s.io").unwrap();
    let status = site.provision(&["status"], 1).unwrap().stdout;
    assert!(
        status.contains("Gateway gateway-system/gatehouse"),
        "{status}"
    );
    site.apply().unwrap();
    expect(person, PAGE, |it| it.starts_with("blog-"));
}
