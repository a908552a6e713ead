//! Closes an Ingress that would bypass another one's password or allow list.
//!
//! F5's controller serves only the older of two Ingresses for a host. Admission refuses the second if that loses a protection,
//! but it sees only stored objects, and helm creates both at once. Nor does it know what the controller rejects, whose
//! requests then go to the next best match. Every master runs this loop; they all reach the same result.

mod conflicts;

use std::time::{Duration, SystemTime};

use anyhow::Result;
use kube::Client;
use kube::api::{ListParams, Patch, PatchParams, PostParams, WatchParams};
use kube::core::Request;
use serde_json::{Value, json};
use tokio::time::sleep;

pub use self::conflicts::{CLASS, CLOSED, DENY_LIST, MERGEABLE, OFF, PROTECTIONS, is_active};
use crate::host::call::kubernetes::client;
use crate::kube_api::{SETTLE, allowing, changed, send, text, warning};

/// Its systemd unit.
pub const UNIT: &str = "gatehouse-ingress-guard.service";
/// Its user in Kubernetes.
pub const USER: &str = "gatehouse:ingress-guard";
/// Its kubeconfig.
pub const KUBECONFIG: &str = "/etc/kubernetes/ingress-guard.conf";
const API: &str = "/apis/networking.k8s.io/v1";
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
            Ok(version) => {
                logged.clear();
                let earliest = sleep(SETTLE);
                tokio::select! {
                    event = changed(&client, &path, WatchParams::default(), &version) => {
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

/// Returns the list's resource version. One Ingress's failure does not hold up the others.
async fn round(client: &Client, path: &str) -> Result<String> {
    let list = send(client, Request::new(path).list(&ListParams::default())?).await?;
    let ingresses = list["items"].as_array().map_or(&[][..], Vec::as_slice);
    let mut result = Ok(());
    let old = daemon::timestamp::rfc3339_seconds(SystemTime::now() - GRACE);
    for (ingress, reason) in conflicts::changes(ingresses, &old) {
        let outcome = set_closed(client, &ingress["metadata"], reason.as_deref()).await;
        result = result.and(allowing(404, outcome));
    }
    result.map(|()| text(&list["metadata"]["resourceVersion"]).to_owned())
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
