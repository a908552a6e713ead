//! The broker's reports as text.

use std::collections::BTreeMap;

use broker::fleet::{
    Details, Due, Fleet, FleetUpgrade, FleetUpgradeState, Node, OperationReport, Problem, Seconds,
    Summary,
};
use broker::model::infrastructure::{BrokerState, Infrastructure, PoolState};
use broker::model::record::{Chore, OperationState, Phase, Subject};
use daemon::output::printable;
use daemon::table::table;
use serde::Serialize;

/// Clusters that are named for each reason to wait. The JSON has all.
const NAMED: usize = 5;
/// A problem in the fleet's overview is cut after this many characters.
const BRIEF_CHARS: usize = 100;

pub(super) fn list(fleet: &Fleet) -> String {
    if fleet.clusters.is_empty() {
        return "No clusters.\n".to_owned();
    }
    let row = |it: &Summary| {
        // Every running cluster has a health check due.
        let next = it.due.iter().find(|it| it.task != Chore::Check);
        let failed = it.problems.iter().find(|it| it.failures > 0);
        let failed = failed.map(|it| format!("{} failed", it.source));
        [
            it.name.clone(),
            cell(&it.tenant),
            cell(&it.instance_id),
            it.plan.clone(),
            it.kubernetes.to_string(),
            it.hosts.to_string(),
            it.state().to_owned(),
            next.map_or("-".to_owned(), |it| due(it, fleet.now)),
            cell(
                it.activity
                    .as_ref()
                    .or(failed.as_ref())
                    .map_or("-", String::as_str),
            ),
        ]
    };
    let head = [
        "NAME",
        "TENANT",
        "INSTANCE",
        "PLAN",
        "KUBERNETES",
        "HOSTS",
        "STATE",
        "DUE",
        "OPERATION",
    ];
    table(head, fleet.clusters.iter().map(row))
}

/// One line for each part that the broker knows of.
pub(crate) fn infrastructure(found: &Infrastructure) -> String {
    let mut text = String::new();
    if !found.brokers.is_empty() {
        let state = |it: &BrokerState| match (it.leader, it.in_sync) {
            (true, _) => format!("{} (leader)", it.name),
            (false, true) => it.name.clone(),
            (false, false) => format!("{} (lacks backups)", it.name),
        };
        text += &format!(
            "Brokers: {}\n",
            Vec::from_iter(found.brokers.iter().map(state)).join(", ")
        );
    }
    if let Some(PoolState {
        free,
        leased,
        unavailable,
    }) = found.pool
    {
        text += &format!("Pool: {free} free, {leased} leased, {unavailable} unavailable\n");
    }
    if let Some(backup) = &found.offsite_backup {
        text += &format!(
            "Newest off-site backup: {}\n",
            backup.taken.map_or_else(|| "none".to_owned(), time)
        );
    }
    text
}

pub(super) fn fleet(fleet: &Fleet) -> String {
    let totals = &fleet.totals;
    let states = Summary::STATES.iter();
    let states: Vec<String> = states
        .filter_map(|it| Some(format!("{} {it}", totals.states.get(*it)?)))
        .collect();
    let mut text = format!(
        "{} of {} on {}; {} attention\n",
        counted(totals.clusters as u64, "cluster"),
        counted(totals.tenants as u64, "tenant"),
        counted(totals.hosts as u64, "host"),
        match totals.need_attention {
            0 => "none needs".to_owned(),
            1 => "1 needs".to_owned(),
            count => format!("{count} need"),
        }
    );
    if !states.is_empty() {
        text += &format!("States: {}\n", states.join(", "));
    }
    text += &format!(
        "Latest release: {} ({} outdated)\n",
        fleet.latest_release, totals.outdated
    );
    text.extend(
        (totals.need_reboot > 0)
            .then(|| format!("Hosts that need a reboot: {}\n", totals.need_reboot)),
    );
    text += &infrastructure(&fleet.infrastructure);
    text += &holds(fleet);
    if let Some([before, after]) = fleet.clock_gap.map(|it| it.map(time)) {
        text += &format!(
            "The clock jumped, or no broker ran, from {before} to {after}. Purges are postponed.\n"
        );
    }
    let advisories = totals.advisories.iter();
    text += &quotes(
        "Versions to replace",
        advisories.map(|it| {
            format!(
                "{} ({})",
                it.message,
                counted(it.clusters as u64, "cluster")
            )
        }),
    );
    text += &quotes("Problems of the broker", fleet.problems.iter().map(problem));
    let unfinished = fleet
        .reconfiguration
        .iter()
        .filter(|it| !it.changes.is_empty() || it.failure.is_some());
    for report in fleet
        .upgrade
        .iter()
        .chain(unfinished)
        .chain(&fleet.maintenance)
    {
        text += &format!("\n{}", upgrade(report));
    }
    let row = |it: &Summary, first: &str, count: usize| {
        let mut brief: String = first.chars().take(BRIEF_CHARS).collect();
        if brief != first {
            brief += "...";
        }
        if count > 1 {
            brief += &format!(" [1 of {count}: see `fleet status {}`]", it.name);
        }
        Some([&it.name, &it.tenant, it.state(), &brief].map(cell))
    };
    let problems = fleet
        .clusters
        .iter()
        .filter_map(|it| row(it, &problem(it.problems.first()?), it.problems.len()));
    let notices = fleet
        .clusters
        .iter()
        .filter_map(|it| row(it, it.notices.first()?, it.notices.len()));
    text += &section(["NAME", "TENANT", "STATE", "PROBLEM"], problems.collect());
    text + &section(
        ["NAME", "TENANT", "STATE", "FOR THE TENANT"],
        notices.collect(),
    )
}

