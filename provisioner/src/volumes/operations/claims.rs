//! Restores single claims, in place or as new ones.

use std::collections::BTreeSet;
use std::sync::Arc;

use agent::storage::volume::{HELD, RESTORED, RESTORED_FROM, Volume};
use anyhow::Result;
use config::roles::Role;
use tenant_api::PointSelector;

use super::new_claim::{add, find_claim, new_volume};
use super::recovery::{restore, view};
use crate::backup::restic::Restic;
use crate::host::environment::{Environment, Proposal};
use crate::host::site::Site;
use crate::model::error::Error;
use crate::model::plan::View;
use crate::model::target::Target;
use crate::planning::survey::Wanted;
use crate::volumes::backup::points::{self, ListedPoint};
use crate::volumes::model::catalog::VolumeBackup;
use crate::volumes::model::placement::{self, Origin, Placer, Transfer};
use crate::volumes::phases::transfer::replace::{UndoPolicy, without_undo_advice};

/// A claim to restore.
#[derive(Clone, Debug)]
pub struct ClaimRestore {
    /// `NAMESPACE/NAME`
    pub claim: String,
    /// The name of a new claim in that namespace, which gets the data. `None`: the claim's own data is replaced.
    pub new_name: Option<String>,
}

/// Options of [`restore_claims_with`].
#[derive(Clone, Debug, Default)]
pub(crate) struct ClaimRestoreOptions {
    /// The restore point. `None`: the data as of the backup.
    pub point: Option<PointSelector>,
    /// Whether a claim may be replaced without those that were captured with it.
    pub is_partial: bool,
    pub undo: UndoPolicy,
    /// When it was first requested, in seconds since 1970. A later attempt then selects the same points, and repeats no work.
    pub requested: Option<u64>,
}

/// Restores claims from a backup or, with `time`, from the newest restore point at or before it. A claim whose data is replaced
/// gets an undo point in the backup's directory, and has its pods restarted. A deleted claim is created again. Returns a message
/// with the age of each claim's data.
///
/// # Errors
/// [`Error::Invalid`], with a message for the tenant, if the backup lacks a claim, a claim of the same instant is left out, no
/// worker has room, or the undo point fails. After any failure, a claim that was not restored keeps its data.
pub fn restore_claims(
    wanted: &Wanted,
    backup: VolumeBackup,
    claims: &[ClaimRestore],
    time: Option<&str>,
    environment: &Environment<'_>,
) -> Result<Vec<String>, Error> {
    let options = ClaimRestoreOptions {
        point: time.map(|time| PointSelector::At(time.to_owned())),
        ..ClaimRestoreOptions::default()
    };
    let mut messages = restore_claims_with(wanted, &backup, claims, &options, environment)?;
    messages.truncate(claims.len());
    Ok(messages)
}

