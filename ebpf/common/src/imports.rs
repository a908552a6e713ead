//! The kernel functions that the programs import from connection tracking.
//!
//! The kernel identifies such a function (a kfunc) by a BTF type ID, which differs between kernels. The object therefore
//! calls these numbers, which belong to no BPF helper, and the daemon replaces each call when it loads a program. Without
//! the functions, it replaces each call with the result 0.

/// Returns 1 if the other imports are linked, so that the verifier can remove the code that needs them.
pub const IS_LINKED: i32 = 0x4748_0000;
/// `bpf_skb_ct_lookup`.
pub const SKB_LOOKUP: i32 = IS_LINKED + 1;
/// `bpf_xdp_ct_lookup`.
pub const XDP_LOOKUP: i32 = IS_LINKED + 2;
/// `bpf_ct_release`.
pub const RELEASE: i32 = IS_LINKED + 3;
