//! An edge host with a neighbour, and two workers with a pod each.

use std::net::{SocketAddr, TcpListener, TcpStream};

use anyhow::{Result, ensure};
use harness::guard::{Guard, Peer, knock};
use harness::hosts::namespace::Namespace;
use harness::wait::PATIENCE;
use socket2::Type;

use super::Path;
use crate::contender::{KUBE_PROXY, feed};
use crate::site::{lines, sysctl};

/// One policy, for both firewalls.
struct Policy {
    role: &'static str,
    guard: &'static str,
    plain: &'static str,
}

const EDGE: Policy = Policy {
    role: "edge",
    guard: "inbound: {expose: [{ports: [80, 443, 8444], from: [0.0.0.0/0, '::/0']}]}",
    plain: "tcp dport { 22, 80, 443, 8444 } fib daddr type local accept",
};
const WORKER: Policy = Policy {
    role: "worker",
    // A real WireGuard device has no Ethernet headers, and gets no BPF.
    guard: "inbound: {services: [10.96.0.0/16]}\ntunnel: {device: gatehouse0, required: true}\ninterfaces: [{name: eth0}]",
    plain: "iif != eth0 accept; ip saddr { 10.0.7.1, 10.0.7.2 } udp dport 51820 accept",
};

/// WireGuard always sends from its own port. VXLAN picks one of at least two for each flow.
const FIXED_SOURCE_PORT: &str = "table ip wireguard { chain output { type filter hook output priority -400; udp dport 51820 udp sport set 51820; }; }\n";

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Firewall {
    None,
    Plain,
    Guard,
}

pub(super) struct Hosts {
    guards: Vec<Guard>,
    edge: Namespace,
    outside: Namespace,
    pods: [Namespace; 2],
    _workers: [Namespace; 2],
}

impl Hosts {
    pub(super) fn new(firewall: Firewall, core: &'static str) -> Result<Self> {
        let two = || anyhow::Ok([Namespace::new()?, Namespace::new()?]);
        let ([edge, outside], workers, pods) = (two()?, two()?, two()?);
        cable("eth0", [(&edge, "10.0.7.1"), (&outside, "10.0.7.9")])?;
        cable("eth1", [(&edge, "10.0.8.1"), (&outside, "10.0.8.9")])?;
        lines("ip", &edge, "address add 10.0.7.10/24 dev eth0\n")?;
        cable(
            "eth0",
            [(&workers[0], "10.0.7.1"), (&workers[1], "10.0.7.2")],
        )?;
        let mut guards = Vec::from_iter(firewall.install(&edge, &EDGE, 1, core)?);
        for ((worker, pod), number) in workers.iter().zip(&pods).zip(1..) {
            pod_network(worker, pod, number)?;
            guards.extend(firewall.install(worker, &WORKER, number, core)?);
        }
        for from in [&outside, &workers[1]] {
            let is_closed = knock::send(from, ([10, 0, 7, 1], 5000).into(), Type::STREAM)
                == knock::Response::Silence;
            ensure!(
                is_closed == (firewall != Firewall::None),
                "an unlisted port is not filtered as the policy requires"
            );
        }
        Ok(Self {
            guards,
            edge,
            outside,
            pods,
            _workers: workers,
        })
    }

    /// Both ends of a new connection.
    pub(super) fn connect(&self, path: Path) -> Result<[TcpStream; 2]> {
        let (client, server, address) = match path {
            Path::ListedAddress => (&self.outside, &self.edge, [10, 0, 7, 1]),
            Path::VirtualAddress => (&self.outside, &self.edge, [10, 0, 7, 10]),
            Path::SecondCard => (&self.outside, &self.edge, [10, 0, 8, 1]),
            Path::ToCluster => (&self.edge, &self.outside, [10, 0, 7, 9]),
            Path::PodToPod => (&self.pods[0], &self.pods[1], [10, 244, 2, 2]),
        };
        let port = if path == Path::PodToPod { 8080 } else { 443 };
        let address = SocketAddr::from((address, port));
        let listener = server.run(|| TcpListener::bind(address))?;
        let ends = [
            client.run(|| TcpStream::connect_timeout(&address, PATIENCE))?,
            listener.accept()?.0,
        ];
        for end in &ends {
            end.set_read_timeout(Some(PATIENCE))?;
        }
        Ok(ends)
    }

