//! Creates a claim with the data of a backup.

use std::time::SystemTime;

use agent::storage::jobs::Job;
use agent::storage::volume::{
    self, BACKUP, CLASS_WITHOUT_BACKUP, Location, RESTORED_FROM, Store, Volume,
};
use anyhow::{Context as _, Result, bail};
use deletion::{CopyLocation, Reason};
use serde_json::{Value, json};

use crate::host::site::Site;
use crate::model::error::Error;
use crate::model::kube;
use crate::model::plan::View;
use crate::model::render::addons::storage::CLASS;
use crate::volumes::model::catalog::{ClaimDefinition, Entry};
use crate::volumes::model::placement::{self, Origin, Transfer};
use crate::volumes::phases::transfer;

/// The volume for a new claim, which is not placed yet. `None` if an earlier attempt has created it.
pub(crate) fn new_volume(
    site: &Site<'_>,
    view: &View<'_>,
    entry: &Entry,
    name: &str,
) -> Result<Option<Volume>> {
    let namespace = namespace_of_copy(&entry.source.claim);
    if !volume::is_name(name) {
        bail!(Error::Invalid(format!(
            "{} cannot be restored as {}: use the name of a claim, without a namespace",
            entry.source.claim,
            config::error::quoted(name)
        )));
    }
    if entry.source.claim == format!("{namespace}/{name}")
        && find_claim(site, namespace, name)?
            .is_some_and(|it| it["metadata"]["annotations"][RESTORED_FROM].is_null())
    {
        bail!(Error::Invalid(format!(
            "{name} is the claim's own name: to replace its data, give no new name"
        )));
    }
    if site
        .kube()
        .get(&kube::names("namespaces").name(namespace))?
        .is_none_or(|it| it.is_terminating)
    {
        bail!(Error::Invalid(format!(
            "the namespace {namespace} was deleted: create it again, and then restore its claims"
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
    let claim = format!("{namespace}/{name}");
    let mut spec = volume_spec(definition(entry, &claim));
    spec["claimRef"] = reference;
    // The old worker is known to suit the deleted claim's pod.
    let preferred = if entry.source.claim == claim {
        &entry.source.node
    } else {
        ""
    };
    if exists(&volume) {
        return Ok(None);
    }
    let size = entry.source.image_size(entry.bytes);
    let mut volume = Volume::new(&volume, preferred, 0, size, spec);
    let quota = view.spec.volume_backups.quota;
    if entry.source.claim != claim && exclude_beyond(quota, &mut volume, placement::volumes(view)) {
        site.environment.notice(&format!(
            "warning: {claim} does not fit into the backup quota, so it gets the storage class {CLASS_WITHOUT_BACKUP}"
        ));
    }
    Ok(Some(volume))
}

/// A volume without a claim goes by its own name, and has no namespace.
pub(crate) fn namespace_of_copy(claim: &str) -> &str {
    claim.split_once('/').map_or("default", |it| it.0)
}

/// Takes a copy out of the backups if it would exceed their quota, and returns whether it does. A refusal would withhold its data.
fn exclude_beyond<'a>(
    quota: u64,
    copy: &mut Volume,
    others: impl Iterator<Item = &'a Volume>,
) -> bool {
    let protected = others.filter(|it| it.is_wanted() && it.is_backed_up());
    let exceeds = protected
        .map(|it| it.capacity)
        .fold(copy.capacity, u64::saturating_add)
        > quota;
    if exceeds {
        copy.object["spec"]["storageClassName"] = json!(CLASS_WITHOUT_BACKUP);
        copy.object["metadata"]["annotations"][BACKUP] = json!("false");
    }
    exceeds
}

/// The part of a PersistentVolume's spec that comes from its claim and its class.
pub(crate) fn volume_spec(definition: Option<&ClaimDefinition>) -> Value {
    match definition {
        Some(it) => json!({
            "accessModes": it.access_modes,
            "storageClassName": it.class,
            "persistentVolumeReclaimPolicy": it.reclaim_policy,
        }),
        None => json!({
            "accessModes": ["ReadWriteOnce"],
            "storageClassName": CLASS,
            "persistentVolumeReclaimPolicy": "Delete",
        }),
    }
}

/// A PersistentVolumeClaim that binds only to this volume.
pub(crate) fn claim_object(
    namespace: &str,
    name: &str,
    volume: &Volume,
    definition: Option<&ClaimDefinition>,
) -> Value {
    let mut spec = json!({
        "accessModes": volume.object["spec"]["accessModes"],
        "storageClassName": volume.object["spec"]["storageClassName"],
        "volumeName": volume.name(),
        "resources": {"requests": {"storage": volume::to_quantity(volume.capacity)}},
    });
    let mut metadata = json!({"namespace": namespace, "name": name});
    if let Some(definition) = definition {
        metadata["labels"] = json!(definition.labels);
        metadata["annotations"] = json!(definition.annotations);
        // A claim that was waiting to grow would not bind to the smaller volume.
        if volume::quantity(&definition.request)
            .is_some_and(|bytes| bytes <= volume.capacity as f64)
        {
            spec["resources"]["requests"]["storage"] = json!(definition.request);
        }
    }
    json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": metadata, "spec": spec})
}

/// Creates a claim with its data. An interrupted restore leaves the claim and resumes with it, and a failed one deletes it.
pub(crate) fn add(site: &Site<'_>, transfer: Transfer) -> Result<()> {
    let Err(error) = create(site, transfer.clone()) else {
        return Ok(());
    };
    if !site.environment.cancel.is_cancelled()
        && let Err(cause) = discard(site, &transfer)
    {
        site.environment.notice(&format!(
            "warning: cannot clean up after the restore of {} ({cause:#}): repeat it, or delete the claim if it is Pending",
            transfer.volume.claim()
        ));
    }
    Err(error)
}

/// Deletes the claim and the staged copy of a volume that never got its PersistentVolume.
fn discard(site: &Site<'_>, Transfer { volume, to, .. }: &Transfer) -> Result<()> {
    let kube = site.kube();
    let object = kube::names("persistentvolumes").name(volume.name());
    if kube.get(&object)?.is_some() {
        return Ok(());
    }
    let [namespace, name] = ["namespace", "name"].map(|it| volume.claim_field(it));
    if find_claim(site, namespace, name)?
        .is_some_and(|it| it["spec"]["volumeName"] == volume.name())
    {
        let claim = kube::names("persistentvolumeclaims")
            .namespace(namespace)
            .name(name);
        kube.delete(&claim)?;
    }
    for image in site.inventory(to)?.images {
        if image.volume == volume.name() && image.is_staged {
            let location = Location {
                volume: image.volume,
                store: Store::Image(image.copy),
            };
            let reason = Reason::VerifiedCopy(CopyLocation::Original);
            site.storage::<()>(to, &Job::DeleteCopy(location, reason))?;
        }
    }
    Ok(())
}

/// Creates the claim first, which takes its name.
fn create(site: &Site<'_>, mut transfer: Transfer) -> Result<()> {
    let volume = &transfer.volume;
    let [namespace, name] = ["namespace", "name"].map(|it| volume.claim_field(it));
    let taken = transfer.rollback().map(|it| it.1).unwrap_or_default();
    if find_claim(site, namespace, name)?.is_none() {
        let definition = match &transfer.from {
            Origin::Backup(_, entry) => definition(entry, &volume.claim()),
            Origin::Worker => None,
        };
        let mut claim = claim_object(namespace, name, volume, definition);
        claim["metadata"]["annotations"][RESTORED_FROM] = json!(taken);
        site.kube().create(&[claim])?;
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

/// The recorded definition, if `claim` is the original. A copy must not look as if it belonged to the original's application.
fn definition<'a>(entry: &'a Entry, claim: &str) -> Option<&'a ClaimDefinition> {
    entry
        .source
        .definition
        .as_ref()
        .filter(|_| entry.source.claim == claim)
}

pub(crate) fn find_claim(site: &Site<'_>, namespace: &str, name: &str) -> Result<Option<Value>> {
    site.kube().get(
        &kube::objects("persistentvolumeclaims")
            .namespace(namespace)
            .name(name),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_that_exceeds_the_quota_is_not_bound_in_the_protected_class() {
        let volume = |name| {
            let mut spec = volume_spec(None);
            spec["claimRef"] = json!({"uid": name});
            Volume::new(name, "w1", 0, 600, spec)
        };
        let original = volume("original");
        for (quota, class) in [(1200, CLASS), (1199, CLASS_WITHOUT_BACKUP)] {
            let mut copy = volume("copy");
            exclude_beyond(quota, &mut copy, [&original].into_iter());
            assert_eq!(copy.is_backed_up(), class == CLASS);
            assert_eq!(
                claim_object("shop", "copy", &copy, None)["spec"]["storageClassName"],
                class
            );
        }
    }
}
