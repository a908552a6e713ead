//! The API's entries in the audit log: changes, downloads of credentials, and failed logins.
//!
//! Each entry goes to the audit log's own files and to the process's log. An account's rate of changes bounds its entries. Failed
//! logins and refused requests change nothing, so each minute logs only the first of them.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant, SystemTime};

use axum::extract::Request;
use axum::http::{HeaderMap, StatusCode};
use daemon::timestamp::rfc3339;

use crate::shared::Broker;
use crate::storage::audit_files::AuditFiles;

const FAILURES_PER_WINDOW: u64 = 20;
const REFUSALS_PER_WINDOW: u64 = 100;
const WINDOW: Duration = Duration::from_secs(60);
const MAX_CHARS: usize = 600;
/// The entries that may wait for a slow disk.
const QUEUE_LENGTH: usize = 10_000;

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

/// Where entries are written.
pub(super) struct AuditLog {
    lines: SyncSender<(SystemTime, String)>,
    /// The refused requests of each account. `None` counts the failed logins, and the requests of people without an account.
    failures: Mutex<HashMap<Option<String>, Failures>>,
}

/// The start of the current window, and the failures in it.
#[derive(Default)]
struct Failures(Option<Instant>, u64);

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

    /// Whether it is logged when it has been served.
    pub(super) fn is_audited(&self) -> bool {
        !self.is_routine
    }

    pub(super) fn served(&self, who: &str, status: StatusCode, log: &AuditLog) {
        if self.is_audited() {
            self.write(who, status.as_str(), log);
        }
    }

    /// `account`: the one that is charged for the request.
    pub(super) fn refused(
        &self,
        who: &str,
        account: Option<&str>,
        status: StatusCode,
        log: &AuditLog,
    ) {
        if self.is_audited() {
            self.write_failure(who, account, status.as_str(), log);
        }
    }

    /// The client has disconnected, or the request has timed out.
    pub(super) fn interrupted(&self, who: &str, log: &AuditLog) {
        if self.is_audited() {
            self.write(who, "interrupted; it may have taken effect", log);
        }
    }

    /// `account`: the user name, if there is such an account. Another may be a mistyped password.
    pub(super) fn rejected(&self, account: Option<&str>, log: &AuditLog) {
        let who = account.map_or_else(|| "unknown".to_owned(), |it| format!("account {it}"));
        self.write_failure(&who, None, "login failed", log);
    }

    fn write_failure(&self, who: &str, account: Option<&str>, result: &str, log: &AuditLog) {
        let limit = account.map_or(FAILURES_PER_WINDOW, |_| REFUSALS_PER_WINDOW);
        let mut failures = log.failures.lock().unwrap_or_else(PoisonError::into_inner);
        let count = failures
            .entry(account.map(str::to_owned))
            .or_default()
            .count(Instant::now());
        if count < limit {
            self.write(who, result, log);
        } else if count == limit {
            self.write(
                who,
                &format!("{result}; further ones within this minute are not logged"),
                log,
            );
        }
    }

    fn write(&self, who: &str, result: &str, log: &AuditLog) {
        let now = SystemTime::now();
        let time = rfc3339(now);
        let line = serde_json::json!({
            "timestamp": time, "who": who, "from": self.from, "action": self.action, "result": result, "target": "audit",
        });
        // `provisioner platform audit` merges both copies by `time`, so an entry that misses its file is not lost.
        let _ = log.lines.try_send((now, line.to_string()));
        tracing::info!(target: "audit", who, from = self.from, action = self.action, result, time, "request");
    }
}

impl AuditLog {
    /// Starts the thread that writes the files, so that a disk which hangs stops no request.
    pub(super) fn start(broker: &Arc<Broker>) -> std::io::Result<Self> {
        let (lines, queue) = sync_channel(QUEUE_LENGTH);
        let broker = Arc::clone(broker);
        let thread = std::thread::Builder::new().name("audit".to_owned());
        thread.spawn(move || write_files(&broker, &queue))?;
        Ok(Self {
            lines,
            failures: Mutex::default(),
        })
    }
}

/// Keeps each entry until its file can be written.
fn write_files(broker: &Broker, queue: &Receiver<(SystemTime, String)>) {
    let mut files = AuditFiles::new(&broker.config.state);
    for (time, line) in queue {
        while let Err(error) = files.append(time, &line) {
            let problem = format!(
                "cannot write the audit log in {}: {error}",
                broker.config.state.display()
            );
            broker.view.set_problem("audit-log", Some(problem));
            std::thread::sleep(Duration::from_secs(1));
        }
        broker.view.set_problem("audit-log", None);
    }
}

/// The client that a router has appended to the request.
pub(super) fn forwarded_for(headers: &HeaderMap) -> Option<IpAddr> {
    let last = headers.get_all("x-forwarded-for").iter().next_back()?;
    last.to_str().ok()?.rsplit(',').next()?.trim().parse().ok()
}

impl Failures {
    fn count(&mut self, now: Instant) -> u64 {
        let Self(start, count) = self;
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
        let (mut failures, now) = (Failures::default(), Instant::now());
        assert_eq!(
            [now, now, now + WINDOW].map(|it| failures.count(it)),
            [1, 2, 1]
        );
    }
}
