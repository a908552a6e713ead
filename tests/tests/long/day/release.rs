//! The last release installs the platform and its clusters, and this build upgrades them as the manual describes.

use std::path::PathBuf;

use anyhow::{Context as _, Result, ensure};
use harness::cluster::bundle::{self, Bundle};
use harness::cluster::provisioned::platform::Platform;
use harness::cluster::provisioned::{Person, Site};
use harness::hosts::namespace::Host;
use harness::hosts::real_host::RealHost;
use harness::program;

use super::shop::Shop;
use super::{Day, Operation};

pub(super) const PLATFORM_UPGRADE: (&str, Operation) =
    ("the platform gets the new Gatehouse", upgrade_platform);
pub(super) const FLEET_UPGRADE: (&str, Operation) =
    ("the clusters get the new Gatehouse", upgrade_fleet);
pub(super) const CLIENT_UPGRADE: (&str, Operation) =
    ("acme installs the new client", upgrade_client);

/// Names the directory with the last release's binaries.
const VARIABLE: &str = "GATEHOUSE_LAST_RELEASE";

const CLIENT_SESSION: &str =
    "gatehouse list; gatehouse show acme; gatehouse use acme; kubectl get nodes";

/// Describes a platform that the last release's provisioner will install. Its bundle differs from `bundle` only in
/// Gatehouse's own binaries.
pub(super) fn describe_platform(
    label: &str,
    edge: &[&str],
    pool: &[&str],
    bundle: &Bundle,
) -> Result<Platform> {
    let mut site = Site::start(label, &[edge, pool].concat(), bundle.folder())?;
    site.use_release(&released_binaries()?)?;
    Platform::describe(site, edge, pool)
}

/// Logs in to the account `acme` with the last release's client.
pub(super) fn log_in(platform: &Platform, shop: &Shop, office: &Host) -> Result<Person> {
    let user = shop.owner.at_new_home("acme-user")?;
    user.install_client(&released_binaries()?.join("gatehouse"))?;
    platform
        .tenant_at("acme", office)
        .log_in(&user, platform.router_address())?;
    user.shell(CLIENT_SESSION).succeed()?;
    Ok(user)
}

fn upgrade_platform(day: &mut Day) -> Result<()> {
    let count_new_routers = |day: &Day| {
        count_upgraded(
            day.platform.edge(),
            "gatehouse-router",
            "router",
            &day.bundle,
        )
    };
    ensure!(
        count_new_routers(day)? == 0,
        "the day did not start from the last release"
    );
    day.platform.site.program = None;
    day.platform.add_release(day.bundle.folder())?;
    ensure!(
        count_new_routers(day)? == day.platform.edge().count(),
        "a router still runs the last release"
    );
    day.platform.site.provision(&["platform", "plan"], 0)?;
    // Tenants upgrade their clients later than the operator upgrades the broker.
    day.user.shell(CLIENT_SESSION).succeed().map(drop)
}

fn upgrade_fleet(day: &mut Day) -> Result<()> {
    let before = ingress_pods(day)?;
    ensure!(
        count_containers(day)? > 0,
        "no volume is in a Btrfs container"
    );
    day.database.writing(|| day.platform.upgrade_fleet())?;
    ensure!(count_containers(day)? == 0, "a volume was not converted");
    let after = ingress_pods(day)?;
    ensure!(
        after == before,
        "the ingress pods {before:?} were replaced by {after:?}, which ends WebSockets"
    );
    let is_guarded = |host: &&RealHost| {
        host.succeed(&["systemctl", "is-enabled", "nodeguard"])
            .is_ok()
    };
    let guarded = day.platform.site.hosts.iter().filter(is_guarded);
    let upgraded = count_upgraded(guarded.clone(), "nodeguard", "nodeguard", &day.bundle)?;
    ensure!(
        upgraded == guarded.count() && upgraded > day.platform.edge().count(),
        "only {upgraded} node guards run the new binary"
    );
    day.database.check("the upgrade of Gatehouse")
}

/// Counts the volumes that are stored as the last release has created them.
fn count_containers(day: &Day) -> Result<usize> {
    const FIND: &str = "find /var/lib -maxdepth 3 -type f -name '*.btrfs'";
    let count = |host: &RealHost| Ok(host.succeed(&["sh", "-c", FIND])?.lines().count());
    day.platform.site.hosts.iter().map(count).sum()
}

/// Returns the names of each cluster's ingress pods.
fn ingress_pods(day: &Day) -> Result<Vec<String>> {
    let list = |shop: &Shop| crate::kubectl(&shop.owner, "get pods -n=ingress-nginx -o=name");
    day.shops.iter().map(list).collect()
}

/// The new client continues with the login and the kubeconfig that the old one has stored.
fn upgrade_client(day: &mut Day) -> Result<()> {
    day.user.install_client(&program::binary("gatehouse")?)?;
    day.user
        .shell(&format!("kubectl get nodes; {CLIENT_SESSION}"))
        .succeed()
        .map(drop)
}

/// Counts the hosts on which a unit's main process runs this binary of the bundle.
fn count_upgraded<'a>(
    hosts: impl Iterator<Item = &'a RealHost>,
    unit: &str,
    binary: &str,
    bundle: &Bundle,
) -> Result<usize> {
    // A host stores each binary under its digest.
    const EXECUTABLE: &str = "readlink /proc/$(systemctl show -P MainPID $0)/exe";
    let item = bundle::describe(bundle.folder(), binary)?;
    let digest = item["sha256"]
        .as_str()
        .context("the bundle has no digest")?;
    hosts
        .map(|host| {
            Ok(usize::from(
                host.succeed(&["sh", "-ec", EXECUTABLE, unit])?
                    .contains(digest),
            ))
        })
        .sum()
}

pub(crate) fn released_binaries() -> Result<PathBuf> {
    let directory = std::env::var_os(VARIABLE).map(PathBuf::from);
    directory.with_context(|| format!("{VARIABLE} is not set: run `./x test long day`"))
}
