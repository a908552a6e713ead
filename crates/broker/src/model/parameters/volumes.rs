//! The parameters that back up, restore and convert volumes. They apply to one update.

use config::net::kinds::check_label;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use tenant_api::{is_unclaimed_volume, parse_point_name, parse_point_time};

use super::{MAX_CLAIMS, field, invalid};
use crate::model::rejection::Rejection;

pub(super) const NAMES: [&str; 4] = [
    "back_up_volumes",
    "restore_volumes",
    "convert_volume",
    "delete_restore_point",
];
/// The parameters that only modify one of [`NAMES`].
pub(super) const OPTIONS: [&str; 3] = ["restore_point", "partial_restore", "without_undo"];
const RESTORES: &str = r#"must be a list of 1 to 100 claims, such as [{"claim": "default/data-db-0", "as": "data-copy"}]"#;

/// An update of volumes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum VolumeRequest {
    /// Add a restore point of all of them.
    BackUp,
    /// The same, and keep it under this name.
    BackUpAs(String),
    /// Delete the restore point with this name.
    DeletePoint(String),
    /// Restore claims.
    Restore {
        /// The claims.
        claims: Vec<ClaimRestore>,
        /// The newest restore point at or before this time. `None`: the newest.
        time: Option<String>,
        /// In place of a time: the name of a restore point.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        point: Option<String>,
        /// Whether a claim may be replaced without those that were captured with it.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        is_partial: bool,
        /// Whether the tenant has given up the data that is replaced.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        is_without_undo: bool,
    },
    /// Convert this claim's volume to a plain image.
    Convert(String),
}

/// A claim to restore.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ClaimRestore {
    /// `NAMESPACE/NAME`
    pub claim: String,
    /// The name of a new claim in that namespace, which gets the data. `None`: the claim's own data is replaced.
    #[serde(rename = "as", default)]
    pub new_name: Option<String>,
}

impl VolumeRequest {
    /// Whether it replaces data that has to be kept.
    #[must_use]
    pub fn takes_undo_point(&self) -> bool {
        matches!(self, Self::Restore { claims, is_without_undo: false, .. } if claims.iter().any(|it| it.new_name.is_none()))
    }

    /// Whether it changes the hosts, and so takes their locks.
    pub(crate) fn locks_hosts(&self) -> bool {
        matches!(self, Self::Restore { .. } | Self::Convert(_))
    }

    /// What it does, and what it has done, in words for the tenant.
    pub(crate) fn titles(&self) -> [&'static str; 2] {
        match self {
            Self::DeletePoint(_) => ["Deleting a restore point", "The restore point is deleted"],
            Self::BackUp | Self::BackUpAs(_) => {
                ["Backing up the volumes", "The volumes are backed up"]
            }
            Self::Restore { claims, .. } if claims.iter().all(|it| it.new_name.is_some()) => [
                "Restoring volumes",
                "The volumes are restored into new claims",
            ],
            Self::Restore { .. } => [
                "Restoring volumes",
                "The volumes are restored, and their pods are starting",
            ],
            Self::Convert(_) => ["Converting a volume", "The volume is converted"],
        }
    }
}

pub(super) fn parse(given: &Map<String, Value>) -> Result<Option<VolumeRequest>, Rejection> {
    let mut requests = Vec::new();
    if field(given, "back_up_volumes")? == Some(true) {
        requests.push(
            point_name(given, "restore_point")?
                .map_or(VolumeRequest::BackUp, VolumeRequest::BackUpAs),
        );
    }
    if let Some(claims) =
        field(given, "restore_volumes").map_err(|_| invalid("restore_volumes", RESTORES))?
    {
        requests.push(restore(claims, given)?);
    } else if let Some(option) = OPTIONS[1..].iter().find(|name| given.contains_key(**name)) {
        return Err(invalid(
            option,
            "applies only together with restore_volumes",
        ));
    }
    if requests.is_empty() && given.contains_key("restore_point") {
        return Err(invalid(
            "restore_point",
            "applies only together with back_up_volumes or restore_volumes",
        ));
    }
    requests.extend(point_name(given, "delete_restore_point")?.map(VolumeRequest::DeletePoint));
    if let Some(claim) = field::<String>(given, "convert_volume")? {
        if !is_claim(&claim) {
            return Err(invalid(
                "convert_volume",
                r#"must be a claim, such as "default/data-db-0""#,
            ));
        }
        requests.push(VolumeRequest::Convert(claim));
    }
    match requests.len() {
        0 | 1 => Ok(requests.pop()),
        _ => Err(Rejection::Invalid(format!(
            "an update takes only one of the parameters {}",
            NAMES.join(", ")
        ))),
    }
}

fn point_name(given: &Map<String, Value>, parameter: &str) -> Result<Option<String>, Rejection> {
    let name = field::<String>(given, parameter)?.map(|text| parse_point_name(&text));
    name.transpose()
        .map_err(|advice| invalid(parameter, advice))
}

fn restore(
    claims: Vec<ClaimRestore>,
    given: &Map<String, Value>,
) -> Result<VolumeRequest, Rejection> {
    let is_source = |name: &str| is_claim(name) || (is_name(name) && is_unclaimed_volume(name));
    if !(1..=MAX_CLAIMS).contains(&claims.len()) || !claims.iter().all(|it| is_source(&it.claim)) {
        return Err(invalid("restore_volumes", RESTORES));
    }
    let mut new_names = claims.iter().filter_map(|it| it.new_name.as_deref());
    if let Some(name) = new_names.find(|it| !is_name(it)) {
        let reason = format!(
            "{} is not a claim's name: use lower-case letters, digits, hyphens and dots, and no namespace",
            config::error::quoted(name)
        );
        return Err(invalid("restore_volumes", reason));
    }
    let mut targets = Vec::from_iter(claims.iter().filter_map(|it| {
        let (namespace, name) = it.claim.split_once('/')?;
        Some((namespace, it.new_name.as_deref().unwrap_or(name)))
    }));
    targets.sort_unstable();
    if targets.windows(2).any(|it| it[0] == it[1]) {
        return Err(invalid("restore_volumes", "restores into one claim twice"));
    }
    let time = field::<String>(given, "backup")?.map(|text| parse_point_time(&text));
    let time = time
        .transpose()
        .map_err(|advice| invalid("backup", advice))?;
    let point = point_name(given, "restore_point")?;
    if time.is_some() && point.is_some() {
        return Err(invalid(
            "restore_point",
            "cannot be combined with backup: give a name or a time",
        ));
    }
    Ok(VolumeRequest::Restore {
        claims,
        time,
        point,
        is_partial: field(given, "partial_restore")?.unwrap_or_default(),
        is_without_undo: field(given, "without_undo")?.unwrap_or_default(),
    })
}

fn is_claim(text: &str) -> bool {
    text.split_once('/')
        .is_some_and(|(namespace, name)| check_label(namespace).is_ok() && is_name(name))
}

fn is_name(text: &str) -> bool {
    let is_plain = |it: char| it.is_ascii_lowercase() || it.is_ascii_digit();
    text.len() <= 253
        && text
            .split('.')
            .all(|part| part.starts_with(is_plain) && part.ends_with(is_plain))
        && text.chars().all(|it| is_plain(it) || "-.".contains(it))
}
