//! Publishes Services of type LoadBalancer on TCP ports of the routers.
//!
//! Every master runs this loop. Leases are safe to repeat and ports are assigned by a pure function, so they reach the same result.
//! Routes have no TTL: they outlive an outage of the masters.

mod objects;
mod routes;
mod services;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, Result};
use kube::Client;
use kube::api::{ListParams, Patch};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use self::objects::ServiceObject;
use self::routes::Edge;
use self::services::{Assignment, Published, Service, WorkerAddresses};
use crate::controller::{self, Controller, Round};
use crate::host::call::kubernetes::client;
use crate::kube_api::{
    Collection, EventType, LoadBalancerIngress, NewEvent, ObjectReference, PortStatus, allowing,
};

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
    controller::run(async {
        Ok(LoadBalancerController {
            client: client(KUBECONFIG, true).await?,
            edge: Edge::new(settings),
        })
    })
}

struct LoadBalancerController {
    client: Client,
    edge: Edge,
}

impl Controller for LoadBalancerController {
    const RESYNC: Duration = Duration::from_secs(60);

    async fn reconcile(&mut self, round: &mut Round) -> Result<()> {
        let Self { client, edge } = self;
        let objects = round.list_and_watch(client, &ListParams::default()).await?;
        let nodes = round.list_and_watch(client, &ListParams::default()).await?;
        let services = services::read(&objects.items, &edge.settings.zone);
        let outcome = edge
            .publish(&services, &objects, &WorkerAddresses::of(&nodes))
            .await;
        let Some(published) = round.note(outcome) else {
            let message = "Changes to load balancers wait until the route registry responds: tell the operator if this lasts";
            for service in &services {
                report(client, service.object, EventType::Warning, message).await?;
            }
            return Ok(());
        };
        for (service, published) in services.iter().zip(published) {
            if published.awaits_zone {
                round.poll_again();
            }
            let outcome = record(client, service, &published, &edge.settings.hostname).await;
            // These statuses mean that the Service was changed or deleted, which starts another round.
            round.note(allowing(409, allowing(404, outcome)));
        }
        // The other Services have no routes now, so their node ports may be released.
        for object in objects
            .items
            .iter()
            .filter(|object| !services::is_ours(object))
        {
            if let Some(finalizers) = services::finalizers(object, false) {
                let outcome =
                    patch_metadata(client, object, json!({"finalizers": finalizers})).await;
                round.note(allowing(409, allowing(404, outcome)));
            }
        }
        Ok(())
    }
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
        report(client, object, EventType::Warning, problem).await?;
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
        return patch_metadata(client, object, metadata).await;
    }
    let mut hosts: BTreeMap<&str, Vec<PortStatus>> = BTreeMap::new();
    let mut addresses = Vec::new();
    for (port, host, public) in &published.served {
        let host = host.as_deref().unwrap_or(hostname);
        hosts.entry(host).or_default().push(PortStatus {
            port: i32::from(*public),
            protocol: "TCP".to_owned(),
        });
        addresses.push(format!("port {port} at {host}:{public}"));
    }
    let entries = hosts.into_iter().map(|(host, ports)| LoadBalancerIngress {
        ip: None,
        hostname: host.to_owned(),
        ports,
    });
    let ingress = Vec::from_iter(entries);
    if ingress == object.status.load_balancer.ingress {
        return Ok(());
    }
    patch_addresses(client, object, &ingress).await?;
    if addresses.is_empty() {
        return Ok(());
    }
    let mut message = format!("Connect to {}", addresses.join(", "));
    if service.wish.as_ref().is_ok_and(|it| it.allow.is_empty()) {
        message += ". To admit only some clients, set loadBalancerSourceRanges: a NetworkPolicy cannot tell them apart";
    }
    report(client, object, EventType::Normal, &message).await
}

/// Fails with 409 if the Service has changed since it was listed.
async fn patch_metadata(
    client: &Client,
    service: &ServiceObject,
    mut changes: Value,
) -> Result<()> {
    changes["resourceVersion"] = json!(service.metadata.resource_version);
    let patch = json!({"metadata": changes});
    let services = Collection::namespaced::<ServiceObject>(client, &service.metadata.namespace);
    services
        .patch(&service.metadata.name, Patch::Merge(patch))
        .await
}

/// Fails with 409 if the Service has changed since it was listed.
async fn patch_addresses(
    client: &Client,
    service: &ServiceObject,
    ingress: &[LoadBalancerIngress],
) -> Result<()> {
    let patch = json!({
        "metadata": {"resourceVersion": service.metadata.resource_version},
        "status": {"loadBalancer": {"ingress": (!ingress.is_empty()).then_some(ingress)}},
    });
    let services = Collection::namespaced::<ServiceObject>(client, &service.metadata.namespace);
    services
        .patch_status(&service.metadata.name, Patch::Merge(patch))
        .await
}

/// An event that exists already becomes the newest again.
async fn report(
    client: &Client,
    service: &ServiceObject,
    event_type: EventType,
    message: &str,
) -> Result<()> {
    let event = NewEvent {
        object: &ObjectReference::new("v1", "Service", &service.metadata),
        event_type,
        component: USER,
        reason: "LoadBalancer",
        message,
    };
    if event.renew(client).await.is_ok() {
        return Ok(());
    }
    // The API responds with 403 while the namespace is being deleted.
    allowing(403, event.create(client).await)
}