/// What holds automatic changes back, if anything does.
pub(super) fn holds(fleet: &Fleet) -> String {
    let mut text = paused(fleet);
    if fleet.outage {
        text += "The circuit breaker is open: hosts of many clusters failed together. To replace them: provisioner fleet resume\n";
    }
    text
}

fn paused(fleet: &Fleet) -> String {
    let names: Vec<String> = fleet
        .clusters
        .iter()
        .filter(|it| it.paused)
        .map(|it| it.name.clone())
        .collect();
    match (fleet.paused, names.is_empty()) {
        (true, _) => {
            "Automatic changes are paused for all clusters, until: provisioner fleet resume\n"
                .to_owned()
        }
        (false, false) => format!("Paused: {}\n", some_of(names)),
        (false, true) => String::new(),
    }
}

pub(super) fn details(details: &Details) -> String {
    let (cluster, now) = (&details.summary, details.now);
    let attention = match cluster.problems.is_empty() {
        true => "",
        false => ", needs attention",
    };
    let mut text = format!("{}: {}{attention}\n", cluster.name, cluster.state());
    let window = details.maintenance_window;
    let due: Vec<String> = cluster.due.iter().map(|it| due(it, now)).collect();
    let instance = format!("{} (account {})", cluster.instance_id, cluster.account);
    let release = format!("{} (release {})", cluster.kubernetes, cluster.release);
    let expiry = |days| format!("the first expires in {days} days");
    for (name, value) in [
        ("Tenant:", Some(cluster.tenant.clone())),
        ("Instance:", Some(instance)),
        ("Plan:", Some(cluster.plan.clone())),
        ("Kubernetes:", Some(release)),
        (
            "Window:",
            Some(window.map_or("any time".to_owned(), |it| format!("{it} UTC"))),
        ),
        (
            "Patches:",
            Some(
                details
                    .patch_window
                    .map_or("not scheduled".to_owned(), |it| format!("{it} UTC")),
            ),
        ),
        ("Checked:", details.checked.map(|it| relative(it, now))),
        ("Certificates:", cluster.certificate_days.map(expiry)),
        (
            "Paused:",
            cluster.paused.then(|| "no automatic changes".to_owned()),
        ),
        ("Operation:", cluster.activity.clone()),
        ("Due:", (!due.is_empty()).then(|| due.join(", "))),
    ] {
        text.extend(value.map(|it| format!("{name:14}{}\n", cell(&it))));
    }
    text += &quotes("Problems", cluster.problems.iter().map(problem));
    let versions = Vec::from_iter(
        cluster
            .components
            .iter()
            .map(|(name, it)| format!("{name} {}", it.version)),
    );
    text += &quotes(
        "Components",
        (!versions.is_empty())
            .then(|| versions.join(", "))
            .into_iter(),
    );
    text += &quotes(
        "Versions to replace",
        cluster
            .components
            .values()
            .filter_map(|it| it.advisory.clone()),
    );
    text += &quotes("For the tenant", cluster.notices.iter().cloned());
    if cluster.phase == Phase::Running && cluster.problems.iter().any(|it| it.source == "delete") {
        text += &format!(
            "To delete it without a final backup: provisioner fleet delete {} --skip-backup\n",
            cluster.name
        );
    }
    let node = |it: &Node| {
        let down = |since| format!("down for {}", duration(now.saturating_sub(since)));
        [
            it.name.clone(),
            it.address.map_or("-".to_owned(), |it| it.to_string()),
            cell(it.id.as_deref().unwrap_or("-")),
            it.kept_until
                .map(|until| format!("replaced, kept until {}", time(until)))
                .or(it.is_kept.then(|| "kept for its data".to_owned()))
                .or(it.down_since.map(down))
                .unwrap_or_else(|| word(it.state))
                + if it.replace_requested {
                    ", to be replaced"
                } else {
                    ""
                },
            it.claims
                .first()
                .map_or("-".to_owned(), |_| cell(&some_of(it.claims.clone()))),
            cluster
                .systems
                .get(&it.name)
                .map_or("-".to_owned(), |it| cell(&it.to_string())),
        ]
    };
    let head = ["NODE", "ADDRESS", "HOST", "STATE", "CLAIMS", "SYSTEM"];
    text += &section(head, details.nodes.iter().map(node).collect());
    let operation = |it: &OperationReport| {
        let result = match (it.state, it.next_attempt) {
            (_, Some(at)) => format!("in progress, next attempt {}", relative(at.max(now), now)),
            (OperationState::InProgress, None) => "in progress".to_owned(),
            (state, None) => word(state),
        };
        [word(it.kind), time(it.started), result]
    };
    let head = ["OPERATION", "STARTED", "RESULT"];
    text += &section(head, details.operations.iter().map(operation).collect());
    let backups = details.backups.iter();
    let backups = backups.map(|it| [time(it.taken), it.kubernetes.to_string(), cell(&it.path)]);
    text + &section(["BACKUP", "KUBERNETES", "FILE"], backups.collect())
}

