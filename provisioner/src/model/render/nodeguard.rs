//! The node guard, which keeps strangers from the cluster's ports.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use agent::component::{Component, Probe, Trace};
use agent::isolation::Stage;
use agent::layout;
use config::cluster::{ClusterSpec, Monitoring};
use config::guard::{DenyList, Expose, INTERNAL_DEVICES, InboundMode, Role};
use config::net::IpRange;
use config::ports::{API_SERVER, CONTROLLERS, ETCD_CLIENT, FLANNEL_VXLAN, KUBELET, SCHEDULER};
use serde_json::{Value, json};

use super::{Context, at, empty, item, live, registrar, unit, unit_file, wireguard, yaml};

/// Its unit.
pub const UNIT: &str = "nodeguard.service";
pub(crate) const CONFIG: &str = "/etc/nodeguard/nodeguard.yaml";
pub(crate) const PEERS: &str = "/etc/nodeguard/peers.d/cluster.yaml";
const DENY_DIRECTORY: &str = "/etc/nodeguard/deny.d";
const DENY_LIST: &str = "/etc/nodeguard/deny.d/platform.txt";
/// The [clients](super::SshServer::clients) of the host's SSH server, one in each line.
pub(crate) const SSH_CLIENTS: &str = "/etc/nodeguard/ssh-clients";
pub(crate) const MAX_SSH_CLIENTS: usize = 64;
/// How long a guard waits for a new SSH connection before it rolls a change back.
pub(crate) const CONFIRM_SECONDS: u64 = 60;
/// The node guard's limit.
const MAX_SSH_SOURCES: usize = 256;
/// The isolated ports that pods may reach. These servers authenticate their clients.
pub(crate) const POD_PORTS: [u16; 4] = [API_SERVER, KUBELET, CONTROLLERS, SCHEDULER];

/// The guard's program, with this host's configuration.
#[must_use]
pub fn command(arguments: &[&str]) -> Vec<String> {
    let mut line = vec![layout::program("nodeguard")];
    line.extend(arguments.iter().map(|&it| it.to_owned()));
    line.extend(["--config", CONFIG].map(str::to_owned));
    line
}

pub(crate) fn component(context: &Context<'_>) -> Component {
    let (spec, host) = (context.spec, context.host);
    let mut config = json!({
        "cluster": spec.name,
        "node": host.name,
        "role": role(context, context.role),
        "addresses": addresses(context, &host.name),
    });
    if is_edge(context) {
        config["metrics"] = at(Ipv4Addr::LOCALHOST.into(), Monitoring::GUARD_PORT).into();
    } else {
        config["pods"] = pods(context);
    }
    // The guard isolates the default port by itself.
    let vxlan_ports = context.old_vxlan_port.into_iter();
    let extra: Vec<Value> = vxlan_ports
        .chain([spec.networks.vxlan_port])
        .filter(|port| *port != FLANNEL_VXLAN)
        .map(|port| json!({"port": port, "protocol": "udp", "name": format!("vxlan-{port}")}))
        .collect();
    if !extra.is_empty() {
        config["extra_ports"] = extra.into();
    }
    config["inbound"] = inbound(context, context.isolation.firewall);
    if context.stage() != Stage::Off {
        let required = context.stage() == Stage::Require;
        config["tunnel"] =
            json!({"device": wireguard::DEVICE, "port": wireguard::PORT, "required": required});
    }
    if let Some(monitoring) = &spec.monitoring {
        config["metrics"] = at(host.address, Monitoring::GUARD_PORT).into();
        config["metrics_allow"] = json!(monitoring.from);
    }
    let mut files = vec![item("nodeguard")];
    // The list is written before the configuration that names it.
    files.extend(deny_list(context).map(|list| live(DENY_LIST, list.to_string())));
    if context.platform.is_none() && context.stack.release.is_current() {
        // A list in the cluster file replaces them, and so is the way to forget one.
        let clients = context
            .ssh
            .clients
            .iter()
            .filter(|_| spec.firewall.ssh_from.is_none());
        files.push(live(
            SSH_CLIENTS,
            String::from_iter(clients.map(|it| format!("{it}\n"))),
        ));
    }
    files.extend([
        live(CONFIG, yaml::document(&config)),
        live(PEERS, peers(context)),
        unit_file(
            "nodeguard-boot.service",
            unit::ours(include_str!(
                "../../../../nodeguard/systemd/nodeguard-boot.service"
            )),
        ),
        unit_file(
            UNIT,
            // Enabled and disabled together.
            unit::ours(include_str!(
                "../../../../nodeguard/systemd/nodeguard.service"
            )) + "Also=nodeguard-boot.service\n",
        ),
    ]);
    Component {
        files,
        prunes: Some(DENY_DIRECTORY),
        unit: Some(UNIT),
        // It succeeds once the files are active; `nodeguard status` also minds what could be better.
        // Without `--force`, it would refuse a list that has lost most of its peers, but this one comes from the cluster file.
        ready: Some(Probe::Command(command(&["reload", "--force", "--retry"]))),
        leaves: vec![
            Trace::Undo(command(&["teardown"])),
            Trace::Folder("/var/lib/nodeguard".to_owned()),
            Trace::Folder("/run/nodeguard".to_owned()),
        ],
        ..empty("nodeguard")
    }
}

