//! The broker looks after a real cluster while it is killed itself, a host drifts and a worker loses power. Needs root.

use harness::checks::Checks;
use harness::cluster::bundle::Bundle;
use harness::cluster::provisioned::Person;
use harness::cluster::provisioned::platform::{CLUSTERED, Platform, Reimaged, Request, Tenant};
use serde_json::json;

const SHOP: &str = "shop";
const BINDING: &str = "shop/service_bindings/admin";

struct Shop {
    platform: Platform,
    tenant: Tenant,
    name: String,
    person: Person,
}

#[test]
fn an_ordered_cluster_survives_a_killed_broker_drift_and_a_dead_worker() {
    let bundle = Bundle::current().unwrap();
    let mut platform = Platform::boot("broker", &["h1", "h2", "h3"], bundle.folder()).unwrap();
    *platform.field("broker.backups.every") = json!("1m");
    *platform.field("broker.maintenance") = json!({"check_every": "10s", "replace_after": "15s"});
    platform.install().unwrap();
    let mut shop = a_killed_broker_resumes_a_creation(platform);
    let mut checks = Checks::default();
    checks.run(|| drift_is_repaired(&mut shop));
    a_claim_that_appears_during_the_drain_keeps_the_worker(&mut shop);
    scaling_in_resets_and_releases_a_host(&mut shop);
    checks.run(|| a_resize_reaches_the_provider(&mut shop));
    checks.run(|| a_dead_worker_is_replaced(&mut shop));
    checks.run(|| backups_are_taken_periodically(&mut shop));
    checks.run(|| an_unbind_revokes_the_token(&mut shop));
    checks.run(|| a_delete_during_a_creation_leaves_nothing(&mut shop));
    shop.platform.run_on_cluster(SHOP, &["verify"]).unwrap();
}

fn a_killed_broker_resumes_a_creation(mut platform: Platform) -> Shop {
    let tenant = platform.tenant("acme");
    // Test hosts can be asked for less than they have, not for more: the resize goes from medium to small.
    let parameters = json!({"workers": 2, "size": "medium"});
    let order = Request::order(SHOP, CLUSTERED, Some(parameters));
    let accepted = tenant.send(&order).unwrap();
    let name = accepted.cluster().unwrap();
    let poll = order.last_operation(&accepted).unwrap();
    let reached = platform.until("the control plane", |_| {
        let progress = tenant.send(&poll)?.body["description"].to_string();
        Ok(progress.contains("control plane").then_some(()))
    });
    reached.unwrap();
    platform.kill_broker().unwrap();
    let hosts = platform.leased(&name).unwrap();
    assert_eq!(hosts.len(), 3);
    assert!(!platform.broker_log().contains("a task has finished"));

    platform.start_broker().unwrap();
    platform.follow(&tenant, &poll).unwrap();
    assert_eq!(platform.leased(&name).unwrap(), hosts);
    assert_eq!(platform.reimaged, []);
    // While the API server was still starting, no worker may have been announced to the routers.
    let log = platform.broker_log();
    let first = |step| log.find(step).unwrap();
    assert!(first("install kubelet") < first("wait for its ingress pod"));
    let person = platform.bind(&tenant, SHOP, "admin").unwrap();
    assert_eq!(ready(&person), ["worker-2", "worker-3"]);
    Shop {
        platform,
        tenant,
        name,
        person,
    }
}

fn drift_is_repaired(shop: &mut Shop) {
    const FILE: &str = "/etc/sysctl.d/90-gatehouse.conf";
    let host = shop.host_of("worker-2");
    let drift = format!("rm {FILE} && systemctl stop kube-proxy");
    let site = &shop.platform.site;
    site.host(&host).succeed(&["sh", "-c", &drift]).unwrap();
    let look = format!("test -s {FILE} && systemctl is-active kube-proxy");
    let repaired = shop.platform.until("the repair", |it| {
        Ok(it.site.host(&host).succeed(&["sh", "-c", &look]).ok())
    });
    repaired.unwrap();
}

