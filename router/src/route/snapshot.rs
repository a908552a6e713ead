//! A request reads all configuration from one immutable value behind one pointer.
//!
//! `control` builds a snapshot from files and the registry and publishes it; every worker holds a
//! cached reference and a request uses it only to choose its upstream. A bad file never produces one.
//! A new snapshot shares its unchanged parts with the previous one.

use std::sync::Arc;

use config::route::{HostMatch, zone_covers};

use super::{RouteTable, RouteTarget};
use crate::settings::ReloadableSettings;
use crate::tls::{AutomaticCertificates, CertEntry, CertificateStore, Challenges};
use crate::wire::host::NormalizedHost;

/// The complete configuration of the data plane at one point in time.
#[derive(Clone)]
pub struct Snapshot {
    /// The generation starts at 1, and increases with every published snapshot.
    pub generation: u64,
    /// This table maps host rules to upstreams.
    pub routes: RouteTable,
    /// These rules have no endpoints. They match the names in tenants' zones that have no route.
    pub unavailable: RouteTable,
    /// Server certificates from files, by SNI.
    pub certificates: Arc<CertificateStore>,
    /// Server certificates from ACME, by SNI.
    pub automatic: Arc<AutomaticCertificates>,
    /// The ACME challenges to answer.
    pub challenges: Arc<Challenges>,
    /// These settings apply to every route.
    pub settings: Arc<ReloadableSettings>,
}

impl Snapshot {
    /// Returns the rule that handles a host. A tenant's name does not fall back to another tenant's shared wildcard.
    #[inline]
    pub fn route(&self, host: &NormalizedHost) -> Option<&Arc<RouteTarget>> {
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

    /// Selects the certificates for a server name: from a file, or else from ACME, or else the default.
    /// `None` rejects the handshake.
    pub fn select(&self, sni: Option<&str>) -> Option<Arc<CertEntry>> {
        let automatic = |host: &NormalizedHost| self.automatic.select(host);
        self.certificates.select_or(sni, automatic)
    }

    /// Whether a certificate from either source covers at least one name of a host rule.
    pub fn covers_some(&self, rule: &HostMatch) -> bool {
        self.certificates.covers_some(rule) || self.automatic.covers(rule)
    }
}
