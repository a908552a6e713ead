//! The node guard on real BPF and nftables, in network namespaces.

#![allow(clippy::unwrap_used, reason = "a test may be blunt")]

mod bpf;
mod bpf_frames;
mod bpf_scene;
mod files;
#[path = "../../../nodeguard/tests/frames/mod.rs"]
#[allow(dead_code, reason = "not every test needs all of it")]
mod frames;
mod friends;
mod isolation;
mod mends;
mod nft;
mod tells;
