//! Restore points, and the rule by which the client, the broker and the provisioner choose one.

use std::fmt;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Completes a date or a time to its earliest second.
const EARLIEST: &str = "0000-00-00T00:00:00Z";

/// A volume's data at one time.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RestorePoint {
    /// The value for the parameter `backup`.
    pub time: String,
    /// The approximate size of the data.
    pub bytes: u64,
    /// Its age by the broker's clock.
    pub age_seconds: Option<u64>,
    /// The values for the parameter `restore_point`. A restore point with a name does not expire.
    pub names: Vec<String>,
    /// Whether it has the data that a restore replaced. Only its exact time selects it.
    pub undo: bool,
    /// When a restore to an earlier point replaced this data. Only its name, or a time before that restore, selects it.
    #[serde(default)]
    pub superseded: Option<String>,
    /// Whether the last check could not read it. Only its exact time or its name selects it.
    pub unreadable: bool,
    /// The other claims that were captured at the same instant, and must be restored with this one.
    pub captured_with: Vec<String>,
    /// The name of the PersistentVolume. It changes when a claim is deleted and created again.
    pub volume: String,
}

/// Which of a claim's restore points a restore uses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PointSelector {
    /// The newest one that no restore has superseded.
    Newest,
    /// The newest one at or before this date or time in UTC. A minute, an hour or a date stands for its first second.
    At(String),
    /// The one with this name.
    Named(String),
}

impl RestorePoint {
    /// Its names and its special properties, for a table.
    #[must_use]
    pub fn note(&self) -> String {
        let names = self.names.iter().map(|name| format!("named {name}"));
        let undo = self.undo.then(|| "undo point".to_owned());
        let unreadable = self.unreadable.then(|| "unreadable".to_owned());
        let superseded = self.superseded.iter();
        let superseded = superseded.map(|time| format!("superseded by the restore at {time}"));
        Vec::from_iter(names.chain(undo).chain(superseded).chain(unreadable)).join(", ")
    }
}

impl PointSelector {
    /// Chooses among the restore points of one claim.
    pub fn select<'a>(
        &self,
        points: impl IntoIterator<Item = &'a RestorePoint>,
    ) -> Option<&'a RestorePoint> {
        let is_candidate = |point: &&RestorePoint| {
            let is_ordinary = !point.undo && !point.unreadable;
            self.identifies(point)
                || match self {
                    Self::Newest => is_ordinary && point.superseded.is_none(),
                    Self::At(time) => {
                        let time = first_second(time);
                        let was_current = point.superseded.as_ref().is_none_or(|it| time < *it);
                        is_ordinary && point.time <= time && was_current
                    }
                    Self::Named(_) => false,
                }
        };
        points
            .into_iter()
            .filter(is_candidate)
            .max_by_key(|point| &point.time)
    }

    /// Whether it has this restore point's name, or its time to the second.
    #[must_use]
    pub fn identifies(&self, point: &RestorePoint) -> bool {
        match self {
            Self::Newest => false,
            Self::At(time) => time.trim_end_matches('Z') == point.time.trim_end_matches('Z'),
            Self::Named(name) => point.names.contains(name),
        }
    }

    /// The message for a claim that has no such restore point.
    pub fn not_found(&self, claim: impl fmt::Display) -> String {
        let condition = match self {
            Self::Newest => String::new(),
            Self::At(time) => format!(" at or before {}", first_second(time)),
            Self::Named(name) => format!(" with the name {name}"),
        };
        format!("there is no restore point of {claim}{condition}")
    }
}

/// A time in UTC as a status prints it, or as RFC 3339 writes it, in the latter form and without its zone.
#[must_use]
pub fn without_zone(time: &str) -> String {
    let time = time.trim_end_matches(" UTC").trim_end_matches('Z');
    time.replace(' ', "T")
}

