//! Limits that keep one tenant from using up what all tenants share.
//!
//! There are two kinds. Configured limits are exact over all workers, so they are counted in atomics
//! ([`Usage`]), but only while they are set. Shares need no configuration: `share` has their rules, and
//! `account` counts what each tenant holds on a worker. Tenants that have the same [`Owner`] have one share.

mod account;
mod budget;
pub(crate) mod buffers;
pub(crate) mod clients;
mod log_share;
mod owner;
mod pressure;
mod queue;
mod share;
mod tenant;
pub(crate) mod traffic;
mod usage;

pub(crate) use account::{Account, Accounts, Claim, Shared};
pub use budget::Budget;
pub(crate) use log_share::may_log;
pub(crate) use owner::Owner;
pub(crate) use pressure::Pressure;
pub(crate) use share::charge_with_owner;
pub use share::{fair_order, is_within_share};
pub use tenant::{Tenant, Tenants};
pub(crate) use usage::Slots;
pub use usage::Usage;

/// A limit that a request can exceed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Limit {
    /// The tenant's `connections`.
    TenantConnections,
    /// The tenant's `requests`.
    TenantRequests,
    /// The tenant's `requests_per_second`.
    TenantRate,
    /// The upstream's `connections`.
    UpstreamConnections,
    /// The upstream's `requests`.
    UpstreamRequests,
    /// The upstream's `requests_per_second`.
    UpstreamRate,
    /// The tenant's share of the file descriptors for connections to endpoints.
    ConnectionShare,
    /// The tenant's share of a worker's requests in flight.
    RequestShare,
    /// The tenant's share of `buffer_memory`.
    BufferShare,
    /// The tenant's share of a worker's upload windows.
    UploadShare,
    /// A route's `client_requests_per_second`.
    ClientRate,
    /// `per_owner.connections`.
    OwnerConnections,
    /// `per_owner.requests`.
    OwnerRequests,
    /// `per_owner.requests_per_second`.
    OwnerRate,
}

impl Limit {
    /// Every limit, in the order of declaration.
    pub const ALL: [Self; 14] = [
        Self::TenantConnections,
        Self::TenantRequests,
        Self::TenantRate,
        Self::UpstreamConnections,
        Self::UpstreamRequests,
        Self::UpstreamRate,
        Self::ConnectionShare,
        Self::RequestShare,
        Self::BufferShare,
        Self::UploadShare,
        Self::ClientRate,
        Self::OwnerConnections,
        Self::OwnerRequests,
        Self::OwnerRate,
    ];

    /// Its name in logs and metrics.
    pub const fn reason(self) -> &'static str {
        match self {
            Self::TenantConnections => "tenant-connection-limit",
            Self::TenantRequests => "tenant-request-limit",
            Self::TenantRate => "tenant-rate-limit",
            Self::UpstreamConnections => "upstream-connection-limit",
            Self::UpstreamRequests => "upstream-request-limit",
            Self::UpstreamRate => "upstream-rate-limit",
            Self::ConnectionShare => "tenant-connection-share",
            Self::RequestShare => "tenant-request-share",
            Self::BufferShare => "tenant-buffer-share",
            Self::UploadShare => "tenant-upload-share",
            Self::ClientRate => "client-rate-limit",
            Self::OwnerConnections => "owner-connection-limit",
            Self::OwnerRequests => "owner-request-limit",
            Self::OwnerRate => "owner-rate-limit",
        }
    }

    /// The status of the response to a request that exceeds it.
    pub const fn status(self) -> u16 {
        match self {
            Self::TenantRate | Self::UpstreamRate | Self::ClientRate | Self::OwnerRate => 429,
            _ => 503,
        }
    }
}
