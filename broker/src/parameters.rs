//! The `parameters` of orders and bindings.

use std::ops::RangeInclusive;
use std::time::Duration;

use config::broker::Window;
use config::error::quoted;
use config::net::{kinds::check_label, parse_duration};
use config::plans::Size;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::rejection::Rejection;

const DAY_SECONDS: u64 = 24 * 60 * 60;
/// Kubernetes issues no token for less than ten minutes.
const LIFETIME_SECONDS: RangeInclusive<u64> = 10 * 60..=365 * DAY_SECONDS;
pub(crate) const DEFAULT_LIFETIME_DAYS: u64 = 30;
/// ClusterRoles that every cluster has. The first is the default.
pub(crate) const ROLES: [&str; 3] = ["cluster-admin", "edit", "view"];

/// What a tenant has chosen for a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Parameters {
    /// The number of workers.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub workers: Option<usize>,
    /// The size of the hosts that run pods.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub size: Option<Size>,
    /// When upgrades and disruptive repairs may start.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub maintenance_window: Option<Window>,
    /// The instance ID or name of a deleted cluster to restore.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub restore: Option<String>,
}

/// What a binding may do, and for how long.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Access {
    /// `cluster-admin`, `edit` or `view`.
    pub role: String,
    /// The only namespace; `None`: all.
    pub namespace: Option<String>,
    /// The token's lifetime.
    pub lifetime_seconds: u64,
}

impl Parameters {
    pub(crate) fn parse(given: &Map<String, Value>) -> Result<Self, Rejection> {
        only(given, &["workers", "size", "maintenance_window", "restore"])?;
        Ok(Self {
            workers: field(given, "workers")?,
            size: field(given, "size")?,
            maintenance_window: field(given, "maintenance_window")?,
            restore: field(given, "restore")?,
        })
    }

    /// These parameters, with the earlier choices for those that are absent.
    pub(crate) fn or(&self, earlier: &Self) -> Self {
        Self {
            workers: self.workers.or(earlier.workers),
            size: self.size.or(earlier.size),
            maintenance_window: self.maintenance_window.or(earlier.maintenance_window),
            restore: None,
        }
    }
}

impl Access {
    pub(crate) fn parse(given: &Map<String, Value>) -> Result<Self, Rejection> {
        only(given, &["role", "namespace", "expires"])?;
        let role = field(given, "role")?.unwrap_or_else(|| ROLES[0].to_owned());
        if !ROLES.contains(&role.as_str()) {
            return Err(invalid(
                "role",
                format!("must be one of {}", ROLES.join(", ")),
            ));
        }
        let namespace: Option<String> = field(given, "namespace")?;
        let checked = namespace.as_deref().map_or(Ok(()), check_label);
        checked.map_err(|reason| invalid("namespace", reason))?;
        let lifetime = match field::<String>(given, "expires")? {
            Some(text) => parse_duration(&text).map_err(|reason| invalid("expires", reason))?,
            None => Duration::from_secs(DEFAULT_LIFETIME_DAYS * DAY_SECONDS),
        };
        if !LIFETIME_SECONDS.contains(&lifetime.as_secs()) {
            return Err(invalid("expires", "must be between 10m and 365d"));
        }
        Ok(Self {
            role,
            namespace,
            lifetime_seconds: lifetime.as_secs(),
        })
    }
}

pub(crate) fn invalid(name: &str, reason: impl std::fmt::Display) -> Rejection {
    Rejection::Invalid(format!("parameters.{name}: {reason}"))
}

fn only(given: &Map<String, Value>, known: &[&str]) -> Result<(), Rejection> {
    match given.keys().find(|it| !known.contains(&it.as_str())) {
        Some(name) => Err(Rejection::Invalid(format!(
            "unknown parameter {}: use {}",
            quoted(name),
            known.join(", ")
        ))),
        None => Ok(()),
    }
}

fn field<T: DeserializeOwned>(
    given: &Map<String, Value>,
    name: &str,
) -> Result<Option<T>, Rejection> {
    let value = given.get(name).map(T::deserialize).transpose();
    value.map_err(|reason| invalid(name, reason))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_invalid_parameter_is_named() {
        for (given, named) in [
            (json!({"workers": "3"}), "parameters.workers"),
            (json!({"workers": -1}), "parameters.workers"),
            (json!({"size": "huge"}), "parameters.size"),
            (
                json!({"maintenance_window": "soon"}),
                "parameters.maintenance_window",
            ),
            (json!({"worker": 3}), "unknown parameter `worker`"),
            (json!({"name": "acme"}), "unknown parameter `name`"),
        ] {
            let error = Parameters::parse(given.as_object().unwrap()).unwrap_err();
            assert!(error.to_string().starts_with(named), "{error}");
        }
        for (given, named) in [
            (json!({"role": "system:masters"}), "parameters.role"),
            (
                json!({"namespace": "--all-namespaces"}),
                "parameters.namespace",
            ),
            (json!({"expires": "9m"}), "parameters.expires"),
            (json!({"expires": "366d"}), "parameters.expires"),
        ] {
            let error = Access::parse(given.as_object().unwrap()).unwrap_err();
            assert!(error.to_string().starts_with(named), "{error}");
        }
    }
}
