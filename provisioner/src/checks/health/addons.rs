//! Whether cluster DNS and the ingress controller exist and have pods.

use crate::model::plan::View;
use crate::model::problem::{Code, Owner, Problem};
use crate::model::render::{self, Manifest};
use crate::model::target::Remedy;
use crate::phases::addons::{self, drift};

/// One problem for each add-on that is incomplete or down.
#[must_use]
pub(crate) fn problems(view: &View<'_>) -> Vec<Problem> {
    if view.masters().next().is_none() {
        return vec![Code::NotChecked.problem("unknown: no master is reachable")];
    }
    let Some(live) = &view.cluster.objects else {
        return vec![Code::ApiUnavailable.problem("unknown: no API server responds")];
    };
    let mut problems = Vec::new();
    for manifest in render::manifests(view.spec, view.stack, view.images) {
        let drift = drift::of(&manifest, true, live);
        let name = manifest.name;
        // Another version consists of other objects.
        let is_other_version = addons::is_outdated(view, &manifest);
        let mut missing = drift.missing;
        missing.retain(|it| {
            !is_other_version
                || ["Deployment ", "DaemonSet ", "Service "]
                    .iter()
                    .any(|kind| it.starts_with(kind))
        });
        if !missing.is_empty() {
            let what = format!("{name} lacks {}", missing.join(", "));
            problems.push(
                Code::Addon
                    .problem(what)
                    .with_remedy(&view.target, Remedy::Apply),
            );
        }
        for workload in drift.down {
            let mut problem =
                Code::Addon.problem(format!("{name} is down: {workload} has no available pod"));
            if let Some(cause) = tenants_cause(view, &manifest) {
                problem.what += &format!(" {cause}");
                problem.owner = Owner::Tenant;
            }
            problems.push(problem);
        }
    }
    problems
}

/// Whether the ingress does not work because the tenant has edited it, or rejects its pods.
pub(crate) fn has_tenant_broken_ingress(view: &View<'_>) -> bool {
    let manifests = render::manifests(view.spec, view.stack, view.images);
    manifests
        .iter()
        .any(|it| it.is_ingress() && tenants_cause(view, it).is_some())
}

/// Whether the tenant has changed a field that Gatehouse sets in the ingress's objects.
pub(crate) fn has_tenant_edited_ingress(view: &View<'_>) -> bool {
    let manifests = render::manifests(view.spec, view.stack, view.images);
    let live = view.cluster.objects.as_deref().unwrap_or_default();
    let mut ingress = manifests.iter().filter(|it| it.is_ingress());
    ingress.any(|it| !drift::of(it, false, live).edited.is_empty())
}

/// What the tenant did to an add-on that is broken although a worker could run it.
fn tenants_cause(view: &View<'_>, manifest: &Manifest) -> Option<String> {
    let drift = drift::of(manifest, false, view.cluster.objects.as_ref()?);
    let has_worker = view.cluster.nodes.as_ref()?.values().any(|it| it.is_up);
    if !has_worker {
        None
    } else if !drift.edited.is_empty() && drift.damage().is_some() {
        Some(format!("after changes to {}", drift.edited.join(", ")))
    } else if drift.is_rejected {
        Some(
            "because its pods are rejected: check the admission webhooks, policies and quotas"
                .to_owned(),
        )
    } else {
        None
    }
}
