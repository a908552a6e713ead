//! The version of a platform's secrets.
//!
//! A rotation gives each router and broker a higher serial together with its new secrets. When all that are reachable have it, the
//! serial is written to their stores. A host that missed the rotation then finds a higher serial there than its own, and so
//! knows that the passwords and tokens which it would accept have been revoked.

/// The key that holds the serial as a decimal number, below the prefix of the route registry's store and of the broker's.
pub const KEY: &str = "meta/secrets-serial";

/// Starts the line of the operators' token file that has a router's serial. Earlier routers take the line for a comment.
pub const LINE_PREFIX: &str = "# secrets serial: ";

/// Whether secrets of the serial `own` are outdated, given the value of [`KEY`]. An unreadable value outdates all secrets.
#[must_use]
pub fn is_outdated(own: u64, stored: Option<&[u8]>) -> bool {
    stored.is_some_and(|value| parse(value).is_none_or(|stored| stored > own))
}

/// Reads a serial.
#[must_use]
pub fn parse(value: &[u8]) -> Option<u64> {
    str::from_utf8(value).ok()?.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_higher_or_unreadable_serial_outdates_secrets() {
        for (stored, expected) in [
            (None, false),
            (Some("6"), false),
            (Some("7\n"), false),
            (Some("8"), true),
            (Some("eight"), true),
        ] {
            assert_eq!(
                is_outdated(7, stored.map(str::as_bytes)),
                expected,
                "{stored:?}"
            );
        }
    }
}
