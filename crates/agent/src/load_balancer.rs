//! Publishes Services of type LoadBalancer on TCP ports of the routers.
//!
//! Every master runs this loop. Leases are safe to repeat and ports are assigned by a pure function, so they reach the same result.
//! Routes have no TTL: they outlive an outage of the masters.

mod routes;
mod services;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use anyhow::{Context as _, Result};
use kube::Client;
use kube::api::{ListParams, Patch, PatchParams, PostParams, WatchParams};
use kube::core::Request;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::time::sleep;

use self::routes::Edge;
use self::services::{Assignment, Published, Service};
use crate::host::call::kubernetes::client;
use crate::kube_api::{SETTLE, allowing, changed, send, text, warning};

/// Its systemd unit.
pub const UNIT: &str = "gatehouse-load-balancer.service";
/// Its user in Kubernetes.
pub const USER: &str = "gatehouse:load-balancer";
/// Its kubeconfig.
pub const KUBECONFIG: &str = "/etc/kubernetes/load-balancer.conf";
/// Its [`Settings`], as JSON.
pub const CONFIG: &str = "/etc/gatehouse/load-balancer.json";
/// Its token for the route registry.
pub const TOKEN: &str = "/etc/gatehouse/load-balancer.token";
const SERVICES: &str = "/api/v1/services";
const NODES: &str = "/api/v1/nodes";
/// The time between rounds while the watches report nothing.
const IDLE: Duration = Duration::from_secs(60);
const RETRY: Duration = Duration::from_secs(5);

/// What the provisioner tells it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Settings {
    /// The cluster's name.
    pub tenant: String,
    /// The URLs of the route registries.
    pub registries: Vec<String>,
    /// Their CAs; the system's if absent.
    pub ca: Option<PathBuf>,
    /// The zone of the cluster's applications, which has the workers' addresses.
    pub zone: String,
    /// A name that resolves to the routers.
    pub hostname: String,
}

pub(crate) fn run() -> Result<()> {
    let settings = serde_json::from_slice(&std::fs::read(CONFIG).context(CONFIG)?)?;
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?
        .block_on(control(settings))
}

async fn control(settings: Settings) -> Result<()> {
    let client = client(KUBECONFIG, true).await?;
    let (mut edge, mut logged) = (Edge::new(settings), String::new());
    loop {
        match round(&client, &mut edge).await {
            Ok([services, nodes]) => {
                logged.clear();
                let earliest = sleep(SETTLE);
                tokio::select! {
                    Some(()) = changed(&client, SERVICES, WatchParams::default(), &services) => {}
                    event = changed(&client, NODES, WatchParams::default(), &nodes) => {
                        if event.is_none() {
                            sleep(RETRY).await;
                        }
                    }
                    () = sleep(IDLE) => {}
                }
                earliest.await;
            }
            Err(error) => {
                let error = format!("{error:#}");
                if error != logged {
                    tracing::warn!(error, "will retry");
                }
                logged = error;
                sleep(RETRY).await;
            }
        }
    }
}

/// Returns the resource versions of the Services and the Nodes.
async fn round(client: &Client, edge: &mut Edge) -> Result<[String; 2]> {
    let list = async |path| send(client, Request::new(path).list(&ListParams::default())?).await;
    let lists = [list(SERVICES).await?, list(NODES).await?];
    let [objects, nodes] = lists
        .each_ref()
        .map(|it| it["items"].as_array().map_or(&[][..], Vec::as_slice));
    let services = services::read(objects, &edge.settings.zone);
    let published = match edge
        .publish(&services, &services::node_addresses(nodes))
        .await
    {
        Ok(published) => published,
        Err(error) => {
            let message = "Changes to load balancers wait until the route registry responds: tell the operator if this lasts";
            for service in &services {
                report(client, service.object, "Warning", message).await?;
            }
            return Err(error);
        }
    };
    let mut result = Ok(());
    for (service, published) in services.iter().zip(published) {
        let outcome = record(client, service, &published, &edge.settings.hostname).await;
        // The Service was changed or deleted, which starts another round.
        result = result.and(allowing(409, allowing(404, outcome)));
    }
    // Their routes are gone.
    for object in objects.iter().filter(|it| !services::is_ours(it)) {
        if let Some(finalizers) = services::finalizers(object, false) {
            let outcome = patch(
                client,
                object,
                None,
                json!({"metadata": {"finalizers": finalizers}}),
            )
            .await;
            result = result.and(allowing(409, allowing(404, outcome)));
        }
    }
    result.map(|()| {
        lists
            .each_ref()
            .map(|it| text(&it["metadata"]["resourceVersion"]).to_owned())
    })
}

