//! The controller's requests to the Kubernetes API.

use std::time::{Duration, SystemTime};

use anyhow::Result;
use kube::Client;
use kube::api::{DeleteParams, GetParams, ListParams, Patch, PatchParams, PostParams, WatchParams};
use kube::core::Request;
use serde_json::{Map, Value, json};
use tokio::time::sleep;

use crate::host::call::kubernetes::client;
use crate::kube_api::{SETTLE, allowing, changed, send, text};
use crate::storage::volume::{self, FINALIZER, KUBECONFIG, NODE, PROVISIONER, Volume};

const VOLUMES: &str = "/api/v1/persistentvolumes";
const CLAIMS: &str = "/api/v1/persistentvolumeclaims";
const NODES: &str = "/api/v1/nodes";
/// Smaller changes of the free space are not published.
const ROOM_STEP: u64 = 64 << 20;

pub(super) struct Api {
    client: Client,
    /// With kubelet's credentials, which the API server restricts to this Node.
    kubelet: Client,
    node: String,
}

/// What a round is planned from.
#[derive(Default)]
pub(super) struct Objects {
    pub node: Value,
    /// The StorageClasses with our provisioner.
    pub classes: Vec<Value>,
    pub claims: Vec<Value>,
    /// This worker's.
    pub volumes: Vec<Volume>,
    /// The resource versions of the claims and of the volumes.
    pub versions: [String; 2],
}

impl Api {
    pub(super) async fn connect(node: &str) -> Result<Self> {
        Ok(Self {
            client: client(KUBECONFIG, true).await?,
            kubelet: client("/etc/kubernetes/kubelet.conf", true).await?,
            node: node.to_owned(),
        })
    }

    pub(super) async fn list(&self) -> Result<Objects> {
        let list = async |path, parameters| {
            let mut list = send(&self.client, Request::new(path).list(&parameters)?).await?;
            let items: Vec<Value> = serde_json::from_value(list["items"].take())?;
            anyhow::Ok((items, text(&list["metadata"]["resourceVersion"]).to_owned()))
        };
        let (mut classes, _) = list(
            "/apis/storage.k8s.io/v1/storageclasses",
            ListParams::default(),
        )
        .await?;
        classes.retain(|it| it["provisioner"] == PROVISIONER);
        let claims = list(CLAIMS, ListParams::default()).await?;
        let volumes = list(VOLUMES, ListParams::default().labels(&self.selector())).await?;
        Ok(Objects {
            node: send(
                &self.kubelet,
                Request::new(NODES).get(&self.node, &GetParams::default())?,
            )
            .await?,
            classes,
            claims: claims.0,
            volumes: volumes
                .0
                .iter()
                .filter_map(Volume::parse)
                .filter(|it| it.copy().is_some())
                .collect(),
            versions: [claims.1, volumes.1],
        })
    }

    /// Returns when a claim or one of this worker's volumes has changed since the list, or after `limit`.
    pub(super) async fn wait_for_change(&self, since: &Objects, limit: Duration) {
        let earliest = sleep(SETTLE);
        // A watch that fails leaves the timer.
        tokio::select! {
            Some(()) = changed(&self.client, CLAIMS, WatchParams::default(), &since.versions[0]) => {}
            Some(()) = changed(&self.client, VOLUMES, WatchParams::default().labels(&self.selector()), &since.versions[1]) => {}
            () = sleep(limit) => {}
        }
        earliest.await;
    }

    fn selector(&self) -> String {
        format!("{NODE}={}", self.node)
    }

    pub(super) async fn create_volume(&self, volume: &Volume) -> Result<()> {
        self.create(VOLUMES, &volume.object).await
    }

    pub(super) async fn patch_volume(&self, volume: &Volume, patch: &Value) -> Result<()> {
        let request = Request::new(VOLUMES).patch(
            volume.name(),
            &PatchParams::default(),
            &Patch::Strategic(patch),
        )?;
        send(&self.client, request).await.map(drop)
    }

