//! The requests that the agent's controllers send to the Kubernetes API.
//!
//! Our types declare only the fields that a controller reads. This module therefore has no way to replace an object: every
//! update is a patch, which leaves the fields that it does not name as they are.

mod events;
mod list;
mod objects;
#[cfg(test)]
pub(crate) mod scripted;

use std::time::Duration;

use anyhow::{Context as _, Result};
use kube::Client;
use kube::api::{DeleteParams, ListParams, Patch, PatchParams, PostParams};
use kube::core::Request;
use serde_json::Value;
use tokio::time::timeout;

pub(crate) use self::events::{Event, EventType, NewEvent, ObjectReference};
pub(crate) use self::list::ObjectList;
pub(crate) use self::objects::{
    KubeObject, LoadBalancedStatus, LoadBalancerIngress, Node, ObjectMeta, PortStatus, Resource,
    from_json,
};

const TIMEOUT: Duration = Duration::from_secs(20);

/// The objects of one resource, in one namespace or in the whole cluster.
pub(crate) struct Collection<'a> {
    client: &'a Client,
    requests: Request,
}

impl<'a> Collection<'a> {
    pub(crate) fn cluster_wide<T: KubeObject>(client: &'a Client) -> Self {
        let requests = Request::new(T::RESOURCE.path());
        Self { client, requests }
    }

    pub(crate) fn namespaced<T: KubeObject>(client: &'a Client, namespace: &str) -> Self {
        let requests = Request::new(T::RESOURCE.path_in(namespace));
        Self { client, requests }
    }

    pub(crate) async fn create(&self, object: &Value) -> Result<()> {
        let request = self
            .requests
            .create(&PostParams::default(), object.to_string().into())?;
        send(self.client, request).await.map(drop)
    }

    pub(crate) async fn patch(&self, name: &str, patch: Patch<Value>) -> Result<()> {
        let request = self.requests.patch(name, &PatchParams::default(), &patch)?;
        send(self.client, request).await.map(drop)
    }

    pub(crate) async fn patch_status(&self, name: &str, patch: Patch<Value>) -> Result<()> {
        let request =
            self.requests
                .patch_subresource("status", name, &PatchParams::default(), &patch)?;
        send(self.client, request).await.map(drop)
    }

    pub(crate) async fn delete(&self, name: &str) -> Result<()> {
        let request = self.requests.delete(name, &DeleteParams::default())?;
        send(self.client, request).await.map(drop)
    }
}

/// Lists the selected objects of all namespaces.
pub(crate) async fn list<T: KubeObject>(
    client: &Client,
    selection: &ListParams,
) -> Result<ObjectList<T>> {
    let request = Request::new(T::RESOURCE.path()).list(selection)?;
    let response = send(client, request).await;
    response
        .and_then(|json| ObjectList::decode(&json))
        .with_context(|| format!("cannot list the {}", T::RESOURCE.plural))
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
