//! Sockets that clients connect to.

mod https;
mod ipv6;
mod listener;
mod overload;
mod port;
mod postgres;
mod proxied;
mod quic;
mod redirect;
mod refused_names;

pub(crate) use https::serve as serve_https;
pub(crate) use ipv6::fit_to_host;
pub use listener::Neighbours;
pub(crate) use listener::{bind, prefer_bbr, probe_clients, serve};
pub(crate) use port::serve as serve_port;
pub(crate) use postgres::serve as serve_postgres;
pub(crate) use proxied::skip_header as skip_proxy_header;
pub(crate) use quic::serve as serve_quic;
pub(crate) use redirect::serve as serve_redirect;
