//! The fields of a Service that the controller reads.

use anyhow::{Result, ensure};
use serde::Deserialize;
use serde_json::Value;

use crate::kube_api::{KubeObject, LoadBalancedStatus, ObjectMeta, Resource, from_json};

/// A Service of any type.
#[derive(Deserialize)]
pub(super) struct ServiceObject {
    pub metadata: ObjectMeta,
    pub spec: ServiceSpec,
    #[serde(default)]
    pub status: LoadBalancedStatus,
}

impl KubeObject for ServiceObject {
    const RESOURCE: Resource = Resource::namespaced("/api/v1", "services");

    fn decode(json: &Value) -> Result<Self> {
        let service: Self = from_json(json)?;
        ensure!(
            service.spec.service_type != ServiceType::LoadBalancer
                || !service.spec.ports.is_empty(),
            "spec.ports is missing"
        );
        Ok(service)
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct ServiceSpec {
    #[serde(rename = "type")]
    pub service_type: ServiceType,
    #[serde(default)]
    pub ports: Vec<ServicePort>,
    pub load_balancer_class: Option<String>,
    #[serde(rename = "loadBalancerIP")]
    pub load_balancer_ip: Option<String>,
    #[serde(default)]
    pub load_balancer_source_ranges: Vec<String>,
    #[serde(default)]
    pub external_traffic_policy: String,
}

#[derive(PartialEq, Deserialize)]
pub(super) enum ServiceType {
    LoadBalancer,
    #[serde(other)]
    Other,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct ServicePort {
    pub port: u16,
    pub protocol: String,
    pub node_port: Option<u16>,
}
