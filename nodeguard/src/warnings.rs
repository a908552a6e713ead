//! What a node's keeper should know although everything that was asked for is enforced: friends who will be shut out, and
//! what the guard does not cover.

use std::collections::BTreeSet;
use std::fs;
use std::net::IpAddr;

use config::guard::{Protocol, Role};
use config::ports;

use crate::devices::Devices;
use crate::policy::Policy;
use crate::policy::inbound::{Inbound, Link, within};
use crate::ruleset::TABLE;
use crate::sockets;
use crate::surroundings::{OtherFirewall, Surroundings};

/// Files that nftables' own service loads.
const SAVED: [&str; 2] = ["/etc/nftables.conf", "/etc/sysconfig/nftables.conf"];

/// Ports that no role isolates and no stranger should reach: of parts of a cluster as others make them.
const ELSEWHERE: [(Protocol, u16, &str); 5] = [
    (Protocol::Tcp, 6443, "kube-apiserver on kubeadm's port"),
    (Protocol::Tcp, 10_255, "kubelet, read-only"),
    (
        Protocol::Udp,
        ports::FLANNEL_VXLAN,
        "VXLAN of flannel or Cilium",
    ),
    (Protocol::Udp, 4789, "VXLAN of Calico"),
    (Protocol::Udp, 6081, "Geneve"),
];

/// Where Cilium has its end of each pod's way.
const CILIUM: &str = "cilium_host";

/// What is looked at besides the policy.
#[derive(Clone, Debug, Default)]
pub struct Scene {
    /// Devices and their addresses.
    pub devices: Devices,
    /// Whether IPVS redirects packets here.
    pub has_ipvs: bool,
    /// Ports that somebody listens at for others than the node itself.
    pub listeners: BTreeSet<(Protocol, u16)>,
    /// The file of nftables' own service that holds the guard's table, if one does.
    pub saved: Option<&'static str>,
    /// Ports that the node's own connections begin at.
    pub own_connections: Option<(u16, u16)>,
    /// Another default-deny firewall.
    pub other_firewall: OtherFirewall,
}

impl Scene {
    /// Looks around in the network namespace of the calling thread. What cannot be read says nothing.
    #[must_use]
    pub fn look(devices: &Devices, around: &Surroundings) -> Self {
        let holds_table = |file: &&str| {
            let text = fs::read_to_string(file).unwrap_or_default();
            let mut lines = text.lines().map(str::trim_start);
            lines.any(|line| line.starts_with(&format!("table inet {TABLE} ")))
        };
        Self {
            devices: devices.clone(),
            has_ipvs: around.has_ipvs,
            listeners: listeners(),
            saved: SAVED.into_iter().find(holds_table),
            own_connections: around.ephemeral_ports.map(|it| (it.first, it.last)),
            other_firewall: around.other_firewall.clone(),
        }
    }
}

/// Everything worth a warning, in sentences.
#[must_use]
pub fn warnings(policy: &Policy, scene: &Scene) -> Vec<String> {
    let mut warnings = addresses(policy, scene);
    if !policy.inbound.as_ref().is_some_and(Inbound::enforces) {
        warnings.extend(uncovered(policy, scene));
    }
    if let Some(inbound) = &policy.inbound {
        warnings.extend(default_deny(policy, inbound, scene));
        warnings.extend(widened_ssh(policy, inbound, scene));
    }
    if scene.has_ipvs {
        warnings.push(
            "IPVS is redirecting packets on this node (kube-proxy in ipvs mode?): packets that \
             it sends to isolated ports are filtered again after IPVS; kube-proxy's iptables and \
             nftables modes do not need this"
                .to_owned(),
        );
    }
    if scene.devices.links.values().any(|it| it.name == CILIUM) {
        warnings.push(
            "Cilium detected: with its eBPF host routing, pod traffic bypasses nftables and \
             reaches the isolated ports of other nodes; set `bpf.hostLegacyRouting` to true"
                .to_owned(),
        );
    }
    if let Some(file) = scene.saved {
        warnings.push(format!(
            "{file} contains the node guard's table (saved from `nft list ruleset`): while the \
             daemon is running, the whole file fails to load and your other rules are missing; \
             delete `table inet {TABLE}` from it"
        ));
    }
    if !policy.tracks_connections()
        && let Some((first, last)) = scene.own_connections
    {
        let isolated: BTreeSet<u16> = policy.isolated().keys().map(|(_, port)| *port).collect();
        let taken: Vec<String> = isolated.range(first..=last).map(u16::to_string).collect();
        if !taken.is_empty() {
            warnings.push(format!(
                "the ephemeral port range includes isolated ports, and outgoing connections that \
                 use one get no replies: set net.ipv4.ip_local_reserved_ports={}",
                taken.join(",")
            ));
        }
    }
    warnings
}

