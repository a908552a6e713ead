//! The harness itself: its hosts, its clients and its check for leftovers.

#![allow(clippy::unwrap_used, reason = "a test may be blunt")]

mod clients;
mod host_traces;
mod leftovers;
mod line;
mod pods;
mod real_hosts;
