//! A tenant's cluster. It runs `tests/src/bin/shop.rs` twice: `shop` gets new versions, and `chat` holds the long connections.

use std::path::Path;
use std::thread;

use anyhow::{Result, ensure};
use harness::cluster::images::Image;
use harness::cluster::parts::Parts;
use harness::cluster::provisioned::platform::{Platform, SINGLE};
use harness::cluster::provisioned::{Person, Site, ZONE, objects};
use harness::cluster::wait;
use harness::hosts::namespace::Host;
use serde_json::json;

const IMAGE: &str = "gatehouse.test/shop:1";

#[derive(Clone)]
pub(super) struct Shop {
    pub(super) host_name: String,
    pub(super) owner: Person,
}

impl Shop {
    /// Orders a cluster for each account, all at once, and installs the application.
    pub(super) fn open_all(
        platform: &Platform,
        accounts: &[&'static str],
        pool: &[&str],
        office: &Host,
    ) -> Result<Vec<Self>> {
        let clusters: Vec<_> = thread::scope(|scope| {
            let order = |&it| scope.spawn(move || platform.order(it, SINGLE, office));
            let orders = Vec::from_iter(accounts.iter().map(order));
            orders
                .into_iter()
                .map(|it| it.join().unwrap())
                .collect::<Result<_>>()
        })?;
        load_images(&platform.site, pool)?;
        clusters
            .into_iter()
            .map(|(name, owner)| Self::open(&name, owner, 1))
            .collect()
    }

    pub(super) fn open(cluster: &str, owner: Person, replicas: u32) -> Result<Self> {
        let host_name = format!("shop-apps-{cluster}.{ZONE}");
        let manifest = [
            application("shop", replicas),
            application("chat", replicas),
            ingress(&host_name),
        ];
        owner.kubectl_with(&["apply", "-f", "-"], &manifest.concat())?;
        for (path, status) in [("repeat/0", " 200"), ("chat/account", " 401")] {
            wait::until_ok("the shop to open", || {
                let response = owner.get(&format!("https://{host_name}/{path}"))?;
                ensure!(response.ends_with(status), "{response}");
                Ok(())
            })?;
        }
        Ok(Self { host_name, owner })
    }

    /// Replaces the pod of `shop`, and waits until the old one is gone.
    pub(super) fn deploy(&self) -> Result<()> {
        let old = self
            .owner
            .kubectl(&["get", "pods", "-l=app=shop", "-o=name"])?;
        self.owner.kubectl(&["rollout", "restart", "deploy/shop"])?;
        self.owner
            .kubectl(&["wait", "--for=delete", "--timeout=110s", old.trim()])?;
        Ok(())
    }
}

pub(super) fn load_images(site: &Site, workers: &[&str]) -> Result<()> {
    let binary = Path::new(env!("CARGO_BIN_EXE_shop"));
    let image = Image::new(IMAGE, &["/shop"]).program(&Parts::get()?, binary, "/shop")?;
    site.load(&image, "containerd", workers)?;
    site.load_postgres(workers)
}

/// A Deployment as docs/tenant/ingress.md recommends it, with one Service for HTTP and one for gRPC.
fn application(name: &str, replicas: u32) -> String {
    let pod = json!({"terminationGracePeriodSeconds": 90, "containers": [{
        "name": "shop",
        "image": IMAGE,
        "imagePullPolicy": "Never",
        "resources": {"requests": {"cpu": "100m"}},
        "readinessProbe": {"tcpSocket": {"port": 80}, "periodSeconds": 2},
        "lifecycle": {"preStop": {"sleep": {"seconds": 10}}},
    }]});
    let port = json!({"port": 80});
    let grpc = json!({
        "apiVersion": "v1", "kind": "Service", "metadata": {"name": format!("{name}-grpc")},
        "spec": {"selector": {"app": name}, "ports": [port]},
    });
    let budget = json!({
        "apiVersion": "policy/v1", "kind": "PodDisruptionBudget", "metadata": {"name": name},
        "spec": {"selector": {"matchLabels": {"app": name}}, "maxUnavailable": 1},
    });
    objects::deployment(name, replicas, pod, &port) + &format!("{grpc}{budget}")
}

fn ingress(host_name: &str) -> String {
    let routes = [
        ("/", "shop"),
        ("/chat", "chat"),
        ("/grpc.shop", "shop-grpc"),
        ("/grpc.chat", "chat-grpc"),
    ];
    let paths = routes.map(|(path, service)| {
        json!({"path": path, "pathType": "Prefix", "backend": {"service": {"name": service, "port": {"number": 80}}}})
    });
    json!({
        "apiVersion": "networking.k8s.io/v1", "kind": "Ingress",
        "metadata": {"name": "shop", "annotations": {"nginx.org/grpc-services": "shop-grpc,chat-grpc"}},
        "spec": {"rules": [{"host": host_name, "http": {"paths": paths}}]},
    })
    .to_string()
}
