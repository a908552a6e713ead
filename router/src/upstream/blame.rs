//! Whether failed requests are the fault of an endpoint, or of one application behind it. Pure.
//!
//! An ingress serves many hosts, and a broken application fails on all of its endpoints alike. So an endpoint that has other
//! hosts is at fault only if another endpoint serves a host that it fails, or if it fails many hosts. It has other hosts if the
//! route is a wildcard, or if it has served them recently.

use std::cell::{Cell, RefCell};

use config::route::HostMatch;

/// Different hosts that must fail in a row for the endpoint to be at fault without a comparison.
const MANY_HOSTS: usize = 8;

/// A request's host name.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct HostId {
    /// FNV-1a. A collision only makes two of one tenant's hosts count as one.
    hash: u32,
    has_wildcard_route: bool,
}

impl HostId {
    #[inline]
    pub(crate) fn of(host: &str, route: &HostMatch) -> Self {
        let bytes = host
            .trim_end_matches('.')
            .bytes()
            .map(|it| u32::from(it.to_ascii_lowercase()));
        Self {
            hash: bytes.fold(0x811c_9dc5, |hash, byte| {
                (hash ^ byte).wrapping_mul(0x0100_0193)
            }),
            has_wildcard_route: matches!(route, HostMatch::Suffix(_)),
        }
    }
}

/// The evidence about one endpoint.
#[derive(Default)]
pub(super) struct Blame {
    /// The last two different hosts that it served.
    served: Cell<[Option<HostId>; 2]>,
    /// The hosts that it has failed since.
    failed: RefCell<Vec<HostId>>,
    /// Another endpoint has served one of those.
    is_proven: Cell<bool>,
}

impl Blame {
    #[inline]
    pub(super) fn served(&self, host: HostId) {
        let [last, _] = self.served.get();
        if last != Some(host) {
            self.served.set([Some(host), last]);
        }
        self.failed.borrow_mut().clear();
        self.is_proven.set(false);
    }

    pub(super) fn served_elsewhere(&self, host: HostId) {
        self.is_proven
            .update(|it| it || self.failed.borrow().contains(&host));
    }

    pub(super) fn is_suspect(&self) -> bool {
        !self.failed.borrow().is_empty()
    }

    pub(super) fn is_proven(&self) -> bool {
        self.is_proven.get()
    }

    /// Notes a failure. Returns whether the endpoint may be ejected for it.
    pub(super) fn failed(&self, host: HostId) -> bool {
        let mut failed = self.failed.borrow_mut();
        if !failed.contains(&host) && failed.len() < MANY_HOSTS {
            failed.push(host);
        }
        let has_other_hosts =
            host.has_wildcard_route || self.served.get().into_iter().flatten().any(|it| it != host);
        !has_other_hosts || self.is_proven.get() || failed.len() == MANY_HOSTS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn exact(host: &str) -> HostId {
        HostId::of(host, &"exact.example.org".parse().unwrap())
    }

    #[test]
    fn the_first_request_to_a_wildcard_route_blames_no_endpoint() {
        let (blame, route) = (Blame::default(), "*.example.org".parse().unwrap());
        let host = HostId::of("broken.example.org", &route);
        assert!(!blame.failed(host));
        blame.served_elsewhere(host);
        assert!(blame.failed(host));
    }

    #[test]
    fn an_ingress_is_at_fault_only_for_what_its_peer_serves_or_for_many_hosts() {
        let (blame, [shop, broken]) = (Blame::default(), ["shop", "broken"].map(exact));
        blame.served(broken);
        assert!(blame.failed(exact("BROKEN.")), "it has no other host");
        blame.served(shop);
        for _ in 0..2 * MANY_HOSTS {
            blame.served_elsewhere(shop);
            assert!(!blame.failed(broken));
        }
        blame.served_elsewhere(broken);
        assert!(blame.failed(broken));
        blame.served(shop);
        assert_eq!(
            (1..100).find(|it: &usize| blame.failed(exact(&it.to_string()))),
            Some(MANY_HOSTS)
        );
    }
}
