//! Limits on the traffic of a tenant or an upstream.

use crate::net::kinds::{SizeKind, size};
use crate::reader::kinds::{integer, mapping};
use crate::reader::{Fields, Mapping, declare_mapping};

/// The largest value of any limit.
pub const MAX_LIMIT: u32 = 10_000_000;

/// Upper bounds of the buckets of a tenant's latency, in microseconds. There are few, because each is a time series for each tenant.
pub const LATENCY_BOUNDS: [u64; 6] = [5_000, 25_000, 100_000, 500_000, 2_500_000, 10_000_000];

/// Limits on one router, over all of its workers. `None` is no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TrafficLimits {
    /// Connections to endpoints that carry a request.
    pub connections: Option<u32>,
    /// Requests in flight, including watches and upgraded connections.
    pub requests: Option<u32>,
    /// Requests per second, with a burst of the same size.
    pub requests_per_second: Option<u32>,
}

declare_mapping! {
    /// The limits that an operator sets for a tenant.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
    pub struct TenantLimits {
        /// Limits for all upstreams of a tenant together.
        pub per_tenant: TrafficLimits = optional(mapping::<TrafficLimits>()) => per_tenant?.unwrap_or_default(),
        /// Limits for each upstream of a tenant.
        pub per_upstream: TrafficLimits = optional(mapping::<TrafficLimits>()) => per_upstream?.unwrap_or_default(),
    }
}

impl TrafficLimits {
    /// These limits, with those of `fallback` where one is not set.
    #[must_use]
    pub fn or(self, fallback: Self) -> Self {
        self.combine(fallback, Option::or)
    }

    /// The lower of each two limits.
    #[must_use]
    #[inline]
    pub fn lowest(self, other: Self) -> Self {
        self.combine(other, |a, b| a.into_iter().chain(b).min())
    }

    #[inline]
    fn combine(self, other: Self, pick: impl Fn(Option<u32>, Option<u32>) -> Option<u32>) -> Self {
        Self {
            connections: pick(self.connections, other.connections),
            requests: pick(self.requests, other.requests),
            requests_per_second: pick(self.requests_per_second, other.requests_per_second),
        }
    }
}

impl TenantLimits {
    /// These limits, with those of `fallback` where one is not set.
    #[must_use]
    pub fn or(self, fallback: Self) -> Self {
        Self {
            per_tenant: self.per_tenant.or(fallback.per_tenant),
            per_upstream: self.per_upstream.or(fallback.per_upstream),
        }
    }
}

/// A field that limits the size of a request body.
pub(crate) fn body_size() -> SizeKind {
    size(1, 1 << 40).usually(1 << 10, 1 << 40)
}

impl Mapping for TrafficLimits {
    fn fields(f: &mut Fields<'_>) -> Option<Self> {
        let mut limit = |name, about| {
            let value = f.optional(name, about, integer(1..=MAX_LIMIT.into()))?;
            value.map(u32::try_from).transpose().ok()
        };
        let connections = limit(
            "connections",
            "Connections to endpoints that carry a request. Over the limit: 503.",
        );
        let requests = limit(
            "requests",
            "Requests in flight, including watches and WebSockets. Over the limit: 503.",
        );
        let requests_per_second = limit(
            "requests_per_second",
            "Requests per second, with a burst of the same size. Over the limit: 429.",
        );
        Some(Self {
            connections: connections?,
            requests: requests?,
            requests_per_second: requests_per_second?,
        })
    }
}
