//! A query for a cluster's recent requests, and each router's response.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::RangeInclusive;

use aws_lc_rs::digest::{SHA256, digest};
use tenant_api::{HostTraffic, LoggedRequest};

/// The user agent of the requests with which a health check asks each router. Tenants are not shown them.
pub const HEALTH_CHECK_AGENT: &str = "gatehouse-health-check";

/// As many as a cluster file can have.
const MAX_ROUTERS: usize = 64;

/// Which requests to return.
#[derive(Clone, Debug)]
pub struct LogQuery {
    /// The cluster's name, which is its tenant at the routers.
    pub cluster: String,
    /// Where the reader has left off.
    pub cursor: Cursor,
    /// The only host name.
    pub host: Option<String>,
    /// The statuses of the responses.
    pub statuses: RangeInclusive<u16>,
    /// The most requests. The newest are returned.
    pub limit: usize,
}

/// A position in each router's log. It names the routers by a digest, so that a tenant does not learn their internal addresses.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Cursor(BTreeMap<u32, u64>);

/// One router's response.
#[derive(Clone, Debug)]
pub struct RouterLog {
    /// The address of its route registry.
    pub router: String,
    /// `None` if it did not respond.
    pub page: Option<LogPage>,
}

/// A router's requests that match a query.
#[derive(Clone, Debug, Default)]
pub struct LogPage {
    /// The requests, without explanations.
    pub requests: Vec<LoggedRequest>,
    /// Where the next query continues.
    pub position: u64,
    /// Whether requests since the query's position may be missing.
    pub skipped: bool,
    /// The counters of the cluster's busiest host names.
    pub hosts: Vec<HostTraffic>,
}

impl Cursor {
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let entry = |text: &str| {
            let (router, position) = text.split_once('.')?;
            Some((
                u32::from_str_radix(router, 16).ok()?,
                position.parse().ok()?,
            ))
        };
        let positions: Option<BTreeMap<_, _>> = text.split_terminator('-').map(entry).collect();
        positions.filter(|it| it.len() <= MAX_ROUTERS).map(Self)
    }

    /// The position in a router's log, if the reader has one.
    #[must_use]
    pub fn position(&self, router: &str) -> Option<u64> {
        self.0.get(&key_of(router)).copied()
    }

    pub(crate) fn set(&mut self, router: &str, position: u64) {
        self.0.insert(key_of(router), position);
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let entries = self
            .0
            .iter()
            .map(|(router, position)| format!("{router:x}.{position}"));
        f.write_str(&Vec::from_iter(entries).join("-"))
    }
}

fn key_of(router: &str) -> u32 {
    let digest = digest(&SHA256, router.as_bytes());
    u32::from_be_bytes(
        *digest
            .as_ref()
            .first_chunk()
            .expect("a SHA-256 has 32 bytes"),
    )
}
