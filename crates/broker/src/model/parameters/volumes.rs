//! The parameters that back up, restore and convert volumes. They apply to one update.

use config::net::kinds::check_label;
use daemon::timestamp::is_rfc3339_prefix;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::{MAX_CLAIMS, field, invalid};
use crate::model::rejection::Rejection;

pub(super) const NAMES: [&str; 3] = ["back_up_volumes", "restore_volumes", "convert_volume"];
const RESTORES: &str = r#"must be a list of 1 to 100 claims, such as [{"claim": "default/data-db-0", "as": "data-copy"}]"#;

/// An update of volumes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum VolumeRequest {
    /// Add a restore point of all of them.
    BackUp,
    /// Restore claims.
    Restore {
        /// The claims.
        claims: Vec<ClaimRestore>,
        /// The newest restore point at or before this time, or the start of one. `None`: the newest.
        time: Option<String>,
    },
    /// Give snapshots to this claim's volume.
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
    /// What it does, and what it has done, in words for the tenant.
    pub(crate) fn titles(&self) -> [&'static str; 2] {
        match self {
            Self::BackUp => ["Backing up the volumes", "The volumes are backed up"],
            Self::Restore { .. } => ["Restoring volumes", "The volumes are restored"],
            Self::Convert(_) => ["Converting a volume", "The volume has snapshots"],
        }
    }
}

pub(super) fn parse(given: &Map<String, Value>) -> Result<Option<VolumeRequest>, Rejection> {
    let mut requests = Vec::new();
    if field(given, "back_up_volumes")? == Some(true) {
        requests.push(VolumeRequest::BackUp);
    }
    if let Some(claims) =
        field(given, "restore_volumes").map_err(|_| invalid("restore_volumes", RESTORES))?
    {
        requests.push(restore(claims, field(given, "backup")?)?);
    }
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

fn restore(claims: Vec<ClaimRestore>, time: Option<String>) -> Result<VolumeRequest, Rejection> {
    let is_valid =
        |it: &ClaimRestore| is_claim(&it.claim) && it.new_name.as_deref().is_none_or(is_name);
    if !(1..=MAX_CLAIMS).contains(&claims.len()) || !claims.iter().all(is_valid) {
        return Err(invalid("restore_volumes", RESTORES));
    }
    let mut targets = Vec::from_iter(claims.iter().filter_map(|it| {
        let (namespace, name) = it.claim.split_once('/')?;
        Some((namespace, it.new_name.as_deref().unwrap_or(name)))
    }));
    targets.sort_unstable();
    if targets.windows(2).any(|it| it[0] == it[1]) {
        return Err(invalid("restore_volumes", "restores into one claim twice"));
    }
    if !time.as_deref().is_none_or(is_rfc3339_prefix) {
        return Err(invalid(
            "backup",
            "must be a date or a time in UTC, such as 2026-12-24 or 2026-12-24T10:15",
        ));
    }
    Ok(VolumeRequest::Restore { claims, time })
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
