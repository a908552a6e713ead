//! Registrars and controllers at each stage of mutual TLS.

use serde_json::Value;

use super::*;
use crate::model::stack::ingress::ALL;
use crate::model::stack::mutual_tls::Stage;

fn cluster(stage: Stage, more: &str) -> Cluster {
    let registry = "registry: {addresses: ['https://edge'], credentials: {token: token}}";
    let mut cluster = Cluster::new(&format!("{SINGLE}{registry}\n{more}\n"), 34, None);
    cluster.stack.mutual_tls.stage = stage;
    cluster
}

/// The first object of this kind, for ingress-nginx and for F5's controller.
fn objects(cluster: &Cluster, kind: &str) -> [Value; 2] {
    ALL.map(|it| {
        let objects = ingress::controller(it, &cluster.spec, &cluster.stack, "image").objects;
        objects.into_iter().find(|it| it["kind"] == kind).unwrap()
    })
}

#[test]
fn the_route_moves_after_the_listener_is_there_and_passthrough_after_it_is_gone() {
    for (stage, more, port, is_mutual) in [
        (Stage::Listening, "", 31380, false),
        (
            Stage::Listening,
            "edge: {apps: {passthrough: true}}",
            31380,
            false,
        ),
        (Stage::Announced, "", 31390, true),
        (Stage::Enforced, "", 31390, true),
    ] {
        let cluster = cluster(stage, more);
        let hosts = cluster.hosts();
        let text = texts(&hosts[0].2)["/etc/gatehouse/registrar.yaml"];
        let route = RegistrarConfig::parse(text, Path::new("/registrar.yaml"))
            .unwrap()
            .routes
            .remove(0);
        assert_eq!(
            (route.endpoint.port(), route.protocol.label()),
            (port, "http1")
        );
        assert_eq!(route.tls.is_some_and(|it| it.client_certificate), is_mutual);
    }
}

#[test]
fn old_pods_can_load_the_config_map_and_pods_are_replaced_only_once() {
    let at = |stage, kind| objects(&cluster(stage, ""), kind);
    assert_eq!(
        at(Stage::Off, "ConfigMap"),
        at(Stage::Enforced, "ConfigMap")
    );
    assert_eq!(
        at(Stage::Listening, "DaemonSet"),
        at(Stage::Enforced, "DaemonSet")
    );
}

#[test]
fn pods_with_a_relay_serve_until_they_are_replaced() {
    let cluster = cluster(Stage::Enforced, "");
    for config in objects(&cluster, "ConfigMap").map(|it| it.to_string()) {
        for kept in ["include /etc/gatehouse-routers/*.conf;", "127.0.0.2 0;"] {
            assert!(config.contains(kept), "{config}");
        }
    }
    // kubelet would remove the relay from their mount if its ConfigMap changed.
    for controller in ALL {
        let manifest = ingress::controller(controller, &cluster.spec, &cluster.stack, "image");
        let name = format!("{}-routers", ingress::name(controller));
        let mut objects = manifest.objects.iter();
        assert!(objects.all(|it| it["metadata"]["name"] != *name));
    }
}

#[test]
fn pods_with_the_listener_can_load_the_config_map_of_passthrough() {
    let cluster = cluster(Stage::Off, "edge: {apps: {passthrough: true}}");
    for config in objects(&cluster, "ConfigMap") {
        assert!(config.to_string().contains("$gatehouse_untrusted {"));
    }
}

#[test]
fn the_operators_keys_cannot_drop_the_listener_or_the_trust_in_it() {
    let more = "ingress_config: {f5: {http-snippets: x, server-snippets: x, set-real-ip-from: 192.0.2.1}, \
                ingress-nginx: {http-snippet: x, server-snippet: x, proxy-real-ip-cidr: 192.0.2.1}}";
    for config in objects(&cluster(Stage::Enforced, more), "ConfigMap") {
        for kept in [
            "/http*.conf;",
            "/server*.conf;",
            "127.0.0.2,10.0.0.0/29,192.0.2.1",
        ] {
            assert!(config.to_string().contains(kept), "{config}");
        }
    }
}

#[test]
fn a_controller_that_needs_one_valid_ingress_to_start_has_one() {
    for (version, expected) in [("5.5.4", 0), ("5.6.0", 1), ("5.8.1", 1)] {
        let mut cluster = cluster(Stage::Enforced, "");
        let versions = &mut cluster.stack.versions;
        versions.insert("images/ingress-f5.tar".into(), version.into());
        let f5 = config::cluster::IngressController::F5;
        let objects = ingress::controller(f5, &cluster.spec, &cluster.stack, "image").objects;
        let ingresses = objects.iter().filter(|it| it["kind"] == "Ingress");
        assert_eq!(ingresses.count(), expected, "{version}");
    }
}

#[test]
fn http2_is_switched_on_only_where_the_controller_does_not() {
    for (version, expected) in [("5.6.3", true), ("5.7.0", false), ("5.8.2", false)] {
        let mut cluster = cluster(Stage::Enforced, "");
        let versions = &mut cluster.stack.versions;
        versions.insert("images/ingress-f5.tar".into(), version.into());
        let f5 = config::cluster::IngressController::F5;
        let objects = ingress::controller(f5, &cluster.spec, &cluster.stack, "image").objects;
        let snippets = objects
            .iter()
            .find_map(|it| it["data"]["http-snippets"].as_str());
        assert_eq!(
            snippets.unwrap().contains("http2 on;"),
            expected,
            "{version}"
        );
    }
}

#[test]
fn keepalive_min_timeout_is_set_once_and_only_where_nginx_has_it() {
    let own = "ingress_config: {f5: {http-snippets: 'keepalive_min_timeout 5s;'}}";
    for (version, more, expected) in [("4.0.0", "", 0), ("4.0.1", "", 1), ("5.5.4", own, 1)] {
        let mut cluster = cluster(Stage::Enforced, more);
        cluster
            .stack
            .versions
            .insert("images/ingress-f5.tar".into(), version.into());
        let count = |config: Value| config.to_string().matches("keepalive_min_timeout").count();
        assert_eq!(
            objects(&cluster, "ConfigMap").map(count),
            [0, expected],
            "{version}"
        );
    }
}

#[test]
fn the_access_log_is_buffered_unless_the_operator_redirects_it() {
    let own = "ingress_config: {f5: {http-snippets: 'access_log /dev/stdout combined buffer=64k;'}, \
               ingress-nginx: {access-log-path: 'syslog:server=192.0.2.1'}}";
    for (more, expected) in [("", true), (own, false)] {
        let configs = objects(&cluster(Stage::Enforced, more), "ConfigMap");
        let is_buffered = configs.map(|it| it.to_string().contains("buffer=4k flush=1s"));
        assert_eq!(is_buffered, [expected; 2], "{more}");
    }
}

#[test]
fn mutual_tls_cannot_be_required_together_with_passthrough() {
    let text = format!("{SINGLE}edge: {{mutual_tls: true, apps: {{passthrough: true}}}}\n");
    let error = ClusterSpec::parse(&text, Path::new("/cluster.yaml"))
        .unwrap_err()
        .to_string();
    assert!(
        error.contains("cannot be used with `apps.passthrough`"),
        "{error}"
    );
}
