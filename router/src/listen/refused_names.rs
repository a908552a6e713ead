//! Says for which names handshakes are refused, without letting clients fill the log: whoever scans
//! the edge sends names of his own making, as many as he likes.

use std::sync::Mutex;
use std::time::{Duration, Instant};

use crate::route::RouteTable;
use crate::tls::FIRST_CERTIFICATE;
use crate::wire::host::NormalizedHost;

/// Names of one kind that are told in a period, at most. None is told twice in one.
const MOST: usize = 10;
const PERIOD: Duration = Duration::from_secs(3600);

/// Names with a route stand apart: nobody but who writes routes can add to them, so that strangers'
/// inventions leave room for what somebody has to mend.
static ROUTED: Mutex<Told> = Mutex::new(Told::new());
static STRANGE: Mutex<Told> = Mutex::new(Told::new());

/// What was told in this period.
struct Told {
    begun: Option<Instant>,
    names: Vec<Box<str>>,
}

/// Tells of a name for which there is no certificate, if it has not just been told.
pub(super) fn log(name: &str, routes: &RouteTable) {
    let host = NormalizedHost::parse(name).ok();
    let target = host.as_ref().and_then(|host| routes.lookup(host));
    let told = match target {
        Some(_) => &ROUTED,
        None => &STRANGE,
    };
    // Nobody waits here: of those who come at the same time one is enough.
    let is_new = told
        .try_lock()
        .is_ok_and(|mut it| it.is_new(name, Instant::now()));
    match target {
        _ if !is_new => {}
        Some(target) => {
            let tenant = &*target.upstream.tenant;
            tracing::warn!(
                name,
                tenant,
                help =
                    format!("see its order at /acme on the admin address, or {FIRST_CERTIFICATE}"),
                "TLS handshake rejected: the host has a route but no certificate"
            );
        }
        None => tracing::info!(
            name,
            "TLS handshake rejected: no certificate covers the server name"
        ),
    }
}

impl Told {
    const fn new() -> Self {
        Self {
            begun: None,
            names: Vec::new(),
        }
    }

    /// Whether a name is to be told now; if so, it counts as told.
    fn is_new(&mut self, name: &str, now: Instant) -> bool {
        if self
            .begun
            .is_none_or(|begun| now.duration_since(begun) >= PERIOD)
        {
            self.begun = Some(now);
            self.names.clear();
        }
        let is_new = self.names.len() < MOST && !self.names.iter().any(|told| **told == *name);
        if is_new {
            self.names.push(name.into());
        }
        is_new
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_name_is_told_once_in_a_while_and_few_of_them() {
        let (mut told, begun) = (Told::new(), Instant::now());
        assert!(told.is_new("a.test", begun));
        assert!(!told.is_new("a.test", begun + PERIOD / 2));
        let others = (0..1000).filter(|number| told.is_new(&format!("{number}.test"), begun));
        assert_eq!(others.count(), MOST - 1);
        assert!(told.is_new("a.test", begun + PERIOD));
        assert_eq!(told.names.len(), 1);
    }
}
