//! The API's entries in the audit log: changes, downloads of credentials, and failed logins.

use std::net::{IpAddr, SocketAddr};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use axum::extract::Request;
use axum::http::{HeaderMap, StatusCode};

/// Anybody can fail to log in, and must not push other entries out of the log.
const FAILURES_PER_WINDOW: u64 = 20;
const WINDOW: Duration = Duration::from_secs(60);
const MAX_CHARS: usize = 600;

/// The address of a request's connection.
#[derive(Clone, Copy)]
pub(super) struct Peer(pub SocketAddr);

/// A request, before it is served.
#[derive(Clone)]
pub(super) struct Entry {
    action: String,
    from: String,
    is_routine: bool,
}

/// The failed logins of the current window.
#[derive(Default)]
pub(super) struct Failures(Mutex<(Option<Instant>, u64)>);

/// Whether a GET of this path returns a kubeconfig.
pub(super) fn is_credential(path: &str) -> bool {
    matches!(
        Vec::from_iter(path.split('/'))[..],
        [_, "v2", _, _, "service_bindings", _] | [_, "v1", _, _, _, _, "credentials", _]
    )
}

impl Entry {
    pub(super) fn of(request: &Request) -> Self {
        let (method, path) = (request.method(), request.uri().path());
        let peer = request.extensions().get::<Peer>();
        let peer = peer.map(|it| it.0.ip().to_string()).unwrap_or_default();
        // Whoever connects directly can claim any client, so both are logged.
        let client = forwarded_for(request.headers());
        Self {
            action: format!("{method} {path}").chars().take(MAX_CHARS).collect(),
            from: client.map_or_else(|| peer.clone(), |it| format!("{it} via {peer}")),
            is_routine: method.is_safe() && !is_credential(path),
        }
    }

    pub(super) fn served(&self, who: &str, status: StatusCode) {
        if !self.is_routine {
            self.write(who, &status.as_u16().to_string());
        }
    }

    /// `account`: the user name, if there is such an account. Another may be a mistyped password.
    pub(super) fn rejected(&self, account: Option<&str>, failures: &Failures) {
        let who = account.map_or_else(|| "unknown".to_owned(), |it| format!("account {it}"));
        match failures.count(Instant::now()) {
            ..FAILURES_PER_WINDOW => self.write(&who, "login failed"),
            FAILURES_PER_WINDOW => self.write(
                &who,
                "login failed; further ones within this minute are not logged",
            ),
            _ => {}
        }
    }

    fn write(&self, who: &str, result: &str) {
        tracing::info!(target: "audit", who, from = self.from, action = self.action, result, "request");
    }
}

/// The client that a router has appended to the request.
pub(super) fn forwarded_for(headers: &HeaderMap) -> Option<IpAddr> {
    let last = headers.get_all("x-forwarded-for").iter().next_back()?;
    last.to_str().ok()?.rsplit(',').next()?.trim().parse().ok()
}

impl Failures {
    fn count(&self, now: Instant) -> u64 {
        let (start, count) = &mut *self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if start.is_none_or(|it| now - it >= WINDOW) {
            (*start, *count) = (Some(now), 0);
        }
        *count += 1;
        *count
    }
}

#[cfg(test)]
mod tests {
    use axum::body::Body;

    use super::*;

    fn entry(method: &str, path: &str) -> Entry {
        let request = Request::builder()
            .method(method)
            .uri(format!("/v2/service_instances/{path}"));
        let request = request
            .header("x-forwarded-for", "forged, 203.0.113.7")
            .extension(Peer(([10, 0, 0, 1], 1).into()));
        Entry::of(&request.body(Body::empty()).unwrap())
    }

    #[test]
    fn changes_and_kubeconfigs_are_logged_with_their_client_and_polls_are_not() {
        assert_eq!(entry("PUT", "shop").from, "203.0.113.7 via 10.0.0.1");
        assert!(!entry("DELETE", "shop").is_routine);
        assert!(!entry("GET", "shop/service_bindings/last_operation").is_routine);
        assert!(entry("GET", "shop/service_bindings/ci/last_operation").is_routine);
        assert!(entry("GET", "shop").is_routine);
    }

    #[test]
    fn failed_logins_are_counted_for_each_minute() {
        let (failures, now) = (Failures::default(), Instant::now());
        assert_eq!(
            [now, now, now + WINDOW].map(|it| failures.count(it)),
            [1, 2, 1]
        );
    }
}
