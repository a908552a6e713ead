//! The objects that go with a cluster's [Pod Security level](crate::model::render::pod_security).

use config::cluster::pod_security::EXEMPT;
use serde_json::{Value, json};

use super::admission::{WITH_POLICIES, check, policy};
use super::{Addon, Enabled, Input};
use crate::model::render::manifest::{CONFIG_MAP, Manifest, object};
use crate::model::render::pod_security::{LABEL, baseline, has_policy, level};

/// A cluster without this manifest has had no level so far.
pub(crate) const LEVEL_MANIFEST: &str = "Pod Security level";
pub(crate) const POLICY_MANIFEST: &str = "Pod Security policy";
/// The ConfigMap in `kube-system` that names the level, because no API shows the API servers' configuration.
pub(crate) const LEVEL_CONFIG_MAP: &str = "gatehouse-pod-security";

pub(super) const LEVEL: Addon = Addon {
    name: "pod-security",
    enabled: Enabled::Field(|spec, stack| level(spec, stack).is_some()),
    components: &[],
    manifest: |it| Some(level_manifest(it)),
};

pub(super) const POLICY: Addon = Addon {
    name: "pod-security-policy",
    enabled: Enabled::Field(has_policy),
    components: &[],
    manifest: |it| Some(policy_manifest(it.stack.linkerd)),
};

fn level_manifest(Input { spec, stack, .. }: &Input<'_>) -> Manifest {
    let data = json!({"data": {"default": level(spec, stack).unwrap_or_default()}});
    let mut objects = vec![object(
        CONFIG_MAP,
        Some("kube-system"),
        LEVEL_CONFIG_MAP,
        data,
    )];
    if stack.kubernetes.minor >= WITH_POLICIES {
        objects.extend(label_policy());
    }
    Manifest {
        name: LEVEL_MANIFEST,
        objects,
    }
}

/// A RoleBinding can grant the right to change its own Namespace object, and with it the level.
fn label_policy() -> [Value; 2] {
    let labels = json!([LABEL, format!("{LABEL}-version")]);
    let is_unchanged = format!(
        "{labels}.all(it, object.metadata.?labels[?it].orValue('') == oldObject.metadata.?labels[?it].orValue(''))"
    );
    let is_authorized = "['update', 'patch'].exists(verb, authorizer.group('').resource('namespaces').check(verb).allowed())";
    let checks = vec![check(
        &format!("{is_unchanged} || {is_authorized}"),
        "only a user who may change all namespaces can change the Pod Security level of one: ask an administrator of the cluster",
    )];
    let mut objects = policy("pod-security-label", "Deny", ["", "namespaces"], checks);
    objects[0]["spec"]["matchConstraints"]["resourceRules"] = json!([rule(
        "UPDATE",
        &["namespaces", "namespaces/status", "namespaces/finalize"]
    )]);
    objects
}

/// `baseline` for namespaces without a level of their own.
fn policy_manifest(is_meshed: bool) -> Manifest {
    let message = |requirement: &str| {
        format!(
            "the pod violates the Pod Security level baseline: {requirement}, unless its namespace has the label {LABEL}=privileged"
        )
    };
    let rules = baseline::rules(is_meshed).into_iter();
    let mut checks =
        Vec::from_iter(rules.map(|it| check(&it.expression(), &message(&it.requirement()))));
    checks.push(check(
        "object.metadata.?annotations.orValue({}).all(key, !key.startsWith('container.apparmor.security.beta.kubernetes.io/') || \
         object.metadata.annotations[key] != 'unconfined')",
        &message("no AppArmor annotation may be unconfined"),
    ));
    let mut objects = policy("pod-security", "Deny", ["", "pods"], checks);
    objects[0]["spec"]["matchConstraints"] = json!({
        // A running pod stays editable, so that its finalizers can be removed.
        "resourceRules": [rule("CREATE", &["pods"]), rule("UPDATE", &["pods/ephemeralcontainers"])],
        "namespaceSelector": {"matchExpressions": [
            {"key": LABEL, "operator": "DoesNotExist"},
            {"key": "kubernetes.io/metadata.name", "operator": "NotIn", "values": EXEMPT},
        ]},
    });
    Manifest {
        name: POLICY_MANIFEST,
        objects: objects.into(),
    }
}

fn rule(operation: &str, resources: &[&str]) -> Value {
    json!({"apiGroups": [""], "apiVersions": ["*"], "operations": [operation], "resources": resources})
}
