//! Display names of phases, components and manifests.
//!
//! Their own names cannot change: they are values in `plan --json`, file names on hosts, or keys of a ConfigMap.

use serde::Serializer;

/// The name that users see.
#[must_use]
pub(crate) fn standard(name: &str) -> &str {
    match name {
        "record" => "inventory",
        "guard" => "node guard",
        "authorities" => "pki",
        "sizes" => "resize",
        "departures" => "host removal",
        "closing" => "cleanup",
        "masters" => "API load balancer",
        "masters-etcd" => "etcd load balancer",
        "note of its size" => "size record",
        "rights of the API servers at kubelets" => "RBAC for API server access to kubelets",
        other => other,
    }
}

/// A step's phase in JSON, under both of its names.
pub(super) fn phase_keys<S: Serializer>(phase: &str, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_map([("phase", phase), ("phase_name", standard(phase))])
}

#[cfg(test)]
mod tests {
    use crate::model::plan::{Action, Step};

    #[test]
    fn json_keeps_the_old_name_of_a_phase_and_adds_the_standard_one() {
        for (old, new) in [("departures", "host removal"), ("etcd", "etcd")] {
            let step = Step::new(
                old,
                "w1",
                "reset the host",
                "",
                Action::Reset(config::roles::Role::Worker),
            );
            let json = serde_json::to_value(step).unwrap();
            assert_eq!(json["phase"], old);
            assert_eq!(json["phase_name"], new);
        }
    }
}
