//! The `parameters` of orders and bindings.

pub(crate) mod access;
mod settings;
mod volumes;

use std::time::Duration;

use config::broker::WindowChoice;
use config::error::quoted;
use config::net::parse_duration;
use config::plans::Size;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

pub use self::access::Access;
pub use self::settings::TenantSettings;
pub use self::volumes::{ClaimRestore, VolumeRequest};
use crate::model::rejection::Rejection;

pub(crate) const MAX_CLAIMS: usize = 100;
/// A namespace, a slash and a name.
const MAX_CLAIM_BYTES: usize = 63 + 1 + 253;
const CLAIMS: &str =
    r#"must be a list of up to 100 claims or retained volumes, such as ["default/data-db-0"]"#;

/// What a tenant has chosen for a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Parameters {
    /// The number of workers.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub workers: Option<usize>,
    /// The size of the hosts that run pods.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub size: Option<Size>,
    /// When security updates, upgrades and disruptive repairs may start.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub maintenance_window: Option<WindowChoice>,
    /// The instance ID or name of a deleted cluster to restore.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub restore: Option<String>,
    /// With `restore`: the time of the backup, or the start of it. `None`: the newest.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backup: Option<String>,
    /// The claims whose volumes this one update may delete.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub accept_data_loss: Vec<String>,
    /// The most recent writes that an automatic restore of a dead worker's volumes may lose, as a duration.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_data_loss: Option<String>,
    /// What this one update does to volumes.
    #[serde(skip)]
    pub volume_request: Option<VolumeRequest>,
    /// Domains, login and allow lists.
    #[serde(flatten)]
    pub settings: TenantSettings,
}

impl Parameters {
    pub(crate) fn parse(given: &Map<String, Value>) -> Result<Self, Rejection> {
        let known = [
            "workers",
            "size",
            "maintenance_window",
            "restore",
            "backup",
            "accept_data_loss",
            "max_data_loss",
        ];
        only(
            given,
            &[
                &known[..],
                &volumes::NAMES,
                &volumes::OPTIONS,
                &settings::FIELDS.map(|it| it.0),
            ]
            .concat(),
        )?;
        let claims: Vec<String> = field(given, "accept_data_loss")
            .map_err(|_| invalid("accept_data_loss", CLAIMS))?
            .unwrap_or_default();
        if claims.len() > MAX_CLAIMS
            || claims
                .iter()
                .any(|it| !is_claim_or_volume(it) || it.len() > MAX_CLAIM_BYTES)
        {
            return Err(invalid("accept_data_loss", CLAIMS));
        }
        if given.contains_key("backup")
            && !given.contains_key("restore")
            && !given.contains_key("restore_volumes")
        {
            return Err(invalid(
                "backup",
                "applies only together with restore or restore_volumes",
            ));
        }
        let max_data_loss: Option<String> = field(given, "max_data_loss").map_err(|_| {
            invalid(
                "max_data_loss",
                r#"must be a duration with its unit, such as "1h" or "0s""#,
            )
        })?;
        let checked = max_data_loss.as_deref().map(duration).transpose();
        checked.map_err(|reason| invalid("max_data_loss", reason))?;
        Ok(Self {
            max_data_loss,
            volume_request: volumes::parse(given)?,
            workers: field(given, "workers")?,
            size: field(given, "size")?,
            maintenance_window: field(given, "maintenance_window")?,
            restore: field(given, "restore")?,
            backup: field(given, "backup")?,
            accept_data_loss: claims,
            settings: TenantSettings::of(given),
        })
    }

    /// Rejects those that only an update takes.
    pub(crate) fn check_for_new(&self) -> Result<(), Rejection> {
        if !self.accept_data_loss.is_empty() {
            return Err(invalid("accept_data_loss", "applies only to an update"));
        }
        if self.volume_request.is_some() {
            return Err(Rejection::Invalid(
                "a new instance has no volumes to back up, restore or convert: use an update"
                    .to_owned(),
            ));
        }
        Ok(())
    }

    /// These parameters, with the earlier choices for those that are absent.
    pub(crate) fn or(&self, earlier: &Self) -> Self {
        Self {
            workers: self.workers.or(earlier.workers),
            size: self.size.or(earlier.size),
            maintenance_window: self.maintenance_window.or(earlier.maintenance_window),
            max_data_loss: self.max_data_loss.clone().or(earlier.max_data_loss.clone()),
            settings: self.settings.or(&earlier.settings),
            ..Self::default()
        }
    }

    pub(crate) fn max_data_loss(&self) -> Option<Duration> {
        duration(self.max_data_loss.as_ref()?).ok()
    }
}

fn duration(text: &str) -> Result<Duration, config::error::InvalidValue> {
    match text {
        "0" => Ok(Duration::ZERO),
        _ => parse_duration(
            text,
            Duration::from_secs(60)..=Duration::from_secs(7 * 86_400),
        ),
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

/// A retained volume has no claim, and goes by its own name. Other bare words are refused, because they could name a whole host.
pub(crate) fn is_claim_or_volume(name: &str) -> bool {
    name.contains('/') || tenant_api::is_unclaimed_volume(name)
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
            (
                json!({"accept_data_loss": true}),
                "parameters.accept_data_loss",
            ),
            (
                json!({"accept_data_loss": ["data"]}),
                "parameters.accept_data_loss",
            ),
            (json!({"backup": "2026"}), "parameters.backup"),
            (json!({"max_data_loss": "some"}), "parameters.max_data_loss"),
            (
                json!({"convert_volume": "data"}),
                "parameters.convert_volume",
            ),
            (json!({"restore_volumes": []}), "parameters.restore_volumes"),
            (
                json!({"restore_volumes": ["a/b"]}),
                "parameters.restore_volumes",
            ),
            (
                json!({"restore_volumes": [{"claim": "a/b", "as": "c/d"}]}),
                "parameters.restore_volumes",
            ),
            (
                json!({"restore_volumes": [{"claim": "a/b"}, {"claim": "a/c", "as": "b"}]}),
                "parameters.restore_volumes",
            ),
            (
                json!({"restore_volumes": [{"claim": "a/b"}], "backup": "noon"}),
                "parameters.backup",
            ),
            (
                json!({"back_up_volumes": true, "convert_volume": "a/b"}),
                "an update takes only one",
            ),
            (json!({"restore_point": "a"}), "parameters.restore_point"),
            (
                json!({"back_up_volumes": true, "restore_point": "a b"}),
                "parameters.restore_point",
            ),
            (
                json!({"back_up_volumes": true, "without_undo": true}),
                "parameters.without_undo",
            ),
            (
                json!({"restore_volumes": [{"claim": "a/b"}], "backup": "2026-12-24", "restore_point": "a"}),
                "parameters.restore_point",
            ),
            (json!({"worker": 3}), "unknown parameter `worker`"),
            (json!({"name": "acme"}), "unknown parameter `name`"),
        ] {
            let error = Parameters::parse(given.as_object().unwrap()).unwrap_err();
            assert!(error.to_string().starts_with(named), "{error}");
        }
    }
}
