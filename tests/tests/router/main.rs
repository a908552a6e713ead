//! The router, from outside: real clients in front of it, NGINX or a recording backend behind it.

#![allow(clippy::unwrap_used, reason = "a test may be blunt")]

mod acme;
mod allow_lists;
mod binary_upgrade;
mod cli;
mod clocks;
mod connection_limit;
mod deadlines;
mod early_answers;
mod ejection;
mod endpoints;
mod far_clients;
mod far_endpoints;
mod first_checks;
mod forwarding;
mod framing;
mod greedy;
mod http2;
mod http2_endpoints;
mod keepalive;
mod load_balancer;
mod log_file;
mod metrics;
mod mixes;
mod no_ipv6;
mod passthrough;
mod pooling;
mod redirect;
mod refusals;
mod reload;
mod request_ids;
mod route_policy;
mod routing;
mod separate_hosts;
mod shares;
mod slow_clients;
mod streaming;
mod targets;
mod tenant_limits;
mod tls;
mod tls_endpoints;
mod two_routers;
mod upgrade;
mod upstream_answers;
mod virtual_address;
