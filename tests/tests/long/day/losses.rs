//! Two edge hosts are destroyed for good in turn, each during an order, and replaced. Every secret is replaced. Then two of the
//! three hosts are destroyed at once, and the platform is rebuilt from the third.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use harness::checks::Checks;
use harness::cluster::bundle::Bundle;
use harness::cluster::provisioned::platform::{Platform, Request, SINGLE};
use harness::cluster::wait;
use serde_json::Value;

use super::shop::{self, Shop};
use super::visitor::Client;
use super::{ACME, Day, MOBILE, OFFICE, Operation, release, web};

const OPERATIONS: &[(&str, Operation)] = &[
    ("acme backs up its database", |day| day.back_up("acme")),
    release::PLATFORM_UPGRADE,
    release::FLEET_UPGRADE,
    ("edge-1 is destroyed", |day| lose(day, "edge-1", "edge-4")),
    ("edge-2 is destroyed", |day| lose(day, "edge-2", "edge-5")),
];
const ROTATION: (&str, Operation) = ("every secret is replaced", rotate);
const QUORUM_LOSS: (&str, Operation) = ("edge-3 and edge-4 are destroyed", lose_quorum);

/// Three of a kind that keeps its connection use one router each.
const CLIENTS: &[Client] = &[
    Client::new("websocket", ACME, OFFICE, web::websocket).times(3),
    Client::new("mobile-post", ACME, MOBILE, web::post).times(3),
    Client::new("login", ACME, OFFICE, web::log_in),
    Client::new("grpc-call", ACME, OFFICE, web::grpc_call),
];

/// New client CAs replace the ingress pods. This client keeps each old pod terminating, which must not hold up the rotation.
const RECONNECTING: Client = Client::new("websocket", ACME, OFFICE, web::reconnecting_websocket);

const EDGE: [&str; 3] = ["edge-1", "edge-2", "edge-3"];
/// A released host is quarantined, so each order needs another.
const POOL: [&str; 3] = ["host-1", "host-2", "host-3"];

#[test]
fn only_requests_in_flight_on_a_destroyed_host_fail() {
    let bundle = Bundle::current().unwrap();
    let mut platform = release::describe_platform("losses", &EDGE, &POOL, &bundle).unwrap();
    platform.apply(&[]).unwrap();
    let office = platform.site.fleet.network.host("office").unwrap();
    let (name, owner) = platform.order("acme", SINGLE, &office).unwrap();
    shop::load_images(&platform.site, &POOL[..1]).unwrap();
    let shops = vec![Shop::open(&name, owner, 1).unwrap()];
    let mut day = Day::start(platform, bundle, office, shops, ACME).unwrap();
    day.audited_hosts = None;
    let mut checks = Checks::default();
    day.run(&mut checks, CLIENTS, OPERATIONS);
    let reconnecting = [&[RECONNECTING], &CLIENTS[1..]].concat();
    day.run(&mut checks, &reconnecting, &[ROTATION]);
    day.run(&mut checks, CLIENTS, &[QUORUM_LOSS]);
    checks.run(|| forget_and_adopt(&day).unwrap());
    day.platform.run_on_cluster("acme", &["verify"]).unwrap();
}

/// Deletes acme's records from etcd, which also has the pool's leases.
fn forget_and_adopt(day: &Day) -> Result<()> {
    let platform = &day.platform;
    let name = platform.cluster_status("acme")?["name"].take();
    let name = name.as_str().context("the cluster has no name")?;
    platform.on_edge(&format!(
        "for key in cluster/{name} instance/acme/acme binding/{name}/; do
            /opt/gatehouse/bin/etcdctl --endpoints https://127.0.0.1:2379 --cacert /etc/etcd/pki/ca.crt \\
                --cert /etc/etcd/pki/root.crt --key /etc/etcd/pki/root.key del --prefix /gatehouse-broker/$key
        done"
    ))?;
    let output = platform
        .site
        .provision(&["platform", "adopt", POOL[0]], 0)?;
    let output = output.stdout + &output.stderr;
    ensure!(output.contains(&format!("{name}: adopted as")), "{output}");
    let tenant = platform.tenant_at("acme", &day.office);
    platform.log_in(&tenant)?;
    let holder = wait::until_ok("a binding", || platform.bind(&tenant, "acme", "adopted"))?;
    holder.kubectl(&["get", "nodes"]).map(drop)
}

