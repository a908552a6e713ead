//! An ordered cluster keeps its data while it loses a master for good and a worker for a while. Needs root.

use harness::checks::Checks;
use harness::cluster::bundle::Bundle;
use harness::cluster::provisioned::Person;
use harness::cluster::provisioned::platform::{CLUSTERED, Platform, Request, Tenant};
use harness::cluster::wait;
use serde_json::{Value, json};

const SHOP: &str = "shop";
/// The node with the volume.
const WORKER: &str = "worker-4";

const DATABASE: &str = "
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  selector: {matchLabels: {app: db}}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec: {accessModes: [ReadWriteOnce], volumeName: worker-4-1, resources: {requests: {storage: 1Mi}}}
  template:
    metadata: {labels: {app: db}}
    spec:
      terminationGracePeriodSeconds: 1
      containers: [{name: db, image: 'gatehouse.test/web:1', volumeMounts: [{name: data, mountPath: /data}]}]
";

const BROKEN_WEBHOOK: &str = "
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingWebhookConfiguration
metadata: {name: policy}
webhooks:
  - name: policy.example.org
    admissionReviewVersions: [v1]
    sideEffects: None
    clientConfig: {service: {namespace: default, name: gone}}
    rules: [{apiGroups: [batch], apiVersions: [v1], operations: [CREATE], resources: [cronjobs]}]
";

struct Shop {
    platform: Platform,
    tenant: Tenant,
}

#[test]
fn an_ordered_cluster_keeps_its_data_through_a_dead_master_a_restore_and_a_dead_worker() {
    let bundle = Bundle::current().unwrap();
    let mut shop = Shop::order(&bundle);
    let (admin, former) = (shop.bind("admin"), shop.bind("former"));
    shop.platform
        .site
        .load_shop(&[&shop.host_of(WORKER)])
        .unwrap();
    for objects in [DATABASE, BROKEN_WEBHOOK] {
        admin.kubectl_with(&["apply", "-f", "-"], objects).unwrap();
    }
    in_database(&admin, "echo orders >/data/table && sync /data/table");
    shop.until("a healthy cluster", is_whole);
    shop.run("backup create --output /var/tmp/chosen.backup", 0);

    a_dead_master_is_replaced(&mut shop);
    assert_eq!(in_database(&admin, "cat /data/table"), "orders");
    let mut checks = Checks::default();
    checks.run(|| commands_for_a_cluster_file_work(&shop));
    checks.run(|| a_restore_revives_no_binding(&mut shop, &admin, &former));
    checks.run(|| a_dead_worker_with_a_claim_is_held(&mut shop));
    assert_eq!(in_database(&admin, "cat /data/table"), "orders");
    shop.run("verify", 0);
}

fn a_dead_master_is_replaced(shop: &mut Shop) {
    let host = shop.host_of("master-1");
    shop.platform.power_off(&host).unwrap();
    shop.until("a new master", |it| {
        is_whole(it) && node(it, "master-1").is_none()
    });
    assert_eq!(shop.released(), [host]);
}

fn commands_for_a_cluster_file_work(shop: &Shop) {
    let status: Value = serde_json::from_str(&shop.run("status --json", 0)).unwrap();
    assert_eq!(status["etcd"]["responding"], 3);
    assert_eq!(
        status["routers"],
        json!({"problems": [], "unreachable": [], "skipped": []})
    );
    assert!(
        status["tenant_problems"]
            .to_string()
            .contains("default/gone"),
        "{status}"
    );
    assert!(shop.run("plan", 0).contains("Nothing to do"));
    assert!(
        shop.run("kubeconfig", 0)
            .contains("certificate-authority-data")
    );
    assert_eq!(
        shop.run("credentials list", 0).matches("binding-").count(),
        2
    );
    shop.run("etcd defragment --yes", 0);
    shop.run("destroy --yes", 1);
}