/// As [`restore_claims`]. Further messages name the undo points.
pub(crate) fn restore_claims_with(
    wanted: &Wanted,
    backup: &VolumeBackup,
    claims: &[ClaimRestore],
    options: &ClaimRestoreOptions,
    environment: &Environment<'_>,
) -> Result<Vec<String>, Error> {
    let points = select(backup, claims, options)?;
    if !options.is_partial {
        let in_place = claims
            .iter()
            .zip(&points)
            .filter(|(claim, _)| claim.new_name.is_none());
        check_groups(&Vec::from_iter(in_place.map(|(_, point)| point)))?;
    }
    let backup_of = |point: &ListedPoint| VolumeBackup {
        catalog: point.repository.clone(),
        ..backup.clone()
    };
    for same_repository in points.chunk_by(|a, b| a.repository == b.repository) {
        let restic = Restic::new(
            &backup_of(&same_repository[0]),
            &wanted.spec,
            Some(&wanted.bundle),
            &environment.cancel,
        )?;
        let entries = Vec::from_iter(same_repository.iter().map(|point| point.entry.clone()));
        restic
            .as_store()
            .require(&entries)
            .map_err(|error| unlisted(error, backup, environment))?;
    }
    let mut site = Site::connect_skipping_workers(&wanted.spec, Some(&wanted.bundle), environment)?;
    site.lock_skipping_workers("restore", false)?;
    let found = wanted.look(&site)?;
    let view = view(wanted.view(&found), &site)?;
    let mut replaced = Vec::<Transfer>::new();
    let mut added = Vec::<Transfer>::new();
    let mut messages = Vec::new();
    for (ClaimRestore { claim, new_name }, point) in claims.iter().zip(&points) {
        let entry = &point.entry;
        let copy = new_name
            .as_ref()
            .map(|it| format!(" as {it}"))
            .unwrap_or_default();
        messages.push(format!(
            "the volume of {claim} was restored{copy} with its data as of {}",
            entry.taken
        ));
        let origin = Origin::Backup(Arc::new(backup_of(point)), Box::new(entry.clone()));
        if let Some(name) = new_name {
            match new_volume(&site, &view, entry, name)? {
                Some(volume) => added.push(Transfer::new(&volume, origin)),
                None => accept_existing(&site, &view, claim, name, options.requested)?,
            }
        } else if replaced
            .iter()
            .chain(&added)
            .any(|it| it.volume.claim() == *claim)
        {
            continue;
        } else if let Some(name) = deleted_name(&site, &view, claim)? {
            // Its pod needs it on the worker of the claims that were captured with it.
            let mut volumes = placement::volumes(&view).filter(|it| !site.is_skipped(&it.node));
            let companion = volumes.find(|it| point.details.captured_with.contains(&it.claim()));
            let to = companion.map(|it| it.node.clone()).unwrap_or_default();
            added.extend(new_volume(&site, &view, entry, name)?.map(|it| Transfer {
                to,
                ..Transfer::new(&it, origin)
            }));
        } else {
            replaced.push(Transfer::new(
                replaceable(&site, &view, claim, options.undo)?,
                origin,
            ));
            environment.propose(&Proposal::RestoreClaim {
                claim,
                taken: &entry.taken,
            })?;
        }
    }
    let placement = Placer::new(&view).place(added);
    placement.ensure_fits()?;
    let mut unfinished = BTreeSet::new();
    for transfer in replaced.iter().filter(|it| !is_done(it, options.requested)) {
        let claim = transfer.volume.claim();
        unfinished.extend(Placer::companions_in(
            view.cluster.pods.as_deref().unwrap_or_default(),
            &claim,
        ));
        unfinished.insert(claim);
    }
    replaced.retain(|transfer| unfinished.contains(&transfer.volume.claim()));
    // A pod starts as soon as its deleted claim is back, so its other claims come first.
    messages.extend(restore(&site, &view, replaced, options.undo)?);
    for transfer in placement.groups.concat() {
        add(&site, transfer)?;
    }
    Ok(messages)
}

/// The error for a backup that the store does not list. A tenant must not see the store's address.
fn unlisted(error: anyhow::Error, backup: &VolumeBackup, environment: &Environment<'_>) -> Error {
    if environment.cancel.is_cancelled() {
        return error.into();
    }
    points::suspect(backup);
    let Target::Ordered(cluster) = &environment.target else {
        return error.into();
    };
    let error = format!("{error:#}");
    tracing::warn!(cluster, error, "cannot read a backup");
    environment.notice(&error);
    Error::Invalid("the backup cannot be read, so the volumes and all backups are unchanged: try again later, or contact the operator".to_owned())
}

/// Accepts a copy of `claim` that an earlier attempt has created. One from an earlier request may have been changed since.
fn accept_existing(
    site: &Site<'_>,
    view: &View<'_>,
    claim: &str,
    name: &str,
    requested: Option<u64>,
) -> Result<(), Error> {
    let copy = format!("{}/{name}", super::new_claim::namespace_of_copy(claim));
    let restored = placement::volumes(view)
        .find(|it| it.claim() == copy)
        .and_then(|it| it.time(RESTORED));
    let message = format!(
        "the claim {copy} exists from an earlier restore, and is unchanged: for a fresh copy, delete it or choose another name"
    );
    if requested.is_some_and(|time| restored <= Some(time.cast_signed())) {
        return Err(Error::Invalid(message));
    }
    site.environment.notice(&message);
    Ok(())
}

/// The restore point of each claim.
fn select(
    backup: &VolumeBackup,
    claims: &[ClaimRestore],
    options: &ClaimRestoreOptions,
) -> Result<Vec<ListedPoint>, Error> {
    let names = Vec::from_iter(claims.iter().map(|it| it.claim.as_str()));
    if let Some(selector) = &options.point {
        // The time of a restore point is rounded up.
        return Ok(points::select(
            backup,
            &names,
            selector,
            options.requested.map(|time| time + 1),
        )?);
    }
    let known = || backup.catalog.volumes.iter();
    let in_backup = |claim| {
        let entry = known().find(|it| it.source.claim == claim).ok_or_else(|| {
            let known = BTreeSet::from_iter(known().map(|it| it.source.claim.as_str()));
            let known = Vec::from_iter(known).join(", ");
            Error::Invalid(format!(
                "the backup has no claim {claim}, which may be newer or of a class without backups: choose one of {known}"
            ))
        })?;
        Ok(ListedPoint::new(&backup.catalog, entry))
    };
    names.into_iter().map(in_backup).collect()
}