/// Settings of `inbound` that do not fit this node.
fn default_deny(policy: &Policy, inbound: &Inbound, scene: &Scene) -> Vec<String> {
    let mut warnings = Vec::new();
    for (address, index) in &scene.devices.homes {
        let Some(name) = scene.devices.links.get(index).map(|it| &it.name) else {
            continue;
        };
        match inbound.link(name) {
            Link::Internal if policy.node_at(*address).is_some() => warnings.push(format!(
                "{name} has the node address {address}, but default deny does not apply to it: \
                 remove it from `inbound.internal_devices`"
            )),
            Link::Uplink if within(&policy.pods, *address) => warnings.push(format!(
                "{name} has the pod address {address}, but counts as an uplink, so pod traffic on \
                 it is dropped: add it to `inbound.internal_devices`"
            )),
            _ => {}
        }
    }
    if scene.has_ipvs {
        warnings.push(
            "pods can reach link-local addresses and `pods.deny` through an IPVS Service: use \
             kube-proxy's iptables or nftables mode"
                .to_owned(),
        );
    }
    if let OtherFirewall::Present(place) = &scene.other_firewall
        && (policy.role == Role::Edge || inbound.expose.iter().any(|it| it.track == Some(false)))
    {
        warnings.push(format!(
            "another firewall ({place}) may need connection tracking, so all connections are tracked and can fill the table: \
             disable that firewall"
));
    }
    if policy.pending().is_some() {
        warnings.push(
            "a change to `inbound` will be rolled back: to keep it, run `nodeguard confirm` over a \
             new SSH connection"
                .to_owned(),
        );
    }
    warnings
}

/// The SSH ports that an `expose` entry opens to more sources than `ssh.from`. The guard still admits those sources, because the
/// operator's own access may depend on the entry.
fn widened_ssh(policy: &Policy, inbound: &Inbound, scene: &Scene) -> Vec<String> {
    let ssh = &inbound.access.ssh;
    let mut addresses = Vec::from_iter(scene.devices.addresses.iter().copied());
    addresses.extend(policy.own_addresses());
    let is_widened = |port: &&u16| {
        inbound
            .expose
            .iter()
            .any(|entry| entry.opens_beyond(**port, &ssh.from, &addresses))
    };
    let warning = |port| {
        format!(
            "`inbound.expose` or `metrics_allow` opens the SSH port {port} to sources that `inbound.ssh.from` does not list: \
             leave that port out, or add the sources to `inbound.ssh.from`"
        )
    };
    ssh.ports.iter().filter(is_widened).map(warning).collect()
}

/// Where the node's own addresses are others than those of the files.
fn addresses(policy: &Policy, scene: &Scene) -> Vec<String> {
    let Some(this) = policy.nodes.get(&policy.node) else {
        // Then there is no policy, or a safeguard objects.
        return Vec::new();
    };
    let listed: BTreeSet<IpAddr> = policy
        .holders()
        .flat_map(|(_, node)| node.addresses.iter().copied())
        .collect();
    let mut warnings = Vec::new();
    for (address, index) in &scene.devices.homes {
        let Some(device) = scene.devices.links.get(index) else {
            continue;
        };
        let is_of_pods = policy.pods.iter().any(|range| range.contains(*address));
        if listed.contains(address)
            || is_of_pods
// Public and virtual addresses are normal there.
|| policy.role == Role::Edge
            || is_local(*address)
            || device.name == "kube-ipvs0"
        {
            continue;
        }
        warnings.push(format!(
            "{address}, an address of this node ({}), is not in any peer file: isolated ports \
             are unreachable at it, and other nodes drop packets from it; list a virtual IP in \
             `virtual_addresses`",
            device.name
        ));
    }
    for address in &this.addresses {
        if !scene.devices.addresses.contains(address) && !scene.devices.addresses.is_empty() {
            warnings.push(format!(
                "the peer files assign {address} to this node, but it is on none of its devices: \
                 any host that uses it is trusted as this node"
            ));
        }
    }
    warnings
}