/// Destroys `old` while it leads and works on an order.
fn lose(day: &mut Day, old: &str, new: &str) -> Result<()> {
    make_leader(&day.platform, old)?;
    let before = stored(&day.platform)?;
    let (instance, tenant) = (
        format!("blog-{new}"),
        day.platform.tenant_at("globex", &day.office),
    );
    day.platform.log_in(&tenant)?;
    tenant
        .send(&Request::order(&instance, SINGLE, None))?
        .with_status(202)?;
    // The installation has begun, and is far from its end.
    std::thread::sleep(Duration::from_secs(10));
    ensure!(
        phase(&day.platform, &instance)? != "running",
        "the order has ended too early"
    );

    day.dns.remove(day.platform.site.host(old).host().v4);
    day.platform.destroy(old)?;
    wait_for_phase(&day.platform, &instance, "running")?;
    let operation = tenant.send(&Request::fetch(&format!("{instance}/last_operation")))?;
    ensure!(operation.body["state"] == "succeeded", "{}", operation.body);
    tenant
        .send(&Request::delete(&instance, SINGLE))?
        .with_status(202)?;
    wait_for_phase(&day.platform, &instance, "deleted")?;

    day.platform.replace(old, new)?;
    // The hosts' disks share this machine's memory.
    day.platform.site.hosts.retain(|it| it.host().name != old);
    super::use_cubic_on_edge(&day.platform)?;
    day.dns.add(day.platform.site.host(new).host().v4);
    wait::until_ok("the platform to be healthy", || status(&day.platform))?;
    let after = stored(&day.platform)?;
    ensure!(before.is_subset(&after), "lost: {:?}", &before - &after);
    let files = Vec::from_iter(
        after
            .iter()
            .map(String::as_str)
            .filter(|it| it.starts_with('/')),
    );
    day.platform
        .site
        .host(new)
        .succeed(&[&["ls"], &*files].concat())?;
    Ok(())
}

/// Destroys the leader's host and another, and follows the advice of `status`.
fn lose_quorum(day: &mut Day) -> Result<()> {
    let lost = ["edge-3", "edge-4"];
    make_leader(&day.platform, lost[0])?;
    wait::until_ok("every broker to be in sync", || status(&day.platform))?;
    let before = stored(&day.platform)?;
    for host in lost {
        day.dns.remove(day.platform.site.host(host).host().v4);
        day.platform.destroy(host)?;
    }
    let site = &day.platform.site;
    let report = site.provision(&["platform", "status"], 1)?.stdout;
    ensure!(
        report.contains("platform apply --abandon edge-3 --abandon edge-4`"),
        "{report}"
    );
    // The operator needs no store for a kubeconfig, also from a broker that cannot start.
    day.platform.while_broker_cannot_start(|platform| {
        platform.on_edge("systemctl restart --no-block gatehouse-broker")?;
        let kubeconfig = platform
            .site
            .provision(&["fleet", "run", "acme", "kubeconfig"], 0)?
            .stdout;
        ensure!(kubeconfig.contains("api-"), "no kubeconfig");
        platform.apply(&["--abandon", lost[0], "--abandon", lost[1]])?;
        Ok(())
    })?;
    wait::until_ok("the platform to be healthy", || status(&day.platform))?;
    let after = stored(&day.platform)?;
    ensure!(before.is_subset(&after), "lost: {:?}", &before - &after);
    let tenant = day.platform.tenant_at("acme", &day.office);
    day.platform.log_in(&tenant)?;
    let holder = day.platform.bind(&tenant, "acme", "after-the-rebuild")?;
    holder.kubectl(&["get", "nodes"]).map(drop)
}

/// Restarts the other brokers until this one has taken over.
fn make_leader(platform: &Platform, host: &str) -> Result<()> {
    wait::until_ok("the leader to change", || {
        let status = status(platform)?;
        let leader = status["broker"].as_str().context("no broker leads")?;
        if leader != host {
            let restart =
                "systemctl stop gatehouse-broker; sleep 3; systemctl start gatehouse-broker";
            platform.site.host(leader).succeed(&["sh", "-c", restart])?;
        }
        ensure!(leader == host, "{leader} leads");
        Ok(())
    })
}

