//! Durations (`1m30s`, `7 days`) and sizes (`32KiB`). A number needs a unit: `30` could mean anything.

use std::ops::RangeInclusive;
use std::time::Duration;

use crate::error::{InvalidValue, quoted};

/// One second.
pub const SECOND: Duration = Duration::from_secs(1);
/// One minute.
pub const MINUTE: Duration = Duration::from_secs(60);
/// One hour.
pub const HOUR: Duration = Duration::from_secs(60 * 60);
/// 24 hours.
pub const DAY: Duration = Duration::from_secs(24 * 60 * 60);
/// 365 days.
pub const YEAR: Duration = Duration::from_secs(365 * 24 * 60 * 60);

/// Units, largest first: each one's value in the smallest unit, and its spellings. Messages use the first spelling.
#[derive(Clone, Copy)]
pub(super) struct Units(&'static [(u64, &'static [&'static str])]);

const ALL_TIME: Units = Units(&[
    (365 * 86_400_000, &["y", "yr", "yrs", "year", "years"]),
    (7 * 86_400_000, &["w", "wk", "wks", "week", "weeks"]),
    (86_400_000, &["d", "day", "days"]),
    (3_600_000, &["h", "hr", "hrs", "hour", "hours"]),
    (60_000, &["m", "min", "mins", "minute", "minutes"]),
    (1_000, &["s", "sec", "secs", "second", "seconds"]),
    (1, &["ms", "msec", "millisecond", "milliseconds"]),
]);

/// The units of time that messages use: days and below.
pub(super) const TIME: Units = Units(ALL_TIME.0.split_at(2).1);

pub(super) const BYTES: Units = Units(&[
    (1 << 40, &["TiB", "Ti"]),
    (1 << 30, &["GiB", "Gi"]),
    (1 << 20, &["MiB", "Mi"]),
    (1 << 10, &["KiB", "Ki"]),
    (1, &["B", "byte", "bytes"]),
]);

impl Units {
    fn factor(self, unit: &str) -> Option<u64> {
        let is_it = |name: &&str| name.eq_ignore_ascii_case(unit);
        Some(self.0.iter().find(|it| it.1.iter().any(is_it))?.0)
    }

    /// The amount in the largest unit that divides it.
    pub(super) fn format(self, amount: u64) -> String {
        match self.0.iter().find(|it| amount.is_multiple_of(it.0)) {
            Some((factor, names)) if amount > 0 => format!("{}{}", amount / factor, names[0]),
            _ => "0".to_owned(),
        }
    }

    /// What to write instead of `text`. Every value that it suggests is in `usual`.
    pub(super) fn advice(self, text: &str, usual: &RangeInclusive<u64>) -> String {
        let fits = |factor| scale(text, factor).is_ok_and(|it| usual.contains(&it));
        let units = self.0.iter().rev().filter(|it| fits(it.0));
        let values: Vec<String> = units.map(|it| format!("`{text}{}`", it.1[0])).collect();
        if values.is_empty() {
            let (least, most) = (self.format(*usual.start()), self.format(*usual.end()));
            return format!("write a number and a unit, from `{least}` to `{most}`");
        }
        format!("write {}", values.join(" or "))
    }
}

/// Parses a duration such as `500ms`, `1m30s`, `1.5h`, `1w` or `7 days`: numbers with units, largest unit first.
/// `usual` has the values that an error may suggest; it is not enforced.
///
/// # Errors
/// If a number or unit is missing, unknown, repeated or out of order, or the sum overflows.
pub fn parse_duration(
    text: &str,
    usual: RangeInclusive<Duration>,
) -> Result<Duration, InvalidValue> {
    parse_millis(text)
        .map(Duration::from_millis)
        .map_err(|reason| reason.help(TIME.advice(text, &millis(&usual))))
}

/// A duration as a file has it, to the millisecond.
#[must_use]
pub fn format_duration(duration: &Duration) -> String {
    TIME.format(u64::try_from(duration.as_millis()).unwrap_or(u64::MAX))
}

/// A size as a file has it.
#[must_use]
pub fn format_size(bytes: &u64) -> String {
    BYTES.format(*bytes)
}

pub(super) fn millis(range: &RangeInclusive<Duration>) -> RangeInclusive<u64> {
    let millis = |it: &Duration| u64::try_from(it.as_millis()).unwrap_or(u64::MAX);
    millis(range.start())..=millis(range.end())
}

pub(super) fn parse_millis(text: &str) -> Result<u64, InvalidValue> {
    let wrong =
        |cause: &str| InvalidValue::new(format!("{} is not a duration: {cause}", quoted(text)));
    let (mut sum, mut previous, mut rest) = (0_u64, u64::MAX, text);
    loop {
        let (number, unit, tail) = split_term(rest).map_err(wrong)?;
        let factor = match unit {
            "M" => return Err(wrong("M could mean minutes or months")),
            "mo" | "month" | "months" => return Err(wrong("months differ in length, so use days")),
            _ => ALL_TIME.factor(unit),
        };
        let factor = factor.ok_or_else(|| wrong("the units are ms, s, m, h, d, w and y"))?;
        if factor >= previous {
            return Err(wrong("each unit must be smaller than the one before"));
        }
        let part = scale(number, factor).map_err(wrong)?;
        sum = sum.checked_add(part).ok_or_else(|| wrong(TOO_LARGE))?;
        if tail.is_empty() {
            return Ok(sum);
        }
        (previous, rest) = (factor, tail);
    }
}

/// Parses a size in bytes such as `512B`, `32KiB`, `1.5 GiB`, or as Kubernetes writes it: `20Gi`.
///
/// # Errors
/// If the number or unit is missing or unknown, or the product overflows.
pub fn parse_size(text: &str) -> Result<u64, InvalidValue> {
    let wrong = |cause: &str| InvalidValue::new(format!("{} is not a size: {cause}", quoted(text)));
    let (number, unit, "") = split_term(text).map_err(wrong)? else {
        return Err(wrong("it must end after its unit"));
    };
    if let Some(factor) = BYTES.factor(unit) {
        return scale(number, factor).map_err(wrong);
    }
    Err(match unit.to_ascii_uppercase().trim_end_matches('B') {
        // Powers of 1000 to Kubernetes, and of 1024 to NGINX.
        prefix @ ("K" | "M" | "G" | "T") => wrong("its unit could be a power of 1000 or of 1024")
            .help(format!("use a binary unit: `{number}{prefix}iB`")),
        _ => wrong("the units are B, KiB, MiB, GiB and TiB"),
    })
}

const TOO_LARGE: &str = "it is too large";

/// Splits `1.5 hours 10m` into `1.5`, `hours` and `10m`.
fn split_term(text: &str) -> Result<(&str, &str, &str), &'static str> {
    fn take(text: &str, wanted: fn(char) -> bool) -> (&str, &str) {
        let (head, tail) = text.split_at(text.find(|it| !wanted(it)).unwrap_or(text.len()));
        (head, tail.trim_start_matches(' '))
    }
    let (number, rest) = take(text, |it| it.is_ascii_digit() || it == '.');
    match (number, take(rest, char::is_alphabetic)) {
        ("", _) if text.starts_with('-') => Err("it is negative"),
        ("", _) => Err("expected a number"),
        _ if rest.starts_with(',') => Err("a number cannot contain a comma"),
        (_, ("", _)) => Err("a number needs a unit"),
        (_, (unit, rest)) => Ok((number, unit, rest)),
    }
}

/// A decimal number times `factor`. It is rounded up, because 0 turns some settings off.
fn scale(number: &str, factor: u64) -> Result<u64, &'static str> {
    let (whole, fraction) = number.split_once('.').unwrap_or((number, "0"));
    let is_digits = |it: &str| !it.is_empty() && it.bytes().all(|it| it.is_ascii_digit());
    if !is_digits(whole) || !is_digits(fraction) {
        return Err("its number is malformed");
    }
    let product = || {
        let digits: u128 = format!("{whole}{fraction}").parse().ok()?;
        let divisor = 10_u128.checked_pow(fraction.len().try_into().ok()?)?;
        u64::try_from(digits.checked_mul(factor.into())?.div_ceil(divisor)).ok()
    };
    product().ok_or(TOO_LARGE)
}
