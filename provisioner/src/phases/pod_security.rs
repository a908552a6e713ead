//! Keeps a cluster's workloads running when it gets the default Pod Security level.
//!
//! Namespaces whose workloads violate the level are labelled `privileged` before the API servers enforce it. That happens only while
//! the cluster has had no level. Afterwards, a user who may only create a Deployment could lift the level with a privileged template.

use std::collections::{BTreeMap, BTreeSet};

use agent::facts::{Facts, FileFact};
use agent::layout;
use anyhow::Result;
use config::cluster::pod_security::{EXEMPT, PRIVILEGED};
use serde_json::json;

use super::{Phase, addons};
use crate::host::site::Site;
use crate::model::kube::{self, Selection};
use crate::model::plan::{Action, ClusterPart, Plan, Step, View};
use crate::model::render;
use crate::model::render::addons::pod_security::{
    LEVEL_CONFIG_MAP, LEVEL_MANIFEST, POLICY_MANIFEST,
};
use crate::model::render::pod_security::{ADMISSION, LABEL, baseline};

/// The resources that have a pod or its template, and the JSONPath of that.
const WORKLOADS: [(&str, &str); 3] = [
    ("pods", "$"),
    (
        "deployments.apps,statefulsets.apps,daemonsets.apps",
        "$.spec.template",
    ),
    ("cronjobs.batch", "$.spec.jobTemplate.spec.template"),
];

/// The phase that has these steps: before the API servers restart if one responds, and otherwise as soon as one does.
fn first_chance(view: &View<'_>) -> Phase {
    match view.cluster.applied {
        Some(_) => Phase::ControlPlane,
        None => Phase::AddOns,
    }
}

pub(crate) fn plan(phase: Phase, view: &View<'_>, cluster: &ClusterPart, plan: &mut Plan) {
    let Some(first) = view
        .masters()
        .next()
        .filter(|_| phase == first_chance(view))
    else {
        return;
    };
    let is_default = view.spec.pod_security.is_none()
        && render::pod_security::level(view.spec, view.stack).is_some();
    if is_default && addons::noted_as(view, &addons::key_of(LEVEL_MANIFEST)).is_none() {
        let what = "label the namespaces that have privileged workloads";
        let reason = "the Pod Security level of the others becomes baseline";
        let action = Action::LabelPrivilegedNamespaces {
            is_meshed: view.stack.linkerd,
        };
        plan.steps
            .push(Step::new(phase, &first.host.name, what, reason, action).alone());
    }
    // With it, the API servers leave the level to this policy.
    addons::plan_manifests(phase, view, cluster, plan, |it| it.name == POLICY_MANIFEST);
}

/// The value of [`Stack::keeps_api_servers`](crate::model::stack::Stack::keeps_api_servers). `items` has the bundle's SHA-256 sums.
pub(crate) fn keeps_api_servers<'a>(
    masters: impl Iterator<Item = &'a Facts>,
    items: &BTreeMap<String, String>,
) -> bool {
    const BINARY: &str = "kube-apiserver";
    let wanted = items.get(BINARY).map(|it| FileFact::Link(layout::item(it)));
    let installed = Vec::from_iter(
        masters.filter_map(|it| Some((it, it.files.get(&layout::program(BINARY))?))),
    );
    let is_kept = |(facts, binary): &(&Facts, &FileFact)| {
        Some(*binary) == wanted.as_ref() && !facts.files.contains_key(ADMISSION)
    };
    !installed.is_empty() && installed.iter().all(is_kept)
}

/// Runs [`Action::LabelPrivilegedNamespaces`].
pub(crate) fn label(site: &Site<'_>, is_meshed: bool) -> Result<()> {
    // A restore onto new hosts is planned before the backup's objects can be read.
    let level = kube::names("configmaps")
        .namespace("kube-system")
        .name(LEVEL_CONFIG_MAP);
    if site.kube().get(&level)?.is_some() {
        return Ok(());
    }
    let mut privileged = BTreeSet::new();
    for (kinds, pod) in WORKLOADS {
        privileged.extend(violators(&site.kube().list(&pods(kinds, pod))?, is_meshed));
    }
    let unlabelled = kube::names("namespaces").label(&format!("!{LABEL}"));
    for namespace in site.kube().list(&unlabelled)? {
        let name = &namespace.name;
        if privileged.contains(name) && !EXEMPT.contains(&name.as_str()) {
            let patch = json!({"metadata": {"labels": {LABEL: PRIVILEGED}}});
            site.kube().patch("namespaces", None, name, &patch)?;
            site.environment.notice(&format!(
                "the namespace {name} has workloads that violate the Pod Security level baseline, so it now has the label {LABEL}={PRIVILEGED}"
            ));
        }
    }
    Ok(())
}

/// Each row has the namespace, the annotations that switch AppArmor off, and the values of each of the [`baseline::rules`].
fn pods(kinds: &str, pod: &str) -> Selection<Vec<String>> {
    let mut columns = vec![
        "$.metadata.namespace".to_owned(),
        format!(r#"{pod}.metadata.annotations[?(@=="unconfined")]"#),
    ];
    columns.extend(
        baseline::rules(false)
            .iter()
            .map(|it| format!("{pod}.spec.{}", it.path)),
    );
    kube::table(kinds, columns)
}

/// The namespaces of those rows of [`pods`] that `baseline` would reject.
fn violators(rows: &[Vec<String>], is_meshed: bool) -> BTreeSet<String> {
    let rules = baseline::rules(is_meshed);
    let violator = |row: &Vec<String>| {
        let [namespace, unconfined, values @ ..] = &row[..] else {
            return None;
        };
        let complies =
            unconfined.is_empty() && rules.iter().zip(values).all(|(rule, it)| rule.allows(it));
        (!complies).then(|| namespace.clone())
    };
    rows.iter().filter_map(violator).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_namespace_is_privileged_only_if_a_pod_needs_that() {
        let row = |path: &str, values: &str| {
            let rules = baseline::rules(false);
            assert!(rules.iter().any(|it| it.path == path), "{path}");
            let cells = rules
                .iter()
                .map(|it| if it.path == path { values } else { "" });
            Vec::from_iter(["shop", ""].into_iter().chain(cells).map(str::to_owned))
        };
        let (own, init) = (
            "containers[*].securityContext.capabilities.add[*]",
            "initContainers[*].securityContext.capabilities.add[*]",
        );
        for (path, values, is_meshed, is_privileged) in [
            ("hostNetwork", "false", false, false),
            ("hostNetwork", "true", false, true),
            ("volumes[*].hostPath.path", "/", true, true),
            (own, "CHOWN NET_BIND_SERVICE", false, false),
            (own, "CHOWN NET_ADMIN", true, true),
            (init, "NET_ADMIN NET_RAW", false, true),
            (init, "NET_ADMIN NET_RAW", true, false),
            (init, "NET_ADMIN SYS_ADMIN", true, true),
        ] {
            let found = violators(&[row(path, values)], is_meshed);
            assert_eq!(found.contains("shop"), is_privileged, "{path}: {values}");
        }
    }
}
