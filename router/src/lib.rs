//! The HTTPS edge of many tenant clusters.
//!
//! One request's way, from the top: `listen` accepts, `tls` terminates TLS, `forward` reads the request
//! (`http1`), decides by host (`route`), takes a connection (`upstream`) and carries the answer
//! back. `control` builds the snapshots all of that looks at; see ARCHITECTURE.md.
//!
//! The modules below stand on floors; see CONTRIBUTING.md.

#![forbid(unsafe_code)]

pub use registrar;

pub(crate) mod delegate;
pub(crate) mod state_files;
pub(crate) mod tcp_info;
pub(crate) mod traffic;

pub mod limits;

pub mod error_pages;
pub(crate) mod fairness;
pub mod host;
pub mod hpack;
pub mod http1;
pub mod observe;
pub(crate) mod postgres;
pub mod proxy_protocol;
pub(crate) mod timers;

pub mod http3;
pub(crate) mod quic;
pub mod settings;
pub mod tls;

pub mod upstream;

pub mod route;

pub mod snapshot;

pub mod control;
pub(crate) mod worker;

pub(crate) mod forward;

pub mod acme;
pub mod explain;
pub mod listen;

pub mod admin;

pub mod start;

pub mod cli;
