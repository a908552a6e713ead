//! Records the result of a health check. Pure.

use std::time::Duration;

use config::broker::Maintenance;

use crate::clock::{Millis, after};
use crate::driver::Report;
use crate::record::{Chore, Cluster, Health};

/// The longest interval between checks of an unhealthy cluster.
const UNHEALTHY_EVERY: Duration = Duration::from_secs(60);
/// A tenant can cause any number of problems, such as rejected Ingresses.
const MAX_PROBLEMS: usize = 20;
const MAX_PROBLEM_CHARS: usize = 300;

pub(crate) fn record(cluster: &mut Cluster, report: &Report, config: &Maintenance, now: Millis) {
    let before = cluster.health.take().map(|it| it.down).unwrap_or_default();
    // Without the API nothing is known of the workers, and their time starts again.
    let down = report.workers_down.iter().flatten();
    let down = down.map(|it| (it.clone(), before.get(it).copied().unwrap_or(now)));
    let cut = |text: &String| text.chars().take(MAX_PROBLEM_CHARS).collect::<String>();
    let problems = report.problems.iter().take(MAX_PROBLEMS).map(cut);
    let mut problems: Vec<String> = problems.map(|it| daemon::output::printable(&it)).collect();
    if report.problems.len() > MAX_PROBLEMS {
        problems.push(format!("and {} more", report.problems.len() - MAX_PROBLEMS));
    }
    cluster.check_at = match problems.is_empty() {
        true => after(now, config.check_every),
        false => after(now, config.check_every.min(UNHEALTHY_EVERY)),
    };
    if report.workers_down.as_ref().is_some_and(Vec::is_empty) {
        cluster.attempts.remove(&Chore::Replace);
    }
    cluster.drift = report.drift;
    cluster.health = Some(Health {
        checked: now,
        problems,
        certificate_days: report.certificate_days,
        down: down.collect(),
    });
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures;

    #[test]
    fn a_worker_is_down_since_the_first_of_consecutive_checks() {
        let mut cluster = fixtures::running();
        let mut check = |now, workers_down: Option<&[&str]>| {
            let report = Report {
                workers_down: workers_down.map(|it| it.iter().map(|it| (*it).to_owned()).collect()),
                ..Report::default()
            };
            record(&mut cluster, &report, &fixtures::config().maintenance, now);
            cluster
                .health
                .as_ref()
                .unwrap()
                .down
                .get("worker-4")
                .copied()
        };
        assert_eq!(check(1, Some(&["worker-4"])), Some(1));
        assert_eq!(check(2, Some(&["worker-4"])), Some(1));
        assert_eq!(check(3, None), None);
        assert_eq!(check(4, Some(&["worker-4"])), Some(4));
        assert_eq!(check(5, Some(&[])), None);
    }
}