/// Only the peers, which a guard of any version can read.
pub(crate) fn peer_list(context: &Context<'_>) -> Component {
    Component {
        files: vec![live(PEERS, peers(context))],
        commands: vec![command(&["reload", "--force"])],
        ..empty("peer list")
    }
}

fn deny_list<'a>(context: &Context<'a>) -> Option<&'a DenyList> {
    context.platform?.deny_list(context.host)
}

fn is_edge(context: &Context<'_>) -> bool {
    context.platform.is_some()
}

fn role(context: &Context<'_>, role: impl Into<Role>) -> Role {
    if is_edge(context) {
        Role::Edge
    } else {
        role.into()
    }
}

fn inbound(context: &Context<'_>, mode: InboundMode) -> Value {
    let spec = context.spec;
    let mut router_ports = Vec::from_iter(context.role.is_master().then_some(API_SERVER));
    if context.role.is_worker() {
        router_ports.extend(registrar::ingress_ports(context));
        router_ports.extend(
            context
                .stack
                .load_balancers
                .then_some(config::ports::TCP_RELAY),
        );
    }
    let ssh_ports = if context.ssh.ports.is_empty() {
        &[config::ports::SSH]
    } else {
        context.ssh.ports
    };
    let mut ssh = json!({"ports": ssh_ports});
    let default_sources = default_ssh_sources(context);
    if let Some(from) = spec.firewall.ssh_from.as_ref().or(default_sources.as_ref()) {
        ssh["from"] = json!(from);
    }
    let scrapers = spec
        .monitoring
        .iter()
        .map(|it| json!({"ports": [Monitoring::REGISTRAR_PORT], "from": it.from}));
    let public = context
        .platform
        .into_iter()
        .flat_map(|it| it.exposed(context.host));
    // The operator's ports may be those of containers, which need NAT.
    let track = is_edge(context).then_some(true);
    let own = spec.firewall.exposed_on(context.host, ssh_ports);
    let own = own.into_iter().map(|entry| {
        json!(Expose {
            track: entry.track.or(track),
            ..entry
        })
    });
    // The other routers may reach the broker anyway. Listed, their connections are not tracked.
    let broker = is_edge(context)
        .then(|| json!({"ports": [config::ports::BROKER], "from": [context.host.address]}));
    let mut inbound = json!({"mode": mode});
    if !is_edge(context) {
        inbound["services"] = json!([spec.networks.services]);
        inbound["router_ports"] = router_ports.into();
    } else if context
        .peers
        .iter()
        .any(|peer| is_router_peer(context, &peer.name))
    {
        inbound["router_ports"] = json!([ETCD_CLIENT, config::ports::BROKER]);
    }
    inbound["ssh"] = ssh;
    if default_sources.is_some() {
        inbound["ssh_recovery"] = ssh_recovery(spec);
    }
    inbound["expose"] = own.chain(scrapers).chain(public).chain(broker).collect();
    if deny_list(context).is_some() {
        inbound["deny"] = json!({"files": [DENY_LIST]});
    }
    inbound["confirm_within"] = format!("{CONFIRM_SECONDS}s").into();
    let devices = &spec.firewall.internal_devices;
    if !devices.is_empty() {
        inbound["internal_devices"] = INTERNAL_DEVICES
            .into_iter()
            .chain(devices.iter().map(|it| it.as_str()))
            .collect();
    }
    inbound
}

