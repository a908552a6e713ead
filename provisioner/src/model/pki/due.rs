//! Whether a certificate on a host is to be made anew.

use std::collections::BTreeSet;
use std::net::IpAddr;

use agent::component::Certificate;
use agent::facts::CertificateFact;

/// In seconds.
pub(crate) const DAY: i64 = 24 * 60 * 60;
/// How long certificates and the registry's tokens are valid, in seconds.
pub(crate) const LIFETIME: i64 = 365 * DAY;
/// How long before they expire both are renewed: after two thirds of their lifetime.
pub(crate) const RENEWED_BEFORE: i64 = LIFETIME / 3;

/// Why the certificate on a host is to be made anew; `None`: it is as it should be. `now` in seconds since 1970.
#[must_use]
pub(crate) fn due(
    found: Option<&CertificateFact>,
    wanted: &Certificate,
    now: i64,
) -> Option<String> {
    let Some(found) = found else {
        return Some("is missing".to_owned());
    };
    if found.signed_by != Some(wanted.authority) {
        return Some("is signed by a different CA".to_owned());
    }
    if found.common_name != wanted.common_name {
        let (has, needs) = (&found.common_name, &wanted.common_name);
        return Some(format!("is for {has}, not {needs}"));
    }
    if found.organization != wanted.organization {
        return Some("is for a different organization".to_owned());
    }
    let (has, needs) = (plain(&found.names), plain(&wanted.names));
    if has != needs {
        return Some(difference(&has, &needs));
    }
    if found.server != wanted.server {
        return Some("has the wrong key usage".to_owned());
    }
    match found.not_after - now {
        left if left <= 0 => Some("has expired".to_owned()),
        left if left <= RENEWED_BEFORE => Some(format!("expires within {} days", left / DAY + 1)),
        _ => None,
    }
}

/// Names in one spelling, so that `::1` and `0:0:0:0:0:0:0:1` are no difference.
fn plain(names: &[String]) -> BTreeSet<String> {
    let plain = |name: &String| match name.parse::<IpAddr>() {
        Ok(address) => address.to_string(),
        Err(_) => name.to_ascii_lowercase(),
    };
    names.iter().map(plain).collect()
}

fn difference(has: &BTreeSet<String>, needs: &BTreeSet<String>) -> String {
    let listed = |names: Vec<&String>| {
        let names: Vec<&str> = names.into_iter().map(String::as_str).collect();
        names.join(", ")
    };
    let (lacks, more) = (
        needs.difference(has).collect::<Vec<_>>(),
        has.difference(needs).collect::<Vec<_>>(),
    );
    if lacks.is_empty() {
        format!("is still valid for {}", listed(more))
    } else {
        format!("is not valid for {}", listed(lacks))
    }
}
