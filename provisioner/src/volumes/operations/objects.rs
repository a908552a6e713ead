//! Makes the [corrections](super::corrections) of restored objects, and keeps restored pods off volumes that newer pods use.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, SystemTime};

use agent::storage::volume::{self, BACKUP, COPY, NODE, UNKNOWN_CLAIM, Volume, to_quantity};
use anyhow::{Context as _, Result};
use daemon::timestamp::rfc3339_seconds;
use serde_json::{Value, json};

use super::corrections::{Correction, Owner, Place, Registration, full_name, volume_of};
use super::new_claim::{claim_object, find_claim, volume_spec};
use crate::host::site::{Refusal, Site};
use crate::model::kube::{self, Pod};
use crate::volumes::phases::transfer::pods::remove_node_label;

const VOLUMES: &str = "persistentvolumes";
pub(crate) const CLAIMS: &str = "persistentvolumeclaims";

/// Part of the path at which kubelet mounts a `local` volume, between the pod's UID and the volume's name.
const POD_VOLUME: &str = "/volumes/kubernetes.io~local-volume/";
/// How long pods that the restored objects lack may take to stop.
const STOP_TIMEOUT: Duration = Duration::from_secs(180);

/// The UIDs of the pods that have each volume mounted, by its name.
type VolumeUsers = BTreeMap<String, BTreeSet<String>>;

/// Makes one correction, and reports it.
pub(crate) fn correct(site: &Site<'_>, correction: &Correction) -> Result<()> {
    // The restored Node of a former worker looks ready for a minute, and has no controller that would remove the label.
    if let Correction::Relocate(volume, place)
    | Correction::Register(Registration {
        existing: Some(volume),
        place: Some(place),
        ..
    }) = correction
        && place.node != volume.node
    {
        remove_node_label(site, volume)?;
    }
    let notice = match correction {
        Correction::Retain(volume) => {
            retain(site, volume)?;
            format!(
                "the volume {} of {}/{} has the reclaim policy Retain now, so that the restored objects do not delete its data",
                volume.name(),
                volume.claim_field("namespace"),
                volume.claim_field("name")
            )
        }
        Correction::Relocate(volume, place) => {
            relocate(site, volume, place)?;
            format!(
                "the volume of {} has moved or grown since the backup, and keeps its newest copy, of {} on {}",
                volume.claim(),
                to_quantity(place.capacity),
                place.node
            )
        }
        Correction::Register(registration) => register(site, registration)?,
    };
    site.environment.notice(&notice);
    Ok(())
}

fn retain(site: &Site<'_>, volume: &Volume) -> Result<()> {
    let patch = json!({"spec": {"persistentVolumeReclaimPolicy": "Retain"}});
    site.kube().patch(VOLUMES, None, volume.name(), &patch)
}

fn relocate(site: &Site<'_>, volume: &Volume, place: &Place) -> Result<()> {
    let (kube, Place { node, copy, .. }) = (site.kube(), place);
    let capacity = json!({"capacity": {"storage": to_quantity(place.capacity)}});
    let [namespace, name] = ["namespace", "name"].map(|it| volume.claim_field(it));
    // The claim comes first: kubelet would try to resize a volume that is larger than its claim's status.
    if volume.is_bound()
        && find_claim(site, namespace, name)?.is_some_and(|it| volume_of(&it) == volume.name())
    {
        kube.patch_status(CLAIMS, namespace, name, &capacity)?;
    }
    if volume.copy().is_none() {
        // The path and the node affinity of a static volume are immutable.
        let spec = volume.object["spec"].clone();
        let image = Volume::new(volume.name(), node, *copy, place.capacity, spec);
        return kube.replace_volume(volume.name(), Some(&image.object));
    }
    let metadata = json!({"labels": {NODE: node}, "annotations": {COPY: copy.to_string()}});
    let patch = json!({"metadata": metadata, "spec": capacity});
    kube.patch(VOLUMES, None, volume.name(), &patch)
}