/// Checks a time for [`PointSelector::At`].
///
/// # Errors
/// The advice, if it is not a date or a time in UTC.
pub fn parse_point_time(text: &str) -> Result<String, &'static str> {
    let text = match without_zone(text) {
        second if second.len() == EARLIEST.len() - 1 && text.ends_with('Z') => second + "Z",
        time => time,
    };
    let form = text.replace(|it: char| it.is_ascii_digit(), "0");
    let fields = text.trim_end_matches('Z').split(['-', 'T', ':']).skip(1);
    let mut limits = fields.zip([1..=12_u8, 1..=31, 0..=23, 0..=59, 0..=59]);
    let is_valid = [10, 13, 16, 19, 20].contains(&text.len())
        && EARLIEST.starts_with(&form)
        && limits.all(|(field, range)| field.parse().is_ok_and(|number| range.contains(&number)));
    is_valid
        .then_some(text)
        .ok_or("must be a date or a time in UTC, such as 2026-12-24 or 2026-12-24T10:15")
}

/// Whether this is a PersistentVolume's name, under which a volume without a claim is listed.
#[must_use]
pub fn is_unclaimed_volume(name: &str) -> bool {
    !name.contains('/') && (name.starts_with("pvc-") || name.starts_with("restored-"))
}

/// Checks a name for [`PointSelector::Named`].
///
/// # Errors
/// The advice, if it is not a valid name.
pub fn parse_point_name(text: &str) -> Result<String, &'static str> {
    let is_valid = text.len() <= 63
        && text.starts_with(|first: char| first.is_ascii_alphanumeric())
        && text
            .chars()
            .all(|it| it.is_ascii_alphanumeric() || "-_.".contains(it));
    is_valid.then(|| text.to_owned()).ok_or(
        "must be up to 63 letters, digits, hyphens, underscores and dots, such as before-migration",
    )
}

fn first_second(time: &str) -> String {
    format!("{time}{}", EARLIEST.get(time.len()..).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn point(time: &str) -> RestorePoint {
        RestorePoint {
            time: format!("2026-12-{time}Z"),
            ..RestorePoint::default()
        }
    }

    fn at(time: &str) -> PointSelector {
        PointSelector::At(parse_point_time(&format!("2026-12-{time}")).unwrap())
    }

    #[test]
    fn a_time_never_selects_a_later_point() {
        let points = ["23T23:59:59", "24T10:00:00", "24T10:14:59", "24T10:15:09"].map(point);
        for (time, index) in [
            ("24", 0),
            ("24T10", 1),
            ("24T10:15", 2),
            ("24T10:15:08Z", 2),
            ("24T10:15:09", 3),
        ] {
            assert_eq!(at(time).select(&points), Some(&points[index]), "{time}");
        }
        assert_eq!(at("23").select(&points), None);
    }

    #[test]
    fn only_its_exact_time_selects_an_undo_point_or_an_unreadable_one() {
        for undo in [true, false] {
            let special = RestorePoint {
                undo,
                unreadable: !undo,
                ..point("24T10:15:00")
            };
            let points = [point("24T10:00:00"), special];
            for selector in [
                PointSelector::Newest,
                at("25"),
                at("24T10:15"),
                at("24T10:15:01"),
            ] {
                assert_eq!(selector.select(&points), Some(&points[0]), "{selector:?}");
            }
            assert_eq!(at("24T10:15:00Z").select(&points), Some(&points[1]));
        }
    }

    #[test]
    fn a_superseded_point_is_selected_only_for_a_time_at_which_the_claim_had_its_data() {
        let replaced = RestorePoint {
            superseded: Some("2026-12-24T10:52:00Z".to_owned()),
            ..point("24T10:50:00")
        };
        let points = [point("24T10:38:00"), replaced];
        for (selector, index) in [
            (PointSelector::Newest, 0),
            (at("25"), 0),
            (at("24T10:51"), 1),
            (at("24T10:50:00"), 1),
        ] {
            assert_eq!(
                selector.select(&points),
                Some(&points[index]),
                "{selector:?}"
            );
        }
        assert!(points[1].note().starts_with("superseded by the restore at"));
    }

    #[test]
    fn a_time_is_read_as_a_status_prints_it() {
        for time in ["24 10:15", "24 10:15 UTC", "24T10:15Z"] {
            assert_eq!(at(time), at("24T10:15"));
        }
    }

    #[test]
    fn a_time_in_another_form_is_refused() {
        for text in [
            "",
            "noon",
            "2026-13-01",
            "2026-12-24T24",
            "2026-12-24T10:1",
            "2026-12-24T10:15:00+01:00",
        ] {
            assert!(parse_point_time(text).is_err(), "{text}");
        }
    }
}
