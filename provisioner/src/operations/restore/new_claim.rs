//! Creates a claim with the data of a backup.

use std::time::SystemTime;

use agent::storage::volume::{self, RESTORED_FROM, Volume};
use anyhow::{Context as _, Result, bail};
use serde_json::{Value, json};

use crate::host::site::Site;
use crate::model::catalog::{ClaimDefinition, Entry};
use crate::model::error::Error;
use crate::model::kube;
use crate::model::plan::View;
use crate::model::plan::placement::{self, Origin, Transfer};
use crate::model::render::addons::storage::CLASS;
use crate::phases::volumes::transfer;

/// The volume for a new claim, which is not placed yet. `None` if an earlier attempt has created it.
pub(super) fn new_volume(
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
    let mut spec = json!({
        "claimRef": reference,
        "accessModes": ["ReadWriteOnce"],
        "storageClassName": CLASS,
        "persistentVolumeReclaimPolicy": "Delete",
    });
    let claim = format!("{namespace}/{name}");
    if let Some(definition) = definition(entry, &claim) {
        spec["accessModes"] = json!(definition.access_modes);
        spec["storageClassName"] = json!(definition.class);
        spec["persistentVolumeReclaimPolicy"] = json!(definition.reclaim_policy);
    }
    // The old worker is known to suit the deleted claim's pod.
    let preferred = if entry.source.claim == claim {
        &entry.source.node
    } else {
        ""
    };
    Ok((!exists(&volume)).then(|| {
        Volume::new(
            &volume,
            preferred,
            0,
            entry.source.image_size(entry.bytes),
            spec,
        )
    }))
}

/// Creates the claim first, which takes its name and lets an interrupted restore resume.
pub(super) fn add(site: &Site<'_>, mut transfer: Transfer) -> Result<()> {
    let volume = &transfer.volume;
    let [namespace, name] = ["namespace", "name"].map(|it| volume.claim_field(it));
    let taken = transfer.rollback().map(|it| it.1).unwrap_or_default();
    if find_claim(site, namespace, name)?.is_none() {
        let mut spec = json!({
            "accessModes": volume.object["spec"]["accessModes"],
            "storageClassName": volume.object["spec"]["storageClassName"],
            "volumeName": volume.name(),
            "resources": {"requests": {"storage": volume::to_quantity(volume.capacity)}},
        });
        let mut metadata = json!({"namespace": namespace, "name": name});
        if let Origin::Backup(_, entry) = &transfer.from
            && let Some(definition) = definition(entry, &volume.claim())
        {
            metadata["labels"] = json!(definition.labels);
            metadata["annotations"] = json!(definition.annotations);
            // A claim that was waiting to grow would not bind to the smaller volume.
            if volume::quantity(&definition.request)
                .is_some_and(|bytes| bytes <= volume.capacity as f64)
            {
                spec["resources"]["requests"]["storage"] = json!(definition.request);
            }
        }
        metadata["annotations"][RESTORED_FROM] = json!(taken);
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

/// The recorded definition, if `claim` is the original. A copy must not look as if it belonged to the original's application.
fn definition<'a>(entry: &'a Entry, claim: &str) -> Option<&'a ClaimDefinition> {
    entry
        .source
        .definition
        .as_ref()
        .filter(|_| entry.source.claim == claim)
}

pub(super) fn find_claim(site: &Site<'_>, namespace: &str, name: &str) -> Result<Option<Value>> {
    site.kube().get(
        &kube::objects("persistentvolumeclaims")
            .namespace(namespace)
            .name(name),
    )
}