fn a_claim_that_appears_during_the_drain_keeps_the_worker(shop: &mut Shop) {
    // Its finalizer holds the drain.
    const POD: &str = "
apiVersion: v1
kind: Pod
metadata: {name: slow, finalizers: [example.org/hold]}
spec: {nodeName: worker-3, terminationGracePeriodSeconds: 1, containers: [{name: a, image: a, imagePullPolicy: Never}]}
";
    const VOLUME: &str = "
apiVersion: v1
kind: PersistentVolume
metadata: {name: own}
spec:
  capacity: {storage: 1Mi}
  accessModes: [ReadWriteOnce]
  local: {path: /srv}
  nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: disk, operator: Exists}]}]}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: late}
spec: {storageClassName: '', volumeName: own, accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}
";
    let Shop {
        platform,
        tenant,
        person,
        ..
    } = shop;
    let kubectl = |line: &str, input| {
        person
            .kubectl_with(&Vec::from_iter(line.split(' ')), input)
            .unwrap()
    };
    kubectl("label node worker-3 disk=ssd", "");
    kubectl("apply -f -", POD);
    let scale = Request::scale(SHOP, 1);
    let poll = scale.last_operation(&tenant.send(&scale).unwrap()).unwrap();
    let cordoned = platform.until("the drain", |_| {
        Ok((ready(person) == ["worker-2"]).then_some(()))
    });
    cordoned.unwrap();
    kubectl("apply -f -", VOLUME);
    kubectl(
        "wait pvc/late --for=jsonpath={.status.phase}=Bound --timeout=100s",
        "",
    );
    kubectl(
        r#"patch pod slow --type=merge -p {"metadata":{"finalizers":null}}"#,
        "",
    );
    let refusal = platform.follow(tenant, &poll).unwrap_err().to_string();
    assert!(refusal.contains("default/late"), "{refusal}");
    assert_eq!(ready(person), ["worker-2", "worker-3"]);
    assert_eq!(platform.reimaged, []);
    kubectl("delete -f -", VOLUME);
}

fn scaling_in_resets_and_releases_a_host(shop: &mut Shop) {
    let host = shop.host_of("worker-3");
    let scale = Request::scale(SHOP, 1);
    shop.platform.complete(&shop.tenant, &scale).unwrap();
    assert_eq!(nodes(&shop.person), "node/worker-2");
    assert!(!shop.platform.leased(&shop.name).unwrap().contains(&host));
    let was_reset = true;
    assert_eq!(shop.platform.reimaged, [Reimaged { host, was_reset }]);
}

fn a_resize_reaches_the_provider(shop: &mut Shop) {
    shop.platform.take_resizes().unwrap();
    let resize = Request::resize(SHOP, "small");
    shop.platform.complete(&shop.tenant, &resize).unwrap();
    let expected = format!("{} small\n", shop.host_of("worker-2"));
    assert_eq!(shop.platform.take_resizes().unwrap(), expected);
    assert_eq!(ready(&shop.person), ["worker-2"]);
}

/// The only free host is the one that was just reimaged, so the broker must use its new key.
fn a_dead_worker_is_replaced(shop: &mut Shop) {
    let host = shop.host_of("worker-2");
    shop.platform.power_off(&host).unwrap();
    let released = shop.platform.until("the replacement", |it| {
        Ok(it.reimaged.get(1).map(|it| it.host.clone()))
    });
    assert_eq!(released.unwrap(), host);
    assert_eq!(nodes(&shop.person), "node/worker-4");
    assert_eq!(ready(&shop.person), ["worker-4"]);
    assert_eq!(shop.host_of("worker-4"), shop.platform.reimaged[0].host);
    let recorded = shop
        .platform
        .until("the release", |it| Ok(it.leased(&shop.name).ok()));
    assert!(!recorded.unwrap().contains(&host));
}

