//! Whether cluster DNS and the ingress controller exist and have pods.

use crate::model::plan::View;
use crate::model::render::{self, Manifest};
use crate::phases::addons::{self, drift};

/// One message for each add-on that is incomplete or down. One that the tenant's edit has broken is also added to `of_tenant`.
#[must_use]
pub(crate) fn problems(view: &View<'_>, of_tenant: &mut Vec<String>) -> Vec<String> {
    let Some(live) = &view.cluster.objects else {
        return vec!["unknown: no API server responds".to_owned()];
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
            problems.push(format!(
                "{name} lacks {}: run `provisioner apply`",
                missing.join(", ")
            ));
        }
        for workload in drift.down {
            let mut problem = format!("{name} is down: {workload} has no available pod");
            if let Some(edited) = breaking_edits(view, &manifest) {
                problem += &format!(" after changes to {edited}");
                of_tenant.push(problem.clone());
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
