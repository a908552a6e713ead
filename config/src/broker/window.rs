//! A weekly maintenance window.

use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::error::{InvalidValue, quoted};

const DAYS: [&str; 7] = [
    "Monday",
    "Tuesday",
    "Wednesday",
    "Thursday",
    "Friday",
    "Saturday",
    "Sunday",
];
const NEVER: &str = "never";
const EVERY_DAY: u8 = 0x7f;
const DAY_MINUTES: u64 = 24 * 60;
/// A shorter window could pass while the broker is busy or restarting.
const SHORTEST_MINUTES: u64 = 30;

/// The times, in UTC, at which disruptive maintenance may start: `Sat,Sun 22:00-04:00`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Window {
    /// The days on which it opens; bit 0 is Monday.
    days: u8,
    start_minute: u64,
    minutes: u64,
}

/// A tenant's or the operator's choice of a maintenance window.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum WindowChoice {
    /// Hosts are patched, and other disruptive work starts, in this window.
    Within(Window),
    /// Hosts are not patched on a schedule. Other work is as without a choice.
    Never,
}

impl WindowChoice {
    /// Reads `never`, or a [`Window`].
    ///
    /// # Errors
    /// As [`Window::parse`].
    pub fn parse(text: &str) -> Result<Self, InvalidValue> {
        match text.trim().eq_ignore_ascii_case(NEVER) {
            true => Ok(Self::Never),
            false => Window::parse(text).map(Self::Within).map_err(|it| {
                it.help("write days and times in UTC, as in `Sat,Sun 22:00-04:00`, or `never`")
            }),
        }
    }

    /// The window, unless it is declined.
    #[must_use]
    pub fn window(self) -> Option<Window> {
        match self {
            Self::Within(window) => Some(window),
            Self::Never => None,
        }
    }
}

impl TryFrom<String> for WindowChoice {
    type Error = InvalidValue;

    fn try_from(text: String) -> Result<Self, InvalidValue> {
        Self::parse(&text)
    }
}

impl From<WindowChoice> for String {
    fn from(choice: WindowChoice) -> Self {
        choice.window().map_or(NEVER.to_owned(), Self::from)
    }
}

impl Window {
    /// A window of whole hours, once a week. Day 0 is Monday.
    #[must_use]
    pub const fn weekly(day: u64, start_hour: u64, hours: u64) -> Self {
        Self {
            days: 1 << (day % 7),
            start_minute: start_hour * 60,
            minutes: hours * 60,
        }
    }

    /// How long it stays open.
    #[must_use]
    pub fn length(self) -> Duration {
        Duration::from_mins(self.minutes)
    }

    /// Reads `[DAYS ]HH:MM-HH:MM[ UTC]`. Days are a list of names and ranges: `Mon-Wed,Sat`.
    ///
    /// # Errors
    /// If the text has another form, or the window is shorter than 30 minutes.
    pub fn parse(text: &str) -> Result<Self, InvalidValue> {
        let read = || {
            let text = text.replace('–', "-").replace(" - ", "-");
            let text = text.trim().trim_end_matches("UTC");
            let (days, times) = match text.trim().rsplit_once(' ') {
                Some((names, times)) => (days(names)?, times),
                None => (EVERY_DAY, text.trim()),
            };
            let (start, end) = times.split_once('-')?;
            let (start, end) = (minute(start).filter(|it| *it < DAY_MINUTES)?, minute(end)?);
            Some(Self {
                days,
                start_minute: start,
                minutes: if end < start { end + DAY_MINUTES } else { end } - start,
            })
        };
        match read() {
            Some(window) if window.minutes >= SHORTEST_MINUTES => Ok(window),
            Some(_) => Err(InvalidValue::new(format!(
                "{} is shorter than {SHORTEST_MINUTES} minutes",
                quoted(text)
            ))),
            None => Err(
                InvalidValue::new(format!("{} is not a maintenance window", quoted(text)))
                    .help("write days and times in UTC: `Sat,Sun 22:00-04:00`"),
            ),
        }
    }

    /// The first moment from `now` on at which it is open. Both are Unix milliseconds.
    #[must_use]
    pub fn next_open(self, now: u64) -> u64 {
        const MINUTE: u64 = 60_000;
        let today = now / MINUTE / DAY_MINUTES;
        // Yesterday's window may still be open. Day 0 was a Thursday.
        (today.saturating_sub(1)..=today + 7)
            .filter(|day| self.days & (1 << ((day + 3) % 7)) != 0)
            .map(|day| (day * DAY_MINUTES + self.start_minute) * MINUTE)
            .find(|start| now < start + self.minutes * MINUTE)
            .map_or(u64::MAX, |start| start.max(now))
    }
}

