//! The `tracing` section of `router.yaml`.

use serde_json::json;

use crate::reader::kinds::{Boolean, integer};
use crate::reader::{Fields, Mapping};

/// Which identifiers requests get.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Tracing {
    /// `X-Request-Id`. Off.
    pub request_id: bool,
    /// W3C `traceparent`. Off.
    pub traceparent: bool,
    /// Percentage of new traces that are marked as sampled. 100.
    pub sample_percent: u8,
}

impl Mapping for Tracing {
    fn fields(f: &mut Fields<'_>) -> Option<Self> {
        let request_id = f.defaulted(
            "request_id",
            "Give each request an X-Request-Id. Only the value from a `trusted_proxies` peer is kept.",
            Boolean,
            json!(false),
        );
        let traceparent = f.defaulted(
            "traceparent",
            "Start a W3C trace for each request. Only the trace of a `trusted_proxies` peer is continued.",
            Boolean,
            json!(false),
        );
        let sample_percent = f.defaulted(
            "sample_percent",
            "Percentage of new traces that have the sampled flag.",
            integer(0..=100),
            json!(100),
        );
        Some(Self {
            request_id: request_id?,
            traceparent: traceparent?,
            sample_percent: u8::try_from(sample_percent?).ok()?,
        })
    }
}
