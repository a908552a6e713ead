//! The add-ons that were applied, their live objects, and the active ingress controller.

use std::collections::BTreeMap;

use config::cluster::IngressController;
use serde_json::Value;

use crate::facts::Facts;
use crate::render::admin::kubectl;
use crate::render::ingress::{LABEL, NAME, name};
use crate::stack::ingress::ALL;

pub(super) const APPLIED: &str = "manifests";
pub(super) const OBJECTS: &str = "add-on objects";
pub(super) const INGRESS: &str = "ingress";

/// The ConfigMap that says which manifests were applied last: SHA-256 by name.
pub(crate) const NOTE: &str = "gatehouse-manifests";

const KINDS: &str = "namespaces,serviceaccounts,configmaps,services,deployments,daemonsets,roles,rolebindings,clusterroles,\
                     clusterrolebindings,ingressclasses,poddisruptionbudgets,storageclasses";

/// What a master is asked about manifests.
pub(super) fn questions() -> BTreeMap<String, Vec<String>> {
    let line = kubectl(&[
        "get",
        "configmap",
        NOTE,
        "--namespace=kube-system",
        "--ignore-not-found",
        "--request-timeout=5s",
        "-o",
        "json",
    ]);
    [(APPLIED.to_owned(), line), (OBJECTS.to_owned(), objects())].into()
}

fn objects() -> Vec<String> {
    let ours = "--selector=app.kubernetes.io/managed-by=gatehouse";
    kubectl(&[
        "get",
        KINDS,
        "--all-namespaces",
        ours,
        "--request-timeout=5s",
        "-o=json",
    ])
}

/// The data of the [`NOTE`] ConfigMap. kubectl prints nothing if it does not exist.
pub(super) fn applied(output: &str) -> Option<BTreeMap<String, String>> {
    if output.trim().is_empty() {
        return Some(BTreeMap::new());
    }
    let note = serde_json::from_str(output).ok().filter(Value::is_object)?;
    let data = note["data"].as_object().into_iter().flatten();
    Some(
        data.filter_map(|(key, it)| Some((key.clone(), it.as_str()?.to_owned())))
            .collect(),
    )
}

/// Asks whose pods are behind the NodePorts.
#[must_use]
pub(crate) fn selected() -> [String; 7] {
    let label = LABEL.replace('.', "\\.");
    [
        "get".to_owned(),
        format!("service/{NAME}"),
        format!("--namespace={NAME}"),
        "--ignore-not-found".to_owned(),
        "--request-timeout=5s".to_owned(),
        "-o".to_owned(),
        format!("jsonpath={{.spec.selector.{label}}}"),
    ]
}

/// Who gets the requests, by the answer of a master.
#[must_use]
pub(crate) fn current(answer: Option<&str>) -> Option<IngressController> {
    let answer = answer?.trim();
    ALL.into_iter().find(|it| name(*it) == answer)
}

/// The same, by what one host says.
#[must_use]
pub(crate) fn current_of(facts: &Facts) -> Option<IngressController> {
    current(facts.answer(INGRESS))
}
