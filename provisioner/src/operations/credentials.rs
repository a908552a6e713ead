//! Expiring credentials for a cluster's API. These operations take no lock and do not ask for approval.
//!
//! A client certificate cannot be revoked, and reaches the API only with TLS passthrough. Users get tokens instead: each credential is a
//! ServiceAccount of its own, with one token that ends by itself, and is revoked by deleting it.

pub(crate) mod accounts;
pub(crate) mod kubeconfig;
pub(crate) mod ledger;
pub(crate) mod purge;

use std::time::{Duration, SystemTime};

use anyhow::Result;
use clap::ValueEnum;
use config::cluster::ClusterSpec;
use config::cluster::pod_security;
use config::net;
use daemon::timestamp::rfc3339_seconds;

pub use self::accounts::Held;
use crate::host::environment::Environment;
use crate::host::site::Site;
use crate::model::error::Error;
use crate::model::target::Target;

/// Kubernetes issues no shorter ones.
const SHORTEST: Duration = Duration::from_secs(10 * 60);
/// A credential that lasts longer is one that nobody remembers.
const LONGEST: Duration = Duration::from_secs(365 * 24 * 60 * 60);

/// What somebody may do: ClusterRoles that every cluster has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum Role {
    /// Read everything except secrets
    #[default]
    View,
    /// Change workloads and read secrets; across all namespaces this is close to cluster-admin
    Edit,
    /// Full access
    ClusterAdmin,
}

impl Role {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::View => "view",
            Self::Edit => "edit",
            Self::ClusterAdmin => "cluster-admin",
        }
    }
}

/// Who may do what, and for how long.
#[derive(Clone, Debug)]
pub struct Access {
    /// The credential's name: a DNS label other than `default`.
    pub name: String,
    /// The role to grant.
    pub role: Role,
    /// The namespace to which the role is limited, which must exist; `None`: all namespaces.
    pub namespace: Option<String>,
    /// The lifetime: 10 minutes to 365 days.
    pub expires: Duration,
}

/// Credentials that a restore must not bring back.
#[derive(Clone, Debug)]
pub struct Revoked {
    /// How their names start.
    pub prefix: &'static str,
    /// Names with that prefix that are still valid.
    pub except: Vec<String>,
}

/// A new credential. It has no `Debug`, which would put the token into logs.
pub struct Credential {
    /// The bearer token.
    pub token: String,
    /// When it expires: `2026-12-18T01:54:58Z`.
    pub expires: String,
    /// A kubeconfig that includes the token.
    pub kubeconfig: String,
}

/// Creates a credential. `router_ca` is the PEM of the CAs that sign the router's certificate; `None`: the system's. With
/// `edge.api.passthrough` it is ignored, and the kubeconfig trusts the cluster's CA.
///
/// # Errors
/// [`Error::Invalid`] for an invalid argument, or if an unexpired credential has that name; others if the API cannot be used.
pub fn create(
    spec: &ClusterSpec,
    access: &Access,
    router_ca: Option<&str>,
    environment: &Environment<'_>,
) -> Result<Credential, Error> {
    let invalid = |field: &'static str| {
        move |reason| Error::Invalid(format!("the credential's {field}: {reason}"))
    };
    check_name(&access.name).map_err(invalid("name"))?;
    check_lifetime(access.expires).map_err(invalid("lifetime"))?;
    access
        .namespace
        .as_deref()
        .map_or(Ok(()), check_label)
        .map_err(invalid("namespace"))?;
    if let Some(reason) = pod_security::bypass(
        pod_security::level(spec.pod_security, spec.version),
        access.role.name(),
        access.namespace.as_deref(),
    ) {
        return Err(Error::Invalid(reason));
    }
    let router_ca =
        router_ca.map(|it| kubeconfig::router_ca(it.as_bytes(), "the router's CA bundle"));
    let router_ca = router_ca.transpose().map_err(Error::invalid)?;
    let site = Site::reach_masters(spec, environment)?;
    let ca = match spec.edge.api.passthrough {
        true => Some(site.kube().cluster_ca()?),
        false => router_ca,
    };
    Ok(issue(&site, access, ca.as_deref())?)
}

/// Lists the credentials, including expired ones.
///
/// # Errors
/// If the API cannot be used.
pub fn list(spec: &ClusterSpec, environment: &Environment<'_>) -> Result<Vec<Held>, Error> {
    Ok(accounts::list(&Site::reach_masters(spec, environment)?)?)
}

/// Revokes a credential, so that no restore brings it back. Returns whether it existed.
///
/// # Errors
/// If the name is invalid, or the API cannot be used.
pub fn revoke(
    spec: &ClusterSpec,
    name: &str,
    environment: &Environment<'_>,
) -> Result<bool, Error> {
    check_name(name)
        .map_err(|reason| Error::Invalid(format!("the credential's name: {reason}")))?;
    let mut site = Site::reach_masters(spec, environment)?;
    // Once the account is deleted, a repeated command could not find its UID.
    let ledger = accounts::observe(&site, Some(name))?;
    ledger.write(&site);
    let existed = accounts::revoke(name, &site)?;
    // Workers outlast the loss of the masters. An ordered cluster has no copy on another machine, so it then keeps no credential.
    if existed && matches!(environment.target, Target::Cluster) && !spec.workers.is_empty() {
        site.add_workers()?;
        ledger.write(&site);
    }
    Ok(existed)
}

/// `ca`: the PEM that the kubeconfig trusts.
fn issue(site: &Site<'_>, access: &Access, ca: Option<&str>) -> Result<Credential> {
    let now = rfc3339_seconds(SystemTime::now());
    let issued = accounts::create(access, &now, site)?;
    if !accounts::is_binding(site, &access.name) {
        // The credential works in any case. Without an entry, a restore may leave it out.
        accounts::observe(site, None)
            .unwrap_or_default()
            .write(site);
    }
    Ok(Credential {
        kubeconfig: kubeconfig::text(site.spec, ca, access, &issued.token),
        token: issued.token,
        expires: issued.expires,
    })
}

pub(crate) fn check_lifetime(lifetime: Duration) -> Result<(), String> {
    match (SHORTEST..=LONGEST).contains(&lifetime) {
        true => Ok(()),
        false => Err("must be between 10m and 365d".to_owned()),
    }
}

pub(crate) fn check_name(text: &str) -> Result<(), String> {
    match text {
        "default" => Err("reserved: every namespace has a ServiceAccount of that name".to_owned()),
        _ => check_label(text),
    }
}

pub(crate) fn check_label(text: &str) -> Result<(), String> {
    net::kinds::check_label(text).map_err(|error| error.to_string())
}
