//! The fields of claims, StorageClasses and pods that the controller reads.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result};
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::Value;

use crate::kube_api::{KubeObject, ObjectMeta, Resource, from_json};
use crate::storage::volume::{COPY, Volume};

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

#[derive(Deserialize)]
pub(super) struct VolumeClaim {
    pub metadata: ObjectMeta,
    pub spec: ClaimSpec,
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
