//! Whether scheduled backups are being taken.

use std::time::Duration;

use agent::layout;
use config::cluster::ClusterSpec;
use serde::Serialize;

use crate::host::site::Site;
use crate::model::plan::View;
use crate::model::problem::{Code, Problem, messages};
use crate::model::render::backup::{COPY_STAMP, FOLDER, STAMP, TIMER, copy_holder};
use crate::model::target::{Remedy, Target};

/// Covers the timer's first delay and the time that a backup takes.
const GRACE_SECONDS: u64 = 900;
/// A master brings its second copy up to date every 15 minutes.
const MAX_COPY_AGE_SECONDS: u64 = 3600;

/// The state of scheduled backups.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Report {
    /// Seconds since the last one; `None`: none is known.
    pub age_seconds: Option<u64>,
    /// Why they have no second copy by design.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub without_copy: Option<&'static str>,
    /// Empty if they are on schedule.
    #[serde(serialize_with = "messages")]
    pub problems: Vec<Problem>,
}

/// What one master knows, in seconds before now by its own clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Ages {
    backup: Option<u64>,
    /// Since its second copy was last complete.
    copy: Option<u64>,
    /// Since the timer, or the binary that it runs, was installed.
    schedule: Option<u64>,
}

impl Report {
    /// Asks the masters, if the file configures backups.
    #[must_use]
    pub(crate) fn of(site: &Site<'_>, view: &View<'_>) -> Option<Self> {
        let every = view.spec.backup.as_ref()?.every;
        let masters: Vec<String> = site.masters().map(str::to_owned).collect();
        let ages = site.on_all(&masters, |master| ask(site, master));
        let answers: Vec<_> = masters.iter().map(String::as_str).zip(ages).collect();
        let mut report = judge(&answers, every, &view.target);
        if view.target == Target::Cluster {
            let old_bundle = "the bundle is too old for one, so create a bundle with this version";
            report.without_copy =
                without_copy(view.spec).or((!view.stack.copies_backups).then_some(old_bundle));
        }
        for (name, ages) in answers.iter().filter(|_| view.stack.copies_backups) {
            let master = view.spec.masters.iter().find(|it| it.name == *name);
            if let Some((holder, ages)) =
                master.and_then(|it| copy_holder(view.spec, it)).zip(*ages)
            {
                report.problems.extend(judge_copy(name, &holder.name, ages));
            }
        }
        Some(report)
    }

    /// One line.
    #[must_use]
    pub(crate) fn summary(&self) -> String {
        let age = match self.age_seconds {
            Some(age) => format!("the last one is {} old", span(age)),
            None if self.problems.is_empty() => "the first one is pending".to_owned(),
            None => "none is known".to_owned(),
        };
        match self.without_copy {
            Some(reason) => format!("{age}; there is no second copy: {reason}"),
            None => age,
        }
    }
}

/// Why a cluster without a broker has no second copy of its backups, as far as its file tells.
pub(crate) fn without_copy(spec: &ClusterSpec) -> Option<&'static str> {
    let has_command = spec
        .backup
        .as_ref()
        .is_some_and(|it| !it.command.is_empty());
    match (spec.declines_backup, spec.hosts().count(), has_command) {
        (true, ..) => Some("the file says `backup: none`, so nothing backs the cluster up"),
        (false, 1, true) => {
            Some("the cluster has one host, and `backup.command` does not get the volumes' data")
        }
        (false, 1, false) => {
            Some("the cluster has one host, so copy /var/backups/gatehouse from it regularly")
        }
        _ => None,
    }
}

fn judge_copy(master: &str, holder: &str, ages: Ages) -> Option<Problem> {
    let age = ages.copy.or(ages.schedule)?;
    (age > MAX_COPY_AGE_SECONDS).then(|| {
        Code::BackupOverdue.problem(format!(
            "there is no current second copy: {master} has not copied its backups to {holder} in {}: see `journalctl --unit gatehouse-backup-copy` on {master}",
            span(age)
        ))
    })
}

fn ask(site: &Site<'_>, master: &str) -> Option<Ages> {
    const SCRIPT: &str = r#"
        show() { kind=$1; shift; for path; do [ ! -e "$path" ] || stat --format="$kind %Y" "$path" || exit; done; }
        show schedule "$1" "$2"
        show backup "$3" "$4"-*.backup
        show copy "$5"
        date +'now %s'"#;
    let timer = format!("{}/{TIMER}", layout::UNITS);
    let binary = layout::program("provisioner");
    // A backup that was taken by hand leaves no stamp.
    let backups = format!("{FOLDER}/{}", site.spec.name);
    let line = [
        "sh", "-c", SCRIPT, "sh", &timer, &binary, STAMP, &backups, COPY_STAMP,
    ];
    parse(&site.run_for(master, &line, "", 10).ok()?)
}

