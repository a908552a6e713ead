//! A tenant orders a cluster, scales it, resizes it, has its master stopped, loses a server and deletes it, and no person touches a machine.

use std::fs;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::Result;
use harness::cluster::bundle::Bundle;
use harness::cluster::provisioned::Site;
use harness::cluster::provisioned::platform::{CLUSTERED, Platform, Request, Tenant};
use harness::servers::openstack::{Api, Fault, Guests, OpenStack, Proxy};
use serde_json::{Value, json};

pub(super) const SHOP: &str = "shop";
const TIMEOUT: Duration = Duration::from_mins(15);
const POLL_INTERVAL: Duration = Duration::from_secs(3);

/// Lets `platform apply` find the SDK in the host's mirror.
const INDEX_MIRROR: &str = "cd /srv/mirror; rm Release; apt-ftparchive packages . >Packages; apt-ftparchive release . >/tmp/Release; mv /tmp/Release .";

pub(super) struct Shop {
    pub(super) guests: Guests,
    pub(super) platform: Platform,
    pub(super) tenant: Tenant,
    _proxy: Proxy,
    pub(super) cloud: OpenStack,
    began: Instant,
}

#[test]
fn a_cluster_is_ordered_scaled_resized_repaired_and_deleted() {
    let bundle = Bundle::current().unwrap();
    let mut shop = Shop::install(&bundle, |platform| {
        *platform.field("broker.maintenance") =
            json!({"check_every": "20s", "replace_after": "20s"});
        // A test host has the machine's two CPUs, so it can only become smaller.
        platform.field("catalog.plans")[1]["sizes"] = json!(["medium", "small"]);
    })
    .unwrap();
    shop.complete("the order", &Request::order(SHOP, CLUSTERED, None));
    assert_eq!(shop.workers("/flavor/original_name"), ["m.medium"]);

    shop.complete("a second worker", &Request::scale(SHOP, 2));
    let zones = shop.workers("/OS-EXT-AZ:availability_zone");
    assert_ne!(zones[0], zones[1]);
    let owner = shop.platform.bind(&shop.tenant, SHOP, "owner").unwrap();
    for zone in zones {
        let label = format!("topology.kubernetes.io/zone={zone}");
        let nodes = owner.kubectl(&["get", "nodes", "-l", &label]).unwrap();
        assert!(nodes.contains(" Ready "), "{nodes}");
    }

    let ids = shop.workers("/id");
    shop.complete("the resize", &Request::resize(SHOP, "small"));
    assert_eq!(shop.workers("/flavor/original_name"), ["m.lean"; 2]);
    assert_eq!(shop.workers("/id"), ids);

    shop.stop_master();
    shop.until("the master's start", |shop| {
        shop.master()["status"] == "ACTIVE"
            && shop.platform.cluster_status(SHOP).unwrap()["health"] == "healthy"
    });
    assert_eq!(shop.workers("/id"), ids);

    let lost = format!("/servers/{}", ids[0]);
    let deleted = shop
        .cloud
        .admin
        .send("DELETE", Api::Nova, &lost, json!(null));
    deleted.unwrap();
    shop.until("the replacement", |shop| {
        let status = shop.platform.cluster_status(SHOP).unwrap();
        let is_whole = status["health"] == "healthy" && status["activity"].is_null();
        is_whole && status["hosts"] == 3 && !status.to_string().contains(&ids[0])
    });
    assert_eq!(shop.counts(), (3, 3));
    shop.platform.run_on_cluster(SHOP, &["verify"]).unwrap();

    shop.complete("the deletion", &Request::delete(SHOP, CLUSTERED));
    assert_eq!(shop.counts(), (0, 0));
    assert_eq!(shop.cloud.all_volumes().unwrap(), [Value::Null; 0]);

    let status = || shop.platform.site.provision(&["platform", "status"], 0);
    let report = status().unwrap().stdout;
    assert!(
        report.contains(concat!(env!("CARGO_PKG_VERSION"), " (")),
        "{report}"
    );
    assert!(!report.contains("the check of OpenStack"), "{report}");
    let path = format!("/users/{}", shop.cloud.member.id);
    let disabled = json!({"user": {"enabled": false}});
    shop.cloud
        .admin
        .send("PATCH", Api::Keystone, &path, disabled)
        .unwrap();
    let report = status().unwrap().stdout;
    assert!(report.contains("Keystone rejects the login"), "{report}");
}