/// Addresses that are good on one link only, which no file ever names.
fn is_local(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(it) => it.is_link_local() || it.is_loopback(),
        IpAddr::V6(it) => it.is_unicast_link_local() || it.is_loopback(),
    }
}

/// Parts of a cluster that answer strangers here.
fn uncovered(policy: &Policy, scene: &Scene) -> Vec<String> {
    let isolated = policy.isolated();
    let is_open = |protocol: Protocol, port: u16| {
        let owners = isolated.get(&(protocol, port));
        let is_covered = |owners: &Vec<_>| {
            let mut owners = owners.iter();
            owners.any(|owner: &crate::policy::Owner| owner.covers(policy.role))
        };
        scene.listeners.contains(&(protocol, port)) && !owners.is_some_and(is_covered)
    };
    let of_roles = ports::MASTER.iter().chain(&ports::WORKER);
    let of_roles = of_roles.map(|it| (Protocol::Tcp, it.port, it.listener));
    of_roles
        .chain(ELSEWHERE)
        .filter(|(protocol, port, _)| is_open(*protocol, *port))
        .map(|(protocol, port, listener)| {
            format!(
                "{listener} ({protocol} {port}) is open to any source, because this node is \
                 {}: add the port to `extra_ports`, or set `role: single` if the node is both \
                 master and worker",
                policy.role.noun()
            )
        })
        .collect()
}

