//! Follows namespaces, pods and NetworkPolicies in the API.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::mem::take;
use std::path::Path;
use std::pin::pin;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use futures_util::StreamExt as _;
use kube::api::{ListParams, WatchEvent, WatchParams};
use kube::config::{KubeConfigOptions, Kubeconfig};
use kube::core::{ObjectList, Request};
use kube::{Client, Config};
use serde::de::DeserializeOwned;
use tokio::time::{sleep, timeout};

use super::Snapshot;
use super::objects::Object;

const NAMESPACES: &str = "/api/v1/namespaces";
const PODS: &str = "/api/v1/pods";
const POLICIES: &str = "/apis/networking.k8s.io/v1/networkpolicies";
/// The server ends each watch after this long, so a connection that stays silent for [`TIMEOUT`] is dead.
const WATCH_SECONDS: u32 = 10;
const TIMEOUT: Duration = Duration::from_secs(20);
const RETRY: Duration = Duration::from_millis(500);
const PAGE_SIZE: u32 = 250;

type Objects<S> = BTreeMap<String, Object<S>>;

/// The last known state of the cluster.
pub(super) struct Cache {
    pub snapshot: RefCell<Snapshot>,
    /// Set by every change.
    pub is_dirty: Cell<bool>,
    /// Why the snapshot may be out of date.
    pub problem: RefCell<Option<String>>,
}

impl Cache {
    pub(super) async fn follow(&self, kubeconfig: &Path) -> Infallible {
        loop {
            let Err(error) = self.session(kubeconfig).await;
            let problem = format!("cannot watch the API: {}", error.root_cause());
            if self.problem.replace(Some(problem.clone())).as_ref() != Some(&problem) {
                tracing::warn!(problem, "keeping the last known NetworkPolicies");
            }
            sleep(RETRY).await;
        }
    }

    /// The three watches fail together, so that new pods are not judged by old policies.
    async fn session(&self, kubeconfig: &Path) -> Result<Infallible> {
        let mut config = Config::from_custom_kubeconfig(
            Kubeconfig::read_from(kubeconfig)?,
            &KubeConfigOptions::default(),
        )
        .await?;
        config.proxy_url = None;
        let client = &Client::try_from(config)?;
        let (pods, namespaces, policies) = (
            list(client, PODS).await?,
            list(client, NAMESPACES).await?,
            list(client, POLICIES).await?,
        );
        self.snapshot.replace_with(|old| Snapshot {
            pods: pods.0,
            namespaces: namespaces.0,
            policies: policies.0,
            ..take(old)
        });
        self.is_dirty.set(true);
        self.problem.take();
        tracing::info!("watching the API");
        tokio::select! {
            error = self.watch(client, POLICIES, policies.1, |it| &mut it.policies) => error,
            error = self.watch(client, NAMESPACES, namespaces.1, |it| &mut it.namespaces) => error,
            error = self.watch(client, PODS, pods.1, |it| &mut it.pods) => error,
        }
    }

    async fn watch<S: Clone + Default + DeserializeOwned + PartialEq>(
        &self,
        client: &Client,
        path: &str,
        mut version: String,
        objects: fn(&mut Snapshot) -> &mut Objects<S>,
    ) -> Result<Infallible> {
        loop {
            let request = Request::new(path)
                .watch(&WatchParams::default().timeout(WATCH_SECONDS), &version)?;
            let pause = sleep(RETRY);
            let mut events = pin!(in_time(client.request_events::<Object<S>>(request)).await??);
            while let Some(event) = in_time(events.next()).await? {
                let (mut object, exists) = match event? {
                    WatchEvent::Added(it) | WatchEvent::Modified(it) => (it, true),
                    WatchEvent::Deleted(it) => (it, false),
                    WatchEvent::Bookmark(it) => {
                        version = it.metadata.resource_version;
                        continue;
                    }
                    WatchEvent::Error(status) => bail!(status.message),
                };
                version = take(&mut object.metadata.resource_version);
                let (key, new, mut snapshot) = (
                    object.metadata.key(),
                    exists.then_some(object),
                    self.snapshot.borrow_mut(),
                );
                if objects(&mut snapshot).remove(&key) != new {
                    self.is_dirty.set(true);
                }
                objects(&mut snapshot).extend(new.map(|it| (key, it)));
            }
            pause.await;
        }
    }
}

/// All objects of a kind, and the resource version to watch from.
async fn list<S: Clone + Default + DeserializeOwned>(
    client: &Client,
    path: &str,
) -> Result<(Objects<S>, String)> {
    let (mut objects, mut parameters) = (Objects::new(), ListParams::default().limit(PAGE_SIZE));
    loop {
        let page: ObjectList<Object<S>> =
            in_time(client.request(Request::new(path).list(&parameters)?)).await??;
        objects.extend(page.items.into_iter().map(|it| (it.metadata.key(), it)));
        parameters.continue_token = page.metadata.continue_.filter(|it| !it.is_empty());
        if parameters.continue_token.is_none() {
            return Ok((objects, page.metadata.resource_version.unwrap_or_default()));
        }
    }
}

async fn in_time<T>(future: impl Future<Output = T>) -> Result<T> {
    timeout(TIMEOUT, future).await.ok().context("timed out")
}
