//! A platform from the file of `platform init`, with an ordered cluster and a neighbouring host. What the defaults prevent must fail,
//! and ordinary applications must work. Needs root.

mod access;
mod ingress;
mod pods;
mod router;
mod ssh;
mod upkeep;

use anyhow::Result;
use harness::checks::Checks;
use harness::cluster::bundle::Bundle;
use harness::cluster::provisioned::database::Database;
use harness::cluster::provisioned::platform::{Platform, SINGLE};
use harness::cluster::provisioned::{Person, Site};
use harness::hosts::real_host::RealHost;

use crate::day;

const EDGE: &str = "edge-1";
const POOL: [&str; 2] = ["host-1", "host-2"];

/// The platform, and the cluster of the account `acme`, which runs the shop and a database.
struct Installation {
    platform: Platform,
    cluster: String,
    owner: Person,
    database: Database,
    /// The cluster's only host, and the other one of the pool.
    host: &'static str,
    neighbour: &'static str,
}

impl Installation {
    /// The hosts accept passwords for SSH, as cloud-init leaves them if the image has one, and also in a `Match` block.
    fn install(site: Site) -> Result<Self> {
        for host in &site.hosts {
            host.write(
                "/etc/ssh/sshd_config.d/50-cloud-init.conf",
                b"PasswordAuthentication yes\nMatch Address 0.0.0.0/0\nPasswordAuthentication yes\n",
                0o644,
            )?;
            host.succeed(&["systemctl", "try-reload-or-restart", "ssh"])?;
        }
        let mut platform = Platform::describe(site, &[EDGE], &POOL)?;
        assert!(day::offers_passwords(
            &platform.site.stranger,
            platform.front().host()
        ));
        platform.start_from_init()?;
        platform.apply(&[])?;
        let (cluster, owner) = platform.order("acme", SINGLE, &platform.site.stranger)?;
        let has_cluster = |name: &&str| {
            platform
                .site
                .host(name)
                .succeed(&["systemctl", "is-active", "kubelet"])
                .is_ok()
        };
        let [host, neighbour] = if has_cluster(&POOL[0]) {
            POOL
        } else {
            [POOL[1], POOL[0]]
        };
        platform.site.load_shop(&[host])?;
        platform.site.load_postgres(&[host])?;
        owner.deploy_shop(&cluster)?;
        day::pods::deploy_vault(&owner, platform.site.host(host))?;
        Ok(Self {
            database: Database::install(owner.clone())?,
            platform,
            cluster,
            owner,
            host,
            neighbour,
        })
    }

    fn host(&self) -> &RealHost {
        self.platform.site.host(self.host)
    }

    /// Checks everything that holds on a new and on an upgraded installation.
    fn check(&mut self, checks: &mut Checks) {
        checks.run(|| ssh::only_the_broker_reaches_ssh(self));
        checks.run(|| ssh::the_operator_logs_in_through_the_broker(self));
        checks.run(|| day::no_host_accepts_a_password(&self.platform));
        checks.run(|| {
            day::pods::a_credential_for_one_namespace_gives_no_root(&self.platform, &self.owner)
        });
        checks.run(|| day::pods::a_new_pod_has_a_seccomp_profile(&self.owner).unwrap());
        checks
            .run(|| day::pods::a_pod_cannot_take_the_address_of_another(&self.owner, self.host()));
        checks.run(|| upkeep::updates_and_renewals_are_scheduled(self));
        checks.run(|| ingress::only_a_router_gets_in(self));
        checks.run(|| ingress::a_prefix_matches_whole_segments(self));
        checks.run(|| router::a_cookie_stays_with_its_host(self));
        checks.run(|| router::a_command_reaches_only_one_endpoint(self));
        checks.run(|| access::a_member_works_in_one_namespace(self));
        checks.run(|| access::a_viewer_reads_no_query(self));
        checks.run(|| access::a_revocation_ends_kubectl_and_credentials(self));
        checks.run(|| access::a_restore_revives_no_credential(self));
        checks.run(|| pods::a_meshed_chart_runs_as_baseline(self));
        checks.run(|| {
            let owner = &self.owner;
            self.database
                .writing(|| owner.wait_for_rollout(&["deploy/shop"]))
                .unwrap();
            self.database.check("the checks").unwrap();
        });
    }
}

fn boot(label: &str, bundle: &Bundle) -> Site {
    Site::start(label, &[&[EDGE][..], &POOL].concat(), bundle.folder()).unwrap()
}

mod installed {
    use super::*;

    #[test]
    fn abuses_fail_and_applications_work() {
        let bundle = Bundle::current().unwrap();
        let mut installation = Installation::install(boot("defaults", &bundle)).unwrap();
        let mut checks = Checks::default();
        installation.check(&mut checks);
        ssh::a_restore_on_a_new_address_takes_the_cluster_over(&mut installation);
        access::an_account_orders_only_for_itself(&installation);
    }
}

mod upgraded {
    use harness::cluster::provisioned::shop;

    use super::*;

    #[test]
    fn the_last_release_gets_the_defaults_and_keeps_serving() {
        let bundle = Bundle::current().unwrap();
        let mut site = boot("old-defaults", &bundle);
        site.use_release_and_its_ingress(&day::released_binaries().unwrap())
            .unwrap();
        let mut installation = Installation::install(site).unwrap();
        pods::deploy_privileged_workloads(&installation);
        let Installation {
            platform,
            cluster,
            owner,
            database,
            ..
        } = &mut installation;
        let upgrade = || {
            platform.site.program = None;
            platform.add_release(bundle.folder()).unwrap();
            database.writing(|| platform.upgrade_fleet()).unwrap();
        };
        owner.meanwhile("upgrade", &shop(cluster), upgrade).unwrap();
        let mut checks = Checks::default();
        checks.run(|| pods::privileged_workloads_keep_running(&installation));
        // The seccomp default waits for this, as after a reboot.
        installation
            .host()
            .succeed(&["systemctl", "restart", "kubelet"])
            .unwrap();
        installation.check(&mut checks);
        access::an_account_orders_only_for_itself(&installation);
    }
}
