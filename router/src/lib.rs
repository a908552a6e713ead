//! The HTTPS edge of many tenant clusters. ARCHITECTURE.md follows a request step by step.
//!
//! A request passes through these modules, all on one worker's thread:
//!
//! | module | job |
//! |---|---|
//! | [`listen`] | Accepts the clients' connections. |
//! | [`tls`], `quic` | Select a certificate, and terminate TLS or QUIC. |
//! | `forward` | Reads the request, applies its route's options, and streams both bodies. |
//! | [`route`] | Finds the host's route in an immutable snapshot of the whole configuration. |
//! | [`upstream`] | Chooses an endpoint, and provides a connection to it. |
//!
//! The request path is built on these:
//!
//! | module | job |
//! |---|---|
//! | `worker`, `timers` | Hold the pools, buffers and deadlines of one core's connections. |
//! | [`settings`] | Holds the options of `router.yaml` that apply to every route. |
//! | [`observe`] | Writes metrics, the access log and diagnostics. |
//! | [`limits`] | Counts each tenant's traffic and resources, and keeps the tenant within its share. |
//! | `scheduler` | Orders the responses of an HTTP/2 or HTTP/3 connection by their priority. |
//! | [`wire`] | Parses and writes each protocol's bytes, without I/O. |
//! | `system` | Wraps the facilities of the kernel and of Tokio. |
//!
//! The remaining modules run outside the request path:
//!
//! | module | job |
//! |---|---|
//! | [`cli`] | Implements the commands of the `router` binary. |
//! | [`start`] | Starts, upgrades and stops the process. |
//! | [`control`] | Builds snapshots from the files and the registry, and publishes them to the workers. |
//! | [`acme`] | Orders and renews certificates. |
//! | `name_server` | Serves the routers' DNS zone. |
//! | [`admin`] | Serves the metrics and the status page. |
//! | [`explain`] | Reports what the request path would do with a URL. |
//!
//! The modules below stand on floors; see CONTRIBUTING.md.

#![forbid(unsafe_code)]

pub use registrar;

pub(crate) mod system;
pub(crate) mod timers;
pub mod wire;

pub mod limits;
pub(crate) mod scheduler;
pub mod settings;

pub mod observe;

pub(crate) mod quic;
pub mod tls;

pub mod upstream;

pub mod route;

pub mod control;
pub(crate) mod worker;

pub(crate) mod forward;

pub mod acme;
pub mod explain;
pub mod listen;
pub(crate) mod name_server;

pub mod admin;

pub mod start;

pub mod cli;
