//! Whether cluster DNS and the ingress controller exist and have pods.

use crate::phases::addons::{self, drift};
use crate::plan::View;
use crate::render;

/// One message for each add-on that is incomplete or down.
#[must_use]
pub(crate) fn problems(view: &View<'_>) -> Vec<String> {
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
            problems.push(format!("{name} is down: {workload} has no available pod"));
        }
    }
    problems
}
