//! The `parameters` of a binding.

use std::time::Duration;

use config::broker::Service;
use config::net::{kinds::check_label, parse_duration};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use super::{field, invalid, only};
use crate::model::rejection::Rejection;

/// ClusterRoles that every cluster has. The first is the default.
pub(crate) const ROLES: [&str; 3] = ["cluster-admin", "edit", "view"];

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

impl Access {
    pub(crate) fn parse(
        given: &Map<String, Value>,
        default_lifetime: Duration,
    ) -> Result<Self, Rejection> {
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
        let parse = |text: String| parse_duration(&text, Service::BINDING_LIFETIMES);
        let lifetime = field::<String>(given, "expires")?.map(parse).transpose();
        let lifetime = lifetime.map_err(|reason| invalid("expires", reason))?;
        if lifetime.is_some_and(|it| !Service::BINDING_LIFETIMES.contains(&it)) {
            return Err(invalid("expires", "must be between 10m and 365d"));
        }
        Ok(Self {
            role,
            namespace,
            lifetime_seconds: lifetime.unwrap_or(default_lifetime).as_secs(),
        })
    }

    /// The parameters that request this access.
    pub(crate) fn parameters(&self) -> Value {
        let mut parameters = json!({"role": self.role});
        if self.lifetime_seconds <= Service::BINDING_LIFETIMES.end().as_secs() {
            parameters["expires"] = json!(expires(self.lifetime_seconds));
        }
        if let Some(namespace) = &self.namespace {
            parameters["namespace"] = json!(namespace);
        }
        parameters
    }
}

/// A value of the `expires` parameter, in the largest unit that is exact.
pub(crate) fn expires(seconds: u64) -> String {
    let mut units = [(86_400, 'd'), (3600, 'h'), (60, 'm')].into_iter();
    let (length, unit) = units
        .find(|it| seconds.is_multiple_of(it.0))
        .unwrap_or((1, 's'));
    format!("{}{unit}", seconds / length)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_invalid_parameter_is_named() {
        for (given, named) in [
            (json!({"role": "system:masters"}), "parameters.role"),
            (
                json!({"namespace": "--all-namespaces"}),
                "parameters.namespace",
            ),
            (json!({"expires": "9m"}), "parameters.expires"),
            (json!({"expires": "366d"}), "parameters.expires"),
        ] {
            let error =
                Access::parse(given.as_object().unwrap(), Duration::from_hours(1)).unwrap_err();
            assert!(error.to_string().starts_with(named), "{error}");
        }
    }
}
