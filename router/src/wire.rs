//! The wire formats that the router parses and writes itself.
//!
//! These modules are pure functions over untrusted bytes. They do no I/O and use no other part of the
//! router, so tests and fuzz targets can call them directly. The h2 crate frames HTTP/2.
//!
//! The modules below stand on floors; see CONTRIBUTING.md.

pub mod dns;
pub mod host;
pub mod hpack;
pub mod http1;
pub(crate) mod postgres;
pub(crate) mod priority;
pub mod proxy_protocol;

pub mod http3;
