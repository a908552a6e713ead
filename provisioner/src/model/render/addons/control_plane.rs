//! Services through which Prometheus finds the scheduler and the controller manager, which are not pods.

use config::cluster::ClusterSpec;
use config::ports::{CONTROLLERS, SCHEDULER};
use serde_json::json;

use super::{Addon, Enabled};
use crate::model::render::manifest::{Manifest, SERVICE, object};

pub(super) const ADDON: Addon = Addon {
    name: "control-plane-endpoints",
    enabled: Enabled::Always,
    components: &[],
    manifest: |it| Some(manifest(it.spec)),
};

/// Prometheus reads Endpoints or EndpointSlices, and Kubernetes mirrors only the former into the latter.
fn manifest(spec: &ClusterSpec) -> Manifest {
    let addresses = Vec::from_iter(spec.masters.iter().map(|it| json!({"ip": it.address})));
    let objects = [
        ("kube-controller-manager", CONTROLLERS),
        ("kube-scheduler", SCHEDULER),
    ]
    .map(|(component, port)| {
        // kube-prometheus-stack expects this port name and this label.
        let (name, ports) = (
            format!("gatehouse-{component}"),
            json!([{"name": "http-metrics", "port": port}]),
        );
        let mut service = object(
            SERVICE,
            Some("kube-system"),
            &name,
            json!({"spec": {"clusterIP": "None", "ports": ports}}),
        );
        service["metadata"]["labels"]["jobLabel"] = component.into();
        let subsets = json!({"subsets": [{"addresses": addresses, "ports": ports}]});
        [
            service,
            object(["v1", "Endpoints"], Some("kube-system"), &name, subsets),
        ]
    });
    Manifest {
        name: "metrics endpoints of the masters",
        objects: objects.concat(),
    }
}
