//! Routes that no certificate is for: their visitors fail in the handshake, before there is a request
//! that anybody could log.

use std::sync::Arc;
use std::time::{Duration, Instant};

use config::route::HostMatch;
use config::router::RouterConfig;

use super::Control;
use super::files::FileRule;
use super::load::RouteWarning;
use super::standing::Made;
use crate::route::snapshot::Snapshot;
use crate::route::{Origin, RouteTarget};
use crate::tls::{CertificateStore, FIRST_CERTIFICATE};

/// Names that are kept for whoever asks; the rest is counted.
const SHOWN: usize = 20;
/// How often is looked, at most; a look at a million routes also has its time to rest.
const PERIOD: Duration = Duration::from_secs(1);

/// Routes in force that no certificate covers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Uncovered {
    /// Of files.
    pub files: Names,
    /// Of the registry.
    pub registry: Names,
    /// That of the last snapshot for which this holds.
    pub(super) generation: u64,
}

/// Names, of which there may be very many.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Names {
    /// How many.
    pub total: usize,
    /// The first of them.
    pub shown: Vec<HostMatch>,
}

impl Uncovered {
    pub(super) fn of(snapshot: &Snapshot) -> Self {
        let (mut files, mut registry) = (Vec::new(), Vec::new());
        for target in snapshot.routes.iter() {
            if is_uncovered(target, snapshot) {
                match target.origin {
                    Origin::File { .. } => files.push(&target.host),
                    Origin::Registry => registry.push(&target.host),
                }
            }
        }
        Self {
            files: Names::of(files),
            registry: Names::of(registry),
            generation: snapshot.generation,
        }
    }

    pub(crate) fn total(&self) -> u64 {
        (self.files.total + self.registry.total) as u64
    }
}

impl Names {
    fn of(mut uncovered: Vec<&HostMatch>) -> Self {
        let total = uncovered.len();
        if total > SHOWN {
            uncovered.select_nth_unstable(SHOWN);
            uncovered.truncate(SHOWN);
        }
        uncovered.sort_unstable();
        Self {
            total,
            shown: uncovered.into_iter().cloned().collect(),
        }
    }
}

pub(super) fn is_uncovered(target: &RouteTarget, snapshot: &Snapshot) -> bool {
    target.needs_certificate() && !snapshot.covers_some(&target.host)
}

/// A line for each rule of a file that no certificate covers. Where there is none at all, that is said
/// already.
pub(super) fn warnings(
    files: &[Arc<Made>],
    certificates: &CertificateStore,
    router: &RouterConfig,
) -> Vec<RouteWarning> {
    let acme = router.acme.as_ref();
    let help = match acme {
        Some(_) => "list a wildcard that covers it in `acme.dns.names`",
        None if certificates.is_empty() => return Vec::new(),
        None => FIRST_CERTIFICATE,
    };
    let uncovered = files.iter().flat_map(|it| &it.targets).filter(|it| {
        it.needs_certificate()
            && !certificates.covers_some(&it.host)
            && !acme.is_some_and(|acme| acme.provides_for(&it.host))
    });
    let rules = uncovered.filter_map(|target| FileRule::of(target));
    rules
        .map(|rule| {
            let (file, line, host) = (rule.file.display(), rule.line, rule.host);
            let text = format!(
                "{file}:{line}: no certificate covers {host}: clients get a TLS error; {help}"
            );
            RouteWarning::new(&rule.file.into(), text)
        })
        .collect()
}

/// Looks again after each change of routes or certificates, for as long as the runtime lives.
pub async fn look_for_uncovered(control: Arc<Control>) {
    loop {
        let snapshot = control.published().load_full();
        let mut pause = PERIOD;
        if control.uncovered().generation != snapshot.generation {
            let control = Arc::clone(&control);
            let look = tokio::task::spawn_blocking(move || {
                let begun = Instant::now();
                control.note_uncovered(Uncovered::of(&snapshot));
                begun.elapsed()
            });
            pause = PERIOD.max(look.await.unwrap_or_default() * 20);
        } else {
            drop(snapshot);
        }
        tokio::time::sleep(pause).await;
    }
}
