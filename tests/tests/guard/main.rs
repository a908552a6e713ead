//! The node guard on real BPF and nftables, in network namespaces.

#![allow(clippy::unwrap_used, reason = "a test may be blunt")]

mod bpf;
mod bpf_frames;
mod bpf_scene;
#[path = "../../../nodeguard/tests/cases/mod.rs"]
mod cases;
mod conntrack;
mod datagrams;
mod deny_list;
mod files;
#[path = "../../../nodeguard/tests/frames/mod.rs"]
#[allow(dead_code, reason = "not every test needs all of it")]
mod frames;
mod friends;
mod generated;
mod inbound;
mod isolation;
mod mends;
mod network_policy;
mod nft;
mod released;
mod rollback;
mod site;
mod tc;
mod tells;
mod untracked;
