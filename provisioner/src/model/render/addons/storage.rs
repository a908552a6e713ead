//! The storage classes, and the rights of the workers' storage controllers.

pub(crate) use agent::storage::volume::CLASS;
use agent::storage::volume::{CLASS_WITHOUT_BACKUP, NODE, PROVISIONER, data_path};
use serde_json::{Value, json};

use super::admission::WITH_POLICIES;
use super::{Addon, Enabled, Input};
use crate::model::render::manifest::{Manifest, cluster_rights, object, rule};
use crate::model::render::storage::GROUP;

/// The first minor release with a stable CSIStorageCapacity.
const WITH_CAPACITY: u16 = 24;

pub(super) const ADDON: Addon = Addon {
    name: "storage",
    enabled: Enabled::When(|_, stack| stack.has_storage()),
    components: &[],
    manifest: |it| Some(manifest(it)),
};

fn manifest(input: &Input<'_>) -> Manifest {
    let (minor, mut objects) = (input.stack.kubernetes.minor, Vec::new());
    if minor >= WITH_POLICIES {
        objects.extend(policy());
    }
    objects.extend(rights());
    if minor >= WITH_CAPACITY {
        // No CSI driver runs. This only makes the scheduler consider each worker's free space.
        let spec = json!({"spec": {"storageCapacity": true, "attachRequired": false}});
        objects.push(object(
            ["storage.k8s.io/v1", "CSIDriver"],
            None,
            PROVISIONER,
            spec,
        ));
    }
    let fields = json!({"provisioner": PROVISIONER, "volumeBindingMode": "WaitForFirstConsumer", "allowVolumeExpansion": true});
    let mut class = object(["storage.k8s.io/v1", "StorageClass"], None, CLASS, fields);
    let mut other = class.clone();
    other["metadata"]["name"] = CLASS_WITHOUT_BACKUP.into();
    other["parameters"] = json!({"backup": "false"});
    objects.push(other);
    let is_default = input.spec.volumes.is_none().to_string();
    class["metadata"]["annotations"] =
        json!({"storageclass.kubernetes.io/is-default-class": is_default});
    objects.push(class);
    Manifest {
        name: "storage class",
        objects,
    }
}

fn rights() -> [Value; 2] {
    let rules = [
        rule(
            "",
            &["persistentvolumes"],
            &["list", "watch", "create", "patch", "delete"],
        ),
        rule("", &["persistentvolumeclaims"], &["list", "watch", "patch"]),
        rule("", &["persistentvolumeclaims/status"], &["patch"]),
        rule("", &["events"], &["create"]),
        rule("storage.k8s.io", &["storageclasses"], &["list"]),
        rule(
            "storage.k8s.io",
            &["csistoragecapacities"],
            &["create", "patch"],
        ),
    ];
    cluster_rights("Group", GROUP, &rules)
}

/// RBAC cannot restrict a controller to its own worker's objects.
fn policy() -> [Value; 2] {
    const NAME: &str = "gatehouse-storage";
    const API: &str = "admissionregistration.k8s.io/v1";
    let is_own = |node: &str| format!("request.userInfo.username == '{GROUP}:' + {node}");
    let is_labelled = |object: &str| {
        format!(
            "({object} == null || {})",
            is_own(&format!("{object}.metadata.labels['{NODE}']"))
        )
    };
    let check = |resources: &str, condition: String, message: &str| json!({"expression": format!("!(request.resource.resource in [{resources}]) || ({condition})"), "message": message});
    let validations = [
        check(
            "'persistentvolumes', 'csistoragecapacities'",
            [is_labelled("object"), is_labelled("oldObject")].join(" && "),
            "a storage controller may change only its own worker's objects",
        ),
        check(
            "'persistentvolumes'",
            format!(
                "object == null || object.spec.local.path == '{}'",
                data_path("' + object.metadata.name + '")
            ),
            "a storage controller may publish only its images",
        ),
        check(
            "'persistentvolumeclaims'",
            format!(
                "object.spec == oldObject.spec && !has(object.spec.volumeName) && {}",
                is_own("oldObject.metadata.annotations['volume.kubernetes.io/selected-node']")
            ),
            "a storage controller may only return a claim that was scheduled to its worker",
        ),
    ];
    let resources = json!({
        "apiGroups": ["", "storage.k8s.io"],
        "apiVersions": ["*"],
        "operations": ["CREATE", "UPDATE", "DELETE"],
        "resources": ["persistentvolumes", "persistentvolumeclaims", "csistoragecapacities"],
    });
    let policy = json!({"spec": {
        "matchConstraints": {"resourceRules": [resources]},
        "matchConditions": [{"name": "controller", "expression": format!("request.userInfo.username.startsWith('{GROUP}:')")}],
        "validations": validations,
    }});
    let binding = json!({"spec": {"policyName": NAME, "validationActions": ["Deny"]}});
    [
        object([API, "ValidatingAdmissionPolicy"], None, NAME, policy),
        object(
            [API, "ValidatingAdmissionPolicyBinding"],
            None,
            NAME,
            binding,
        ),
    ]
}
