//! What the provisioner runs on hosts, and the types that both sides exchange.
//!
//! [`host`] executes the provisioner's [requests](protocol) for the length of an SSH connection. The load balancer and the
//! WireGuard daemon run as units. [`cli`] starts all three.
//!
//! The modules below stand on floors; see CONTRIBUTING.md.

#![forbid(unsafe_code)]

pub mod binary;
pub mod component;
pub mod isolation;
pub mod sha256;

pub mod layout;
pub mod tunnel;

pub mod facts;
pub mod identity;

pub mod protocol;

pub mod host;

mod balance;
mod wireguard;

pub mod cli;
