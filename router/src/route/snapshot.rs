//! What a request may look at: one immutable value behind one pointer.
//!
//! `control` builds a snapshot from files and the registry and publishes it; every worker holds a
//! cached reference and a request uses it only to choose its upstream. A bad file never produces one.
//! What a change did not touch is shared with the snapshot before.

use std::sync::Arc;

use config::route::{HostMatch, zone_covers};

use super::{RouteTable, RouteTarget};
use crate::settings::Settings;
use crate::tls::{AutomaticCertificates, CertEntry, CertificateStore, Challenges};
use crate::wire::host::Host;

/// Everything the data plane needs, as of one change.
#[derive(Clone)]
pub struct Snapshot {
    /// Counts up with every published snapshot, from 1.
    pub generation: u64,
    /// Host rules to upstreams.
    pub routes: RouteTable,
    /// Rules without endpoints, for the names in tenants' zones that have no route.
    pub unavailable: RouteTable,
    /// Server certificates from files, by SNI.
    pub certificates: Arc<CertificateStore>,
    /// Server certificates from ACME, by SNI.
    pub automatic: Arc<AutomaticCertificates>,
    /// The ACME challenges to answer.
    pub challenges: Arc<Challenges>,
    /// Settings that may change while connections live.
    pub settings: Arc<Settings>,
}

impl Snapshot {
    /// The rule that handles a host. A tenant's name does not fall back to another tenant's shared wildcard.
    #[inline]
    pub fn route(&self, host: &Host) -> Option<&Arc<RouteTarget>> {
        let Some(route) = self.routes.lookup(host) else {
            return self.unavailable.lookup_at_any_depth(host);
        };
        if route.shared
            && let Some(owned) = self.unavailable.lookup(host)
            && owned.upstream.tenant != route.upstream.tenant
            && !zone_covers(&owned.host, &route.host)
        {
            return Some(owned);
        }
        Some(route)
    }

    /// The certificates for a server name: from a file, or else from ACME, or else the default.
    /// `None` rejects the handshake.
    pub fn select(&self, sni: Option<&str>) -> Option<Arc<CertEntry>> {
        let automatic = |host: &Host| self.automatic.select(host);
        self.certificates.select_or(sni, automatic)
    }

    /// Whether a certificate from either source covers at least one name of a host rule.
    pub fn covers_some(&self, rule: &HostMatch) -> bool {
        self.certificates.covers_some(rule) || self.automatic.covers(rule)
    }
}
