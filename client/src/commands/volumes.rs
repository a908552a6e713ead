//! `volume`.

mod plan;

use std::collections::BTreeMap;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, ensure};
use serde_json::{Value, json};
use tenant_api::{PointSelector, Update, Volumes, is_unclaimed_volume, parse_point_time};

use self::plan::RestorePlan;
use super::Account;
use super::clusters::span;
use crate::cli::{Target, Volume, VolumeRestore};
use crate::output::{self, or_dash, progress, table};
use crate::prompt;

/// How long a list waits for the check that finds new claims.
const CHECK_TIMEOUT: Duration = Duration::from_secs(20);

fn check_claim(claim: &str) -> Result<()> {
    ensure!(
        claim.contains('/') || is_unclaimed_volume(claim),
        "the claim {claim} lacks its namespace: write it like default/{claim}"
    );
    Ok(())
}

impl Account {
    pub(super) fn volume(&self, command: Volume) -> Result<()> {
        match command {
            Volume::List { cluster, claim } => {
                claim.as_deref().map_or(Ok(()), check_claim)?;
                self.list_volumes(&cluster, claim.as_deref())
            }
            Volume::Backup { target, name } => {
                let name = name.map(|name| ("restore_point", json!(name)));
                self.request(
                    &target,
                    [("back_up_volumes", json!(true))].into_iter().chain(name),
                )
            }
            Volume::Restore(arguments) => self.restore_volumes(&arguments),
            Volume::DeletePoint { target, name, yes } => {
                prompt::confirm(
                    yes,
                    &format!("This deletes the restore point {name}."),
                    "yes",
                )?;
                self.request(&target, [("delete_restore_point", json!(name))])
            }
        }
    }

    fn restore_volumes(&self, arguments: &VolumeRestore) -> Result<()> {
        let VolumeRestore {
            target,
            claims,
            name,
            ..
        } = arguments;
        ensure!(
            name.is_none() || claims.len() == 1,
            "--as takes one claim: restore each in its own command"
        );
        claims.iter().try_for_each(|it| check_claim(it))?;
        let at = arguments.at.as_deref().map(parse_point_time).transpose();
        let at = at.map_err(|advice| anyhow!("--at {advice}"))?;
        let named = arguments.point.clone().map(PointSelector::Named);
        let selector = named
            .or(at.map(PointSelector::At))
            .unwrap_or(PointSelector::Newest);
        let before: Volumes = match (self.get(&[&target.cluster, "volumes"]), name) {
            (Err(error), Some(name)) => {
                progress(&format!(
                    "warning: cannot list the restore points, so the broker chooses one: {error:#}"
                ));
                return self.restore_copy(target, &claims[0], name, selector);
            }
            (listed, _) => listed?,
        };
        let plan = RestorePlan::new(
            &target.cluster,
            &before.volumes,
            claims,
            &selector,
            name.is_none() && !arguments.partial,
        )?;
        let lines = plan.describe(claims, name.as_deref());
        for line in lines
            .into_iter()
            .chain(plan.describe_retained(&before.volumes))
        {
            progress(&line);
        }
        let warning = match arguments.without_undo {
            true => "This restarts the pods, and deletes the current data for good.",
            false => "This restarts the pods. The current data is kept for a day.",
        };
        prompt::confirm(arguments.yes || name.is_some(), warning, "yes")?;
        let claims = plan
            .0
            .iter()
            .map(|(volume, _)| json!({"claim": volume.claim, "as": name}));
        let point = match (&selector, plan.exact_time()) {
            (PointSelector::Named(name), _) => Some(("restore_point", json!(name))),
            (_, Some(time)) | (PointSelector::At(time), None) => Some(("backup", json!(time))),
            (PointSelector::Newest, None) => None,
        };
        let mut parameters = vec![("restore_volumes", claims.collect())];
        parameters.extend(point);
        parameters.extend(
            arguments
                .partial
                .then_some(("partial_restore", json!(true))),
        );
        parameters.extend(
            arguments
                .without_undo
                .then_some(("without_undo", json!(true))),
        );
        let result = self.request(target, parameters);
        self.show_undo_commands(&target.cluster, &plan);
        result
    }

