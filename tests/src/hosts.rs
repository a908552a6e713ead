//! Hosts: network namespaces, and Debians with a systemd of their own.

pub mod congestion;
pub mod faketime;
pub mod line;
pub mod machine;
pub mod namespace;
#[allow(unsafe_code)]
pub mod no_ipv6;
pub mod real_host;
