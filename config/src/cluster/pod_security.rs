//! What `pod_security` does not cover.

/// The namespaces of the add-ons. Whoever can create pods there is root on the workers.
pub const EXEMPT: [&str; 2] = ["kube-system", "ingress-nginx"];

/// Why a cluster with a Pod Security level issues no such credential.
#[must_use]
pub fn bypass(role: &str, namespace: Option<&str>) -> Option<String> {
    (role == "edit" && namespace.is_none_or(|it| EXEMPT.contains(&it))).then(|| {
        format!(
            "the role edit would bypass `pod_security` in {}: limit it to another namespace",
            EXEMPT.join(" and ")
        )
    })
}