fn a_restore_revives_no_binding(shop: &mut Shop, admin: &Person, former: &Person) {
    admin.kubectl(&["create", "configmap", "later"]).unwrap();
    former.kubectl(&["get", "configmap", "later"]).unwrap();
    let unbind = Request::delete(&binding("former"), CLUSTERED);
    shop.platform.complete(&shop.tenant, &unbind).unwrap();
    shop.run("restore /var/tmp/chosen.backup --yes", 0);
    let restored = wait::until_ok("the API", || admin.kubectl(&["get", "configmaps"]));
    assert!(!restored.unwrap().contains("later"));
    let rejected = former
        .try_kubectl(&["get", "--raw=/api"], "")
        .unwrap()
        .stderr;
    assert!(rejected.contains("must be logged in"), "{rejected}");
    shop.until("a healthy cluster after the restore", is_whole);
}

fn a_dead_worker_with_a_claim_is_held(shop: &mut Shop) {
    let host = shop.host_of(WORKER);
    shop.platform.power_off(&host).unwrap();
    shop.until("the worker to be held", |it| {
        it.to_string()
            .contains("held for the volumes of default/data-db-0")
    });
    // The cluster can change meanwhile.
    shop.platform
        .complete(&shop.tenant, &Request::scale(SHOP, 3))
        .unwrap();
    shop.platform
        .complete(&shop.tenant, &Request::scale(SHOP, 2))
        .unwrap();
    assert_eq!(shop.host_of(WORKER), host);
    shop.platform.power_on(&host).unwrap();
    shop.until("the worker's return", is_whole);
    assert!(!shop.released().contains(&host));
}

fn in_database(person: &Person, script: &str) -> String {
    let output = wait::until_ok("the database", || {
        person.kubectl(&["exec", "db-0", "--", "sh", "-c", script])
    });
    output.unwrap().trim().to_owned()
}

fn binding(id: &str) -> String {
    format!("{SHOP}/service_bindings/{id}")
}

fn is_whole(status: &Value) -> bool {
    status["health"] == "healthy" && status["activity"].is_null() && status["hosts"] == 5
}

fn node<'a>(status: &'a Value, name: &str) -> Option<&'a Value> {
    status["nodes"]
        .as_array()?
        .iter()
        .find(|it| it["name"] == name)
}

impl Shop {
    /// Three masters and two workers, with one host to spare.
    fn order(bundle: &Bundle) -> Self {
        let hosts = ["h1", "h2", "h3", "h4", "h5", "h6"];
        let mut platform = Platform::boot("master", &hosts, bundle.folder()).unwrap();
        // With a backup of its volume, a dead worker would be replaced.
        *platform.field("broker.backups.every") = json!(0);
        *platform.field("broker.maintenance") =
            json!({"check_every": "20s", "replace_after": "20s"});
        *platform.field("catalog.cluster.volumes") = json!({"count": 1, "size": "1Gi"});
        let plan = &mut platform.field("catalog.plans")[1];
        plan["masters"] = json!(3);
        plan["workers"] = json!(2);
        platform.install().unwrap();
        let tenant = platform.tenant("acme");
        let order = Request::order(SHOP, CLUSTERED, None);
        platform.complete(&tenant, &order).unwrap();
        Self { platform, tenant }
    }

    fn bind(&self, id: &str) -> Person {
        self.platform.bind(&self.tenant, SHOP, id).unwrap()
    }

    /// Runs a command through `fleet run`, expects this exit code, and returns its output.
    fn run(&self, command: &str, code: i32) -> String {
        let line = format!("run {SHOP} {command}");
        let arguments = Vec::from_iter(line.split(' '));
        let output = self.platform.try_fleet(&arguments).unwrap();
        assert_eq!(output.status.code(), Some(code), "{line}: {output:?}");
        output.stdout
    }

    /// Waits for a condition on the output of `fleet status`.
    fn until(&mut self, what: &str, holds: impl Fn(&Value) -> bool) {
        self.platform.wait_for_cluster(SHOP, holds).expect(what);
    }

    /// The pool's name for a node's host.
    fn host_of(&self, name: &str) -> String {
        node(&self.platform.cluster_status(SHOP).unwrap(), name).unwrap()["id"]
            .as_str()
            .unwrap()
            .to_owned()
    }

    fn released(&self) -> Vec<String> {
        self.platform
            .reimaged
            .iter()
            .map(|it| it.host.clone())
            .collect()
    }
}
