//! What the provisioner runs on hosts, and the types that both sides exchange.
//!
//! [`host`] executes the provisioner's [requests](protocol) for the length of an SSH connection. The load balancer, the
//! WireGuard daemon and the [`storage`] controller run as units. [`cli`] starts them all.
//!
//! The modules below stand on floors; see CONTRIBUTING.md.

#![forbid(unsafe_code)]

pub mod binary;
pub mod call;
pub mod component;
pub mod edge;
pub mod isolation;
pub mod sha256;

mod kube_api;
pub mod layout;
pub mod release;
pub mod tunnel;

mod controller;
pub mod facts;
pub mod identity;

pub mod protocol;

pub mod host;

pub mod admin_tls;

mod balance;
pub mod egress;
pub mod ingress_guard;
pub mod oidc;
pub mod pod_addresses;
pub mod storage;
pub mod tcp_relay;
mod wireguard;

pub mod backup_copy;
pub mod load_balancer;
pub mod renewal;

pub mod cli;