/// One line, without its end.
pub(super) fn progress(upgrade: &FleetUpgrade) -> String {
    let [done, doing] = match upgrade.subject {
        Subject::Release => ["upgraded", "upgrading"],
        Subject::Settings => ["changed", "changing"],
        Subject::Hosts => ["patched", "patching"],
    };
    let mut text = format!("{} {done}", upgrade.upgraded);
    if !upgrade.upgrading.is_empty() {
        text += &format!(", {doing} {}", upgrade.upgrading.join(" "));
    }
    let left = match upgrade.state {
        FleetUpgradeState::Running => "waiting",
        _ => "left",
    };
    for (count, name) in [
        (upgrade.waiting.len(), left),
        (upgrade.skipped.len(), "skipped"),
        (upgrade.blocked.len(), "blocked"),
    ] {
        text.extend((count > 0).then(|| format!(", {count} {name}")));
    }
    text
}

pub(super) fn upgrade(upgrade: &FleetUpgrade) -> String {
    let mut text = format!(
        "{} is {}: {}\n{}",
        title(upgrade),
        word(upgrade.state),
        progress(upgrade),
        remainder(upgrade)
    );
    if let Some(failure) = &upgrade.failure {
        let mut command = upgrade.subject.command().to_owned();
        command.extend((upgrade.parallel > 1).then(|| format!(" --parallel {}", upgrade.parallel)));
        command.extend(upgrade.skipped.iter().map(|it| format!(" --skip {it}")));
        text += &format!(
            "It failed on {name}:\n{}To try it again:                  {command}\nIf only this cluster is at fault: {command} --skip {name}\n",
            quote(&failure.error),
            name = failure.cluster
        );
    }
    text
}

pub(super) fn preview(upgrade: &FleetUpgrade) -> String {
    let count = (upgrade.waiting.len() + upgrade.upgrading.len()) as u64;
    format!(
        "{} would change {}.\n{}",
        title(upgrade),
        counted(count, "cluster"),
        remainder(upgrade)
    )
}

fn title(upgrade: &FleetUpgrade) -> String {
    match upgrade.subject {
        Subject::Release => format!("The {} to {}", upgrade.subject.noun(), upgrade.release),
        Subject::Settings | Subject::Hosts => format!("The {}", upgrade.subject.noun()),
    }
}

