//! What the clients saw, and its comparison with the access log.

use std::collections::BTreeMap;

use harness::wait;
use serde_json::Value;

/// One visitor's results.
#[derive(Default)]
pub(super) struct Score {
    pub(super) client: &'static str,
    pub(super) successes: usize,
    /// Counts by operation and cause.
    pub(super) failures: BTreeMap<String, usize>,
    /// Requests that were in flight on a host when it was destroyed.
    pub(super) cut_off: usize,
    pub(super) exchanges: Vec<Exchange>,
    /// The keys of the rows that PostgreSQL has acknowledged.
    pub(super) rows: Vec<String>,
}

/// A completed request.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Exchange {
    path: String,
    status: u64,
    /// Of the request and the response. A WebSocket has no bodies.
    body_bytes: Option<(u64, u64)>,
}

impl Exchange {
    pub(super) fn new(path: &str, status: u64, sent: u64, received: u64) -> Self {
        Self {
            path: path.to_owned(),
            status,
            body_bytes: (status != 101).then_some((sent, received)),
        }
    }
}

pub(super) fn nothing_failed(scores: &[Score]) {
    let mut total = 0;
    for same in scores.chunk_by(|a, b| a.client == b.client) {
        let succeeded: usize = same.iter().map(|it| it.successes).sum();
        let failed: usize = same.iter().flat_map(|it| it.failures.values()).sum();
        let cut_off: usize = same.iter().map(|it| it.cut_off).sum();
        eprintln!(
            "{:16} {succeeded:6} succeeded {failed:6} failed {cut_off:3} cut off",
            same[0].client
        );
        let mut causes = BTreeMap::<_, usize>::new();
        for (cause, count) in same.iter().flat_map(|it| &it.failures) {
            *causes.entry(cause).or_default() += count;
        }
        for (cause, count) in causes {
            eprintln!("    {count} {cause}");
        }
        total += failed;
    }
    assert!(total == 0, "clients saw {total} failures");
}

/// The log has no failure, and each of the clients' requests exactly once. That also exposes a browser's silent retries.
pub(super) fn log_agrees(scores: &[Score], read_log: impl Fn() -> Vec<Value>) {
    let mut found = BTreeMap::new();
    // The last lines may still be on their way to the journal.
    let agreement = wait::until_true("the access log to agree with the clients", || {
        found = disagreements(scores, &read_log());
        found.is_empty()
    });
    for (kind, cases) in found {
        eprintln!("{} {kind}, such as", cases.len());
        for case in cases.iter().take(3) {
            eprintln!("    {case}");
        }
    }
    agreement.unwrap();
}

/// The cases of each kind.
fn disagreements(scores: &[Score], log: &[Value]) -> BTreeMap<String, Vec<String>> {
    let mut found = BTreeMap::<_, Vec<_>>::new();
    let mut report = |kind: &str, case| found.entry(kind.to_owned()).or_default().push(case);
    let mut unlogged = BTreeMap::<_, usize>::new();
    for exchange in scores.iter().flat_map(|it| &it.exchanges) {
        *unlogged.entry(exchange.clone()).or_default() += 1;
    }
    for line in log {
        let [host, path, reason] =
            ["host", "path", "reason"].map(|it| line[it].as_str().unwrap_or_default());
        let [status, sent, received] = ["status", "request_bytes", "response_bytes"]
            .map(|it| line[it].as_u64().unwrap_or_default());
        // kubectl ends a watch or a session by closing the connection.
        let is_stream = host.starts_with("api-") && (path.contains("watch=true") || status == 101);
        let is_complete = reason.is_empty() || (is_stream && reason == "client-gone");
        if status >= 429 || !is_complete {
            report(&format!("logged as {status} {reason}"), line.to_string());
        } else if host.starts_with("shop-") {
            match unlogged.get_mut(&Exchange::new(path, status, sent, received)) {
                Some(count @ 1..) => *count -= 1,
                _ => report("logged as served but not received", line.to_string()),
            }
        }
    }
    for (exchange, count) in unlogged {
        for _ in 0..count {
            report("received but not logged as served", format!("{exchange:?}"));
        }
    }
    found
}
