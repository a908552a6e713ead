//! The route registry and its registrars, on the embedded store and on real etcd.

#![allow(clippy::unwrap_used, reason = "a test may be blunt")]

mod acme;
mod binary_upgrade;
mod dry_run;
mod embedded_store;
mod etcd_store;
mod limits;
mod metrics;
mod mutual_tls;
mod ports;
mod registrar;
mod released;
mod restore;
mod route_options;
mod single_router;
mod stolen;
mod store_suite;
mod tickets;
mod unavailable;
mod units;