/// Ports of TCP and UDP sockets that are not for the node itself alone.
fn listeners() -> BTreeSet<(Protocol, u16)> {
    // Those that listen come first, and a busy node has many others.
    let tcp = |table| sockets::list(table).take_while(|it| it.state == sockets::LISTENING);
    let udp = |table| sockets::list(table).filter(|it| it.state == sockets::UNCONNECTED);
    let tcp = tcp("tcp")
        .chain(tcp("tcp6"))
        .map(|it| (Protocol::Tcp, it.local));
    let udp = udp("udp")
        .chain(udp("udp6"))
        .map(|it| (Protocol::Udp, it.local));
    let open = tcp
        .chain(udp)
        .filter(|(_, local)| !local.ip().is_loopback());
    open.map(|(protocol, local)| (protocol, local.port()))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::devices::{Device, Make, Nature};
    use crate::policy::Node;

    /// A master with one address and one device.
    fn node() -> (Policy, Scene) {
        let mut policy = Policy::shut("acme", "m1", Some(Role::Master));
        let addresses = vec!["10.0.0.1".parse().unwrap()];
        let role = Role::Master;
        policy
            .nodes
            .insert("m1".to_owned(), Node { role, addresses });
        let mut scene = Scene::default();
        let device = Device {
            name: "eth0".to_owned(),
            nature: Nature::Ethernet,
            make: Make::Card,
            card: None,
        };
        scene.devices.links.insert(2, device);
        add(&mut scene, "10.0.0.1");
        (policy, scene)
    }

    fn add(scene: &mut Scene, address: &str) {
        let address = address.parse().unwrap();
        scene.devices.addresses.insert(address);
        scene.devices.homes.insert(address, 2);
    }

    #[test]
    fn addresses_that_differ_from_the_files_are_named() {
        let (mut policy, mut scene) = node();
        policy.pods = vec!["10.244.0.0/16".parse().unwrap()];
        add(&mut scene, "fe80::1");
        add(&mut scene, "10.244.1.1");
        assert_eq!(warnings(&policy, &scene), Vec::<String>::new());
        add(&mut scene, "10.0.0.10");
        let told = warnings(&policy, &scene);
        assert!(
            told.len() == 1 && told[0].starts_with("10.0.0.10, "),
            "{told:?}"
        );
        let floating = Node {
            role: Role::Master,
            addresses: vec!["10.0.0.10".parse().unwrap()],
        };
        policy.virtual_addresses.insert("api".to_owned(), floating);
        assert_eq!(warnings(&policy, &scene), Vec::<String>::new());
        scene.devices.addresses.remove(&"10.0.0.1".parse().unwrap());
        let told = warnings(&policy, &scene);
        assert!(told[0].contains("on none of its devices"), "{told:?}");
    }

    #[test]
    fn what_answers_strangers_is_named() {
        let (policy, mut scene) = node();
        scene.listeners = [2379, 8443, 22].map(|port| (Protocol::Tcp, port)).into();
        assert_eq!(warnings(&policy, &scene), Vec::<String>::new());
        scene.listeners.insert((Protocol::Tcp, 10250));
        scene.listeners.insert((Protocol::Tcp, 6443));
        scene.listeners.insert((Protocol::Udp, 4789));
        let told = warnings(&policy, &scene);
        for says in ["kubelet (tcp 10250)", "(tcp 6443)", "(udp 4789)"] {
            assert!(told.iter().any(|it| it.contains(says)), "{says}: {told:?}");
        }
        assert_eq!(told.len(), 3);
    }

    #[test]
    fn what_else_gets_in_the_way_is_named() {
        let (policy, mut scene) = node();
        scene.own_connections = Some((32_768, 60_999));
        assert_eq!(warnings(&policy, &scene), Vec::<String>::new());
        scene.own_connections = Some((10_000, 60_999));
        scene.has_ipvs = true;
        scene.saved = Some("/etc/nftables.conf");
        scene.devices.links.get_mut(&2).unwrap().name = CILIUM.to_owned();
        let told = warnings(&policy, &scene).join("\n");
        for says in [
            "ip_local_reserved_ports=10250,10251",
            "IPVS",
            "/etc/nftables.conf contains",
            "hostLegacyRouting",
        ] {
            assert!(told.contains(says), "{says}: {told}");
        }
    }

    #[test]
    fn devices_on_the_wrong_side_of_default_deny_are_named() {
        let (mut policy, mut scene) = node();
        let text = "{cluster: acme, node: m1, role: master, addresses: [10.0.0.1], \
                    pods: {ranges: [10.244.0.0/16]}, inbound: {services: []}}";
        let config = config::guard::GuardConfig::parse(text, "nodeguard.yaml".as_ref()).unwrap();
        (policy.inbound, policy.pods) = (Inbound::of(&config), config.pods.ranges);
        scene.listeners = [22, 6443].map(|port| (Protocol::Tcp, port)).into();
        assert_eq!(warnings(&policy, &scene), Vec::<String>::new());
        add(&mut scene, "10.244.1.1");
        assert!(warnings(&policy, &scene)[0].contains("counts as an uplink"));
        scene.devices.links.get_mut(&2).unwrap().name = "veth0".to_owned();
        assert!(warnings(&policy, &scene)[0].contains("default deny does not apply"));
    }

    #[test]
    fn an_entry_that_opens_ssh_to_unlisted_sources_is_named() {
        let (mut policy, scene) = node();
        for (ssh, count) in [
            ("ports: [2222], from: [10.0.1.9]", 1),
            ("from: [10.0.1.9]", 0),
            ("ports: [2222]", 0),
        ] {
            let text = format!(
                "{{cluster: acme, node: m1, role: edge, addresses: [10.0.0.1], \
                 inbound: {{ssh: {{{ssh}}}, expose: [{{ports: [2200-2299], from: [0.0.0.0/0]}}]}}}}"
            );
            let config = config::guard::GuardConfig::parse(&text, "nodeguard.yaml".as_ref());
            policy.inbound = Inbound::of(&config.unwrap());
            assert_eq!(warnings(&policy, &scene).len(), count, "{ssh}");
        }
    }
}
