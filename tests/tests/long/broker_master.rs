//! An ordered cluster keeps its data while it loses a master for good and a worker for a while. Needs root.

#![expect(clippy::print_stdout, reason = "it reports its figures")]

use std::fs;
use std::thread;
use std::time::{Duration, Instant};

use harness::checks::Checks;
use harness::cluster::bundle::Bundle;
use harness::cluster::provisioned::Person;
use harness::cluster::provisioned::on_demand::{OnDemand, Request, Settings, Tenant};
use harness::cluster::wait;
use serde_json::{Value, json};

const SHOP: &str = "shop";
const PLAN: &str = "clustered";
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
    service: OnDemand,
    tenant: Tenant,
    name: String,
    began: Instant,
}

#[test]
fn an_ordered_cluster_keeps_its_data_through_a_dead_master_a_restore_and_a_dead_worker() {
    let bundle = Bundle::current().unwrap();
    let mut shop = Shop::order(&bundle);
    let (admin, former) = (shop.bind("admin"), shop.bind("former"));
    shop.service
        .site
        .load_shop(&[&shop.host_of(WORKER)])
        .unwrap();
    for objects in [DATABASE, BROKEN_WEBHOOK] {
        admin.kubectl_with(&["apply", "-f", "-"], objects).unwrap();
    }
    in_database(&admin, "echo orders >/data/table && sync /data/table");
    shop.until("a healthy cluster", is_whole);
    shop.run("backup create --output chosen.backup", 0);

    a_dead_master_is_replaced(&mut shop);
    assert_eq!(in_database(&admin, "cat /data/table"), "orders");
    let mut checks = Checks::default();
    checks.run(|| commands_for_a_cluster_file_work(&shop));
    checks.run(|| a_restore_revives_no_binding(&mut shop, &admin, &former));
    checks.run(|| a_dead_worker_with_a_claim_is_held(&mut shop));
    assert_eq!(in_database(&admin, "cat /data/table"), "orders");
}

fn a_dead_master_is_replaced(shop: &mut Shop) {
    let host = shop.host_of("master-1");
    shop.service.power_off(&host).unwrap();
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
    let unbind = Request::delete(&binding("former"), PLAN);
    shop.service.complete(&shop.tenant, &unbind).unwrap();
    shop.run("restore chosen.backup --yes", 0);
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
    shop.service.power_off(&host).unwrap();
    shop.until("the worker to be held", |it| {
        it.to_string()
            .contains("held for the volumes of default/data-db-0")
    });
    // The cluster can change meanwhile.
    shop.service
        .complete(&shop.tenant, &Request::scale(SHOP, 3))
        .unwrap();
    shop.service
        .complete(&shop.tenant, &Request::scale(SHOP, 2))
        .unwrap();
    assert_eq!(shop.host_of(WORKER), host);
    shop.service.power_on(&host).unwrap();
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

fn status(service: &OnDemand) -> Value {
    let line = ["fleet", "--config", "broker.yaml", "status", SHOP, "--json"];
    let output = service.site.provisioner(&line).unwrap().run().unwrap();
    serde_json::from_str(&output.stdout).unwrap()
}

impl Shop {
    /// Three masters and two workers, with one host to spare.
    fn order(bundle: &Bundle) -> Self {
        let began = Instant::now();
        let settings = Settings {
            // With a backup of its volume, a dead worker would be replaced.
            backups: "every: 0",
            maintenance: "check_every: 20s, replace_after: 20s",
        };
        let hosts = ["m1", "m2", "m3", "w1", "w2", "w3"];
        let mut service = OnDemand::start("master", &hosts, bundle.folder(), settings).unwrap();
        service.kill_broker();
        let plans = fs::read_to_string(service.site.home.join("plans.yaml")).unwrap();
        let plans = plans
            .replace("masters: 1, workers: 1", "masters: 3, workers: 2")
            .replace(
                "\ncluster:\n",
                "\ncluster:\n  volumes: {count: 1, size: 1Gi}\n",
            );
        service.site.write("plans.yaml", &plans).unwrap();
        service.start_broker().unwrap();
        let tenant = service.tenant("acme");
        let accepted = service.complete(&tenant, &Request::order(SHOP, PLAN, None));
        let name = accepted.unwrap().cluster().unwrap();
        Self {
            service,
            tenant,
            name,
            began,
        }
    }

    fn bind(&mut self, id: &str) -> Person {
        self.service
            .complete(&self.tenant, &Request::bind(&binding(id), PLAN))
            .unwrap();
        let fetched = self.tenant.send(&Request::fetch(&binding(id))).unwrap();
        self.service.holder(id, &fetched, &[&self.name]).unwrap()
    }

    /// Runs a command through `fleet run`, expects this exit code, and returns its output.
    fn run(&self, command: &str, code: i32) -> String {
        let line = format!("fleet --config broker.yaml run {SHOP} {command}");
        self.service
            .site
            .provision(&Vec::from_iter(line.split(' ')), code)
            .unwrap()
            .stdout
    }

    /// Waits for a condition on the output of `fleet status`.
    fn until(&mut self, what: &str, holds: impl Fn(&Value) -> bool) {
        let reached = self.service.until(what, |it| {
            // Five hosts need the CPU more.
            thread::sleep(Duration::from_secs(1));
            Ok(holds(&status(it)).then_some(()))
        });
        assert!(reached.is_ok(), "{reached:?}: {:#}", status(&self.service));
        println!("{what}: after {} s", self.began.elapsed().as_secs());
    }

    /// The pool's name for a node's host.
    fn host_of(&self, name: &str) -> String {
        node(&status(&self.service), name).unwrap()["id"]
            .as_str()
            .unwrap()
            .to_owned()
    }

    fn released(&self) -> Vec<String> {
        self.service
            .reimaged
            .iter()
            .map(|it| it.host.clone())
            .collect()
    }
}
