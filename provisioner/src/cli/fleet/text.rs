//! The broker's reports as text.

use std::collections::BTreeMap;
use std::fmt::Debug;

use broker::fleet::{
    Details, Due, Fleet, FleetUpgrade, FleetUpgradeState, Node, OperationReport, Problem, Seconds,
    Summary,
};
use broker::record::{Chore, OperationState, Phase};
use daemon::output::printable;
use daemon::table::table;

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
    if let Some(report) = &fleet.upgrade {
        text += &format!("\n{}", upgrade(report));
    }
    let row = |it: &Summary| {
        let first = problem(it.problems.first()?);
        let mut brief: String = first.chars().take(BRIEF_CHARS).collect();
        if brief != first {
            brief += "...";
        }
        if it.problems.len() > 1 {
            brief += &format!(" (and {} more)", it.problems.len() - 1);
        }
        Some([&it.name, &it.tenant, it.state(), &brief].map(cell))
    };
    let head = ["NAME", "TENANT", "STATE", "PROBLEM"];
    text + &section(head, fleet.clusters.iter().filter_map(row).collect())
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
        ("Checked:", details.checked.map(|it| relative(it, now))),
        ("Certificates:", cluster.certificate_days.map(expiry)),
        ("Operation:", cluster.activity.clone()),
        ("Due:", (!due.is_empty()).then(|| due.join(", "))),
    ] {
        text.extend(value.map(|it| format!("{name:14}{}\n", cell(&it))));
    }
    if !cluster.problems.is_empty() {
        text += "\nProblems:\n";
        text.extend(cluster.problems.iter().map(|it| quote(&problem(it))));
    }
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
            it.down_since.map_or_else(|| word(it.state), down),
        ]
    };
    let head = ["NODE", "ADDRESS", "HOST", "STATE"];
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
    let mut text = format!("{} upgraded", upgrade.upgraded);
    if !upgrade.upgrading.is_empty() {
        text += &format!(", upgrading {}", upgrade.upgrading.join(" "));
    }
    let left = match upgrade.state {
        FleetUpgradeState::Running => "waiting",
        _ => "left",
    };
    for (count, name) in [
        (upgrade.waiting.len(), left),
        (upgrade.skipped.len(), "skipped"),
    ] {
        text.extend((count > 0).then(|| format!(", {count} {name}")));
    }
    text
}

pub(super) fn upgrade(upgrade: &FleetUpgrade) -> String {
    let mut text = format!(
        "The fleet upgrade to {} is {}: {}\n",
        upgrade.release,
        word(upgrade.state),
        progress(upgrade)
    );
    let mut groups = BTreeMap::<&str, Vec<String>>::new();
    for waiting in &upgrade.waiting {
        let opens = waiting.until.map(|it| format!(" (opens {})", time(it)));
        let name = waiting.cluster.clone() + &opens.unwrap_or_default();
        groups.entry(&waiting.reason).or_default().push(name);
    }
    groups.insert("skipped", upgrade.skipped.clone());
    for (reason, mut names) in groups.into_iter().filter(|it| !it.1.is_empty()) {
        if names.len() > NAMED {
            let more = names.split_off(NAMED).len();
            names.push(format!("and {more} more"));
        }
        text += &format!("  {reason}: {}\n", names.join(", "));
    }
    if let Some(failure) = &upgrade.failure {
        let mut command = "provisioner fleet upgrade".to_owned();
        command.extend((upgrade.parallel > 1).then(|| format!(" --parallel {}", upgrade.parallel)));
        command.extend(upgrade.skipped.iter().map(|it| format!(" --skip {it}")));
        text += &format!(
            "The upgrade of {name} failed:\n{}To try it again:        {command}\nTo continue without it: {command} --skip {name}\n",
            quote(&failure.error),
            name = failure.cluster
        );
    }
    text
}

pub(super) fn undeleting(details: &Details) -> String {
    let name = &details.summary.name;
    let taken = details.summary.last_backup.map(time).unwrap_or_default();
    format!(
        "Restoring {name} from its backup of {taken}. Follow it with `provisioner fleet status {name}`.\n"
    )
}

pub(super) fn delete_warning(details: &Details) -> String {
    let cluster = &details.summary;
    format!(
        "This destroys the cluster {} of the tenant {} without a final backup. {}",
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

/// The name of a one-word variant.
fn word(value: impl Debug) -> String {
    format!("{value:?}").to_lowercase()
}

/// `2026-12-26 02:00 UTC`.
fn time(moment: Seconds) -> String {
    let text = broker::clock::rfc3339(moment.saturating_mul(1000));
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
