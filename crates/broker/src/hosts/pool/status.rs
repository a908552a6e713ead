//! What `provisioner pool status` shows of a host. Pure.

use std::net::IpAddr;

use config::plans::Size;
use serde::Serialize;

use super::leases::{Leases, Record, State};

/// A host of the pool, as the operator sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct HostStatus {
    /// Its name in the pool.
    pub host: String,
    /// Its address.
    pub address: IpAddr,
    /// Its current size. `None` after a resize that did not finish.
    pub size: Option<Size>,
    /// Its failure domain.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub zone: Option<String>,
    /// `free`, `leased`, `reimaging`, `quarantined` or `unverified`.
    pub state: &'static str,
    /// The cluster that has it, or had it last if it is not clean yet.
    pub cluster: Option<String>,
    /// That cluster's tenant.
    pub tenant: Option<String>,
    /// Why it needs the operator's attention.
    pub reason: Option<String>,
    /// Its public SSH key, if the file, a hook or `mark-clean` has given one.
    pub host_key: Option<String>,
    /// Why it is not leased although it is free: a tenant has had its SSH host key.
    pub blocked: Option<String>,
    /// Whether it is quarantined and counts against that tenant's quota.
    pub charged: bool,
}

impl HostStatus {
    /// `is_busy`: one of its hooks is running. `compromise`: why its host key cannot be used.
    pub(super) fn of(
        record: &Record,
        leases: &Leases,
        is_busy: bool,
        compromise: Option<&String>,
    ) -> Self {
        let (state, reason) = match &record.state {
            State::Free => ("free", None),
            State::Leased(_) => ("leased", None),
            State::Reimaging { .. } if is_busy => ("reimaging", None),
            State::Reimaging { .. } => (
                "quarantined",
                Some("the reimage hook was interrupted".to_owned()),
            ),
            State::Quarantined { reason, .. } => ("quarantined", Some(reason.clone())),
            State::Unverified => {
                let missing = leases.missing().next();
                let suspect = |it: &Record| format!("may be {} ({})", it.name, it.address);
                ("unverified", missing.map(suspect))
            }
        };
        Self {
            host: record.name.clone(),
            address: record.address,
            size: record.size,
            zone: record.zone.clone(),
            state,
            host_key: record.host_key.clone(),
            blocked: compromise.cloned(),
            charged: record.awaits_reinstallation() && !is_busy,
            cluster: record.lease().map(|it| it.cluster.clone()),
            tenant: record.lease().map(|it| it.tenant.clone()),
            reason: match record.is_listed {
                true => reason,
                false => Some("missing from the pool file".to_owned()),
            },
        }
    }
}
