//! What `provisioner platform` prints.

use std::fmt::Write as _;

use config::platform::{Account, PlatformSpec};
use daemon::output::printable;
use daemon::table::table;

use crate::cli::fleet::text::infrastructure;
use crate::cli::status::{hosts, of_operator, section};
use crate::operations::platform::{AuditEntry, PlatformStatus};

pub(super) fn status(status: &PlatformStatus) -> String {
    let mut text = hosts(&status.hosts);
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
    text + &warnings(status)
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

/// The DNS records, and how to order.
pub(super) fn next_steps(spec: &PlatformSpec, status: &PlatformStatus) -> String {
    let zone = &spec.edge.dns.zone;
    let mut text =
        "\nDNS needs these records, or the same with the hosts' public addresses:\n".to_owned();
    for host in &spec.routers {
        let _ = writeln!(
            text,
            "  *.{zone}. 60 IN {} {}",
            if host.address.is_ipv4() { "A" } else { "AAAA" },
            host.address
        );
    }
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
