//! What a request may look at: one immutable value behind one pointer.
//!
//! `control` builds a snapshot from files and the registry and publishes it; every worker holds a
//! cached reference and a request uses it only to choose its upstream. A bad file never produces one.
//! What a change did not touch is shared with the snapshot before.

use std::sync::Arc;

use crate::route::RouteTable;
use crate::settings::Settings;
use crate::tls::CertificateStore;

/// Everything the data plane needs, as of one change.
pub struct Snapshot {
    /// Counts up with every published snapshot, from 1.
    pub generation: u64,
    /// Host rules to upstreams.
    pub routes: RouteTable,
    /// Server certificates by SNI.
    pub certificates: Arc<CertificateStore>,
    /// Settings that may change while connections live.
    pub settings: Arc<Settings>,
}