fn parse(answer: &str) -> Option<Ages> {
    let time = |line| {
        let (kind, seconds) = str::split_once(line, ' ')?;
        Some((kind, seconds.parse::<u64>().ok()?))
    };
    let times: Vec<(&str, u64)> = answer.lines().map(time).collect::<Option<_>>()?;
    let of = |kind: &'static str| times.iter().filter(move |it| it.0 == kind).map(|it| it.1);
    let now = of("now").next()?;
    // A file from the future would count as new for too long.
    let age = |kind| of(kind).filter_map(|it| now.checked_sub(it)).min();
    Some(Ages {
        backup: age("backup"),
        copy: age("copy"),
        schedule: age("schedule"),
    })
}

/// Two periods may pass: the lead can move to a master whose timer has just fired.
fn judge(answers: &[(&str, Option<Ages>)], every: Duration, target: &Target) -> Report {
    const ADVICE: &str = "see `journalctl --unit gatehouse-backup` on etcd's leader";
    let limit = every.as_secs().saturating_mul(2) + GRACE_SECONDS;
    let known = || answers.iter().filter_map(|it| it.1);
    let age_seconds = known().filter_map(|it| it.backup).min();
    let scheduled = known().filter_map(|it| it.schedule).max();
    let silent = answers.iter().filter(|it| it.1.is_none());
    let silent: Vec<&str> = silent.map(|it| it.0).collect();
    let overdue = |what: String| Some(Code::BackupOverdue.problem(what));
    let problem = match (age_seconds, scheduled) {
        (Some(age), _) if age <= limit => None,
        _ if !silent.is_empty() => overdue(format!(
            "the age of the last backup is unknown: no response from {}",
            silent.join(", ")
        )),
        (Some(_), _) => overdue(format!(
            "the last backup is older than {}: {ADVICE}",
            span(limit)
        )),
        (None, Some(age)) if age <= limit => None,
        (None, Some(age)) => overdue(format!(
            "no backup has succeeded in {}: {ADVICE}",
            span(age)
        )),
        (None, None) => {
            let problem = Code::BackupOverdue.problem("no master has the backup timer");
            Some(problem.with_remedy(target, Remedy::Apply))
        }
    };
    Report {
        age_seconds,
        without_copy: None,
        problems: Vec::from_iter(problem),
    }
}

pub(crate) fn span(seconds: u64) -> String {
    match seconds / 60 {
        minutes @ ..120 => format!("{minutes} min"),
        minutes => format!("{} h", minutes / 60),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The problem with daily backups, given each master's answer. Times are in hours, and it is hour 1000.
    fn problem(answers: &[&str]) -> String {
        let seconds = |word: &str| {
            word.parse()
                .map_or(word.to_owned(), |it: u64| (it * 3600).to_string())
        };
        let line = |it: &str| it.split(' ').map(seconds).collect::<Vec<_>>().join(" ");
        let ages =
            |answer: &str| parse(&answer.split(", ").map(line).collect::<Vec<_>>().join("\n"));
        let answers: Vec<_> = answers.iter().map(|it| ("m1", ages(it))).collect();
        judge(&answers, Duration::from_secs(86_400), &Target::Cluster)
            .problems
            .into_iter()
            .map(|it| it.what)
            .collect()
    }

    #[test]
    fn backups_are_unhealthy_once_the_newest_on_any_master_is_two_periods_old() {
        let stale = "schedule 1, backup 900, now 1000";
        assert!(problem(&[stale]).contains("older than 48 h"));
        assert_eq!(problem(&[stale, "backup 10, backup 960, now 1000"]), "");
        assert_eq!(problem(&["schedule 1, schedule 990, now 1000"]), "");
        assert!(problem(&["schedule 1, now 1000"]).contains("no backup has succeeded in 999 h"));
        assert!(problem(&["backup 900, backup 5000, now 1000"]).contains("older than"));
    }

    #[test]
    fn a_second_copy_that_is_an_hour_behind_or_was_never_made_is_a_problem() {
        let is_problem = |lines: &str| {
            judge_copy("m1", "w1", parse(&format!("{lines}\nnow 10000")).unwrap()).is_some()
        };
        assert!(!is_problem("schedule 1\ncopy 9000") && !is_problem("schedule 9000"));
        assert!(is_problem("schedule 9000\ncopy 6000") && is_problem("schedule 1"));
    }

    #[test]
    fn a_missing_or_garbled_answer_is_unknown() {
        for answer in ["", "backup 999", "backup soon, now 1000"] {
            let problem = problem(&["schedule 990, now 1000", answer]);
            assert!(problem.contains("unknown"), "{answer}: {problem}");
        }
    }
}
