//! The hosts and pods as network namespaces, with the devices and rules of flannel and kube-proxy.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use agent::tunnel;
use anyhow::Result;
use config::ports::{FLANNEL_VXLAN, INGRESS_HTTPS};
use harness::hosts::congestion::{force_cubic, force_cubic_towards};
use harness::hosts::namespace::{Host, Namespace, Network};
use harness::tool::Tool;

use crate::load::Placement;
use crate::setup::Setup;

/// The cluster's pod network. Worker N has 10.244.N.0/24.
pub(crate) const POD_RANGE: &str = "10.244.0.0/16";
const ETHERNET_MTU: u32 = 1500;
const VXLAN_HEADER_BYTES: u32 = 50;

/// A visitor, an edge host and two workers on one switch. The first worker has the ingress.
pub(crate) struct Hosts {
    pub(crate) visitor: Host,
    pub(crate) edge: Host,
    pub(crate) workers: [Host; 2],
    pub(crate) ingress: Pod,
    local: Pod,
    remote: Pod,
    _network: Network,
}

/// A pod's network.
pub(crate) struct Pod {
    pub(crate) namespace: Namespace,
    pub(crate) address: IpAddr,
}

impl Hosts {
    pub(crate) fn new(setup: Setup) -> Result<Self> {
        let mut network = Network::new()?;
        network.bypass_netfilter()?;
        let workers = [network.host("worker-1")?, network.host("worker-2")?];
        connect_worker(setup, &workers, 0)?;
        connect_worker(setup, &workers, 1)?;
        let hosts = Self {
            visitor: network.host("visitor")?,
            edge: network.host("edge")?,
            ingress: Pod::new(setup, &workers[0], [0, 3])?,
            local: Pod::new(setup, &workers[0], [0, 2])?,
            remote: Pod::new(setup, &workers[1], [1, 2])?,
            workers,
            _network: network,
        };
        force_cubic(&hosts.visitor.namespace)?;
        // CUBIC on the route to the visitor would override the router's choice of BBR.
        match setup {
            Setup::Gatehouse => force_cubic_towards(&hosts.edge.namespace, &[hosts.workers[0].v4])?,
            Setup::Peer => force_cubic(&hosts.edge.namespace)?,
        }
        Ok(hosts)
    }

    pub(crate) fn application(&self, placement: Placement) -> &Pod {
        match placement {
            Placement::Local => &self.local,
            Placement::Remote => &self.remote,
        }
    }

    /// Where the edge reaches the ingress.
    pub(crate) fn node_port(&self) -> SocketAddr {
        SocketAddr::new(self.workers[0].v4, INGRESS_HTTPS)
    }

    /// Leads the NodePort to this port of the ingress's pod.
    pub(crate) fn load_kube_proxy_rules(&self, ingress_port: u16) -> Result<()> {
        let rules = kube_proxy_rules(SocketAddr::new(self.ingress.address, ingress_port));
        for worker in &self.workers {
            let restore = Tool::new("iptables-nft-restore").input(rules.as_str());
            restore.namespace(Some(&worker.namespace)).succeed()?;
        }
        Ok(())
    }
}

impl Pod {
    /// `subnet` and `number` are the last two bytes of its address.
    fn new(setup: Setup, worker: &Host, [subnet, number]: [u8; 2]) -> Result<Self> {
        let namespace = Namespace::new()?;
        let address = Ipv4Addr::new(10, 244, subnet, number).into();
        let mtu = pod_mtu(setup);
        let path = namespace.path();
        let link = format!(
            "ip link add veth{number} up mtu {mtu} master cni0 type veth peer eth0 mtu {mtu} netns {path}"
        );
        shell(&worker.namespace, &link)?;
        let addresses = format!(
            "ip link set eth0 up
             ip address add {address}/24 dev eth0
             ip route add default via 10.244.{subnet}.1"
        );
        shell(&namespace, &addresses)?;
        worker.namespace.wait_for_links()?;
        namespace.wait_for_links()?;
        force_cubic(&namespace)?;
        Ok(Self { namespace, address })
    }
}

fn pod_mtu(setup: Setup) -> u32 {
    let tunnel_mtu = ETHERNET_MTU - tunnel::OVERHEAD_BYTES;
    match setup {
        Setup::Gatehouse => tunnel_mtu - VXLAN_HEADER_BYTES,
        Setup::Peer => tunnel_mtu,
    }
}

