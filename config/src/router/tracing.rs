//! The `tracing` section of `router.yaml`.

use serde_json::json;

use crate::reader::declare_mapping;
use crate::reader::kinds::{Boolean, integer};

declare_mapping! {
    /// Which identifiers requests get.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub struct Tracing {
        /// Give each request an X-Request-Id. Only the value from a `trusted_proxies` peer is kept.
        pub request_id: bool = defaulted(Boolean, json!(false)),
        /// Start a W3C trace for each request. Only the trace of a `trusted_proxies` peer is continued.
        pub traceparent: bool = defaulted(Boolean, json!(false)),
        /// Percentage of new traces that have the sampled flag.
        pub sample_percent: u8 = defaulted(integer(0..=100), json!(100)) => u8::try_from(sample_percent?).ok()?,
    }
}
