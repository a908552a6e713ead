//! Restores that go wrong or were a mistake, and volumes on a worker whose disk is full.

use harness::checks::Checks;
use harness::cluster::provisioned::objects::stateful;
use harness::cluster::wait;
use serde_json::{Value, json};

use super::SharedCluster;
use super::snapshots::{BACK_UP, POINT, STORAGE};
use crate::{provision, shell};

const OVERWRITE: &str = "dd if=/dev/urandom of=/data/table bs=1M count=24 conv=notrunc,fsync";

/// Needs the settings of `snapshots`.
pub(crate) fn undo_name_and_crowd(cluster: &mut SharedCluster) {
    let cluster = &*cluster;
    let mount = format!(
        "systemctl stop gatehouse-storage; mount -t tmpfs -o size=3g tmpfs {STORAGE}; systemctl start gatehouse-storage"
    );
    shell(&cluster.site, "w1", &mount);
    cluster.kubectl("cordon w2");
    cluster.install("a", "96Mi");
    cluster.inside("a", &format!("{OVERWRITE}; echo one >/data/word"));
    provision(&cluster.site, BACK_UP, 0);

    let mut checks = Checks::default();
    checks.run(|| a_restore_can_be_repeated_and_undone(cluster));
    checks.run(|| a_restore_without_an_undo_point_needs_consent(cluster));
    checks.run(|| a_deleted_claim_returns_from_a_named_point(cluster));
    checks.run(|| a_pod_never_starts_with_one_of_two_claims_restored(cluster));
    cluster.kubectl("uncordon w2");
    checks.run(|| a_volume_on_a_full_disk_is_written_backed_up_and_moved(cluster));
    checks.run(|| a_move_finishes_a_pending_growth(cluster));
}

fn word(cluster: &SharedCluster) -> String {
    cluster.inside("a", "cat /data/word")
}

fn a_restore_can_be_repeated_and_undone(cluster: &SharedCluster) {
    cluster.inside("a", "echo two >/data/word");
    let undo = cluster.undo_time_of("--claim default/data-a-0 --at 2999-01-01");
    assert_eq!(word(cluster), "one");
    cluster.restore("--claim default/data-a-0 --newest-volumes");
    assert_eq!(word(cluster), "one");
    cluster.restore(&format!("--claim default/data-a-0 --at {undo}"));
    assert_eq!(word(cluster), "two");
    let log = shell(
        &cluster.site,
        "w1",
        "journalctl --identifier gatehouse-storage",
    );
    assert_eq!(
        log.matches("because a verified undo point has the data")
            .count(),
        3,
        "{log}"
    );
}

fn a_restore_without_an_undo_point_needs_consent(cluster: &SharedCluster) {
    let site = &cluster.site;
    let pod = || cluster.kubectl("get pod a-0 -o=jsonpath={.metadata.uid}");
    let before = (pod(), word(cluster));
    site.edit_cluster("quota: 10GiB", "quota: 20MiB").unwrap();
    let refusal = provision(
        site,
        &cluster.restore_command("--claim default/data-a-0"),
        1,
    );
    assert!(refusal.contains("--without-undo"), "{refusal}");
    assert_eq!((pod(), word(cluster)), before);
    assert!(!shell(site, "w1", &format!("ls {STORAGE}/images")).contains("staged"));
    cluster.restore("--claim default/data-a-0 --without-undo");
    site.edit_cluster("quota: 20MiB", "quota: 10GiB").unwrap();
    assert_eq!(word(cluster), "one");
}

fn a_deleted_claim_returns_from_a_named_point(cluster: &SharedCluster) {
    const DELETE: &str = "volume delete-point before-v2 --directory backups";
    let site = &cluster.site;
    let name = format!("{POINT} --name before-v2");
    cluster.inside("a", "echo named >/data/word");
    cluster.kubectl("label pvc data-a-0 team=shop");
    provision(site, &name, 0);
    assert!(provision(site, &name, 1).contains("exists"));
    cluster.inside("a", "echo later >/data/word");
    provision(site, POINT, 0);
    cluster.kubectl("delete statefulset/a pvc/data-a-0");
    cluster.restore("--claim default/data-a-0 --point before-v2");
    cluster.install("a", "96Mi");
    assert_eq!(word(cluster), "named");
    assert!(cluster.kubectl("get pvc -l team=shop").contains("data-a-0"));
    assert!(provision(site, DELETE, 0).contains("because the owner has requested it"));
    assert!(provision(site, DELETE, 1).contains("no restore point with the name"));
}

