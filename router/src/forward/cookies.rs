//! Keeps a tenant's cookies from other tenants.
//!
//! A cookie loses its `Domain` attribute if that names a shared domain. The client then returns it only to the host that has set it.

use super::peer::Head;
use crate::route::SharedDomains;

pub(super) const SET_COOKIE: &str = "set-cookie";

/// Whether a response has a cookie whose `Domain` must go. `domains` is called only for cookies with that attribute.
#[inline]
pub(super) fn has_shared_cookie(head: Head<'_>, domains: impl Fn() -> SharedDomains) -> bool {
    let is_shared = |cookie: &[u8]| {
        let mut values = attributes(cookie).skip(1).filter_map(domain_of);
        values.any(|domain| is_shared(domain, &domains()))
    };
    match head {
        Head::Http1(head) => head.end_to_end_fields().any(|(name, value)| {
            name.eq_ignore_ascii_case(SET_COOKIE.as_bytes()) && is_shared(value)
        }),
        Head::Http2 { parts, .. } => {
            let mut cookies = parts.headers.get_all(http::header::SET_COOKIE).into_iter();
            cookies.any(|value| is_shared(value.as_bytes()))
        }
    }
}

/// The value of a `Set-Cookie` field without its shared domains.
pub(super) fn host_only(cookie: &[u8], domains: &SharedDomains) -> Vec<u8> {
    let kept = attributes(cookie).enumerate().filter(|(index, attribute)| {
        *index == 0 || !domain_of(attribute).is_some_and(|it| is_shared(it, domains))
    });
    Vec::from_iter(kept.map(|(_, attribute)| attribute)).join(&b';')
}

/// The cookie's name and value, and then its attributes (RFC 6265, section 5.2).
fn attributes(cookie: &[u8]) -> impl Iterator<Item = &[u8]> {
    cookie.split(|it| *it == b';')
}

fn domain_of(attribute: &[u8]) -> Option<&[u8]> {
    let (name, value) = attribute.split_at(memchr::memchr(b'=', attribute)?);
    name.trim_ascii()
        .eq_ignore_ascii_case(b"domain")
        .then(|| value[1..].trim_ascii())
}

/// Clients differ in how they read quotes, escapes and Unicode, so a domain that has any counts as shared.
fn is_shared(domain: &[u8], domains: &SharedDomains) -> bool {
    let is_plain = |it: &u8| it.is_ascii_alphanumeric() || b".-_".contains(it);
    let name = String::from_utf8_lossy(domain).to_ascii_lowercase();
    !domain.iter().all(is_plain) || domains.contains(name.trim_matches('.'))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::route::tests::build;

    fn rewritten(cookie: &str) -> String {
        let table = build(&["*-apps-7.k8s.example.org", "www.shop.test"]).unwrap();
        String::from_utf8(host_only(cookie.as_bytes(), table.shared_domains())).unwrap()
    }

    #[test]
    fn every_spelling_of_a_shared_domain_is_removed() {
        for attribute in [
            " Domain=k8s.example.org",
            "domain = .K8S.Example.org\t",
            "DOMAIN=example.org.",
            "Domain=\"k8s.example.org\"",
            "Domain=k8s.exampl%65.org",
            "Domain=k8s\u{3002}example.org",
            "Domain=example.org;Domain=k8s.example.org",
        ] {
            assert_eq!(
                rewritten(&format!("a=b;{attribute}; Secure")),
                "a=b; Secure"
            );
        }
    }

    #[test]
    fn a_tenants_own_domain_and_the_cookies_value_stay() {
        for cookie in [
            "a=b; Domain=shop.test",
            "a=b; Domain=web-apps-7.k8s.example.org",
            "domain=k8s.example.org; Path=/domain=example.org",
            "a=b; Domain",
            "",
        ] {
            assert_eq!(rewritten(cookie), cookie);
        }
    }

    proptest! {
        #[test]
        fn nothing_is_left_to_remove(cookie in "(a|=|;| |\\.|[dD]omain|example\\.org){0,12}") {
            let once = rewritten(&cookie);
            prop_assert_eq!(rewritten(&once), once);
        }
    }
}