/// Who may use SSH on a cluster's host without `firewall.ssh_from`. An operator whose address has changed gets in through a router.
fn default_ssh_sources(context: &Context<'_>) -> Option<Vec<IpRange>> {
    let spec = context.spec;
    if context.platform.is_some()
        || !context.stack.release.is_current()
        || spec.firewall.ssh_from.is_some()
    {
        return None;
    }
    let routers = spec.routers.iter().filter(|_| spec.brokers.is_empty());
    let addresses = spec.brokers.iter().chain(&context.ssh.clients);
    let mut sources = Vec::from_iter(addresses.copied().map(IpRange::single));
    for range in routers.flat_map(|it| &it.addresses) {
        if !sources.contains(range) && sources.len() < MAX_SSH_SOURCES {
            sources.push(*range);
        }
    }
    Some(sources)
}

/// Those sources may all be lost with the platform, whose restore must reach the hosts from new addresses.
fn ssh_recovery(spec: &ClusterSpec) -> Value {
    let urls = spec
        .registry
        .iter()
        .filter(|_| spec.components.registrar)
        .flat_map(|it| &it.addresses);
    let servers = urls.filter_map(|url| {
        let url: http::Uri = url.parse().ok()?;
        Some(format!("{}:{}", url.host()?, url.port_u16().unwrap_or(443)))
    });
    let mut recovery = json!({"probe": Vec::from_iter(servers)});
    if !spec.brokers.is_empty() {
        // A broker checks each cluster far more often, so this host has missed a change of the brokers.
        recovery["idle"] = "1h".into();
    }
    recovery
}

/// Cluster DNS runs in pods, and must reach its upstream servers even where those are link-local, as on several clouds.
fn pods(context: &Context<'_>) -> Value {
    let (spec, egress) = (context.spec, &context.spec.firewall.pods);
    let deny = egress.closed();
    let is_closed = |server: &SocketAddr| {
        matches!(server.ip(), IpAddr::V4(it) if it.is_link_local())
            || deny.iter().any(|it| it.contains(server.ip()))
    };
    let own = context
        .name_servers
        .iter()
        .map(|it| SocketAddr::new(*it, 53));
    let (mut allow, mut name_servers) = (egress.allow.clone(), BTreeSet::new());
    for server in own
        .chain(spec.dns.name_servers.iter().copied())
        .filter(is_closed)
    {
        match server.port() {
            53 => drop(name_servers.insert(server.ip())),
            _ => allow.push(IpRange::single(server.ip())),
        }
    }
    json!({
        "ranges": [spec.networks.pods],
        "ports": POD_PORTS,
        "deny": deny,
        "allow": allow,
        "name_servers": name_servers,
    })
}

/// All addresses of a node: its extra ones, and both while it moves from one to another.
fn addresses(context: &Context<'_>, name: &str) -> Vec<String> {
    let own = context.peers.iter().filter(|peer| peer.name == name);
    let extra = context
        .spec
        .firewall
        .extra_addresses
        .get(name)
        .into_iter()
        .flatten();
    // One of them may be an address that a host is just leaving.
    let extra = extra.filter(|it| context.peers.iter().all(|peer| peer.address != **it));
    own.map(|peer| &peer.address)
        .chain(extra)
        .map(IpAddr::to_string)
        .collect()
}

/// Whether this is an internal host of a platform, and the peer only runs a router. Such a peer faces the internet, so it may reach
/// nothing but etcd and the broker.
fn is_router_peer(context: &Context<'_>, name: &str) -> bool {
    let mut entries = context.peers.iter().filter(|peer| peer.name == name);
    is_edge(context)
        && context.role.is_master()
        && name != context.host.name
        && entries.all(|peer| !peer.role.is_master())
}

/// Who is let in.
fn peers(context: &Context<'_>) -> String {
    let mut names = BTreeSet::new();
    let (edge_hosts, nodes): (Vec<_>, Vec<_>) = context
        .peers
        .iter()
        .filter(|peer| names.insert(&peer.name))
        .partition(|peer| is_router_peer(context, &peer.name));
    let nodes: Vec<Value> = nodes
        .iter()
        .map(|peer| {
            json!({
                "name": peer.name,
                "role": role(context, peer.role),
                "addresses": addresses(context, &peer.name),
            })
        })
        .collect();
    let routers: Vec<Value> = context
        .spec
        .routers
        .iter()
        .map(|router| {
            let addresses: Vec<String> = router.addresses.iter().map(ToString::to_string).collect();
            json!({"name": router.name, "addresses": addresses})
        })
        .chain(
            edge_hosts.iter().map(
                |peer| json!({"name": peer.name, "addresses": addresses(context, &peer.name)}),
            ),
        )
        .collect();
    yaml::document(&json!({
        "cluster": context.spec.name,
        "nodes": nodes,
        "routers": routers,
    }))
}