/// What a rollout has yet to do.
fn remainder(upgrade: &FleetUpgrade) -> String {
    let mut text = String::new();
    for (change, count) in &upgrade.changes {
        text += &format!(
            "  {} ({})\n",
            cell(change),
            counted(*count as u64, "cluster")
        );
    }
    let mut groups = BTreeMap::<String, Vec<String>>::new();
    for waiting in &upgrade.waiting {
        let opens = waiting.until.map(|it| format!(" (opens {})", time(it)));
        let name = waiting.cluster.clone() + &opens.unwrap_or_default();
        groups
            .entry(waiting.reason.to_string())
            .or_default()
            .push(name);
    }
    groups.insert("skipped".to_owned(), upgrade.skipped.clone());
    for (reason, names) in groups.into_iter().filter(|it| !it.1.is_empty()) {
        text += &format!("  {reason}: {}\n", some_of(names));
    }
    let blocked = upgrade.blocked.iter().take(NAMED);
    text.extend(blocked.map(|it| quote(&format!("blocked: {}: {}", it.cluster, it.error))));
    text
}

fn some_of(mut names: Vec<String>) -> String {
    if names.len() > NAMED {
        let more = names.split_off(NAMED).len();
        names.push(format!("and {more} more"));
    }
    names.join(", ")
}

pub(super) fn undeleting(details: &Details) -> String {
    let (name, file) = (
        &details.summary.name,
        details.restoring.as_deref().unwrap_or("its backup"),
    );
    format!("Restoring {name} from {file}. Follow it with `provisioner fleet status {name}`.\n")
}

pub(super) fn delete_warning(details: &Details) -> String {
    let cluster = &details.summary;
    format!(
        "This destroys the cluster {} of the tenant {} without a final backup of etcd. {}",
        cluster.name,
        cell(&cluster.tenant),
        match cluster.last_backup {
            Some(taken) => format!("Its last backup was {}.", relative(taken, details.now)),
            None => "It has no backup, so this cannot be undone.".to_owned(),
        }
    )
}

fn problem(problem: &Problem) -> String {
    let Problem {
        source, message, ..
    } = problem;
    match problem.failures {
        0 => message.clone(),
        1 => format!("{source} failed: {message}"),
        count => format!("{source} failed {count} times: {message}"),
    }
}

fn due(due: &Due, now: Seconds) -> String {
    format!("{} {}", word(due.task), relative(due.at, now))
}

/// A table after an empty line, or nothing without rows.
fn section<const N: usize>(head: [&str; N], rows: Vec<[String; N]>) -> String {
    match rows.is_empty() {
        true => String::new(),
        false => format!("\n{}", table(head, rows)),
    }
}

/// Untrusted text on one line, so that it cannot pass for another row.
fn cell(text: &str) -> String {
    printable(text).replace('\n', "\\n").replace('\t', "\\t")
}

/// Untrusted text, indented. Its further lines are marked.
fn quote(text: &str) -> String {
    format!("  {}\n", printable(text).replace('\n', "\n  | "))
}

/// A list under a heading, or nothing without items.
fn quotes(heading: &str, items: impl Iterator<Item = String>) -> String {
    match items.map(|it| quote(&it)).collect::<String>() {
        list if list.is_empty() => list,
        list => format!("\n{heading}:\n{list}"),
    }
}

/// The name that a variant without fields has in JSON.
fn word(value: impl Serialize) -> String {
    let name = serde_json::to_value(value).unwrap_or_default();
    name.as_str().unwrap_or_default().to_owned()
}

/// `2026-12-26 02:00 UTC`.
fn time(moment: Seconds) -> String {
    let text = broker::model::clock::rfc3339(moment.saturating_mul(1000));
    format!("{} UTC", text[..16].replace('T', " "))
}

fn relative(moment: Seconds, now: Seconds) -> String {
    match moment.abs_diff(now) {
        0 => "now".to_owned(),
        seconds if moment > now => format!("in {}", duration(seconds)),
        seconds => format!("{} ago", duration(seconds)),
    }
}

fn duration(seconds: u64) -> String {
    let units = [(86_400, "day"), (3600, "hour"), (60, "minute")];
    let unit = units.into_iter().find(|it| seconds >= 2 * it.0);
    let (length, name) = unit.unwrap_or((1, "second"));
    counted((seconds + length / 2) / length, name)
}

fn counted(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn untrusted_text_cannot_start_a_line_or_steer_the_terminal() {
        assert_eq!(cell("a\nb\t\x1b[2J"), r"a\nb\t\u001b[2J");
        assert_eq!(quote("a\nk1 is healthy"), "  a\n  | k1 is healthy\n");
    }
}
