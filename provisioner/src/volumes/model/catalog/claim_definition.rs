//! What it takes to create a deleted claim again, so that its owner's manifest or Helm chart still applies to it. Pure.

use std::collections::BTreeMap;

use agent::storage::volume::Volume;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// Each restore point stores it, and a tenant controls its size.
const MAX_BYTES: usize = 2048;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ClaimDefinition {
    pub labels: BTreeMap<String, String>,
    /// Without those of Kubernetes and Gatehouse, which describe the old volume.
    pub annotations: BTreeMap<String, String>,
    pub access_modes: Vec<String>,
    pub class: String,
    /// The size as the owner wrote it.
    pub request: String,
    pub reclaim_policy: String,
}

impl ClaimDefinition {
    /// If it is too large, it loses its annotations, and then its labels.
    pub(crate) fn of(claim: &Value, volume: &Volume) -> Option<Self> {
        let map = |field| BTreeMap::deserialize(&claim["metadata"][field]).unwrap_or_default();
        let text = |value: &Value| value.as_str().map(str::to_owned);
        let mut definition = Self {
            labels: map("labels"),
            annotations: map("annotations"),
            access_modes: Vec::deserialize(&claim["spec"]["accessModes"]).ok()?,
            class: text(&volume.object["spec"]["storageClassName"])?,
            request: text(&claim["spec"]["resources"]["requests"]["storage"])?,
            reclaim_policy: text(&volume.object["spec"]["persistentVolumeReclaimPolicy"])?,
        };
        definition.annotations.retain(|key, _| {
            !key.contains("kubernetes.io/") && !key.starts_with("storage.gatehouse/")
        });
        if !definition.fits() {
            definition.annotations.clear();
        }
        if !definition.fits() {
            definition.labels.clear();
        }
        definition.fits().then_some(definition)
    }

    fn fits(&self) -> bool {
        serde_json::to_vec(self).is_ok_and(|json| json.len() <= MAX_BYTES)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_definition_has_the_owners_metadata_up_to_a_limit() {
        let volume = Volume::new(
            "pvc-1",
            "w1",
            0,
            1 << 30,
            json!({"storageClassName": "kept", "persistentVolumeReclaimPolicy": "Retain"}),
        );
        let mut claim = json!({
            "metadata": {"labels": {"app": "db"}, "annotations": {"meta.helm.sh/release-name": "shop", "pv.kubernetes.io/bind-completed": "yes"}},
            "spec": {"accessModes": ["ReadWriteOncePod"], "resources": {"requests": {"storage": "50M"}}},
        });
        let definition = ClaimDefinition::of(&claim, &volume).unwrap();
        assert_eq!(
            json!(definition.annotations),
            json!({"meta.helm.sh/release-name": "shop"})
        );
        claim["metadata"]["annotations"]["note"] = "x".repeat(MAX_BYTES).into();
        assert_eq!(
            ClaimDefinition::of(&claim, &volume),
            Some(ClaimDefinition {
                annotations: BTreeMap::new(),
                ..definition
            })
        );
    }
}
