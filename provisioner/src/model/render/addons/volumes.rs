//! Persistent volumes on workers' own disks, for the storage class `local`.

use agent::storage::volume::{STATIC_NODE, directory};
use config::cluster::{ClusterSpec, Volumes};
use serde_json::json;

use super::{Addon, Enabled};
use crate::model::render::manifest::{Manifest, object};

const CLASS: &str = "local";

pub(super) const ADDON: Addon = Addon {
    name: "volumes",
    enabled: Enabled::When(|spec, _| spec.volumes.is_some()),
    components: &[],
    manifest: |it| Some(manifest(it.spec, it.spec.volumes?)),
};

fn manifest(spec: &ClusterSpec, volumes: Volumes) -> Manifest {
    let mut class = object(
        ["storage.k8s.io/v1", "StorageClass"],
        None,
        CLASS,
        json!({
            "provisioner": "kubernetes.io/no-provisioner",
            // A pod's node is chosen with everything that it needs in mind, and then the volume.
            "volumeBindingMode": "WaitForFirstConsumer",
        }),
    );
    class["metadata"]["annotations"] =
        json!({"storageclass.kubernetes.io/is-default-class": "true"});
    let workers = spec.hosts().filter(|(role, _)| role.is_worker());
    let each = workers.flat_map(|(_, host)| (1..=volumes.count).map(move |number| (host, number)));
    let volume = |(host, number): (&config::cluster::Host, usize)| {
        let here =
            json!({"key": "kubernetes.io/hostname", "operator": "In", "values": [host.name]});
        let name = format!("{}-{number}", host.name);
        let mut volume = object(
            ["v1", "PersistentVolume"],
            None,
            &name,
            json!({"spec": {
                "capacity": {"storage": volumes.size.to_string()},
                "accessModes": ["ReadWriteOnce"],
                // Nobody else is given what a pod has left there.
                "persistentVolumeReclaimPolicy": "Retain",
                "storageClassName": CLASS,
                "local": {"path": directory(number)},
                "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [here]}]}},
            }}),
        );
        volume["metadata"]["labels"][STATIC_NODE] = host.name.as_str().into();
        volume
    };
    Manifest {
        name: "volumes",
        objects: std::iter::once(class).chain(each.map(volume)).collect(),
    }
}
