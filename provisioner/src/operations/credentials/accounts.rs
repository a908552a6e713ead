//! ServiceAccounts of a namespace of ours, each with one token that ends by itself.
//!
//! A user's kubectl waits while its credential is created. So every request uses the agent's own client: on a busy master,
//! each start of kubectl takes seconds.

use std::fmt::Display;
use std::time::{Duration, SystemTime};

use anyhow::{Error, bail};
use broker::model::record::Binding;
use daemon::timestamp::rfc3339_seconds;
use serde_json::{Value, json};

use super::Access;
use super::ledger::Ledger;
use crate::host::site::{Site, Token};
use crate::model::kube::{self, Data};
use crate::model::target::Target;

/// Where the accounts of credentials are.
pub(super) const NAMESPACE: &str = "gatehouse-credentials";
/// Label of everything that belongs to a credential; its value is the credential's name.
pub(super) const LABEL: &str = "gatehouse/credential";
/// Precedes a credential's name in that of its role binding.
pub(super) const BINDING_PREFIX: &str = "gatehouse-credential-";
/// Annotations of an account, for `list`.
const ROLE: &str = "gatehouse/role";
const FOR_NAMESPACE: &str = "gatehouse/namespace";
const EXPIRES: &str = "gatehouse/expires";

/// The expired credentials that one creation deletes. A tenant can list any number of them.
const MAX_CLEARED: usize = 5;

const ACCOUNTS: &str = "serviceaccounts";
const ROLE_BINDINGS: &str = "rolebindings.rbac.authorization.k8s.io";
const CLUSTER_ROLE_BINDINGS: &str = "clusterrolebindings.rbac.authorization.k8s.io";

/// Makes an account, its token, and last of all its rights: what was begun and not finished can do nothing.
pub(super) fn create(access: &Access, now: &str, site: &Site<'_>) -> anyhow::Result<Token> {
    let name = access.name.as_str();
    if let Some(namespace) = &access.namespace
        && site
            .kube()
            .list(&kube::names("namespaces").name(namespace))?
            .is_empty()
    {
        bail!(crate::model::error::Error::Invalid(format!(
            "the namespace {namespace} does not exist: create it first"
        )));
    }
    let mut cleared = 0;
    for held in list(site)? {
        if held.expires.as_str() <= now && !held.expires.is_empty() {
            // Its token is worth nothing any more; the account and its rights are cleared away.
            if cleared < MAX_CLEARED {
                revoke(&held.name, site)?;
                cleared += 1;
            }
        } else if held.name == name && !held.expires.is_empty() {
            bail!(crate::model::error::Error::Invalid(format!(
                "the credential {name} already exists and expires at {}: revoke it first, or \
                 choose another name",
                held.expires
            )));
        }
    }
    // What is left of a creation that was interrupted: its rights must not come with the name.
    revoke(name, site)?;
    bring_about(access, site).map_err(|error| undone(name, error, revoke(name, site)))
}

/// The error to report after a credential that could not be handed out was revoked.
pub(crate) fn undone(name: &str, reason: Error, revocation: Result<bool, impl Display>) -> Error {
    match revocation {
        Ok(_) => reason,
        Err(error) => reason.context(format!(
            "cannot clean up the credential {name} ({error:#}): run `credentials revoke {name}`"
        )),
    }
}

fn bring_about(access: &Access, site: &Site<'_>) -> anyhow::Result<Token> {
    let namespace =
        json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": NAMESPACE}});
    let kube = site.kube();
    kube.create_or_patch("namespaces", &namespace)?;
    kube.create_or_patch(ACCOUNTS, &account(access, None))?;
    let issued = kube.token(NAMESPACE, &access.name, access.expires)?;
    let completed = account(access, Some(&issued.expires));
    kube.patch(ACCOUNTS, Some(NAMESPACE), &access.name, &completed)?;
    let bindings = match access.namespace {
        Some(_) => ROLE_BINDINGS,
        None => CLUSTER_ROLE_BINDINGS,
    };
    kube.create_or_patch(bindings, &binding(access))?;
    Ok(issued)
}

