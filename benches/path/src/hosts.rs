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

pub(crate) const WORKERS: usize = 3;

/// A visitor, an edge host and the workers on one switch. Each worker has an ingress, and the first has the application.
pub(crate) struct Hosts {
    pub(crate) visitor: Host,
    pub(crate) edge: Host,
    pub(crate) workers: [Host; WORKERS],
    pub(crate) ingresses: Vec<Pod>,
    pub(crate) application: Pod,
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
        let workers = [
            network.host("worker-1")?,
            network.host("worker-2")?,
            network.host("worker-3")?,
        ];
        let mut ingresses = Vec::new();
        for (subnet, worker) in (0..).zip(&workers) {
            connect_worker(setup, &workers, subnet.into())?;
            ingresses.push(Pod::new(setup, worker, [subnet, 3])?);
        }
        let hosts = Self {
            visitor: network.host("visitor")?,
            edge: network.host("edge")?,
            ingresses,
            application: Pod::new(setup, &workers[0], [0, 2])?,
            workers,
            _network: network,
        };
        force_cubic(&hosts.visitor.namespace)?;
        // CUBIC on the route to the visitor would override the router's choice of BBR.
        match setup {
            Setup::Gatehouse | Setup::PlainFirewall => force_cubic_towards(
                &hosts.edge.namespace,
                &hosts.workers.each_ref().map(|it| it.v4),
            )?,
            Setup::Peer => force_cubic(&hosts.edge.namespace)?,
        }
        Ok(hosts)
    }

    /// Where the edge reaches the ingresses that a placement allows.
    pub(crate) fn node_ports(&self, placement: Placement) -> Vec<SocketAddr> {
        let workers = self.workers[placement.workers()].iter();
        Vec::from_iter(workers.map(|it| SocketAddr::new(it.v4, INGRESS_HTTPS)))
    }

    /// Leads each worker's NodePort to this port of its ingress's pod.
    pub(crate) fn load_kube_proxy_rules(&self, ingress_port: u16) -> Result<()> {
        for (worker, ingress) in self.workers.iter().zip(&self.ingresses) {
            let rules = kube_proxy_rules(SocketAddr::new(ingress.address, ingress_port));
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
        Setup::Gatehouse | Setup::PlainFirewall => tunnel_mtu - VXLAN_HEADER_BYTES,
        Setup::Peer => tunnel_mtu,
    }
}

/// Creates a worker's bridge, and its routes to the other workers' pods.
///
/// Not every kernel has WireGuard, so a VXLAN device with its name and port replaces it. Like WireGuard, it segments every packet.
fn connect_worker(setup: Setup, workers: &[Host], own: usize) -> Result<()> {
    let local = workers[own].v4;
    let device = tunnel::DEVICE;
    let port = tunnel::PORT;
    let table = tunnel::TABLE;
    let tunnel_mtu = ETHERNET_MTU - tunnel::OVERHEAD_BYTES;
    let mtu = pod_mtu(setup);
    let ends = format!("local {local} nolearning");
    let mut to_other_pods = Vec::new();
    if setup != Setup::Peer {
        to_other_pods.push(format!(
            "ip rule add priority 90 ipproto 17 dport {FLANNEL_VXLAN} table {table}
             ip link add flannel.1 up mtu {mtu} address 02:00:00:00:01:0{own} type vxlan id 1 {ends} dstport {FLANNEL_VXLAN}
             ip address add 10.244.{own}.0/32 dev flannel.1"
        ));
    }
    for (other, worker) in workers.iter().enumerate().filter(|it| it.0 != own) {
        let remote = worker.v4;
        to_other_pods.push(format!(
            "ip neighbour add {remote} lladdr 02:00:00:00:02:0{other} dev {device}
             bridge fdb add 02:00:00:00:02:0{other} dst {remote} dev {device}"
        ));
        to_other_pods.push(match setup {
            Setup::Gatehouse | Setup::PlainFirewall => format!(
                "ip route add {remote} dev {device} table {table}
                 ip neighbour add 10.244.{other}.0 lladdr 02:00:00:00:01:0{other} dev flannel.1
                 bridge fdb add 02:00:00:00:01:0{other} dst {remote} dev flannel.1
                 ip route add 10.244.{other}.0/24 via 10.244.{other}.0 dev flannel.1 onlink"
            ),
            Setup::Peer => {
                format!("ip route add 10.244.{other}.0/24 via {remote} dev {device} onlink")
            }
        });
    }
    let to_other_pods = to_other_pods.join("\n");
    // WireGuard always sends from its own port. VXLAN picks one of at least two for each flow.
    let script = format!(
        "sysctl net.ipv4.ip_forward=1 net.bridge.bridge-nf-call-iptables=1
         for name in all default eth0; do sysctl net.ipv4.conf.$name.rp_filter=0; done
         ip link add {device} up mtu {tunnel_mtu} address 02:00:00:00:02:0{own} type vxlan id 2 {ends} dstport {port} srcport {port} $(({port} + 1))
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