/// Refuses to give a pod data of different times, such as a database's tables without its log. Pure.
fn check_groups(points: &[&ListedPoint]) -> Result<(), Error> {
    for ListedPoint { claim, details, .. } in points {
        let mut missing = details.captured_with.clone();
        missing.retain(|other| {
            !points
                .iter()
                .any(|it| it.claim == *other && it.details.time == details.time)
        });
        if !missing.is_empty() {
            return Err(Error::Invalid(format!(
                "{claim} was captured together with {} at {}: restore them all from that time, or use --partial (the parameter partial_restore)",
                missing.join(", "),
                details.time
            )));
        }
    }
    Ok(())
}

/// Whether an earlier attempt at the same request has restored a volume. Repeating that would replace the writes since.
fn is_done(transfer: &Transfer, requested: Option<u64>) -> bool {
    let volume = &transfer.volume;
    requested.is_some_and(|time| volume.time(RESTORED) > Some(time.cast_signed()))
        && volume.annotation(HELD).is_none()
        && transfer
            .rollback()
            .is_some_and(|(_, taken)| volume.annotation(RESTORED_FROM) == Some(&taken))
}

/// The name of a claim that has to be created again.
fn deleted_name<'a>(
    site: &Site<'_>,
    view: &View<'_>,
    claim: &'a str,
) -> Result<Option<&'a str>, Error> {
    let Some((namespace, name)) = claim.split_once('/') else {
        return Ok(None);
    };
    let Some(object) = find_claim(site, namespace, name)? else {
        return Ok(Some(name));
    };
    if object["metadata"]["deletionTimestamp"].is_string() {
        return Err(Error::Invalid(format!(
            "the claim {claim} is being deleted, and waits for its pods: delete them, and then restore it"
        )));
    }
    // An interrupted restore has created the claim, but not its volume.
    let is_unfinished = object["metadata"]["annotations"][RESTORED_FROM].is_string()
        && placement::volumes(view).all(|it| it.claim() != claim);
    Ok(is_unfinished.then_some(name))
}

/// A claim's volume. On a worker that is down, its owner must have given up its data.
fn replaceable<'a>(
    site: &Site<'_>,
    view: &'a View<'_>,
    claim: &str,
    undo: UndoPolicy,
) -> Result<&'a Volume, Error> {
    let is_down =
        |node: &str| site.is_skipped(node) && view.cluster.is_up(Role::Worker, node) == Some(false);
    match placement::volumes(view)
        .find(|it| it.claim() == claim && it.copy().is_some() && is_down(&it.node))
    {
        Some(volume) if undo.is_waived => Ok(volume),
        Some(volume) => Err(without_undo_advice(
            site,
            claim,
            &format!("{} is down", volume.node),
        )),
        None => available(site, view, claim),
    }
}

/// A claim's volume, unless its pod may run on a worker that cannot stop it.
pub(crate) fn available<'a>(
    site: &Site<'_>,
    view: &'a View<'_>,
    claim: &str,
) -> Result<&'a Volume, Error> {
    let volume = placement::volumes(view).find(|it| it.claim() == claim);
    let volume = volume.ok_or_else(|| {
        Error::Invalid(format!(
            "the cluster has no bound claim {claim}: check its name. A Pending claim is bound once a pod uses it"
        ))
    })?;
    let node = &volume.node;
    if site.is_skipped(node) || view.leaving.iter().any(|it| it.name == *node) {
        return Err(Error::Unreachable(format!(
            "{claim} is on {node}, which is unavailable: repair that worker, or remove it first"
        )));
    }
    Ok(volume)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::volumes::model::catalog::{Catalog, Entry, Source};

    #[test]
    fn a_claim_is_replaced_only_together_with_those_of_the_same_instant() {
        let entry = |name: &str| {
            let volume = Volume::new(name, "w1", 0, 1 << 30, serde_json::json!({}));
            Entry {
                group: (name != "other").then(|| "data".to_owned()),
                ..Entry::empty(Source::of(&volume), "2026-12-24T10:15:00Z")
            }
        };
        let catalog = Catalog {
            volumes: ["data", "wal", "other"].map(entry).into(),
            ..Catalog::default()
        };
        let [data, mut wal, other] =
            [0, 1, 2].map(|index| ListedPoint::new(&catalog, &catalog.volumes[index]));
        assert!(check_groups(&[&other]).is_ok() && check_groups(&[&data, &wal]).is_ok());
        let error = check_groups(&[&data, &other]).unwrap_err().to_string();
        assert!(
            error.contains("data was captured together with wal"),
            "{error}"
        );
        wal.details.time = "2026-12-24T10:30:00Z".to_owned();
        assert!(check_groups(&[&data, &wal]).is_err());
    }
}
