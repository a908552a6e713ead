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
            if let Some(edited) = breaking_edits(view, &manifest) {
                problem.what += &format!(" after changes to {edited}");
                problem.owner = Owner::Tenant;
            }
            problems.push(problem);
        }
    }
    problems
}

/// Whether the ingress does not work because the tenant has edited it.
pub(crate) fn has_tenant_broken_ingress(view: &View<'_>) -> bool {
    let manifests = render::manifests(view.spec, view.stack, view.images);
    manifests
        .iter()
        .any(|it| it.is_ingress() && breaking_edits(view, it).is_some())
}

/// The edited objects of an add-on that is broken although a worker could run it.
fn breaking_edits(view: &View<'_>, manifest: &Manifest) -> Option<String> {
    let drift = drift::of(manifest, false, view.cluster.objects.as_ref()?);
    let has_worker = view.cluster.nodes.as_ref()?.values().any(|it| it.is_up);
    (has_worker && !drift.edited.is_empty() && drift.damage().is_some())
        .then(|| drift.edited.join(", "))
}
