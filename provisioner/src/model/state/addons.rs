//! The add-ons that were applied, their live objects, and the active ingress controller.

use agent::call::Call;
use agent::facts::Facts;
use config::cluster::{ClusterSpec, Gateway, IngressController};
use serde_json::Value;

use crate::model::kube::{self, Data, Selection, Service};
use crate::model::render::MANAGED;
use crate::model::render::addons::gateway::GROUP;
use crate::model::render::ingress::{LABEL, NAME, name};
use crate::model::stack::ingress::ALL;

pub(super) const APPLIED: &str = "manifests";
pub(super) const OBJECTS: &str = "add-on objects";
pub(super) const GATEWAYS: &str = "gateways";
pub(super) const INGRESS: &str = "ingress";

/// The ConfigMap that says which manifests were applied last: SHA-256 by name.
pub(crate) const NOTE: &str = "gatehouse-manifests";

pub(super) fn note() -> Selection<Data> {
    kube::objects("configmaps")
        .namespace("kube-system")
        .name(NOTE)
}

pub(super) fn objects(kinds: &str) -> Selection<Value> {
    kube::objects(kinds).label(MANAGED)
}

/// A query of its own, because it fails without the CRDs. Its objects then count as deleted.
pub(crate) fn gateway_query(spec: &ClusterSpec) -> Option<(String, Call)> {
    let kinds = format!("gatewayclasses.{GROUP},gateways.{GROUP}");
    (spec.gateway == Gateway::Builtin).then(|| (GATEWAYS.to_owned(), objects(&kinds).call()))
}

/// The Service with the NodePorts.
pub(crate) fn ingress_service() -> Selection<Service> {
    kube::services().namespace(NAME).name(NAME)
}

/// The controller that this Service selects.
#[must_use]
pub(crate) fn current(service: &[Service]) -> Option<IngressController> {
    let selected = service.first()?.spec.selector.get(LABEL)?;
    ALL.into_iter().find(|it| name(*it) == selected)
}

/// The same, by what one host says.
#[must_use]
pub(crate) fn current_of(facts: &Facts) -> Option<IngressController> {
    current(&ingress_service().parse(facts.answer(INGRESS)?)?)
}
