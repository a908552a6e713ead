//! Restores single claims, in place or as new ones.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::SystemTime;

use agent::storage::volume::{self, RESTORED_FROM, Volume};
use anyhow::{Context as _, Result, bail};
use serde_json::{Value, json};

use super::volumes::{no_room, restore, view};
use crate::backup::restic::Restic;
use crate::backup::volumes::points;
use crate::host::environment::{Environment, Proposal};
use crate::host::site::Site;
use crate::model::catalog::{Entry, VolumeBackup};
use crate::model::error::Error;
use crate::model::kube;
use crate::model::plan::View;
use crate::model::plan::placement::{self, Origin, Placer, Transfer};
use crate::model::render::addons::storage::CLASS;
use crate::phases::volumes::transfer;
use crate::planning::survey::Wanted;

/// A claim to restore.
#[derive(Clone, Debug)]
pub struct ClaimRestore {
    /// `NAMESPACE/NAME`
    pub claim: String,
    /// The name of a new claim in that namespace, which gets the data. `None`: the claim's own data is replaced.
    pub new_name: Option<String>,
}

/// Restores claims from a backup or, with `time`, from the newest restore point at or before it. A claim whose data is replaced
/// has its pods restarted. Nothing else is changed. Returns a message with the age of each claim's data.
///
/// # Errors
/// [`Error::Invalid`], with a message for the tenant, if the backup or the cluster lacks a claim, or no worker has room. After
/// any failure, a claim that was not restored keeps its data.
pub fn restore_claims(
    wanted: &Wanted,
    backup: VolumeBackup,
    claims: &[ClaimRestore],
    time: Option<&str>,
    environment: &Environment<'_>,
) -> Result<Vec<String>, Error> {
    let names = Vec::from_iter(claims.iter().map(|it| it.claim.as_str()));
    let backup = Arc::new(match time {
        None => backup,
        Some(time) => points::find(&backup, &names, time)?.ok_or_else(|| {
            let names = names.join(" and ");
            Error::Invalid(format!(
                "there is no restore point of {names} at or before {time}: list the restore points"
            ))
        })?,
    });
    let mut entries = Vec::new();
    for claim in names {
        let known = || backup.catalog.volumes.iter();
        entries.push(known().find(|it| it.source.claim == claim).ok_or_else(|| {
            let known = BTreeSet::from_iter(known().map(|it| it.source.claim.as_str()));
            let known = Vec::from_iter(known).join(", ");
            Error::Invalid(format!(
                "the backup has no claim {claim}, which may be newer or of a class without backups: choose one of {known}"
            ))
        })?);
    }
    Restic::new(
        &backup,
        &wanted.spec,
        Some(&wanted.bundle),
        &environment.cancel,
    )?
    .require(entries.iter().copied())?;
    let mut site = Site::connect_skipping_workers(&wanted.spec, Some(&wanted.bundle), environment)?;
    site.lock_skipping_workers("restore", false)?;
    let found = wanted.look(&site)?;
    let view = view(wanted.view(&found), &site)?;
    let (mut replaced, mut added) = (Vec::<Transfer>::new(), Vec::new());
    let mut ages = Vec::new();
    for (ClaimRestore { claim, new_name }, entry) in claims.iter().zip(entries) {
        let copy = new_name
            .as_ref()
            .map(|it| format!(" as {it}"))
            .unwrap_or_default();
        ages.push(format!(
            "the volume of {claim} was restored{copy} with its data as of {}",
            entry.taken
        ));
        let origin = Origin::Backup(Arc::clone(&backup), Box::new(entry.clone()));
        if let Some(name) = new_name {
            added.extend(
                new_volume(&site, &view, entry, name)?.map(|it| Transfer::new(&it, origin)),
            );
        } else if replaced.iter().all(|it| it.volume.claim() != *claim) {
            replaced.push(Transfer::new(available(&site, &view, claim)?, origin));
            environment.propose(&Proposal::RestoreClaim {
                claim,
                taken: &entry.taken,
            })?;
        }
    }
    let placement = Placer::new(&view).place(added);
    if let Some(shortage) = placement.shortage() {
        return Err(no_room(&shortage));
    }
    for transfer in placement.groups.concat() {
        add(&site, transfer)?;
    }
    restore(&site, &view, replaced)?;
    Ok(ages)
}

