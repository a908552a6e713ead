//! Conversions between [`SystemTime`], Unix time and RFC 3339 text. A time before 1970 counts as the start of 1970.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use time::UtcDateTime;

/// `2026-11-23T20:27:53.123456Z`. The width is fixed, so the texts sort by time.
#[must_use]
pub fn rfc3339(time: SystemTime) -> String {
    let (utc, micros) = (utc(time), since_epoch(time).subsec_micros());
    let (date, (hour, minute, second)) = (utc.date(), utc.as_hms());
    format!("{date}T{hour:02}:{minute:02}:{second:02}.{micros:06}Z")
}

/// `2026-11-23T20:27:53Z`, as Kubernetes writes it.
#[must_use]
pub fn rfc3339_seconds(time: SystemTime) -> String {
    format!("{:.19}Z", rfc3339(time))
}

/// `2026-11-23`, in UTC.
#[must_use]
pub fn date(time: SystemTime) -> String {
    utc(time).date().to_string()
}

/// The time since 1970.
#[must_use]
pub fn since_epoch(time: SystemTime) -> Duration {
    time.duration_since(UNIX_EPOCH).unwrap_or_default()
}

/// Seconds since 1970.
#[must_use]
pub fn unix_seconds(time: SystemTime) -> u64 {
    since_epoch(time).as_secs()
}

/// Seconds since 1970, in the type of a certificate's dates.
#[must_use]
pub fn signed_unix_seconds(time: SystemTime) -> i64 {
    unix_seconds(time).try_into().unwrap_or(i64::MAX)
}

/// Milliseconds since 1970.
#[must_use]
pub fn unix_millis(time: SystemTime) -> i64 {
    since_epoch(time).as_millis().try_into().unwrap_or(i64::MAX)
}

/// The time that is `seconds` after 1970, or the nearest one that can be represented.
#[must_use]
pub fn from_unix_seconds(seconds: impl Into<i128>) -> SystemTime {
    UNIX_EPOCH + Duration::from_secs(seconds.into().clamp(0, i64::MAX.into()) as u64)
}

/// RFC 3339 ends with the year 9999.
fn utc(time: SystemTime) -> UtcDateTime {
    UtcDateTime::from_unix_timestamp(signed_unix_seconds(time)).unwrap_or(UtcDateTime::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_out_of_range_are_clamped() {
        assert_eq!(date(from_unix_seconds(i64::MIN)), "1970-01-01");
        assert_eq!(date(UNIX_EPOCH - Duration::from_secs(1)), "1970-01-01");
        assert_eq!(date(from_unix_seconds(u64::MAX)), "9999-12-31");
    }

    #[test]
    fn dates_are_civil() {
        let at = |seconds| rfc3339(UNIX_EPOCH + Duration::from_secs(seconds));
        assert_eq!(at(0), "1970-01-01T00:00:00.000000Z");
        assert_eq!(at(951_782_400), "2000-02-29T00:00:00.000000Z");
        assert_eq!(at(951_868_799), "2000-02-29T23:59:59.000000Z");
        assert_eq!(at(4_107_542_399), "2100-02-28T23:59:59.000000Z");
        assert_eq!(at(4_107_542_400), "2100-03-01T00:00:00.000000Z");
    }
}
