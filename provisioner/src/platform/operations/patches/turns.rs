//! What a host of the platform does about its security updates at one moment. Pure.

use std::time::Duration;

use broker::decisions::patches::{PLATFORM_WINDOW, Schedule};
use broker::model::clock::Millis;

use super::State;
use crate::platform::model::patches::Settings;

/// How much later each host installs its updates than the one before, so that it sees whether those have broken that one.
const STAGGER: Duration = Duration::from_mins(10);
/// The hosts take turns of this length to start a reboot. It is the interval of their timers.
const TURN: Millis = 60_000;
/// The rest of a turn is for the others to see that the host is down.
const TURN_START: Millis = 20_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Task {
    Install,
    Reboot,
}

pub(super) fn next(
    settings: &Settings,
    state: &State,
    needs_reboot: bool,
    now: Millis,
) -> Option<Task> {
    let schedule = Schedule::new(settings.window, PLATFORM_WINDOW)?;
    let is_open = |at: Millis| schedule.window.next_open(at) == at;
    let index = settings
        .hosts
        .iter()
        .position(|it| it.name == settings.host)?;
    let (index, count) = (
        u32::try_from(index).ok()?,
        u32::try_from(settings.hosts.len()).ok()?,
    );
    if schedule.next(&state.patches, needs_reboot, now) <= now {
        // The second half of the window is left for the reboots.
        let delay = STAGGER.min(schedule.window.length() / (2 * count)) * index;
        let before = now.saturating_sub(Millis::try_from(delay.as_millis()).ok()?);
        return is_open(before).then_some(Task::Install);
    }
    let has_turn =
        now / TURN % Millis::from(count) == Millis::from(index) && now % TURN < TURN_START;
    (needs_reboot && state.may_reboot && is_open(now) && has_turn).then_some(Task::Reboot)
}

#[cfg(test)]
mod tests {
    use config::broker::WindowChoice;

    use super::*;
    use crate::platform::model::patches::Member;

    /// 2026-12-27, 02:00 UTC.
    const SUNDAY: Millis = 1_798_336_800_000;

    /// The minutes after the window's start at which each of three hosts acts, if every update needs a reboot.
    fn week(window: Option<WindowChoice>) -> Vec<(&'static str, Task, Millis)> {
        let names = ["a", "b", "c"];
        let member = |name: &str| Member {
            name: name.to_owned(),
            address: [192, 0, 2, 1].into(),
            has_router: true,
            has_broker: true,
            has_etcd: true,
        };
        let mut done = Vec::new();
        for name in names {
            let settings = Settings {
                host: name.to_owned(),
                hosts: names.map(member).into(),
                window,
                command: Vec::new(),
                timeout_seconds: 1,
            };
            let mut state = State::new(0);
            for now in (SUNDAY - 600 * TURN..SUNDAY + 9000 * TURN).step_by(60_000) {
                let needs_reboot = state.patches.finished.is_some();
                let Some(task) = next(&settings, &state, needs_reboot, now) else {
                    continue;
                };
                state.may_reboot = task == Task::Install;
                if task == Task::Install {
                    state.patches.record(None, now);
                }
                done.push((name, task, (now - SUNDAY) / TURN));
            }
        }
        done
    }

    #[test]
    fn each_host_acts_once_in_the_window_and_no_two_at_the_same_time() {
        use Task::{Install, Reboot};
        let expected = [
            ("a", Install, 0),
            ("a", Reboot, 3),
            ("b", Install, 10),
            ("b", Reboot, 13),
            ("c", Install, 20),
            ("c", Reboot, 23),
        ];
        assert_eq!(week(None), expected);
        assert_eq!(week(Some(WindowChoice::Never)), []);
    }
}