fn backups_are_taken_periodically(shop: &mut Shop) {
    let second = shop.platform.until("two verified backups", |it| {
        let log = it.broker_log();
        let is_backup = |it: &&str| it.contains("backup") && it.contains("succeeded");
        let count = log.lines().filter(is_backup).count();
        Ok(it
            .backups(&shop.name)?
            .get(1)
            .filter(|_| count >= 2)
            .cloned())
    });
    let verify = ["backup", "verify", &second.unwrap()];
    let report = shop.platform.run_on_cluster(SHOP, &verify).unwrap();
    let verified = format!("verified: {} ", shop.name);
    assert!(report.starts_with(&verified), "{report}");
}

fn an_unbind_revokes_the_token(shop: &mut Shop) {
    let request = ["get", "--raw=/api"];
    shop.person.kubectl(&request).unwrap();
    let unbind = Request::delete(BINDING, CLUSTERED);
    shop.platform.complete(&shop.tenant, &unbind).unwrap();
    // The API server caches an accepted token for ten seconds.
    let rejected = shop.platform.until("the token to be rejected", |_| {
        let output = shop.person.try_kubectl(&request, "")?;
        Ok(output.stderr.contains("must be logged in").then_some(()))
    });
    rejected.unwrap();
}

fn a_delete_during_a_creation_leaves_nothing(shop: &mut Shop) {
    // The creation cannot end while the registrar of the only free host, one of its last steps, is starting.
    const HOLD: &str = "/run/systemd/system/gatehouse-registrar.service.d/hold.conf";
    let wait =
        format!("[Service]\nExecStartPre=sh -c 'while test -e {HOLD}; do sleep 0.1; done'\n");
    let platform = &mut shop.platform;
    let host = platform.reimaged[1].host.clone();
    let held = platform
        .site
        .host(&host)
        .write(HOLD, wait.as_bytes(), 0o644);
    held.unwrap();
    let tenant = platform.tenant("globex");
    let order = Request::order("lab", "single", None);
    let accepted = tenant.send(&order).unwrap();
    let name = accepted.cluster().unwrap();
    let registered = platform.until("the cluster to be in the route registry", |it| {
        Ok(it.registered(&name)?.contains(&"tokens").then_some(()))
    });
    registered.unwrap();
    assert_eq!(platform.leased(&name).unwrap(), [&*host]);

    let delete = Request::delete("lab", "single");
    let deletion = delete.last_operation(&tenant.send(&delete).unwrap());
    platform.site.host(&host).succeed(&["rm", HOLD]).unwrap();
    platform.follow(&tenant, &deletion.unwrap()).unwrap();
    let creation = order.last_operation(&accepted).unwrap();
    assert_eq!(tenant.send(&creation).unwrap().body["state"], "failed");
    assert_eq!(platform.leased(&name).unwrap(), [""; 0]);
    assert_eq!(platform.registered(&name).unwrap(), [""; 0]);
    let was_reset = true;
    assert_eq!(platform.reimaged[2..], [Reimaged { host, was_reset }]);
    assert_eq!(platform.leased(&shop.name).unwrap().len(), 2);
    assert!(platform.registered(&shop.name).unwrap().contains(&"routes"));
}

fn nodes(person: &Person) -> String {
    let names = person.kubectl(&["get", "nodes", "--output=name"]).unwrap();
    names.trim().to_owned()
}

fn ready(person: &Person) -> Vec<String> {
    let nodes = person.kubectl(&["get", "nodes"]).unwrap();
    let ready = nodes.lines().filter(|it| it.contains(" Ready "));
    let names = ready.filter_map(|it| it.split(' ').next());
    names.map(str::to_owned).collect()
}

impl Shop {
    /// The pool's name for a node's host.
    fn host_of(&self, node: &str) -> String {
        let shown = self.person.kubectl(&["get", "node", node, "--output=wide"]);
        let shown = shown.unwrap();
        let mut hosts = self.platform.site.hosts.iter().map(|it| it.host());
        let host = hosts.find(|it| shown.contains(&format!(" {} ", it.v4)));
        host.unwrap().name.clone()
    }
}