impl Shop {
    pub(super) fn install(bundle: &Bundle, configure: impl FnOnce(&mut Platform)) -> Result<Self> {
        let began = Instant::now();
        let site = Site::start("openstack", &["edge-1"], bundle.folder())?;
        let cloud = OpenStack::start(&site.stranger.namespace)?;
        let proxy = Proxy::start(&cloud, site.stranger.v4, |_| Fault::None)?;
        let network = json!({"name": "site"});
        let subnet = json!({
            "network_id": cloud.member.create(Api::Neutron, "network", network)?,
            "ip_version": 4,
            "cidr": "10.77.0.0/24",
            "allocation_pools": [{"start": "10.77.0.100", "end": "10.77.0.199"}],
        });
        cloud.member.create(Api::Neutron, "subnet", subnet)?;
        // Nova cannot shrink a disk, so a medium server needs this flavor to become small.
        let lean = json!({"name": "m.lean", "vcpus": 2, "ram": 4096, "disk": 80});
        cloud.admin.create(Api::Nova, "flavor", lean)?;
        let edge = site.host("edge-1");
        for entry in fs::read_dir(cloud.sdk_packages())? {
            let (path, name) = entry.map(|it| (it.path(), it.file_name()))?;
            if path.extension().is_some_and(|it| it == "deb") {
                edge.copy_in(&path, &format!("/srv/mirror/{}", name.display()), 0o644)?;
            }
        }
        edge.succeed(&["sh", "-ec", INDEX_MIRROR])?;
        site.write("clouds.yaml", &proxy.clouds_file())?;

        let mut platform = Platform::describe(site, &["edge-1"], &[])?;
        platform.unset("pool");
        *platform.field("openstack") =
            json!({"clouds": "clouds.yaml", "image": "debian-13", "network": "site"});
        platform.field("catalog.plans")[1]["workers"] = json!(1);
        configure(&mut platform);
        platform.install()?;
        platform.on_edge("provisioner openstack --file /etc/gatehouse/openstack.yaml check")?;
        let mut tenant = platform.tenant("acme");
        tenant.timeout = TIMEOUT;
        eprintln!("{:4} s: the platform", began.elapsed().as_secs());
        Ok(Self {
            guests: Guests::default(),
            platform,
            tenant,
            _proxy: proxy,
            cloud,
            began,
        })
    }

    pub(super) fn complete(&mut self, what: &str, request: &Request) {
        let tenant = self.tenant.clone();
        thread::scope(|scope| {
            let operation = scope.spawn(|| tenant.complete(request));
            self.until(what, |_| operation.is_finished());
            operation.join().unwrap().expect(what);
        });
    }

    /// Boots and removes the servers' hosts until a condition holds.
    pub(super) fn until(&mut self, what: &str, holds: impl Fn(&Self) -> bool) {
        let deadline = Instant::now() + TIMEOUT + Duration::from_mins(1);
        while !holds(self) {
            assert!(
                Instant::now() < deadline,
                "timed out waiting for {what}:\n{}",
                self.platform.broker_log()
            );
            harness::interrupt::check().unwrap();
            let network = &mut self.platform.site.fleet.network;
            self.guests.follow(&self.cloud, network).unwrap();
            thread::sleep(POLL_INTERVAL);
        }
        eprintln!("{:4} s: {what}", self.began.elapsed().as_secs());
    }

    /// Powers the master off, as the reboot of its hypervisor does.
    fn stop_master(&mut self) {
        let path = format!("/servers/{}/action", self.master()["id"].as_str().unwrap());
        let admin = &self.cloud.admin;
        let stopped = admin.send("POST", Api::Nova, &path, json!({"os-stop": null}));
        stopped.unwrap();
        self.until("the master's outage", |shop| {
            shop.platform.cluster_status(SHOP).unwrap()["health"] != "healthy"
        });
    }

    fn master(&self) -> Value {
        self.cloud.servers(".*master.*").unwrap().remove(0)
    }

    /// A field of each worker's server.
    pub(super) fn workers(&self, pointer: &str) -> Vec<String> {
        let servers = self.cloud.servers(".*worker.*").unwrap();
        let field = |server: &Value| Some(server.pointer(pointer)?.as_str()?.to_owned());
        Vec::from_iter(servers.iter().map(|it| field(it).unwrap()))
    }

    /// How many servers and ports the cloud has.
    pub(super) fn counts(&self) -> (usize, usize) {
        let admin = &self.cloud.admin;
        let ports = admin.list(Api::Neutron, "/ports?fields=id", "ports");
        let servers = self.cloud.servers(".*");
        (servers.unwrap().len(), ports.unwrap().len())
    }
}
