//! The fields of claims, StorageClasses and pods that the controller reads.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result};
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::Value;

use crate::kube_api::{KubeObject, ObjectMeta, Resource, from_json};
use crate::storage::volume::{self, COPY, Volume};

/// The scheduler's choice for a claim.
pub(super) const SELECTED_NODE: &str = "volume.kubernetes.io/selected-node";

/// The controller only needs to know whether such a field is empty.
type OpaqueFields = BTreeMap<String, IgnoredAny>;

impl KubeObject for Volume {
    const RESOURCE: Resource = Resource::cluster_scoped("/api/v1", "persistentvolumes");

    fn decode(json: &Value) -> Result<Self> {
        Self::parse(json).with_context(|| {
            format!("its path, its capacity or its annotation {COPY} is missing or invalid")
        })
    }
}

/// A PersistentVolume of any worker, or of another provisioner.
pub(super) struct ClusterVolume {
    pub name: String,
    /// `None` unless Gatehouse provides it.
    pub volume: Option<Volume>,
}

impl KubeObject for ClusterVolume {
    const RESOURCE: Resource = Volume::RESOURCE;

    fn decode(json: &Value) -> Result<Self> {
        Ok(Self {
            name: from_json(&json["metadata"]["name"])?,
            volume: Volume::parse(json),
        })
    }
}

#[derive(Deserialize)]
pub(super) struct VolumeClaim {
    pub metadata: ObjectMeta,
    pub spec: ClaimSpec,
}

impl VolumeClaim {
    /// The name of the volume that is provisioned for it.
    pub(super) fn new_volume_name(&self) -> String {
        format!("pvc-{}", self.metadata.uid)
    }

    /// Its StorageClass among these, if it waits for a new volume.
    pub(super) fn pending_class<'a>(
        &self,
        classes: &'a [StorageClass],
    ) -> Option<&'a StorageClass> {
        let Self { metadata, spec } = self;
        // Older charts use the annotation, which takes precedence.
        let name = metadata
            .annotations
            .get("volume.beta.kubernetes.io/storage-class")
            .unwrap_or(&spec.storage_class_name);
        let is_pending = spec.volume_name.is_empty() && metadata.deletion_timestamp.is_none();
        classes
            .iter()
            .find(|class| is_pending && class.metadata.name == *name)
    }

    /// The worker that the scheduler has chosen for it. Empty if there is none yet.
    pub(super) fn selected_node(&self) -> &str {
        self.metadata.annotation(SELECTED_NODE)
    }

    /// The size of the image that it requests.
    pub(super) fn requested(&self) -> Option<u64> {
        volume::bytes(self.spec.resources.requests.storage.as_ref()?).map(volume::image_size)
    }
}

impl KubeObject for VolumeClaim {
    const RESOURCE: Resource = Resource::namespaced("/api/v1", "persistentvolumeclaims");

    fn decode(json: &Value) -> Result<Self> {
        from_json(json)
    }
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct ClaimSpec {
    pub storage_class_name: String,
    pub volume_name: String,
    pub volume_mode: String,
    pub volume_attributes_class_name: String,
    pub access_modes: Vec<String>,
    pub resources: ClaimResources,
    pub data_source: OpaqueFields,
    pub data_source_ref: OpaqueFields,
    pub selector: OpaqueFields,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct ClaimResources {
    pub requests: ResourceRequests,
}

#[derive(Default, Deserialize)]
pub(super) struct ResourceRequests {
    pub storage: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct StorageClass {
    pub metadata: ObjectMeta,
    pub provisioner: String,
    pub volume_binding_mode: String,
    pub reclaim_policy: Option<String>,
    pub mount_options: Option<Vec<String>>,
    pub parameters: BTreeMap<String, String>,
}

impl StorageClass {
    pub(super) fn has_backups(&self) -> bool {
        self.parameters
            .get("backup")
            .is_none_or(|value| value != "false")
    }
}

impl KubeObject for StorageClass {
    const RESOURCE: Resource =
        Resource::cluster_scoped("/apis/storage.k8s.io/v1", "storageclasses");

    fn decode(json: &Value) -> Result<Self> {
        from_json(json)
    }
}

#[derive(Deserialize)]
pub(super) struct Pod {
    pub metadata: ObjectMeta,
    pub spec: PodSpec,
}

impl KubeObject for Pod {
    const RESOURCE: Resource = Resource::namespaced("/api/v1", "pods");

    fn decode(json: &Value) -> Result<Self> {
        from_json(json)
    }
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct PodSpec {
    pub volumes: Vec<PodVolume>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct PodVolume {
    pub name: String,
    pub ephemeral: Option<IgnoredAny>,
    pub persistent_volume_claim: Option<ClaimVolumeSource>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct ClaimVolumeSource {
    pub claim_name: String,
}
