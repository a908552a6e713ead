//! The set-ups that are compared.

/// What stands between the visitor and the pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Setup {
    /// The router, the node guards, the provisioner's listener for routers, and VXLAN inside the tunnel.
    Gatehouse,
    /// The same with plain nftables in place of the node guards.
    PlainFirewall,
    /// NGINX, plain nftables, client certificates in the ingress's HTTP servers, and the tunnel alone.
    Peer,
}
