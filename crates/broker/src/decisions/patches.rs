//! When hosts get their scheduled security updates. Pure.
//!
//! Each cluster has a schedule of its own, not a part in a rollout, so that no cluster waits for another.

use std::time::Duration;

use config::broker::{Maintenance, Window, WindowChoice};

use crate::model::clock::{Millis, after, plausible};
use crate::model::record::{Cluster, Patches, Phase};

/// How long before the first updates their window is announced.
const NOTICE: Duration = Duration::from_hours(24);
/// Less than a week, so that a run which ends late in its window does not miss the next.
const INTERVAL: Duration = Duration::from_hours(6 * 24);
/// The delay after a first failure. It doubles with each further one, up to [`PENDING_INTERVAL`].
const RETRY: Duration = Duration::from_hours(1);
/// The interval while a host needs a reboot.
const PENDING_INTERVAL: Duration = Duration::from_hours(12);
const ASSIGNED_HOURS: u64 = 4;
/// The default window of a platform's own hosts is on Sunday, the one day that no cluster is assigned.
pub const PLATFORM_WINDOW: Window = Window::weekly(6, 2, ASSIGNED_HOURS);

/// The window of the security updates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Schedule {
    /// When a host may start.
    pub window: Window,
    /// Whether a tenant or the operator has chosen it.
    is_chosen: bool,
}

impl Schedule {
    /// `None` if the choice declines the updates.
    #[must_use]
    pub fn new(choice: Option<WindowChoice>, default: Window) -> Option<Self> {
        Some(Self {
            window: choice.map_or(Some(default), WindowChoice::window)?,
            is_chosen: choice.is_some(),
        })
    }

    pub(crate) fn of(cluster: &Cluster, config: &Maintenance) -> Option<Self> {
        let choice = cluster.shape.parameters.maintenance_window;
        Self::new(choice.or(config.window), assigned(&cluster.name))
    }

    /// The start of the next updates; `now` if they are due.
    #[must_use]
    pub fn next(self, patches: &Patches, needs_reboot: bool, now: Millis) -> Millis {
        let (last, delay) = match (patches.finished, patches.failures) {
            // Whoever has chosen a window expects reboots in it.
            (None, _) if needs_reboot && self.is_chosen => (patches.since, Duration::ZERO),
            (None, _) => (patches.since, NOTICE),
            (Some(last), 0) if needs_reboot => (last, PENDING_INTERVAL),
            (Some(last), 0) => (last, INTERVAL),
            (Some(last), failures) => {
                let delay = RETRY.saturating_mul(2_u32.saturating_pow(failures - 1));
                (last, delay.min(PENDING_INTERVAL))
            }
        };
        let earliest = plausible(after(last, delay), delay, now);
        self.window.next_open(earliest.max(now))
    }
}

/// The start of a cluster's next updates, provided that it is healthy then.
pub(crate) fn next(cluster: &Cluster, config: &Maintenance, now: Millis) -> Option<Millis> {
    let patches = cluster.patches.as_ref();
    let patches = patches.filter(|_| cluster.phase == Phase::Running)?;
    let mut systems = cluster.health.iter().flat_map(|it| it.systems.values());
    let needs_reboot = systems.any(|it| it.needs_reboot);
    Some(Schedule::of(cluster, config)?.next(patches, needs_reboot, now))
}

/// The same, if the cluster can spare a host.
pub(crate) fn due(cluster: &Cluster, config: &Maintenance, now: Millis) -> Option<Millis> {
    next(cluster, config, now).filter(|_| cluster.is_healthy() && cluster.is_settled)
}

/// Spreads the clusters over the nights from Monday to Saturday, so that a bad update reaches only some of them before it is noticed.
/// Tenants plan around the result, so it must never change.
fn assigned(name: &str) -> Window {
    let hash = name.bytes().fold(0_u64, |hash, byte| {
        (hash * 31 + u64::from(byte)) % 1_000_003
    });
    Window::weekly(hash % 6, hash / 6 % 3, ASSIGNED_HOURS)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::fixtures::{self, HOUR, MONDAY};
    use crate::model::failure::{Failure, FailureKind};

    fn schedule(choice: &str) -> Schedule {
        Schedule::new(WindowChoice::parse(choice).ok(), PLATFORM_WINDOW).unwrap()
    }

    #[test]
    fn a_cluster_without_a_window_gets_one_and_never_declines_it() {
        let (mut cluster, mut config) = (fixtures::running(), fixtures::config().maintenance);
        let choose = |text: &str| WindowChoice::parse(text).ok();
        for (tenant, operator, expected) in [
            ("", "", Some(assigned(&cluster.name).to_string())),
            ("", "Sat 02:00-06:00", Some("Sat 02:00-06:00".to_owned())),
            ("never", "Sat 02:00-06:00", None),
            ("", "never", None),
            ("01:00-02:00", "never", Some("01:00-02:00".to_owned())),
        ] {
            cluster.shape.parameters.maintenance_window = choose(tenant);
            config.window = choose(operator);
            let window = Schedule::of(&cluster, &config).map(|it| it.window.to_string());
            assert_eq!(window, expected, "{tenant:?} {operator:?}");
        }
        assert_eq!(assigned("k").to_string(), "Sat 02:00-06:00");
        let windows =
            BTreeSet::from_iter((0..200).map(|it| assigned(&format!("k{it}")).to_string()));
        assert!(windows.len() == 18 && windows.iter().all(|it| !it.starts_with("Sun")));
    }

    #[test]
    fn the_first_updates_are_announced_a_day_ahead_and_then_come_every_week() {
        let sunday = MONDAY + (6 * 24 + 2) * HOUR;
        let week = 7 * 24 * HOUR;
        let mut patches = Patches::new(sunday - HOUR);
        assert_eq!(schedule("").next(&patches, true, sunday), sunday + week);
        assert_eq!(schedule("02:00-06:00").next(&patches, true, sunday), sunday);
        assert_eq!(
            schedule("02:00-06:00").next(&patches, false, sunday),
            sunday + 24 * HOUR
        );
        patches.record(None, sunday + 5 * HOUR);
        let now = sunday + 5 * HOUR;
        assert_eq!(schedule("").next(&patches, false, now), sunday + week);
        assert_eq!(
            schedule("02:00-06:00").next(&patches, true, now),
            sunday + 24 * HOUR
        );
        // The clock was a year ahead.
        patches.record(None, sunday + 52 * week);
        assert_eq!(schedule("").next(&patches, false, now), sunday + week);
    }

    #[test]
    fn a_failure_is_retried_with_a_backoff_and_only_in_the_window() {
        let (mut patches, mut now) = (Patches::new(0), MONDAY);
        let hours = [(); 4].map(|()| {
            now = schedule("Mon 00:00-04:00").next(&patches, false, now);
            patches.record(Some(&Failure::new(FailureKind::Step, "no mirror")), now);
            (now - MONDAY) / HOUR
        });
        assert_eq!(hours, [0, 1, 3, 7 * 24]);
    }

    #[test]
    fn an_unhealthy_cluster_is_not_patched() {
        let (mut cluster, config) = (fixtures::running(), fixtures::config().maintenance);
        assert!(due(&cluster, &config, MONDAY).is_some());
        fixtures::down(&mut cluster, &["worker-4"], 0);
        assert_eq!(due(&cluster, &config, MONDAY), None);
    }
}