    pub(super) fn end(mut self) -> Result<()> {
        self.guards.iter_mut().try_for_each(Guard::teardown)
    }
}

impl Firewall {
    fn install(
        self,
        host: &Namespace,
        policy: &Policy,
        number: u8,
        core: &'static str,
    ) -> Result<Option<Guard>> {
        match self {
            Self::None => Ok(None),
            Self::Plain => {
                let table = format!(
                    "table inet firewall {{ chain prerouting {{ type filter hook prerouting priority mangle; policy drop; \
                     ct state established,related accept; {}; }}; }}\n",
                    policy.plain
                );
                feed(host, "nft", &["-f", "-"], &table).map(|()| None)
            }
            Self::Guard => {
                let peer = |number: u8, role| Peer {
                    name: format!("n{number}"),
                    role,
                    addresses: vec![[10, 0, 7, number].into()],
                };
                let mut guard = Guard::inside(host, peer(number, policy.role), "paths")?;
                guard.wrapper = vec!["taskset", "--cpu-list", core];
                guard.files.more = policy.guard.to_owned();
                guard
                    .files
                    .peers
                    .extend([peer(3 - number, policy.role), peer(3, "master")]);
                guard.write()?;
                guard.start()?;
                Ok(Some(guard))
            }
        }
    }
}

pub(crate) fn cable(device: &str, ends: [(&Namespace, &str); 2]) -> Result<()> {
    let far = ends[1].0.path();
    lines(
        "ip",
        ends[0].0,
        &format!("link add {device} type veth peer {device} netns {far}\n"),
    )?;
    for (host, address) in ends {
        lines(
            "ip",
            host,
            &format!("link set {device} up\naddress add {address}/24 dev {device}\n"),
        )?;
    }
    ends.iter().try_for_each(|(host, _)| host.wait_for_links())
}

/// flannel's devices, inside a tunnel that has WireGuard's ports.
fn pod_network(worker: &Namespace, pod: &Namespace, own: u8) -> Result<()> {
    worker.run(|| {
        for device in ["all", "default", "eth0"] {
            sysctl(&format!("ipv4/conf/{device}/rp_filter"), 0)?;
        }
        sysctl("ipv4/ip_forward", 1)
    })?;
    let (other, inside) = (3 - own, pod.path());
    let ends = format!("local 10.0.7.{own} remote 10.0.7.{other}");
    let commands = format!(
        "link add gatehouse0 up type vxlan id 2 {ends} dstport 51820 srcport 51820 51821
address add 10.0.7.{own}/32 dev gatehouse0
route add 10.0.7.{other} dev gatehouse0 table 100
rule add priority 90 ipproto 17 dport 8472 table 100
link add flannel.1 up type vxlan id 1 {ends} dstport 8472
address add 10.244.{own}.0/32 dev flannel.1
route add 10.244.{other}.0/24 via 10.244.{other}.0 dev flannel.1 onlink
link add cni0 up type bridge
address add 10.244.{own}.1/24 dev cni0
link add veth1 up master cni0 type veth peer eth0 netns {inside}
"
    );
    lines("ip", worker, &commands)?;
    let commands = format!(
        "link set eth0 up\naddress add 10.244.{own}.2/24 dev eth0\nroute add default via 10.244.{own}.1\n"
    );
    lines("ip", pod, &commands)?;
    feed(
        worker,
        "nft",
        &["-f", "-"],
        &format!("{KUBE_PROXY}{FIXED_SOURCE_PORT}"),
    )
}