/// An admission policy makes the switch of the second volume fail.
fn a_pod_never_starts_with_one_of_two_claims_restored(cluster: &SharedCluster) {
    const BOTH: &str = "--claim default/data-b-0 --claim default/wal-b-0";
    let mut set: Value = serde_json::from_str(&stateful("b", "web", "16Mi")).unwrap();
    let claims = &mut set["spec"]["volumeClaimTemplates"];
    *claims = json!([claims[0], {"metadata": {"name": "wal"}, "spec": claims[0]["spec"]}]);
    set["spec"]["template"]["spec"]["containers"][0]["volumeMounts"] =
        json!([{"name": "data", "mountPath": "/data"}, {"name": "wal", "mountPath": "/wal"}]);
    cluster.apply(&set);
    let policy = |kind, spec| json!({"apiVersion": "admissionregistration.k8s.io/v1", "kind": kind, "metadata": {"name": "no-switch"}, "spec": spec});
    let rule = json!({"apiGroups": [""], "apiVersions": ["v1"], "operations": ["UPDATE"], "resources": ["persistentvolumes"]});
    let expression = "object.spec.claimRef.name != 'wal-b-0' || !('storage.gatehouse/restored' in object.metadata.annotations)";
    cluster.apply(&policy("ValidatingAdmissionPolicy", json!({"matchConstraints": {"resourceRules": [rule]}, "validations": [{"expression": expression}]})));
    cluster.apply(&policy(
        "ValidatingAdmissionPolicyBinding",
        json!({"policyName": "no-switch", "validationActions": ["Deny"]}),
    ));
    cluster.inside("b", "echo old | tee /data/word /wal/word");
    provision(&cluster.site, POINT, 0);
    cluster.inside("b", "echo new | tee /data/word /wal/word");

    let restore = format!("{BOTH} --newest-volumes");
    provision(&cluster.site, &cluster.restore_command(&restore), 1);
    cluster.kubectl("delete validatingadmissionpolicybinding no-switch");
    assert!(provision(&cluster.site, "status", 1).contains("repeat that restore"));
    assert!(cluster.kubectl("get pod b-0").contains("Pending"));
    cluster.restore(&restore);
    assert_eq!(cluster.inside("b", "cat /data/word /wal/word"), "old\nold");
    let undo = cluster.points("data-b-0").pop().unwrap();
    cluster.restore(&format!("{BOTH} --at {undo}"));
    assert_eq!(cluster.inside("b", "cat /data/word /wal/word"), "new\nnew");
    cluster.kubectl("delete statefulset/b pvc/data-b-0 pvc/wal-b-0");
}

fn a_volume_on_a_full_disk_is_written_backed_up_and_moved(cluster: &SharedCluster) {
    let site = &cluster.site;
    let once = |script: &str| {
        cluster
            .person
            .kubectl(&["exec", "a-0", "--", "sh", "-ec", script])
            .unwrap()
    };
    provision(site, POINT, 0);
    shell(site, "w1", &format!("cat /dev/zero >{STORAGE}/logs || :"));
    once(&format!(
        "{OVERWRITE}; dd if=/dev/urandom of=/data/more bs=1M count=56 conv=fsync; {OVERWRITE}"
    ));
    let output = provision(site, BACK_UP, 0);
    assert!(
        output.contains("writes wait until the volume is copied"),
        "{output}"
    );
    let sums = once(&format!("{OVERWRITE}; md5sum /data/*"));
    let output = provision(site, "volume move default/data-a-0 --yes", 0);
    shell(site, "w1", &format!("rm {STORAGE}/logs"));
    assert!(output.contains("down for the whole copy"), "{output}");
    assert_eq!(cluster.inside("a", "md5sum /data/*"), sums.trim());
    assert!(!cluster.kubectl("get events").contains("VolumeReadOnly"));
}

fn a_move_finishes_a_pending_growth(cluster: &SharedCluster) {
    cluster.kubectl(
        r#"patch pvc data-a-0 -p {"spec":{"resources":{"requests":{"storage":"200Mi"}}}}"#,
    );
    let has_grown = || {
        let claim: Value =
            serde_json::from_str(&cluster.kubectl("get pvc data-a-0 -o=json")).unwrap();
        claim["status"]["capacity"]["storage"] == "200Mi"
    };
    wait::until_true("the resize", || {
        has_grown() || cluster.kubectl("get events").contains("delete the pod")
    })
    .unwrap();
    provision(&cluster.site, "volume move default/data-a-0 --yes", 0);
    let blocks: u64 = cluster.inside("a", "stat -fc %b /data").parse().unwrap();
    assert!(blocks * 4096 > 170 << 20, "{blocks}");
    wait::until_true("the claim's status", has_grown).unwrap();
}
