//! Closes an Ingress that would bypass another one's password or allow list.
//!
//! F5's controller serves only the older of two Ingresses for a host. Admission refuses the second if that loses a protection,
//! but it sees only stored objects, and helm creates both at once. Nor does it know what the controller rejects, whose
//! requests then go to the next best match. Every master runs this loop; they all reach the same result.

mod conflicts;
mod objects;
mod placeholders;
mod plan;
#[cfg(test)]
mod tests;
mod verdicts;

use std::time::{Duration, SystemTime};

use anyhow::Result;
use kube::Client;
use kube::api::{ListParams, Patch};
use serde_json::json;

pub use self::conflicts::{CLASS, CLOSED, DENY_LIST, MERGEABLE, OFF, PROTECTIONS, is_active};
use self::objects::Ingress;
pub use self::placeholders::{NAMESPACE, PLACEHOLDER};
use self::plan::GuardPlan;
use crate::controller::{self, Controller, Round};
use crate::host::call::kubernetes::client;
use crate::kube_api::{Collection, EventType, NewEvent, ObjectMeta, ObjectReference, allowing};

/// Its systemd unit.
pub const UNIT: &str = "gatehouse-ingress-guard.service";
/// Its user in Kubernetes.
pub const USER: &str = "gatehouse:ingress-guard";
/// Its kubeconfig.
pub const KUBECONFIG: &str = "/etc/kubernetes/ingress-guard.conf";
/// How long the controller may take to give a new Ingress its address.
const GRACE: Duration = Duration::from_secs(30);

pub(crate) fn run() -> Result<()> {
    controller::run(async {
        let client = client(KUBECONFIG, true).await?;
        Ok(IngressGuard { client })
    })
}

struct IngressGuard {
    client: Client,
}

impl Controller for IngressGuard {
    const RESYNC: Duration = Duration::from_secs(30);

    async fn reconcile(&mut self, round: &mut Round) -> Result<()> {
        let client = &self.client;
        let ingresses = round.list_and_watch(client, &ListParams::default()).await?;
        let of_controller = ListParams::default().fields(verdicts::EVENTS);
        let events = round.list_and_watch(client, &of_controller).await;
        // Most conflicts show without the events, so the round continues if they cannot be listed.
        let events = round.note(events);
        let old = daemon::timestamp::rfc3339_seconds(SystemTime::now() - GRACE);
        let plan = GuardPlan::new(&ingresses, events.as_ref(), &old);
        for (ingress, reason) in plan.annotations {
            let outcome = set_closed(client, &ingress.metadata, reason.as_deref()).await;
            round.note(allowing(404, outcome));
        }
        // Another master may have created or deleted the same placeholder first.
        let placeholders = Collection::namespaced::<Ingress>(client, NAMESPACE);
        for placeholder in plan.missing_placeholders {
            round.note(allowing(409, placeholders.create(&placeholder).await));
        }
        for name in plan.obsolete_placeholders {
            round.note(allowing(404, placeholders.delete(name).await));
        }
        Ok(())
    }
}

async fn set_closed(client: &Client, metadata: &ObjectMeta, reason: Option<&str>) -> Result<()> {
    let patch = json!({"metadata": {"annotations": {CLOSED: reason}}});
    let ingresses = Collection::namespaced::<Ingress>(client, &metadata.namespace);
    ingresses.patch(&metadata.name, Patch::Merge(patch)).await?;
    let Some(reason) = reason else { return Ok(()) };
    let event = NewEvent {
        object: &ObjectReference::new("networking.k8s.io/v1", "Ingress", metadata),
        event_type: EventType::Warning,
        component: USER,
        reason: "Closed",
        message: &format!("All requests get 403: {reason}"),
    };
    event.create(client).await
}