/// A claim's volume, unless its pod may run on a worker that cannot stop it.
pub(in crate::operations) fn available<'a>(
    site: &Site<'_>,
    view: &'a View<'_>,
    claim: &str,
) -> Result<&'a Volume, Error> {
    let volume = placement::volumes(view).find(|it| it.claim() == claim);
    let volume = volume.ok_or_else(|| {
        Error::Invalid(format!(
            "the cluster has no bound claim {claim}: create it with its pod first"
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

/// The volume for a new claim, without a worker. `None` if an earlier attempt has created it.
fn new_volume(
    site: &Site<'_>,
    view: &View<'_>,
    entry: &Entry,
    name: &str,
) -> Result<Option<Volume>> {
    let namespace = entry.source.claim.split_once('/').map(|it| it.0);
    let Some(namespace) = namespace.filter(|_| volume::is_name(name)) else {
        bail!(Error::Invalid(format!(
            "{} cannot be restored as {}: use the name of a claim, without a namespace",
            entry.source.claim,
            config::error::quoted(name)
        )));
    };
    if entry.source.claim == format!("{namespace}/{name}")
        && find_claim(site, namespace, name)?
            .is_some_and(|it| it["metadata"]["annotations"][RESTORED_FROM].is_null())
    {
        bail!(Error::Invalid(format!(
            "{name} is the claim's own name: to replace its data, give no new name"
        )));
    }
    let exists = |volume: &str| placement::volumes(view).any(|it| it.name() == volume);
    let volume = match find_claim(site, namespace, name)? {
        None => format!(
            "restored-{}",
            &agent::sha256::of(format!("{namespace}/{name} {:?}", SystemTime::now()))[..32]
        ),
        Some(claim) => {
            // An attempt that failed may have been at another restore point.
            let taken = claim["metadata"]["annotations"][RESTORED_FROM].as_str();
            let is_own = |volume| taken.is_some_and(|it| it == entry.taken || !exists(volume));
            let Some(volume) = claim["spec"]["volumeName"]
                .as_str()
                .filter(|it| is_own(it) && volume::is_name(it))
            else {
                bail!(Error::Invalid(format!(
                    "the claim {namespace}/{name} exists: delete it, or choose another name"
                )));
            };
            volume.to_owned()
        }
    };
    // The UID follows once the claim exists.
    let reference = json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "namespace": namespace, "name": name, "uid": "0"});
    let spec = json!({
        "claimRef": reference,
        "accessModes": ["ReadWriteOnce"],
        "storageClassName": CLASS,
        "persistentVolumeReclaimPolicy": "Delete",
    });
    Ok((!exists(&volume))
        .then(|| Volume::new(&volume, "", 0, entry.source.image_size(entry.bytes), spec)))
}

/// Creates the claim first, which takes its name and lets an interrupted restore resume.
fn add(site: &Site<'_>, mut transfer: Transfer) -> Result<()> {
    let volume = &transfer.volume;
    let [namespace, name] = ["namespace", "name"].map(|it| volume.claim_field(it));
    let taken = transfer.rollback().map(|it| it.1).unwrap_or_default();
    if find_claim(site, namespace, name)?.is_none() {
        let spec = json!({
            "accessModes": ["ReadWriteOnce"],
            "storageClassName": CLASS,
            "volumeName": volume.name(),
            "resources": {"requests": {"storage": volume::to_quantity(volume.capacity)}},
        });
        let metadata =
            json!({"namespace": namespace, "name": name, "annotations": {RESTORED_FROM: taken}});
        site.kube().create(&[json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": metadata, "spec": spec})])?;
    }
    let annotation = json!({"metadata": {"annotations": {RESTORED_FROM: taken}}});
    site.kube()
        .patch("persistentvolumeclaims", Some(namespace), name, &annotation)?;
    let claim = find_claim(site, namespace, name)?.context("the new claim was deleted")?;
    transfer.volume.object["spec"]["claimRef"]["uid"] = claim["metadata"]["uid"].clone();
    transfer::create(site, &transfer)?;
    site.environment.notice(&format!(
        "the claim {} was created with the data as of {taken}",
        transfer.volume.claim()
    ));
    Ok(())
}

fn find_claim(site: &Site<'_>, namespace: &str, name: &str) -> Result<Option<Value>> {
    site.kube().get(
        &kube::objects("persistentvolumeclaims")
            .namespace(namespace)
            .name(name),
    )
}