    pub(super) async fn delete_volume(&self, volume: &Volume) -> Result<()> {
        send(
            &self.client,
            Request::new(VOLUMES).delete(volume.name(), &DeleteParams::default())?,
        )
        .await?;
        let patch = json!({"metadata": {"$deleteFromPrimitiveList/finalizers": [FINALIZER]}});
        allowing(404, self.patch_volume(volume, &patch).await)
    }

    pub(super) async fn patch_claim(
        &self,
        claim: &Value,
        subresource: Option<&str>,
        patch: &Value,
    ) -> Result<()> {
        let claims = Request::new(format!(
            "/api/v1/namespaces/{}/persistentvolumeclaims",
            text(&claim["namespace"])
        ));
        let (name, parameters, patch) = (
            text(&claim["name"]),
            PatchParams::default(),
            Patch::Merge(patch),
        );
        let request = match subresource {
            Some(subresource) => claims.patch_subresource(subresource, name, &parameters, &patch),
            None => claims.patch(name, &parameters, &patch),
        };
        send(&self.client, request?).await.map(drop)
    }

    /// This worker's pods.
    pub(super) async fn pods(&self) -> Result<Vec<Value>> {
        let here = ListParams::default().fields(&format!("spec.nodeName={}", self.node));
        let mut list = send(&self.kubelet, Request::new("/api/v1/pods").list(&here)?).await?;
        Ok(serde_json::from_value(list["items"].take())?)
    }

    pub(super) async fn delete_pod(&self, pod: &Value) -> Result<()> {
        let [namespace, name] = ["namespace", "name"].map(|it| text(&pod["metadata"][it]));
        let request = Request::new(format!("/api/v1/namespaces/{namespace}/pods"))
            .delete(name, &DeleteParams::default())?;
        allowing(404, send(&self.kubelet, request).await.map(drop))
    }

    pub(super) async fn label_node(&self, labels: Map<String, Value>) -> Result<()> {
        if !labels.is_empty() {
            let patch = json!({"metadata": {"labels": labels}});
            send(
                &self.kubelet,
                Request::new(NODES).patch(
                    &self.node,
                    &PatchParams::default(),
                    &Patch::Merge(&patch),
                )?,
            )
            .await?;
        }
        Ok(())
    }

    pub(super) async fn warn(&self, claim: &Value, reason: &str, message: &str) -> Result<()> {
        let event = volume::warning(
            claim,
            reason,
            message,
            &daemon::timestamp::rfc3339_seconds(SystemTime::now()),
        );
        allowing(
            409,
            self.create(
                &format!("/api/v1/namespaces/{}/events", text(&claim["namespace"])),
                &event,
            )
            .await,
        )
    }

    /// Tells the scheduler which claims fit here. Kubernetes has this API since 1.24.
    pub(super) async fn publish_room(&self, objects: &Objects, room: u64) -> Result<()> {
        let (node, capacities) = (
            &self.node,
            Request::new("/apis/storage.k8s.io/v1/namespaces/kube-system/csistoragecapacities"),
        );
        for class in objects
            .classes
            .iter()
            .map(|it| text(&it["metadata"]["name"]))
        {
            let name = format!("{node}.{}", &crate::sha256::of(class)[..16]);
            let owner = json!({"apiVersion": "v1", "kind": "Node", "name": node, "uid": objects.node["metadata"]["uid"]});
            let capacity = json!({
                "apiVersion": "storage.k8s.io/v1",
                "kind": "CSIStorageCapacity",
                "metadata": {"name": name, "labels": {NODE: node}, "ownerReferences": [owner]},
                "storageClassName": class,
                "nodeTopology": {"matchLabels": {"kubernetes.io/hostname": node}},
                "capacity": volume::to_quantity(room - room % ROOM_STEP),
            });
            let request = capacities.patch(
                &name,
                &PatchParams::apply(PROVISIONER).force(),
                &Patch::Apply(&capacity),
            )?;
            allowing(404, send(&self.client, request).await.map(drop))?;
        }
        Ok(())
    }

    async fn create(&self, path: &str, object: &Value) -> Result<()> {
        send(
            &self.client,
            Request::new(path).create(&PostParams::default(), object.to_string().into())?,
        )
        .await
        .map(drop)
    }
}
