//! Whom the ingress controller admits, and which Service an Ingress's paths lead to.

use harness::cluster::provisioned::{ZONE, shop};
use harness::cluster::wait;
use serde_json::json;

use super::Installation;

/// The edge host passes the node guard, but curl lacks the router's certificate. The cluster's health check asks the same.
pub(super) fn only_a_router_gets_in(installation: &Installation) {
    let Installation {
        platform, cluster, ..
    } = installation;
    let worker = installation.host().host().v4;
    let request = format!(
        "curl -sk -o /dev/null -w '%{{http_code}} %{{time_connect}}' --connect-to ::{worker}:31390 https://shop-apps-{cluster}.{ZONE}/ || :"
    );
    let result = platform.on_edge(&request).unwrap();
    let (status, connected_after) = result.split_once(' ').unwrap();
    assert!(connected_after.parse::<f64>().unwrap() > 0.0, "{result}");
    assert!(!status.starts_with(['2', '3']), "{result}");
    let response = installation.owner.get(&shop(cluster)).unwrap();
    assert!(response.ends_with(" 200"), "{response}");
}

/// The cases of the Ingress API's documentation. The Service `nobody` has no pods, so its paths get a 5xx, and the shop's get less.
pub(super) fn a_prefix_matches_whole_segments(installation: &Installation) {
    let Installation { owner, cluster, .. } = installation;
    let host = format!("paths-apps-{cluster}.{ZONE}");
    owner
        .resolve(&host, installation.platform.router_address())
        .unwrap();
    let paths = [
        ("/", "Prefix", "shop"),
        ("/cart", "Prefix", "nobody"),
        ("/cart/open", "Prefix", "shop"),
        ("/blog/", "Prefix", "nobody"),
        ("/news", "Prefix", "nobody"),
        ("/news", "Exact", "shop"),
    ]
    .map(|(path, kind, service)| json!({"path": path, "pathType": kind, "backend": {"service": {"name": service, "port": {"number": 80}}}}));
    let ingress = json!({"apiVersion": "networking.k8s.io/v1", "kind": "Ingress", "metadata": {"name": "paths"},
        "spec": {"rules": [{"host": host, "http": {"paths": paths}}]}});
    crate::kubectl(owner, "create service clusterip nobody --tcp=80").unwrap();
    owner
        .kubectl_with(&["apply", "-f", "-"], &ingress.to_string())
        .unwrap();
    let status = |path: &str| {
        let response = owner.get(&format!("https://{host}{path}")).unwrap();
        response
            .rsplit(' ')
            .next()
            .unwrap()
            .parse::<u16>()
            .expect(&response)
    };
    // Just after a reload, NGINX's old workers still respond with 404.
    wait::until_true("the Ingress", || (0..20).all(|_| status("/") == 200)).unwrap();
    for path in [
        "/cart",
        "/cart/",
        "/cart/1",
        "/cart/opened",
        "/blog",
        "/blog/1",
        "/news/1",
    ] {
        let status = status(path);
        assert!(status >= 500, "{path}: {status}");
    }
    for path in [
        "/cartoon",
        "/cart/open",
        "/cart/open/1",
        "/blogs",
        "/news",
        "/newsletter",
    ] {
        assert_eq!(status(path), 404, "{path}");
    }
    crate::kubectl(owner, "delete ingress/paths service/nobody").unwrap();
}