/// Writes the outcome to the Service's annotation, status and events.
async fn record(
    client: &Client,
    service: &Service<'_>,
    published: &Published,
    hostname: &str,
) -> Result<()> {
    let object = service.object;
    for problem in &published.problems {
        report(client, object, "Warning", problem).await?;
    }
    // A port that has no public one keeps its record, in case that becomes available again.
    let recorded = service
        .ports()
        .into_iter()
        .filter_map(|(own, public)| Some((own, public?)));
    let ports = Assignment::from_iter(recorded.chain(published.assigned.clone()));
    let finalizers = services::finalizers(object, !published.served.is_empty());
    let mut metadata = json!({});
    if service.wish.is_ok() && ports != service.recorded {
        metadata["annotations"][services::PUBLIC_PORTS] = json!(services::annotation(&ports));
    }
    if let Some(finalizers) = finalizers {
        metadata["finalizers"] = json!(finalizers);
    }
    if metadata != json!({}) {
        // The next round writes the status.
        return patch(client, object, None, json!({"metadata": metadata})).await;
    }
    let mut hosts: BTreeMap<&str, Vec<Value>> = BTreeMap::new();
    let mut addresses = Vec::new();
    for (port, host, public) in &published.served {
        let host = host.as_deref().unwrap_or(hostname);
        hosts
            .entry(host)
            .or_default()
            .push(json!({"port": public, "protocol": "TCP"}));
        addresses.push(format!("port {port} at {host}:{public}"));
    }
    let entries = hosts
        .into_iter()
        .map(|(host, ports)| json!({"hostname": host, "ports": ports}));
    let ingress = json!((!addresses.is_empty()).then(|| Vec::from_iter(entries)));
    if ingress == object["status"]["loadBalancer"]["ingress"] {
        return Ok(());
    }
    let status = json!({"status": {"loadBalancer": {"ingress": ingress}}});
    patch(client, object, Some("status"), status).await?;
    if addresses.is_empty() {
        return Ok(());
    }
    let mut message = format!("Connect to {}", addresses.join(", "));
    if service.wish.as_ref().is_ok_and(|it| it.allow.is_empty()) {
        message += ". To admit only some clients, set loadBalancerSourceRanges: a NetworkPolicy cannot tell them apart";
    }
    report(client, object, "Normal", &message).await
}

/// Fails with 409 if the Service has changed since it was listed.
async fn patch(
    client: &Client,
    service: &Value,
    subresource: Option<&str>,
    mut patch: Value,
) -> Result<()> {
    let [namespace, name, version] =
        ["namespace", "name", "resourceVersion"].map(|it| text(&service["metadata"][it]));
    patch["metadata"]["resourceVersion"] = version.into();
    let services = Request::new(format!("/api/v1/namespaces/{namespace}/services"));
    let (parameters, patch) = (PatchParams::default(), Patch::Merge(&patch));
    let request = match subresource {
        Some(it) => services.patch_subresource(it, name, &parameters, &patch),
        None => services.patch(name, &parameters, &patch),
    };
    send(client, request?).await.map(drop)
}

/// An event that exists already becomes the newest again.
async fn report(client: &Client, service: &Value, severity: &str, message: &str) -> Result<()> {
    let [namespace, name, uid] =
        ["namespace", "name", "uid"].map(|it| text(&service["metadata"][it]));
    let reference = json!({"apiVersion": "v1", "kind": "Service", "namespace": namespace, "name": name, "uid": uid});
    let now = daemon::timestamp::rfc3339_seconds(SystemTime::now());
    let mut event = warning(&reference, USER, "LoadBalancer", message, &now);
    event["type"] = severity.into();
    let events = Request::new(format!("/api/v1/namespaces/{namespace}/events"));
    let renewal = Patch::Merge(json!({"lastTimestamp": now}));
    let renewal = events.patch(
        text(&event["metadata"]["name"]),
        &PatchParams::default(),
        &renewal,
    )?;
    if send(client, renewal).await.is_ok() {
        return Ok(());
    }
    let request = events.create(&PostParams::default(), event.to_string().into())?;
    // 403: the namespace is being deleted.
    allowing(403, allowing(409, send(client, request).await.map(drop)))
}
