//! Works out what a restore will do, before anything is sent. Pure.

use anyhow::{Context as _, Result};
use tenant_api::{PointSelector, RestorePoint, Volume};

use crate::commands::clusters::span;

/// The claims of a restore, each with its restore point.
pub(super) struct RestorePlan<'a>(pub Vec<(&'a Volume, &'a RestorePoint)>);

impl<'a> RestorePlan<'a> {
    /// `completes_groups`: whether to add the claims that were captured together with these.
    pub(super) fn new(
        cluster: &str,
        volumes: &'a [Volume],
        claims: &[String],
        selector: &PointSelector,
        completes_groups: bool,
    ) -> Result<Self> {
        let mut plan = Vec::<(&Volume, &RestorePoint)>::new();
        let mut pending = Vec::from_iter(claims.iter().rev());
        while let Some(claim) = pending.pop() {
            if plan.iter().any(|(volume, _)| volume.claim == *claim) {
                continue;
            }
            let volume = volumes.iter().find(|volume| volume.claim == *claim);
            let (volume, point) = volume
                .and_then(|volume| Some((volume, selector.select(&volume.restore_points)?)))
                .with_context(|| {
                    let listed = volume.map_or(String::new(), |_| format!(" {claim}"));
                    let has_points = volume.is_some_and(|it| !it.restore_points.is_empty());
                    if has_points && matches!(selector, PointSelector::Newest) {
                        return format!(
                            "{claim} has only restore points that must be chosen with --point or --at: see `gatehouse volume list {cluster}{listed}`"
                        );
                    }
                    format!(
                        "{}: see `gatehouse volume list {cluster}{listed}`",
                        selector.not_found(claim)
                    )
                })?;
            pending.extend(point.captured_with.iter().filter(|_| completes_groups));
            plan.push((volume, point));
        }
        Ok(Self(plan))
    }

    /// The time with which the broker selects the same restore points, whatever has been added since. There may be none if one
    /// claim has a superseded point that another has not.
    pub(super) fn exact_time(&self) -> Option<&'a String> {
        let time = self.0.iter().map(|(_, point)| &point.time).max()?;
        let selector = PointSelector::At(time.clone());
        let is_same = |(volume, point): &(&Volume, &RestorePoint)| {
            selector.select(&volume.restore_points) == Some(*point)
        };
        self.0.iter().all(is_same).then_some(time)
    }

    /// A sentence for each deleted claim whose volume is retained. Such a volume is listed under its own name.
    pub(super) fn describe_retained(&self, volumes: &[Volume]) -> Vec<String> {
        let describe = |(Volume { claim, .. }, point): &(&Volume, &RestorePoint)| {
            let retained = volumes.iter().find(|it| it.claim == point.volume)?;
            Some(format!(
                "The volume that {claim} had is retained on {}, and may have newer data. It stays as it is: see `kubectl get pv {}`.",
                retained.node.as_ref()?,
                retained.claim
            ))
        };
        self.0.iter().filter_map(describe).collect()
    }

    /// One or two sentences for each claim. `named`: the claims on the command line.
    pub(super) fn describe(&self, named: &[String], new_name: Option<&str>) -> Vec<String> {
        let mut lines = Vec::new();
        for (
            Volume {
                claim,
                restore_points,
                ..
            },
            point,
        ) in &self.0
        {
            let subject = match new_name {
                Some(name) => format!("The new claim {name} gets the data of {claim}"),
                None if named.contains(claim) => format!("{claim} gets its data"),
                None => format!("{claim} was captured at the same instant, and also gets its data"),
            };
            let details = [
                point.age_seconds.map(|age| format!("{} ago", span(age))),
                Some(point.note()),
            ];
            let details = details
                .into_iter()
                .flatten()
                .filter(|text| !text.is_empty());
            lines.push(format!(
                "{subject} as of {}{}.",
                point.time,
                String::from_iter(details.map(|text| format!(", {text}")))
            ));
            if let Some(former) = restore_points.iter().find(|it| {
                it.time < point.time && it.volume != point.volume && !it.undo && !it.unreadable
            }) {
                lines.push(format!("{claim} was deleted and created again before that. For the deleted claim's data, use --at {}.", former.time));
            }
        }
        lines
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn volume(claim: &str, companion: &str) -> Volume {
        let point = |(minute, undo, volume): (u64, bool, &str)| RestorePoint {
            time: format!("2026-12-24T10:{minute}:09Z"),
            age_seconds: Some((60 - minute) * 60),
            captured_with: vec![companion.to_owned()],
            volume: volume.to_owned(),
            undo,
            ..RestorePoint::default()
        };
        let restore_points = [(45, true, "new"), (30, false, "new"), (15, false, "old")]
            .map(point)
            .into();
        Volume {
            claim: claim.to_owned(),
            node: None,
            restore_points,
        }
    }

    #[test]
    fn a_repeated_restore_does_not_name_the_time_of_a_superseded_point() {
        let mut volumes = [
            volume("db/data", "db/data"),
            volume("web/files", "web/files"),
        ];
        volumes[0].restore_points[1].superseded = Some("2026-12-24T10:45:10Z".to_owned());
        let claims = ["db/data", "web/files"].map(str::to_owned);
        let plan = |claims| {
            RestorePlan::new("shop", &volumes, claims, &PointSelector::Newest, true).unwrap()
        };
        assert_eq!(
            plan(&claims[..1]).exact_time().unwrap(),
            "2026-12-24T10:15:09Z"
        );
        assert_eq!(plan(&claims).exact_time(), None);
    }

    #[test]
    fn a_restore_names_the_retained_volume_of_a_deleted_claim() {
        let retained = Volume {
            claim: "new".to_owned(),
            node: Some("worker-3".to_owned()),
            restore_points: Vec::new(),
        };
        let volumes = [volume("db/data", "db/data"), retained];
        let claims = ["db/data".to_owned()];
        let plan =
            RestorePlan::new("shop", &volumes, &claims, &PointSelector::Newest, true).unwrap();
        assert!(
            plan.describe_retained(&volumes)[0]
                .contains("retained on worker-3, and may have newer data")
        );
        assert!(plan.describe_retained(&volumes[..1]).is_empty());
    }

    #[test]
    fn a_restore_shows_its_point_and_includes_the_claims_of_the_same_instant() {
        let volumes = [volume("db/data", "db/wal"), volume("db/wal", "db/data")];
        let claims = ["db/data".to_owned()];
        let plan = |completes| {
            RestorePlan::new("shop", &volumes, &claims, &PointSelector::Newest, completes).unwrap()
        };
        assert_eq!(plan(false).0.len(), 1);
        assert_eq!(plan(true).exact_time().unwrap(), "2026-12-24T10:30:09Z");
        let lines = plan(true).describe(&claims, None);
        assert_eq!(
            lines[0],
            "db/data gets its data as of 2026-12-24T10:30:09Z, 30 minutes ago."
        );
        assert!(
            lines[1].ends_with("--at 2026-12-24T10:15:09Z."),
            "{lines:?}"
        );
        assert!(
            lines[2].starts_with("db/wal was captured at the same instant"),
            "{lines:?}"
        );
    }
}