/// Creates a worker's bridge, and its route to the other worker's pods.
///
/// Not every kernel has WireGuard, so a VXLAN device with its name and port replaces it. Like WireGuard, it segments every packet.
fn connect_worker(setup: Setup, workers: &[Host; 2], own: usize) -> Result<()> {
    let other = 1 - own;
    let local = workers[own].v4;
    let remote = workers[other].v4;
    let device = tunnel::DEVICE;
    let port = tunnel::PORT;
    let table = tunnel::TABLE;
    let tunnel_mtu = ETHERNET_MTU - tunnel::OVERHEAD_BYTES;
    let mtu = pod_mtu(setup);
    let ends = format!("local {local} remote {remote} nolearning");
    let to_other_pods = match setup {
        Setup::Gatehouse => format!(
            "ip route add {remote} dev {device} table {table}
             ip rule add priority 90 ipproto 17 dport {FLANNEL_VXLAN} table {table}
             ip link add flannel.1 up mtu {mtu} type vxlan id 1 {ends} dstport {FLANNEL_VXLAN}
             ip address add 10.244.{own}.0/32 dev flannel.1
             ip route add 10.244.{other}.0/24 via 10.244.{other}.0 dev flannel.1 onlink"
        ),
        Setup::Peer => format!("ip route add 10.244.{other}.0/24 via {remote} dev {device} onlink"),
    };
    // WireGuard always sends from its own port. VXLAN picks one of at least two for each flow.
    let script = format!(
        "sysctl net.ipv4.ip_forward=1 net.bridge.bridge-nf-call-iptables=1
         for name in all default eth0; do sysctl net.ipv4.conf.$name.rp_filter=0; done
         ip link add {device} up mtu {tunnel_mtu} type vxlan id 2 {ends} dstport {port} srcport {port} $(({port} + 1))
         nft 'table ip wireguard {{ chain output {{ type filter hook output priority -400; udp dport {port} udp sport set {port}; }}; }}'
         ip link set {device} gso_max_segs 1
         ip address add {local}/32 dev {device}
         {to_other_pods}
         ip link add cni0 up mtu {mtu} type bridge
         ip address add 10.244.{own}.1/24 dev cni0"
    );
    shell(&workers[own].namespace, &script)
}

/// What an established connection meets of kube-proxy's rules in iptables mode and of flannel's, and the ingress's NodePort.
fn kube_proxy_rules(ingress: SocketAddr) -> String {
    format!(
        "*filter
:KUBE-EXTERNAL-SERVICES -
:KUBE-FIREWALL -
:KUBE-FORWARD -
:KUBE-NODEPORTS -
:KUBE-PROXY-FIREWALL -
:KUBE-SERVICES -
-A INPUT -m conntrack --ctstate NEW -j KUBE-PROXY-FIREWALL
-A INPUT -j KUBE-NODEPORTS
-A INPUT -m conntrack --ctstate NEW -j KUBE-EXTERNAL-SERVICES
-A INPUT -j KUBE-FIREWALL
-A FORWARD -m conntrack --ctstate NEW -j KUBE-PROXY-FIREWALL
-A FORWARD -j KUBE-FORWARD
-A OUTPUT -m conntrack --ctstate NEW -j KUBE-PROXY-FIREWALL
-A OUTPUT -m conntrack --ctstate NEW -j KUBE-SERVICES
-A OUTPUT -j KUBE-FIREWALL
-A KUBE-FIREWALL ! -s 127.0.0.0/8 -d 127.0.0.0/8 -m conntrack ! --ctstate RELATED,ESTABLISHED,DNAT -j DROP
-A KUBE-FORWARD -m conntrack --ctstate INVALID -j DROP
-A KUBE-FORWARD -m mark --mark 0x4000/0x4000 -j ACCEPT
-A KUBE-FORWARD -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT
COMMIT
*nat
-A PREROUTING -p tcp --dport {INGRESS_HTTPS} -m addrtype --dst-type LOCAL -j DNAT --to-destination {ingress}
-A POSTROUTING -s {POD_RANGE} ! -d {POD_RANGE} -j MASQUERADE
COMMIT
"
    )
}

fn shell(host: &Namespace, script: &str) -> Result<()> {
    let shell = Tool::new("sh").args(["-ec", script]);
    shell.namespace(Some(host)).succeed().map(drop)
}
