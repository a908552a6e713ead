//! Closes an Ingress that would bypass another one's password or allow list.
//!
//! F5's controller serves only the older of two Ingresses for a host. Admission refuses the second if that loses a protection,
//! but it sees only stored objects, and helm creates both at once. Nor does it know what the controller rejects, whose
//! requests then go to the next best match. Every master runs this loop; they all reach the same result.

mod conflicts;
mod placeholders;
mod verdicts;

use std::time::{Duration, SystemTime};

use anyhow::Result;
use kube::Client;
use kube::api::{DeleteParams, ListParams, Patch, PatchParams, PostParams, WatchParams};
use kube::core::Request;
use serde_json::{Value, json};
use tokio::time::sleep;

pub use self::conflicts::{CLASS, CLOSED, DENY_LIST, MERGEABLE, OFF, PROTECTIONS, is_active};
pub use self::placeholders::{NAMESPACE, PLACEHOLDER};
use self::verdicts::Verdicts;
use crate::host::call::kubernetes::client;
use crate::kube_api::{SETTLE, allowing, changed, send, text, warning};

/// Its systemd unit.
pub const UNIT: &str = "gatehouse-ingress-guard.service";
/// Its user in Kubernetes.
pub const USER: &str = "gatehouse:ingress-guard";
/// Its kubeconfig.
pub const KUBECONFIG: &str = "/etc/kubernetes/ingress-guard.conf";
const API: &str = "/apis/networking.k8s.io/v1";
const EVENTS: &str = "/api/v1/events";
/// The time between rounds while the watch reports nothing.
const IDLE: Duration = Duration::from_secs(30);
/// How long the controller may take to give a new Ingress its address.
const GRACE: Duration = Duration::from_secs(30);
const RETRY: Duration = Duration::from_secs(2);

pub(crate) fn run() -> Result<()> {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?
        .block_on(control())
}

async fn control() -> Result<()> {
    let client = client(KUBECONFIG, true).await?;
    let (path, mut logged) = (format!("{API}/ingresses"), String::new());
    loop {
        match round(&client, &path).await {
            Ok([version, events_version]) => {
                let of_controller = WatchParams::default().fields(verdicts::EVENTS);
                logged.clear();
                let earliest = sleep(SETTLE);
                tokio::select! {
                    event = changed(&client, &path, WatchParams::default(), &version) => {
                        if event.is_none() {
                            sleep(RETRY).await;
                        }
                    }
                    Some(()) = changed(&client, EVENTS, of_controller, &events_version) => {}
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

/// Returns the resource versions of the Ingresses and the events. One request's failure does not hold up the others.
async fn round(client: &Client, path: &str) -> Result<[String; 2]> {
    let list = send(client, Request::new(path).list(&ListParams::default())?).await?;
    let of_controller = ListParams::default().fields(verdicts::EVENTS);
    let (events, mut result) = match send(client, Request::new(EVENTS).list(&of_controller)?).await
    {
        Ok(events) => (events, Ok(())),
        Err(error) => (Value::Null, Err(error)),
    };
    let [ingresses, reports] =
        [&list, &events].map(|it| it["items"].as_array().map_or(&[][..], Vec::as_slice));
    let old = daemon::timestamp::rfc3339_seconds(SystemTime::now() - GRACE);
    let verdicts = Verdicts::new(reports, &old);
    for (ingress, reason) in conflicts::changes(ingresses, &verdicts) {
        let outcome = set_closed(client, &ingress["metadata"], reason.as_deref()).await;
        result = result.and(allowing(404, outcome));
    }
    let (missing, obsolete) = placeholders::changes(ingresses, &verdicts);
    let own = Request::new(format!("{API}/namespaces/{NAMESPACE}/ingresses"));
    for ingress in missing {
        let request = own.create(&PostParams::default(), ingress.to_string().into())?;
        result = result.and(allowing(409, send(client, request).await.map(drop)));
    }
    for name in obsolete {
        let request = own.delete(name, &DeleteParams::default())?;
        result = result.and(allowing(404, send(client, request).await.map(drop)));
    }
    result.map(|()| [list, events].map(|it| text(&it["metadata"]["resourceVersion"]).to_owned()))
}

async fn set_closed(client: &Client, metadata: &Value, reason: Option<&str>) -> Result<()> {
    let [namespace, name, uid] = ["namespace", "name", "uid"].map(|it| text(&metadata[it]));
    let patch = json!({"metadata": {"annotations": {CLOSED: reason}}});
    let ingresses = Request::new(format!("{API}/namespaces/{namespace}/ingresses"));
    send(
        client,
        ingresses.patch(name, &PatchParams::default(), &Patch::Merge(&patch))?,
    )
    .await?;
    let Some(reason) = reason else { return Ok(()) };
    let now = daemon::timestamp::rfc3339_seconds(SystemTime::now());
    let ingress = json!({"apiVersion": "networking.k8s.io/v1", "kind": "Ingress", "namespace": namespace, "name": name, "uid": uid});
    let message = format!("All requests get 403: {reason}");
    let event = warning(&ingress, USER, "Closed", &message, &now);
    let events = Request::new(format!("/api/v1/namespaces/{namespace}/events"));
    let request = events.create(&PostParams::default(), event.to_string().into())?;
    allowing(409, send(client, request).await.map(drop))
}