    /// A new claim replaces no data, so it can be restored without a restore point having been shown.
    fn restore_copy(
        &self,
        target: &Target,
        claim: &str,
        name: &str,
        selector: PointSelector,
    ) -> Result<()> {
        let point = match selector {
            PointSelector::Newest => None,
            PointSelector::At(time) => Some(("backup", json!(time))),
            PointSelector::Named(name) => Some(("restore_point", json!(name))),
        };
        let claims = ("restore_volumes", json!([{"claim": claim, "as": name}]));
        self.request(target, [claims].into_iter().chain(point))
    }

    /// Names the undo points that have appeared since the plan was made.
    fn show_undo_commands(&self, cluster: &str, plan: &RestorePlan<'_>) {
        // The restore's own result matters more than this error, and `volume list` has the same times.
        let Ok(Volumes { volumes, .. }) = self.get(&[cluster, "volumes"]) else {
            return;
        };
        let mut claims_by_time = BTreeMap::<_, Vec<&str>>::new();
        for (before, _) in &plan.0 {
            let after = volumes.iter().filter(|volume| volume.claim == before.claim);
            let points = after.flat_map(|volume| &volume.restore_points);
            // Each attempt that the broker has made may have added one.
            for undo in points.filter(|point| {
                point.undo
                    && before
                        .restore_points
                        .iter()
                        .all(|old| old.time != point.time)
            }) {
                claims_by_time
                    .entry(&undo.time)
                    .or_default()
                    .push(&before.claim);
            }
        }
        for (time, claims) in claims_by_time {
            progress(&format!(
                "To undo this within a day: gatehouse volume restore {cluster} {} --at {time}",
                claims.join(" ")
            ));
        }
    }

    /// Waits for a current check, unless the wanted claim is known already.
    fn current_volumes(&self, cluster: &str, claim: Option<&str>) -> Result<Volumes> {
        let deadline = Instant::now() + CHECK_TIMEOUT;
        loop {
            let listed: Volumes = self.get(&[cluster, "volumes"])?;
            if !listed.stale
                || listed
                    .volumes
                    .iter()
                    .any(|volume| Some(&*volume.claim) == claim)
            {
                return Ok(listed);
            } else if Instant::now() >= deadline {
                progress(
                    "warning: the cluster's check has not finished, so new claims may be missing",
                );
                return Ok(listed);
            }
            thread::sleep(Duration::from_secs(1));
        }
    }

    fn request(
        &self,
        target: &Target,
        parameters: impl IntoIterator<Item = (&'static str, Value)>,
    ) -> Result<()> {
        let parameters = parameters
            .into_iter()
            .map(|(name, it)| (name.to_owned(), it))
            .collect();
        self.update(
            target,
            &Update {
                parameters,
                ..Update::default()
            },
        )
    }

    fn list_volumes(&self, cluster: &str, claim: Option<&str>) -> Result<()> {
        let Volumes { volumes, .. } = self.current_volumes(cluster, claim)?;
        if let Some(claim) = claim {
            let volume = volumes.iter().find(|it| it.claim == claim);
            let volume = volume.with_context(|| format!("{claim} has no volume and no restore point: see `gatehouse volume list {cluster}`"))?;
            let rows = volume.restore_points.iter().map(|it| {
                [
                    it.time.clone(),
                    format!("{} MiB", it.bytes.div_ceil(1 << 20)),
                    or_dash(it.age_seconds.map(span).as_ref()),
                    it.note(),
                ]
            });
            return output::result(self.json, volume, |_| {
                table(["TIME", "SIZE", "AGE", "NOTE"], rows)
            });
        }
        let rows = volumes.iter().map(|it| {
            let newest = PointSelector::Newest
                .select(&it.restore_points)
                .map(|it| &it.time);
            [
                it.claim.clone(),
                or_dash(it.node.as_ref()),
                it.restore_points.len().to_string(),
                or_dash(newest),
                Vec::from_iter(
                    it.restore_points
                        .iter()
                        .flat_map(|point| point.names.clone()),
                )
                .join(", "),
            ]
        });
        output::result(self.json, &volumes, |_| {
            table(["CLAIM", "NODE", "RESTORE POINTS", "NEWEST", "NAMED"], rows)
        })
    }
}