/// Ends a credential. `false`: there is none.
pub(crate) fn revoke(name: &str, site: &Site<'_>) -> anyhow::Result<bool> {
    let label = format!("{LABEL}={name}");
    let wait = site.poll(
        &site.spec.name,
        "the credential to be deleted",
        Duration::from_secs(60),
    );
    let kube = site.kube();
    // By label: the namespace has an account of its own, which is nobody's credential.
    let existed = kube.delete_labelled(ACCOUNTS, Some(NAMESPACE), &label, wait)?;
    for bindings in [CLUSTER_ROLE_BINDINGS, ROLE_BINDINGS] {
        kube.delete_labelled(bindings, None, &label, wait)?;
    }
    Ok(existed)
}

/// The running cluster's credentials as entries of the ledger, with the one of this name as revoked.
///
/// The broker knows which of its bindings are valid, so only their revocation is recorded, and only if they have not expired.
pub(crate) fn observe(site: &Site<'_>, revoked: Option<&str>) -> anyhow::Result<Ledger> {
    let now = rfc3339_seconds(SystemTime::now());
    let mut ledger = Ledger::default();
    for Data { metadata, .. } in objects(site)? {
        let is_binding = is_binding(site, &metadata.name);
        let has_expired = metadata
            .annotations
            .get(EXPIRES)
            .is_none_or(|it| *it <= now);
        match revoked == Some(&metadata.name) {
            true if !(is_binding && has_expired) => ledger.revoked.insert(metadata.uid),
            false if !is_binding => ledger.valid.insert(metadata.uid),
            _ => false,
        };
    }
    Ok(ledger)
}

/// Whether the credential of this name belongs to a service binding.
pub(super) fn is_binding(site: &Site<'_>, name: &str) -> bool {
    matches!(site.environment.target, Target::Ordered(_))
        && name.starts_with(Binding::CREDENTIAL_PREFIX)
}

fn objects(site: &Site<'_>) -> anyhow::Result<Vec<Data>> {
    site.kube()
        .list(&kube::objects(ACCOUNTS).namespace(NAMESPACE).label(LABEL))
}

fn account(access: &Access, expires: Option<&str>) -> Value {
    json!({
        "apiVersion": "v1",
        "kind": "ServiceAccount",
        "metadata": {
            "name": access.name,
            "namespace": NAMESPACE,
            "labels": {LABEL: access.name},
            "annotations": {
                ROLE: access.role.name(),
                FOR_NAMESPACE: access.namespace.as_deref().unwrap_or_default(),
                EXPIRES: expires.unwrap_or_default(),
            },
        },
        // No pod runs as this account.
        "automountServiceAccountToken": false,
    })
}

fn binding(access: &Access) -> Value {
    let mut metadata = json!({
        "name": format!("{BINDING_PREFIX}{}", access.name),
        "labels": {LABEL: access.name},
    });
    let kind = match &access.namespace {
        Some(namespace) => {
            metadata["namespace"] = json!(namespace);
            "RoleBinding"
        }
        None => "ClusterRoleBinding",
    };
    json!({
        "apiVersion": "rbac.authorization.k8s.io/v1",
        "kind": kind,
        "metadata": metadata,
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": access.role.name()},
        "subjects": [{"kind": "ServiceAccount", "namespace": NAMESPACE, "name": access.name}],
    })
}

/// A credential that a cluster knows.
#[derive(Debug, PartialEq, Eq)]
pub struct Held {
    /// Its name.
    pub name: String,
    /// The name of its ClusterRole.
    pub role: String,
    /// Empty: all.
    pub namespace: String,
    /// Empty: its creation was interrupted.
    pub expires: String,
}

pub(crate) fn list(site: &Site<'_>) -> anyhow::Result<Vec<Held>> {
    let held = |Data { metadata, .. }| {
        let note = |key: &str| metadata.annotations.get(key).cloned().unwrap_or_default();
        Held {
            name: metadata.name,
            role: note(ROLE),
            namespace: note(FOR_NAMESPACE),
            expires: note(EXPIRES),
        }
    };
    Ok(objects(site)?.into_iter().map(held).collect())
}
