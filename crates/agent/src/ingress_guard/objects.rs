//! The fields of an Ingress that the guard reads.

use anyhow::{Result, ensure};
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::Value;

use crate::kube_api::{KubeObject, LoadBalancedStatus, ObjectMeta, Resource, from_json};

#[derive(Deserialize)]
pub(super) struct Ingress {
    pub metadata: ObjectMeta,
    pub spec: IngressSpec,
    /// This copy includes the fields that [`IngressSpec`] omits, because a change to any of them may correct a rejected Ingress.
    #[serde(skip)]
    pub complete_spec: Value,
    #[serde(default)]
    status: LoadBalancedStatus,
}

impl KubeObject for Ingress {
    const RESOURCE: Resource = Resource::namespaced("/apis/networking.k8s.io/v1", "ingresses");

    fn decode(json: &Value) -> Result<Self> {
        let mut ingress: Self = from_json(json)?;
        ensure!(
            !ingress.spec.rules.is_empty() || ingress.spec.default_backend.is_some(),
            "the Ingress has neither rules nor a default backend"
        );
        ingress.complete_spec = json["spec"].clone();
        Ok(ingress)
    }
}

impl Ingress {
    /// F5's controller removes the address of an Ingress that it rejects.
    pub(super) fn has_address(&self) -> bool {
        !self.status.load_balancer.ingress.is_empty()
    }

    /// Returns the creation time, which sorts as text.
    pub(super) fn created(&self) -> &str {
        &self.metadata.creation_timestamp
    }
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct IngressSpec {
    pub ingress_class_name: String,
    pub rules: Vec<IngressRule>,
    default_backend: Option<IgnoredAny>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct IngressRule {
    pub host: Option<String>,
    pub http: HttpRule,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct HttpRule {
    pub paths: Vec<IngressPath>,
}

#[derive(Deserialize)]
pub(super) struct IngressPath {
    #[serde(default)]
    pub path: String,
    pub backend: IngressBackend,
}

#[derive(Deserialize)]
pub(super) struct IngressBackend {
    /// This is `None` if the backend is another kind of resource.
    pub service: Option<ServiceBackend>,
}

#[derive(PartialEq, Deserialize)]
pub(super) struct ServiceBackend {
    name: String,
}
