//! The edge hosts serve the platform's zone, and visitors find them through a real resolver.

use std::net::IpAddr;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use harness::cluster::provisioned::ZONE;
use harness::cluster::provisioned::platform::Platform;
use harness::cluster::wait;
use harness::servers::public_dns::{PARENT, PARENT_SERVER};
use harness::tool::Tool;

use super::{ACME, Day, Operation};

pub(super) const DELEGATION_CHECK: (&str, Operation) =
    ("the delegation is checked", check_delegation);
pub(super) const ETCD_OUTAGE: (&str, Operation) = ("etcd is down", resolve_without_etcd);

/// The default of `dns.ttl`.
const TTL: Duration = Duration::from_secs(30);

fn edge_addresses(platform: &Platform) -> Vec<IpAddr> {
    let mut addresses = Vec::from_iter(platform.edge().map(|it| it.host().v4));
    addresses.sort_unstable();
    addresses
}

fn resolve(day: &Day, name: &str) -> Result<Vec<IpAddr>> {
    let dns = day
        .platform
        .public_dns
        .as_ref()
        .context("the zone is not delegated")?;
    dns.resolve(&day.office, name)
}

/// `-E` adds dnsviz's tests of EDNS. It checks the delegation and its glue in any case.
fn check_delegation(day: &mut Day) -> Result<()> {
    let status = day
        .platform
        .site
        .provision(&["platform", "status"], 0)?
        .stdout;
    ensure!(
        status.contains("example.org delegates the zone to the edge hosts"),
        "{status}"
    );
    // Otherwise dnsviz would look for the root servers.
    let server = format!("ns.{PARENT}={PARENT_SERVER}");
    let script = format!(
        "dnsviz probe -4 -A -E -a {PARENT} -x .:{server} -x org:{server} -x {PARENT}:{server} -o probe.json {ZONE} shop.{ZONE}
        dnsviz grok -r probe.json {ZONE} shop.{ZONE}"
    );
    let report = Tool::new("sh")
        .args(["-ec", &script])
        .folder(&day.platform.site.home)
        .namespace(Some(&day.office.namespace))
        .patience(Duration::from_secs(180))
        .succeed()?;
    let report: serde_json::Value = serde_json::from_str(&report)?;
    for name in [format!("{ZONE}."), format!("shop.{ZONE}.")] {
        let findings = format!("{:#}", report[&name]);
        ensure!(report[&name]["status"] == "NOERROR", "{findings}");
        // The test network has only private addresses, which dnsviz reports for each server.
        let codes = findings.lines().filter(|line| line.contains("\"code\""));
        ensure!(
            codes.filter(|line| !line.contains("_PRIVATE_IP")).count() == 0,
            "{findings}"
        );
    }
    Ok(())
}

/// No resolver has these names in its cache.
fn resolve_without_etcd(day: &mut Day) -> Result<()> {
    let on_edge = |verb| {
        let mut hosts = day.platform.edge();
        hosts.try_for_each(|it| {
            it.succeed(&["systemctl", "--no-block", verb, "etcd"])
                .map(drop)
        })
    };
    on_edge("stop")?;
    let is_stale = || {
        let text = day
            .platform
            .front()
            .succeed(&["curl", "-s", "127.0.0.1:9180/readyz"])?;
        ensure!(text.contains("unreachable"), "{text}");
        Ok(())
    };
    let outcome = wait::until_ok("the routers to miss etcd", is_stale).and_then(|()| {
        // Longer than the routers take to remove one of them.
        for second in 0..6 {
            let found = resolve(day, &format!("without-etcd-{second}.{ZONE}"))?;
            ensure!(found == edge_addresses(&day.platform), "{found:?}");
            std::thread::sleep(Duration::from_secs(1));
        }
        Ok(())
    });
    on_edge("start")?;
    wait::until_ok("the platform to be healthy", || {
        day.platform.site.provision(&["platform", "status"], 0)
    })?;
    outcome
}

/// The new host enters the records by itself, and `status` names what the delegation lacks.
pub(super) fn replace_edge_host(day: &mut Day, dead: &str, new: &str) -> Result<()> {
    day.platform.replace(dead, new)?;
    wait::until_ok("the new router to be listed", || check_all_listed(day))?;
    let status = day
        .platform
        .site
        .provision(&["platform", "status"], 1)?
        .stdout;
    for (verb, host) in [("add", new), ("remove", dead)] {
        let advice = format!("{verb} `{ZONE}. NS {host}.ns.{ZONE}.`");
        ensure!(status.contains(&advice), "{status}");
    }
    Ok(())
}

/// Fails unless the shop's name leads to every edge host.
pub(super) fn check_all_listed(day: &Day) -> Result<()> {
    let found = resolve(day, &day.shops[ACME].host_name)?;
    ensure!(found == edge_addresses(&day.platform), "{found:?}");
    Ok(())
}

/// Resolves the shop's name until an edge host that died at `death` must have left every cache.
pub(super) fn check_failover(day: &Day, death: Instant) -> Result<()> {
    let mut last_stale = Duration::ZERO;
    while death.elapsed() < TTL + Duration::from_secs(15) {
        let asked = death.elapsed();
        let found = resolve(day, &day.shops[ACME].host_name)?;
        let living = edge_addresses(&day.platform);
        ensure!(
            living.iter().all(|it| found.contains(it)),
            "a living router is missing in {found:?}"
        );
        if found != living {
            last_stale = asked;
        }
        std::thread::sleep(Duration::from_millis(500));
    }
    eprintln!("the resolver named the dead router for {last_stale:?}");
    ensure!(
        last_stale < TTL + Duration::from_secs(10),
        "the dead router was named for {last_stale:?}"
    );
    check_all_listed(day)
}
