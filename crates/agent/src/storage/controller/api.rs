//! The controller's requests to the Kubernetes API.

use anyhow::{Context as _, Result};
use kube::Client;
use kube::api::{GetParams, ListParams, Patch, PatchParams};
use kube::core::Request;
use serde_json::{Map, Value, json};

use super::objects::{ClusterVolume, Pod, StorageClass, VolumeClaim};
use crate::controller::Round;
use crate::host::call::kubernetes::client;
use crate::kube_api::{
    Collection, KubeObject as _, Node, ObjectList, ObjectReference, allowing, send,
};
use crate::storage::volume::{self, FINALIZER, KUBECONFIG, NODE, PROVISIONER, Volume};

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
    pub node: Node,
    /// The StorageClasses with our provisioner.
    pub classes: Vec<StorageClass>,
    pub claims: Vec<VolumeClaim>,
    /// The volumes whose images are on this worker.
    pub volumes: ObjectList<Volume>,
    /// All PersistentVolumes. Most rounds do not need them, and do not list them.
    pub cluster_volumes: Option<ObjectList<ClusterVolume>>,
}

impl Api {
    pub(super) async fn connect(node: &str) -> Result<Self> {
        Ok(Self {
            client: client(KUBECONFIG, true).await?,
            kubelet: client("/etc/kubernetes/kubelet.conf", true).await?,
            node: node.to_owned(),
        })
    }

    pub(super) async fn list(&self, round: &mut Round) -> Result<Objects> {
        let all = ListParams::default();
        let mut classes = round.list::<StorageClass>(&self.client, &all).await?.items;
        classes.retain(|class| class.provisioner == PROVISIONER);
        // The absence of a class or a claim removes nothing, so unreadable ones can be left out.
        let claims = round.list_and_watch(&self.client, &all).await?.items;
        let here = ListParams::default().labels(&format!("{NODE}={}", self.node));
        let mut volumes = round.list_and_watch::<Volume>(&self.client, &here).await?;
        volumes.items.retain(|volume| volume.copy().is_some());
        let node = self
            .own_node()
            .await
            .with_context(|| format!("cannot read the Node {}", self.node))?;
        Ok(Objects {
            node,
            classes,
            claims,
            volumes,
            cluster_volumes: None,
        })
    }

    pub(super) async fn cluster_volumes(
        &self,
        round: &mut Round,
    ) -> Result<ObjectList<ClusterVolume>> {
        round.list(&self.client, &ListParams::default()).await
    }

    async fn own_node(&self) -> Result<Node> {
        let request = Request::new(Node::RESOURCE.path()).get(&self.node, &GetParams::default())?;
        Node::decode(&send(&self.kubelet, request).await?)
    }

    fn volumes(&self) -> Collection<'_> {
        Collection::cluster_wide::<Volume>(&self.client)
    }

    pub(super) async fn create_volume(&self, volume: &Volume) -> Result<()> {
        self.volumes().create(&volume.object).await
    }

    pub(super) async fn patch_volume(&self, volume: &Volume, patch: Value) -> Result<()> {
        self.volumes()
            .patch(volume.name(), Patch::Strategic(patch))
            .await
    }

    pub(super) async fn delete_volume(&self, volume: &Volume) -> Result<()> {
        self.volumes().delete(volume.name()).await?;
        let patch = json!({"metadata": {"$deleteFromPrimitiveList/finalizers": [FINALIZER]}});
        allowing(404, self.patch_volume(volume, patch).await)
    }

    pub(super) async fn patch_claim(&self, volume: &Volume, patch: Value) -> Result<()> {
        let claim = volume.claim_reference();
        let claims = Collection::namespaced::<VolumeClaim>(&self.client, &claim.namespace);
        claims.patch(&claim.name, Patch::Merge(patch)).await
    }

    pub(super) async fn patch_claim_status(&self, volume: &Volume, patch: Value) -> Result<()> {
        let claim = volume.claim_reference();
        let claims = Collection::namespaced::<VolumeClaim>(&self.client, &claim.namespace);
        claims.patch_status(&claim.name, Patch::Merge(patch)).await
    }

    /// This worker's pods.
    pub(super) async fn pods(&self, round: &mut Round) -> Result<Vec<Pod>> {
        let here = ListParams::default().fields(&format!("spec.nodeName={}", self.node));
        Ok(round.list(&self.kubelet, &here).await?.items)
    }

    pub(super) async fn delete_pod(&self, pod: &Pod) -> Result<()> {
        let pods = Collection::namespaced::<Pod>(&self.kubelet, &pod.metadata.namespace);
        allowing(404, pods.delete(&pod.metadata.name).await)
    }

    pub(super) async fn label_node(&self, labels: Map<String, Value>) -> Result<()> {
        if !labels.is_empty() {
            let patch = json!({"metadata": {"labels": labels}});
            let nodes = Collection::cluster_wide::<Node>(&self.kubelet);
            nodes.patch(&self.node, Patch::Merge(patch)).await?;
        }
        Ok(())
    }

    pub(super) async fn warn(
        &self,
        claim: &ObjectReference,
        reason: &str,
        message: &str,
    ) -> Result<()> {
        volume::claim_warning(claim, reason, message)
            .create(&self.client)
            .await
    }

    /// Tells the scheduler which claims fit here. Kubernetes has this API since 1.24.
    pub(super) async fn publish_room(&self, objects: &Objects, room: u64) -> Result<()> {
        let (node, capacities) = (
            &self.node,
            Request::new("/apis/storage.k8s.io/v1/namespaces/kube-system/csistoragecapacities"),
        );
        for class in &objects.classes {
            let class = &class.metadata.name;
            let name = format!("{node}.{}", &crate::sha256::of(class)[..16]);
            let owner = json!({"apiVersion": "v1", "kind": "Node", "name": node, "uid": objects.node.metadata.uid});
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
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kube_api::scripted::{ScriptedApi, ScriptedReply, list_response, stored};

    #[tokio::test]
    async fn each_kind_is_read_from_its_path_with_the_credentials_that_may_read_it() {
        let server = ScriptedApi::new(|request| {
            let object = match request {
                "GET /apis/storage.k8s.io/v1/storageclasses" => json!({"provisioner": PROVISIONER}),
                "GET /api/v1/persistentvolumeclaims" => json!({"spec": {}}),
                "GET /api/v1/persistentvolumes?&labelSelector=storage.gatehouse%2Fnode%3Dw1" => {
                    Volume::new("pvc-1", "w1", 0, 1 << 30, json!({})).object
                }
                _ => panic!("{request}"),
            };
            let mut object = stored(object);
            if !request.ends_with("claims") {
                object["metadata"]["namespace"].take();
            }
            ScriptedReply::Json(list_response(&[json!({}), object]))
        });
        let kubelet = ScriptedApi::new(|_| ScriptedReply::Json(stored(json!({}))));
        let api = Api {
            client: server.client,
            kubelet: kubelet.client.clone(),
            node: "w1".to_owned(),
        };
        let objects = api.list(&mut Round::default()).await.unwrap();
        assert_eq!(objects.classes.len(), 1);
        assert_eq!(objects.claims.len(), 1);
        assert_eq!(objects.volumes.items.len(), 1);
        assert_eq!(objects.volumes.unreadable.len(), 1);
        assert_eq!(kubelet.requests()[0].0, "GET /api/v1/nodes/w1");
    }
}
