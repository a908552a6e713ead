//! An Ingress of Gatehouse's own for F5's controller, whose backend is that controller's readiness endpoint.
//!
//! From 5.6, a starting controller stays unready if NGINX rejects every Ingress, even after the tenant has corrected them. NGINX
//! accepts this one unless the shared configuration is wrong. `status` also requests it.

use config::cluster::IngressController;
use serde_json::{Value, json};

use super::{CLASS, LABEL, NAMESPACE};
use crate::model::render::manifest::{SERVICE, object};
use crate::model::stack::{self, Stack};

/// No router forwards this host, and it is none of the tenant's.
pub(crate) const HOST: &str = "gatehouse-canary.invalid";
/// The controller's readiness endpoint.
pub(crate) const PATH: &str = "/nginx-ready";
const NAME: &str = "canary";

pub(crate) fn is_wanted(stack: &Stack) -> bool {
    let version = stack.version(stack::ingress::image(IngressController::F5));
    version.is_none_or(|it| it >= stack::at(5, 6, 0))
}

/// `port` is that of the readiness endpoint of the controller's pods.
pub(super) fn objects(controller: &str, port: u16) -> [Value; 2] {
    let service = json!({"spec": {"selector": {LABEL: controller}, "ports": [{"port": port}]}});
    let backend = json!({"service": {"name": NAME, "port": {"number": port}}});
    let paths = [json!({"path": PATH, "pathType": "Exact", "backend": backend})];
    let rules = [json!({"host": HOST, "http": {"paths": paths}})];
    let spec = json!({"spec": {"ingressClassName": CLASS, "rules": rules}});
    let mut ingress = object(["networking.k8s.io/v1", "Ingress"], NAMESPACE, NAME, spec);
    // With the pods' addresses as endpoints, each new worker would reload NGINX on all the others.
    ingress["metadata"]["annotations"] = json!({"nginx.org/use-cluster-ip": "true"});
    [object(SERVICE, NAMESPACE, NAME, service), ingress]
}