/// Creates the claim before the PersistentVolume, so that a repeated run finds the volume unregistered. Returns a notice.
fn register(site: &Site<'_>, registration: &Registration) -> Result<String> {
    let Registration {
        name,
        existing,
        place,
        owner,
        record,
    } = registration;
    let mut spec = volume_spec(owner.as_ref().and_then(|it| it.definition.as_ref()));
    let mut volume = match (place, existing) {
        (Some(place), _) => {
            // Only a recorded policy may delete data.
            if owner.as_ref().is_none_or(|it| it.definition.is_none()) {
                spec["persistentVolumeReclaimPolicy"] = "Retain".into();
            }
            let mut volume = Volume::new(name, &place.node, place.copy, place.capacity, spec);
            if let Some(record) = record {
                volume.object["spec"]["storageClassName"] = json!(record.class);
                if !record.is_backed_up {
                    volume.object["metadata"]["annotations"][BACKUP] = "false".into();
                }
            }
            volume
        }
        (None, existing) => {
            let mut volume = existing.clone().context("the volume has no copy")?;
            let labels = volume.object["metadata"]["labels"].take();
            volume.object["metadata"] = json!({"name": name, "labels": labels});
            volume.object["apiVersion"] = "v1".into();
            volume.object["kind"] = "PersistentVolume".into();
            volume.object["status"] = json!({});
            volume
        }
    };
    // A reference to a claim that does not exist keeps all other claims away.
    let absent = |namespace: &str, name: &str, uid: &str| json!({"metadata": {"namespace": namespace, "name": name, "uid": uid}});
    let claim = match (owner, record) {
        (Some(owner), _) => claim_for(site, owner, &mut volume)?,
        (None, Some(record)) => absent(&record.namespace, &record.name, &record.uid),
        (None, None) => absent("kube-system", UNKNOWN_CLAIM, UNKNOWN_CLAIM),
    };
    let [namespace, claim_name, uid] =
        ["namespace", "name", "uid"].map(|it| &claim["metadata"][it]);
    let reference = json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "namespace": namespace, "name": claim_name, "uid": uid});
    volume.object["spec"]["claimRef"] = reference.clone();
    match existing {
        // A patch would leave it Released for a moment, with a policy that may delete its data.
        Some(existing) => {
            retain(site, existing)?;
            site.kube().replace_volume(name, Some(&volume.object))?;
        }
        None => site.kube().create_or_patch(VOLUMES, &volume.object)?,
    }
    let Some(owner) = owner else {
        return Ok(format!(
            "warning: the volume {name} is newer than the backup, and no claim has it: it is kept as a Released PersistentVolume"
        ));
    };
    let message = format!(
        "the claim {} is newer than the backup, and was created again with its volume {name}: apply its workload again if that is missing",
        owner.claim()
    );
    let now = rfc3339_seconds(SystemTime::now());
    let event = volume::warning(&reference, "ClaimRecreated", &message, &now);
    // The caller reports it too.
    let _ = site.kube().create_or_patch("events", &event);
    Ok(message)
}

/// Returns the owner's claim, which replaces any other of its name. The volume gets the class and the access modes of the claim.
fn claim_for(site: &Site<'_>, owner: &Owner, volume: &mut Volume) -> Result<Value> {
    let (kube, namespace, name) = (site.kube(), &owner.namespace, &owner.name);
    match find_claim(site, namespace, name)? {
        Some(claim)
            if volume_of(&claim) == volume.name()
                && claim["metadata"]["deletionTimestamp"].is_null() =>
        {
            for field in ["accessModes", "storageClassName"] {
                volume.object["spec"][field] = claim["spec"][field].clone();
            }
            return Ok(claim);
        }
        Some(_) => {
            kube.delete(&kube::names(CLAIMS).namespace(namespace).name(name))?;
            let patch = json!({"metadata": {"finalizers": null}});
            match kube.patch(CLAIMS, Some(namespace), name, &patch) {
                Err(error) if Refusal::status(&error) == Some(404) => {}
                result => result?,
            }
        }
        None => {
            let object =
                json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": namespace}});
            kube.create_or_patch("namespaces", &object)?;
        }
    }
    let claim = claim_object(namespace, name, volume, owner.definition.as_ref());
    kube.create_or_patch(CLAIMS, &claim)?;
    find_claim(site, namespace, name)?.context("the new claim was deleted")
}

