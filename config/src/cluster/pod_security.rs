//! The levels of `pod_security`, and what they do not cover.

use super::Version;

/// The level without restrictions.
pub const PRIVILEGED: &str = "privileged";
/// The level that keeps a pod from its host.
pub const BASELINE: &str = "baseline";
/// The level that also requires a user other than root.
pub const RESTRICTED: &str = "restricted";

/// The first minor release of Kubernetes with stable Pod Security admission.
pub const SINCE: u16 = 25;

/// The namespaces of the add-ons. Whoever can create pods there is root on the workers.
pub const EXEMPT: [&str; 2] = ["kube-system", "ingress-nginx"];

/// The level of a cluster, from the value of its field `pod_security`.
#[must_use]
pub fn level(field: Option<&str>, kubernetes: Version) -> &str {
    field.unwrap_or(match kubernetes.minor {
        ..SINCE => PRIVILEGED,
        SINCE.. => BASELINE,
    })
}

/// Why a cluster with this level issues no such credential.
#[must_use]
pub fn bypass(level: &str, role: &str, namespace: Option<&str>) -> Option<String> {
    let reaches_add_ons = namespace.is_none_or(|it| EXEMPT.contains(&it));
    (level != PRIVILEGED && role == "edit" && reaches_add_ons).then(|| {
        format!(
            "the role edit would bypass `pod_security` in {}, and give root on the workers: limit it to another namespace, or \
             use the role cluster-admin",
            EXEMPT.join(" and ")
        )
    })
}
