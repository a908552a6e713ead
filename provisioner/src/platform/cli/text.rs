//! What `provisioner platform` prints.

use std::fmt::Write as _;
use std::net::IpAddr;

use config::platform::{Account, PlatformSpec};
use daemon::output::printable;
use daemon::table::table;

use crate::checks::health::delegation;
use crate::cli::fleet::text::infrastructure;
use crate::cli::status::{hosts, of_operator, section};
use crate::platform::operations::{AuditEntry, PlatformStatus};

pub(super) fn status(status: &PlatformStatus) -> String {
    let mut text = hosts(&status.hosts);
    if !status.versions.is_empty() {
        section(&mut text, "gatehouse", &versions(status), &[]);
    }
    match &status.etcd {
        Some(etcd) => section(
            &mut text,
            "etcd",
            &etcd.summary(),
            &[etcd.details(), of_operator(&etcd.problems)].concat(),
        ),
        None => section(&mut text, "store", "embedded in the router", &[]),
    }
    let fleet = status.fleet.as_ref().map(|it| {
        format!(
            "; clusters: {}, of which {} need attention",
            it.clusters, it.need_attention
        )
    });
    let is_up = status
        .hosts
        .iter()
        .any(|it| it.name == status.broker && it.system.is_some());
    let details = Vec::from_iter(
        infrastructure(&status.infrastructure)
            .lines()
            .map(str::to_owned),
    );
    section(
        &mut text,
        "broker",
        &match is_up {
            true => format!("on {}{}", status.broker, fleet.unwrap_or_default()),
            false => "none leads".to_owned(),
        },
        &[details, of_operator(&status.broker_problems)].concat(),
    );
    if let Some(dns) = &status.dns {
        let summary = match &dns.parent {
            None => "the delegation is not checked".to_owned(),
            Some(parent) if dns.problems.is_empty() => {
                format!("{parent} delegates the zone to the edge hosts")
            }
            Some(parent) => format!("the delegation in {parent} is wrong"),
        };
        section(&mut text, "dns", &summary, &dns.problems);
    }
    text + &warnings(status)
}

fn versions(status: &PlatformStatus) -> String {
    let describe = |(version, hosts)| format!("{version} on {hosts}");
    Vec::from_iter(status.hosts_by_version().map(describe)).join("; ")
}

fn warnings(status: &PlatformStatus) -> String {
    String::from_iter(status.warnings.iter().map(|it| format!("warning: {it}\n")))
}

pub(super) fn audit_log(entries: &[AuditEntry]) -> String {
    let row = |it: &AuditEntry| {
        let time = format!("{:.19}Z", it.timestamp);
        [
            &time,
            &it.who,
            &it.from,
            it.result.as_deref().unwrap_or_default(),
            &it.action,
        ]
        .map(printable)
    };
    table(
        ["TIME", "WHO", "FROM", "RESULT", "ACTION"],
        entries.iter().map(row),
    )
}

/// The records that the operator has to create.
pub(super) fn dns_records(spec: &PlatformSpec) -> String {
    let zone = &spec.edge.dns.zone;
    let indented = |line: String| format!("  {line}\n");
    if spec.served_dns().is_none() {
        let addresses = spec
            .routers
            .iter()
            .flat_map(|host| spec.public_addresses(host));
        let line = |address: IpAddr| {
            let kind = if address.is_ipv4() { "A" } else { "AAAA" };
            format!("*.{zone}. 60 IN {kind} {address}")
        };
        let lines = String::from_iter(addresses.map(line).map(indented));
        return format!(
            "DNS needs these records, or the same with the hosts' public addresses:\n{lines}"
        );
    }
    let records = delegation::wanted_records(zone, &spec.name_servers());
    let lines = String::from_iter(records.into_iter().map(indented));
    format!("Delegate the zone with these records in its parent zone:\n{lines}")
}

/// What is left to do in DNS, and how to order.
pub(super) fn next_steps(spec: &PlatformSpec, status: &PlatformStatus) -> String {
    let zone = &spec.edge.dns.zone;
    let mut text = match &status.dns {
        Some(dns) if dns.parent.is_some() => {
            String::from_iter(dns.problems.iter().map(|it| format!("warning: {it}\n")))
        }
        _ => format!("\n{}", dns_records(spec)),
    };
    let _ = writeln!(
        text,
        "\nTenants log in at https://broker.{zone}, or with `gatehouse login broker.{zone}`."
    );
    if let Some(Account { name, .. }) = spec.accounts.iter().find(|it| !it.locked) {
        let _ = writeln!(
            text,
            "The password of the account {name}: provisioner platform password {name}"
        );
    }
    text += "To see the clusters: provisioner platform fleet list\n";
    text.extend(
        status
            .broker_problems
            .iter()
            .map(|it| format!("  warning: {}\n", it.what)),
    );
    text + &warnings(status)
}