/// Fails unless the platform is healthy.
fn status(platform: &Platform) -> Result<Value> {
    let output = platform
        .site
        .provision(&["platform", "status", "--json"], 0)?;
    Ok(serde_json::from_str(&output.stdout)?)
}

fn phase(platform: &Platform, instance: &str) -> Result<Value> {
    Ok(platform.cluster_status(instance)?["phase"].take())
}

fn wait_for_phase(platform: &Platform, instance: &str, wanted: &str) -> Result<()> {
    let record = wait::until_ok(&format!("{instance} to be {wanted}"), || {
        std::thread::sleep(Duration::from_secs(2));
        let record = platform.cluster_status(instance)?;
        ensure!(
            record["phase"] == wanted || record["phase"] == "failed",
            "{record:#}"
        );
        Ok(record)
    })?;
    let pool = || {
        platform
            .site
            .provision(&["pool", "status"], 0)
            .map(|it| it.stdout)
    };
    ensure!(record["phase"] == wanted, "{record:#}\n{:?}", pool());
    Ok(())
}

/// The instances that have a record, and the paths of their backups. Fails if acme's restore points are gone.
fn stored(platform: &Platform) -> Result<BTreeSet<String>> {
    let mut all = BTreeSet::new();
    for instance in ["acme", "blog-edge-4", "blog-edge-5"] {
        let Ok(record) = platform.cluster_status(instance) else {
            continue;
        };
        let backups = record["backups"].as_array().into_iter().flatten();
        all.extend(backups.filter_map(|it| Some(it["path"].as_str()?.to_owned())));
        all.insert(instance.to_owned());
    }
    let points = platform
        .site
        .provision(&["fleet", "run", "acme", "volume", "restore-points"], 0)?
        .stdout;
    ensure!(points.matches("default/data-db-0").count() >= 2, "{points}");
    Ok(all)
}

/// Each script succeeds with a copy of the secrets in /root/old, as long as they are valid.
const USES: [(&str, &str); 5] = [
    (
        "the operator's token",
        "/opt/gatehouse/bin/router registry token list --registry https://$SELF:8444 --ca /etc/kubernetes/pki/ca.crt --token-file old/etc/gatehouse/operator.token",
    ),
    (
        "the platform's CA",
        "curl -sS --cacert old/etc/kubernetes/pki/ca.crt https://$SELF:8444/v1/health",
    ),
    (
        "etcd's CA",
        "/opt/gatehouse/bin/etcdctl --endpoints https://127.0.0.1:2379 --cacert /etc/etcd/pki/ca.crt --cert old/etc/etcd/pki/root.crt --key old/etc/etcd/pki/root.key get /gatehouse-broker/stamp",
    ),
    (
        "the SSH key",
        "ssh -F /dev/null -oStrictHostKeyChecking=no -oUserKnownHostsFile=/dev/null -oBatchMode=yes -i old/etc/gatehouse/secrets/ssh/current $NODE true",
    ),
    (
        "the backup key",
        "cmp old/etc/gatehouse/secrets/backup.key /etc/gatehouse/secrets/backup.key",
    ),
];

fn rotate(day: &mut Day) -> Result<()> {
    let (platform, host) = (&day.platform, day.platform.front());
    let copy = "mkdir /root/old && tar -chC / etc/gatehouse etc/etcd/pki etc/kubernetes/pki/ca.crt | tar -xC /root/old";
    host.succeed(&["sh", "-c", copy])?;
    let node = platform.site.host(POOL[0]).host().v4;
    let attempt = |script: &str| {
        let script = format!("cd /root; SELF={} NODE={node}; {script}", host.host().v4);
        host.succeed(&["sh", "-c", &script])
    };
    for (secret, script) in USES {
        attempt(script).context(secret)?;
    }
    let netrc = platform.site.home.join("acme.netrc");
    let password = std::fs::read(&netrc)?;

    platform.rotate()?;
    for (secret, script) in USES {
        ensure!(attempt(script).is_err(), "{secret} is still valid");
    }
    let (tenant, catalog) = (
        platform.tenant_at("acme", &day.office),
        Request::get("catalog"),
    );
    tenant.send(&catalog)?.with_status(200)?;
    std::fs::write(netrc, password)?;
    tenant.send(&catalog)?.with_status(401).map(drop)
}