/// Deletes the restored pods that must not start: a newer pod uses their volume, or it is on another worker now.
pub(crate) fn delete_outdated_pods(site: &Site<'_>) -> Result<()> {
    let kube = site.kube();
    let (volumes, claims) = (kube.volumes()?, kube.list(&kube::objects(CLAIMS))?);
    let volumes = BTreeMap::from_iter(claims.iter().filter_map(|claim| {
        let name = volume_of(claim);
        Some((
            full_name(claim),
            volumes.iter().find(|it| it.name() == name)?,
        ))
    }));
    let (uids, users) = (pod_uids(site)?, volume_users(site));
    for pod in kube.list(&kube::pods())? {
        if is_outdated(&pod, &volumes, &uids, &users) {
            kube.force_delete(&kube::pods().namespace(&pod.namespace).name(&pod.name))?;
        }
    }
    Ok(())
}

/// `volumes` is by claim, and `uids` by pod. Pure.
fn is_outdated(
    pod: &Pod,
    volumes: &BTreeMap<String, &Volume>,
    uids: &BTreeMap<String, String>,
    users: &VolumeUsers,
) -> bool {
    let is_taken = |volume: &&Volume| {
        let mounted = Vec::from_iter(users.get(volume.name()).into_iter().flatten());
        let has_it = uids
            .get(&pod.full_name())
            .is_some_and(|uid| mounted.contains(&uid));
        let has_newer_pod = mounted.iter().any(|uid| uids.values().all(|it| it != *uid));
        !has_it && (has_newer_pod || volume.node != pod.node)
    };
    !pod.node.is_empty()
        && !pod.is_finished
        && pod
            .full_claims()
            .any(|claim| volumes.get(&claim).is_some_and(is_taken))
}

/// Waits until the kubelets have stopped the pods that the objects lack, so that no volume gets two writers.
pub(crate) fn wait_for_newer_pods(site: &Site<'_>) -> Result<()> {
    let known = BTreeSet::from_iter(pod_uids(site)?.into_values());
    let what = "the pods that are newer than the backup to stop";
    site.poll(&site.spec.name, what, STOP_TIMEOUT)
        .best_effort(|| {
            let mut users = volume_users(site);
            users.retain(|name, uids| volume::is_name(name) && !uids.is_subset(&known));
            Ok(users.into_keys().collect())
        })
}

fn pod_uids(site: &Site<'_>) -> Result<BTreeMap<String, String>> {
    let pods = site
        .kube()
        .list(&kube::values("pods", &["metadata", "uid"]))?;
    let uids = pods
        .into_iter()
        .map(|pod| (format!("{}/{}", pod.namespace, pod.name), pod.value));
    Ok(uids.collect())
}

/// As far as the workers respond.
fn volume_users(site: &Site<'_>) -> VolumeUsers {
    let workers = site.spec.hosts().filter(|(role, _)| role.is_worker());
    let workers = Vec::from_iter(workers.map(|(_, host)| host.name.clone()));
    let line = ["grep", "--fixed-strings", POD_VOLUME, "/proc/self/mounts"];
    // grep fails if no volume is in use.
    let tables = site.on_all(&workers, |host| site.run(host, &line, "").ok());
    let mut users = VolumeUsers::new();
    for line in tables.iter().flatten().flat_map(|table| table.lines()) {
        let path = line.split(' ').nth(1).unwrap_or_default();
        if let Some((pod, name)) = path.split_once(POD_VOLUME) {
            let uid = pod.rsplit('/').next().unwrap_or_default();
            let uids = users.entry(name.to_owned()).or_default();
            uids.insert(uid.to_owned());
        }
    }
    users
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restored_pod_is_deleted_only_if_a_newer_one_has_its_volume_or_that_has_moved() {
        let is_deleted = |node: &str, mounted: &[&str]| {
            let pod = Pod {
                namespace: "shop".to_owned(),
                name: "db-0".to_owned(),
                node: "w1".to_owned(),
                claims: vec!["data".to_owned()],
                ..Pod::default()
            };
            let volume = Volume::new("pvc-1", node, 0, 1 << 30, json!({}));
            let uids = [("shop/db-0", "own"), ("shop/reader", "other")];
            let mounted = mounted.iter().map(|&uid| uid.to_owned()).collect();
            is_outdated(
                &pod,
                &[("shop/data".to_owned(), &volume)].into(),
                &uids.map(|(pod, uid)| (pod.into(), uid.into())).into(),
                &[("pvc-1".to_owned(), mounted)].into(),
            )
        };
        assert!(is_deleted("w1", &["newer"]) && is_deleted("w2", &[]));
        for mounted in [&[][..], &["own"], &["other"], &["own", "newer"]] {
            assert!(!is_deleted("w1", mounted), "{mounted:?}");
        }
    }
}
