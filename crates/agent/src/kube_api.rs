//! What the agent's controllers share in their requests to the Kubernetes API.

use std::pin::pin;
use std::time::Duration;

use anyhow::{Context as _, Result};
use futures_util::StreamExt as _;
use kube::Client;
use kube::api::{WatchEvent, WatchParams};
use kube::core::Request;
use serde_json::{Value, json};
use tokio::time::timeout;

/// The shortest time between a controller's rounds, so that a burst of changes shares one.
pub(crate) const SETTLE: Duration = Duration::from_millis(200);
const TIMEOUT: Duration = Duration::from_secs(20);

/// Returns when an object has changed since the list with this resource version, or `None` if the watch fails or ends.
pub(crate) async fn changed(
    client: &Client,
    path: &str,
    parameters: WatchParams,
    version: &str,
) -> Option<()> {
    let request = Request::new(path)
        .watch(&parameters.disable_bookmarks(), version)
        .ok()?;
    let events = client.request_events::<Value>(request).await.ok()?;
    let event = pin!(events).next().await?.ok()?;
    (!matches!(event, WatchEvent::Error(_))).then_some(())
}

pub(crate) async fn send(client: &Client, request: hyper::Request<Vec<u8>>) -> Result<Value> {
    match timeout(TIMEOUT, client.request(request))
        .await
        .context("the API does not respond")?
    {
        Err(kube::Error::Api(status)) => Err(Rejected(status.code, status.message).into()),
        result => Ok(result?),
    }
}

#[derive(Debug, thiserror::Error)]
#[error("{1}")]
struct Rejected(u16, String);

/// Treats a response with this status as success.
pub(crate) fn allowing(status: u16, result: Result<()>) -> Result<()> {
    match result {
        Err(error)
            if error
                .downcast_ref::<Rejected>()
                .is_some_and(|it| it.0 == status) =>
        {
            Ok(())
        }
        result => result,
    }
}

/// An Event about the object that `reference` identifies. Repeats have the same name.
pub(crate) fn warning(
    reference: &Value,
    source: &str,
    reason: &str,
    message: &str,
    now: &str,
) -> Value {
    let name = crate::sha256::of(format!("{} {message}", reference["uid"]));
    json!({
        "apiVersion": "v1",
        "kind": "Event",
        "metadata": {"namespace": reference["namespace"], "name": format!("gatehouse.{}", &name[..32])},
        "involvedObject": reference,
        "type": "Warning",
        "reason": reason,
        "message": message,
        "source": {"component": source},
        "firstTimestamp": now,
        "lastTimestamp": now,
    })
}

pub(crate) fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}
