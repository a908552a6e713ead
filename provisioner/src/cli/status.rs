//! `provisioner status`: how a cluster is.

use std::fmt::Write as _;

use anyhow::Result;
use clap::Args;
use daemon::output;

use super::scope::Scope;
use super::{ClusterArgs, FAILED, OK};
use crate::model::problem::{Code, Owner, Problem};
use crate::model::untrusted;
use crate::operations::status::{Checked, HostStatus};
use crate::operations::{self, Status, StatusOptions};

#[derive(Debug, Args)]
pub(super) struct StatusArgs {
    #[command(flatten)]
    cluster: ClusterArgs,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

pub(super) fn run(args: &StatusArgs, scope: Scope<'_>) -> Result<u8> {
    let wanted = args.cluster.wanted(scope)?;
    let environment = args.cluster.spec.environment(scope)?;
    let status = operations::status(&wanted, &StatusOptions::default(), &environment)?;
    let text = match args.json {
        true => serde_json::to_string_pretty(&status)? + "\n",
        false => for_people(&status),
    };
    output::print(&text)?;
    Ok(if status.healthy { OK } else { FAILED })
}

pub(crate) fn hosts(hosts: &[HostStatus]) -> String {
    let mut text = String::new();
    let gib = |bytes: u64| bytes >> 30;
    for host in hosts {
        let up = host.components.values().filter(|it| *it == "active");
        let is_unreachable = host
            .problems
            .iter()
            .any(|it| it.code == Code::HostUnreachable);
        let summary = match is_unreachable {
            true => "unreachable".to_owned(),
            false => format!(
                "{:2}/{:2} components  {:3} CPUs  {:3} GiB  {:4} GiB free  certificates {} days",
                up.count(),
                host.components.len(),
                host.cpus,
                gib(host.memory_bytes),
                gib(host.free_bytes),
                host.certificate_days
                    .map_or("-".to_owned(), |days| days.to_string()),
            ),
        };
        // Writing to a String cannot fail.
        let _ = writeln!(text, "{:16} {:7} {summary}", host.name, host.role);
        indented(
            &mut text,
            host.system.as_ref().map(ToString::to_string).as_slice(),
        );
        indented(
            &mut text,
            &Vec::from_iter(host.problems.iter().map(|it| it.what.clone())),
        );
    }
    text
}

fn for_people(status: &Status) -> String {
    let mut text = hosts(&status.hosts);
    let etcd = &status.etcd;
    section(
        &mut text,
        "etcd",
        &etcd.summary(),
        &[etcd.details(), of_operator(&etcd.problems)].concat(),
    );
    if let Some(backups) = &status.backups {
        section(
            &mut text,
            "backups",
            &backups.summary(),
            &of_operator(&backups.problems),
        );
    }
    let volumes = &status.volumes;
    if !volumes.items.is_empty() || !volumes.problems.is_empty() {
        let problems = of_operator(&volumes.problems);
        let count = format!("{} in use", volumes.items.len());
        section(
            &mut text,
            "volumes",
            summary(&count, &volumes.problems, &problems),
            &[problems, volumes.lines()].concat(),
        );
    }
    section(
        &mut text,
        "isolation",
        &status.isolation.summary(),
        &status.isolation.audited,
    );
    let checks = [
        (
            "pod network",
            Some(&status.network),
            match status.unreachable.is_empty() {
                true => "every host reaches the pods of every worker",
                false => "works between the reachable hosts",
            },
        ),
        ("add-ons", Some(&status.addons), "complete and running"),
        (
            "routes",
            status.routes.as_ref(),
            "every host announces its routes",
        ),
        ("ingress", status.ingress.as_ref(), "no Ingress is rejected"),
    ];
    for (name, checked, healthy) in checks {
        let Some(Checked { problems }) = checked else {
            continue;
        };
        let own = of_operator(problems);
        section(&mut text, name, summary(healthy, problems, &own), &own);
    }
    let routers = &status.routers;
    let unchecked = routers.unreachable.iter().chain(&routers.skipped);
    let unchecked = Vec::from_iter(unchecked.map(|it| format!("not checked: {it}")));
    let healthy = match unchecked.is_empty() {
        true => "every router serves the cluster",
        false => "not all checked",
    };
    let problems = of_operator(&routers.problems);
    section(
        &mut text,
        "routers",
        summary(healthy, &routers.problems, &problems),
        &problems,
    );
    indented(&mut text, &unchecked);
    for (name, addon) in &status.installed {
        let days = addon
            .issuer_days
            .map_or("-".to_owned(), |days| days.to_string());
        let summary = format!("{}  certificates {days} days", addon.version);
        section(&mut text, name, &summary, &of_operator(&addon.problems));
    }
    if !status.domains.is_empty() {
        let ready = status
            .domains
            .iter()
            .filter(|it| it.problem.is_none())
            .count();
        section(
            &mut text,
            "domains",
            &format!("{ready} of {} ready", status.domains.len()),
            &[],
        );
    }
    if !status.tenant_problems.is_empty() {
        section(
            &mut text,
            "tenant",
            "has problems in its own objects",
            &status.tenant_problems,
        );
    }
    for notice in &status.notices {
        section(&mut text, "notice", &untrusted::line(notice), &[]);
    }
    text
}

/// The tenant's problems have a section of their own.
pub(crate) fn of_operator(problems: &[Problem]) -> Vec<String> {
    let own = problems.iter().filter(|it| it.owner == Owner::Operator);
    own.map(|it| it.what.clone()).collect()
}

fn summary<'a>(healthy: &'a str, problems: &[Problem], of_platform: &[String]) -> &'a str {
    match (problems, of_platform) {
        ([], _) => healthy,
        (_, []) => "see the tenant's problems",
        _ => "unhealthy",
    }
}

pub(crate) fn section(text: &mut String, name: &str, summary: &str, details: &[String]) {
    let _ = writeln!(text, "{name:16} {summary}");
    indented(text, details);
}

fn indented(text: &mut String, lines: &[String]) {
    for line in lines {
        let _ = writeln!(text, "{:16}   {}", "", untrusted::line(line));
    }
}
