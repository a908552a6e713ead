//! Which Service an Ingress's paths lead to.

use harness::cluster::provisioned::ZONE;
use harness::cluster::wait;
use serde_json::json;

use super::Installation;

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
    wait::until_true("the Ingress", || status("/") == 200).unwrap();
    for path in [
        "/cart",
        "/cart/",
        "/cart/1",
        "/cart/opened",
        "/blog",
        "/blog/1",
        "/news/1",
    ] {
        assert!(status(path) >= 500, "{path}");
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
