//! The protocols of clients and endpoints, behind the traits of `peer`.

mod http1_body;
mod http1_client;
mod http1_endpoint;
mod http2_client;
pub(super) mod http2_endpoint;
mod http3_client;

pub(super) use http1_client::Http1Client;
pub(super) use http1_endpoint::Http1Endpoint;
pub(super) use http2_client::Http2Client;
pub(super) use http2_endpoint::Http2Endpoint;
pub(super) use http3_client::{Http3Client, Unreadable};
