//! The two set-ups that are compared.

/// What stands between the visitor and the pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Setup {
    /// The router, the node guards, the provisioner's listener for routers, and VXLAN inside the tunnel.
    Gatehouse,
    /// NGINX, plain nftables, client certificates in the ingress's HTTP servers, and the tunnel alone.
    Peer,
}