fn days(list: &str) -> Option<u8> {
    let day = |name: &str| {
        DAYS.iter().position(|it| {
            [*it, &it[..3]]
                .iter()
                .any(|it| it.eq_ignore_ascii_case(name.trim()))
        })
    };
    list.split(',').try_fold(0, |days, item| {
        let (first, last) = item.split_once('-').unwrap_or((item, item));
        let (first, last) = (day(first)?, day(last)?);
        let range = first..=first + (last + 7 - first) % 7;
        Some(range.fold(days, |days, day| days | (1 << (day % 7))))
    })
}

fn minute(time: &str) -> Option<u64> {
    let (hour, minute) = time.split_once(':').filter(|it| it.1.len() == 2)?;
    let (hour, minute) = (hour.parse::<u8>().ok()?, minute.parse::<u8>().ok()?);
    let total = u64::from(hour) * 60 + u64::from(minute);
    (minute < 60 && total <= DAY_MINUTES).then_some(total)
}

impl fmt::Display for Window {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.days != EVERY_DAY {
            let days = (0..7).filter(|day| self.days & (1 << day) != 0);
            write!(
                f,
                "{} ",
                days.map(|day| &DAYS[day][..3])
                    .collect::<Vec<_>>()
                    .join(",")
            )?;
        }
        let (start, end) = (self.start_minute, self.start_minute + self.minutes);
        let end = if end > DAY_MINUTES {
            end - DAY_MINUTES
        } else {
            end
        };
        write!(
            f,
            "{:02}:{:02}-{:02}:{:02}",
            start / 60,
            start % 60,
            end / 60,
            end % 60
        )
    }
}

impl TryFrom<String> for Window {
    type Error = InvalidValue;

    fn try_from(text: String) -> Result<Self, InvalidValue> {
        Self::parse(&text)
    }
}

impl From<Window> for String {
    fn from(window: Window) -> Self {
        window.to_string()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const HOUR: u64 = 3_600_000;
    /// 2026-12-21, 00:00 UTC.
    const MONDAY: u64 = 1_797_811_200_000;

    #[test]
    fn a_window_that_crosses_midnight_belongs_to_its_first_day() {
        let window = Window::parse("sat, Sun 22:00-04:00").unwrap();
        let opens = |hour: u64| (window.next_open(MONDAY + hour * HOUR) - MONDAY) / HOUR;
        assert_eq!([3, 4, 143, 148].map(opens), [3, 142, 143, 166]);
        assert_eq!(window.to_string(), "Sat,Sun 22:00-04:00");
    }

    #[test]
    fn a_range_of_days_may_cross_the_weekend() {
        let window = Window::parse("Fri-Mon,Wed 0:00-24:00").unwrap();
        assert_eq!(window.to_string(), "Mon,Wed,Fri,Sat,Sun 00:00-24:00");
    }

    #[test]
    fn ordinary_spellings_mean_the_same() {
        for text in ["Saturday, sunday 2:00 - 6:00", "Sat–Sun 02:00–06:00 UTC"] {
            assert_eq!(
                Window::parse(text).unwrap().to_string(),
                "Sat,Sun 02:00-06:00"
            );
        }
    }

    #[test]
    fn malformed_and_short_windows_are_rejected() {
        for text in [
            "",
            "Sat",
            "24:00-02:00",
            "02:60-04:00",
            "02:00-02:00",
            "02:00-02:29",
            "Sa 1:00-2:00",
            "Sat 02:00-06:00 CET",
        ] {
            assert!(Window::parse(text).is_err(), "{text}");
        }
    }

    proptest! {
        #[test]
        fn every_window_opens_within_a_week_and_survives_storage(
            days in 1..=EVERY_DAY,
            start_minute in 0..DAY_MINUTES,
            minutes in SHORTEST_MINUTES..DAY_MINUTES,
            now in MONDAY..MONDAY + 400 * HOUR,
        ) {
            let window = Window { days, start_minute, minutes };
            let open = window.next_open(now);
            prop_assert!((now..now + 7 * 24 * HOUR).contains(&open));
            prop_assert_eq!(window.next_open(open), open);
            prop_assert_eq!(Window::parse(&window.to_string()).unwrap(), window);
        }
    }
}
