//! The fields of `nodeguard.yaml`, and what must fit together in it.

use serde_json::json;

use super::peers::ReadRouter;
use super::{BpfMode, GuardConfig, Interface, PodNetwork, Pods, Protocol, Role};
use crate::error::{InvalidValue, quoted};
use crate::net::kinds::{ip_address, ip_range, label, port, socket_address};
use crate::ports::{API_SERVER, FLANNEL_VXLAN};
use crate::reader::kinds::{
    Boolean, Choice, PathKind, Placed, Text, choice, list, mapping, placed, refuse_twice, text,
    values,
};
use crate::reader::{Fields, Mapping, declare_mapping};

impl Mapping for GuardConfig {
    fn fields(f: &mut Fields<'_>) -> Option<Self> {
        let cluster = f.required("cluster", "The cluster this node belongs to.", label());
        let node = f.required(
            "node",
            "This node's name, as listed in the peer files.",
            label(),
        );
        let role = f.required(
            "role",
            "This node's role, which determines its isolated ports. `edge` is for a router's host.",
            Role::kind(),
        );
        let addresses = f.required(
            "addresses",
            "This node's own addresses; at least one.",
            list(placed(ip_address())).of_length(1..=64),
        );
        let interfaces = f.defaulted(
            "interfaces",
            "Devices to attach the BPF plane to. Default: all, except `inbound.internal_devices`. nftables always covers every \
             device.",
            list(mapping::<ReadInterface>()).of_length(0..=256),
            json!([]),
        );
        let peers = f.defaulted(
            "peers",
            "Directory of peer files.",
            PathKind::Directory,
            json!("peers.d"),
        );
        let routers = f.defaulted(
            "routers",
            "Routers that are not in a peer file.",
            list(mapping::<ReadRouter>()),
            json!([]),
        );
        let network = f.defaulted(
            "network",
            "The pod network plugin. With `flannel`, UDP 8472 is also isolated, except on an edge host.",
            choice(&[
                ("flannel", PodNetwork::Flannel),
                ("other", PodNetwork::Other),
            ]),
            json!("flannel"),
        );
        let extra_ports = f.defaulted(
            "extra_ports",
            "Ports to isolate in addition to those of the role. SSH is not allowed, to prevent a \
             lockout.",
            list(placed(mapping::<ExtraPort>())),
            json!([]),
        );
        let pods = f.required_if(role != Some(Role::Edge),
            "pods",
            "The cluster's pod networks and the isolated ports that pods may reach. Required, except on an edge host.",
            mapping(),
        );
        let bpf = f.inherited(
            "bpf",
            "How the BPF plane is attached. nftables enforces in every mode.",
            bpf_mode(),
            &json!("tcx"),
        );
        let reverse_path = f.defaulted(
            "reverse_path",
            "Reverse path filtering: accept a peer's packet only on a device that has a route \
             back to its source. This is the only check that detects a pod spoofing a node's \
             address. Disable it only if routing is asymmetric.",
            Boolean,
            json!(true),
        );
        let gateway_for = f.defaulted(
            "gateway_for",
            "Peers for which this node is a gateway, for example behind a VPN that terminates \
             here. Packets routed from or to them are accepted, so anyone who can spoof one of \
             their addresses, or any other peer's address through this node, is trusted as that \
             peer. Packets redirected by a Service are still dropped.",
            list(placed(ip_range())).of_length(0..=64),
            json!([]),
        );
        let inbound = f.optional(
            "inbound",
            "Default deny for everything that arrives on an uplink. Default: only the isolated \
             ports are filtered.",
            mapping(),
        );
        let tunnel = f.optional(
            "tunnel",
            "The WireGuard tunnel between the cluster's nodes. Requires `inbound`.",
            mapping(),
        );
        let metrics = f.optional(
            "metrics",
            "Listen address for Prometheus metrics. Default: disabled.",
            placed(socket_address()),
        );
        let metrics_allow = f.defaulted(
            "metrics_allow",
            "Sources that may read the metrics. Required unless `metrics` is a loopback address.",
            list(ip_range()).of_length(0..=256),
            json!([]),
        );
        let state = f.defaulted(
            "state",
            "Directory for the last good policy, which the boot unit loads.",
            PathKind::StateDirectory,
            json!("/var/lib/nodeguard"),
        );
        let runtime = f.defaulted(
            "runtime",
            "Directory for the control socket and the BPF pins. It does not survive a reboot.",
            PathKind::StateDirectory,
            json!("/run/nodeguard"),
        );

        if let Some(addresses) = &addresses {
            refuse_twice(f, addresses, "this address", |address| *address);
            for item in addresses.iter().filter(|item| item.value.is_loopback()) {
                f.refuse_item(
                    item,
                    InvalidValue::new("is a loopback address").help(
                        "loopback is always allowed; list the addresses at which other nodes \
                             reach this node",
                    ),
                );
            }
        }
        if let Some(interfaces) = &interfaces {
            let names: Vec<Placed<String>> = interfaces
                .iter()
                .map(|device| device.name.clone())
                .collect();
            refuse_twice(f, &names, "this device", Clone::clone);
        }
        if let Some(behind) = &gateway_for {
            refuse_twice(f, behind, "this range", |range| *range);
            for item in behind.iter().filter(|item| item.value.prefix() == 0) {
                f.refuse_item(
                    item,
                    InvalidValue::new("a /0 range would trust every source"),
                );
            }
        }
        if let Some(routers) = &routers {
            let names: Vec<Placed<String>> =
                routers.iter().map(|router| router.name.clone()).collect();
            refuse_twice(f, &names, "this name", Clone::clone);
        }
        if let Some(ports) = &extra_ports {
            refuse_twice(f, ports, "this port", |extra| (extra.port, extra.protocol));
        }
        if let (Some(metrics), Some(allow)) = (&metrics, &metrics_allow) {
            let public = metrics.as_ref().filter(|it| !it.value.ip().is_loopback());
            match (public, allow.is_empty()) {
                (Some(metrics), true) => {
                    let message = format!("{} is not a loopback address", metrics.value.ip());
                    let help = "list the allowed sources in `metrics_allow`, or use 127.0.0.1";
                    f.refuse_item(metrics, InvalidValue::new(message).help(help));
                }
                (None, false) => f.refuse(
                    "metrics_allow",
                    InvalidValue::new("these sources cannot reach the metrics page")
                        .help("set `metrics` to one of this node's addresses"),
                ),
                _ => {}
            }
        }

        let network = network?;
        let mut extra_ports = values(extra_ports?);
        let vxlan = ExtraPort {
            port: FLANNEL_VXLAN,
            protocol: Some(Protocol::Udp),
            name: "flannel-vxlan".to_owned(),
        };
        let listed = extra_ports.iter().any(|extra| {
            extra.port == vxlan.port && matches!(extra.protocol, None | Some(Protocol::Udp))
        });
        if network == PodNetwork::Flannel && !listed && role != Some(Role::Edge) {
            extra_ports.push(vxlan);
        }
        let config = Self {
            cluster: cluster?,
            node: node?,
            role: role?,
            addresses: values(addresses?),
            interfaces: interfaces?.into_iter().map(Interface::from).collect(),
            peers: peers?,
            routers: routers?.into_iter().map(Into::into).collect(),
            network,
            extra_ports,
            pods: pods?.unwrap_or_default(),
            bpf: bpf?.unwrap_or(BpfMode::Tcx),
            reverse_path: reverse_path?,
            gateway_for: values(gateway_for?),
            inbound: inbound?,
            tunnel: tunnel?,
            metrics: metrics?.map(|metrics| metrics.value),
            metrics_allow: metrics_allow?,
            state: state?,
            runtime: runtime?,
        };
        super::inbound::check(f, &config);
        Some(config)
    }
}

declare_mapping! {
    struct ReadInterface {
        /// The device's name, as in `ip link`.
        name: Placed<String> = required(placed(device())),
        /// BPF attach mode for this device. Default: the top-level `bpf`.
        bpf: Option<BpfMode> = optional(bpf_mode()),
    }
}

impl From<ReadInterface> for Interface {
    fn from(read: ReadInterface) -> Self {
        Self {
            name: read.name.value,
            bpf: read.bpf,
        }
    }
}

declare_mapping! {
    /// A port isolated besides the role's.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct ExtraPort {
        /// The port.
        pub port: u16 = required(port()) => u16::try_from(port?).ok()?,
        /// The protocol. Default: TCP, UDP and SCTP.
        pub protocol: Option<Protocol> = optional(protocol()),
        /// Short name for rules, counters and reports.
        pub name: String = required(label()),
    }
    check(f) {
        if port == Some(22) && !matches!(protocol, Some(Some(Protocol::Udp | Protocol::Sctp))) {
            let reason = InvalidValue::new("the SSH port cannot be isolated");
            f.refuse(
                "port",
                reason.help("blocking it would lock the operator out"),
            );
        }
    }
}

impl Mapping for Pods {
    fn fields(f: &mut Fields<'_>) -> Option<Self> {
        let ranges = f.required(
            "ranges",
            "The cluster's pod CIDRs. Pods in other networks are untrusted.",
            list(placed(ip_range())).of_length(1..=16),
        );
        let ports = f.defaulted(
            "ports",
            "Isolated ports that these pods may reach: 8443 for in-cluster clients; add 10250 for \
             metrics-server.",
            list(placed(port())).of_length(0..=64),
            json!([API_SERVER]),
        );
        let mut destinations =
            |name, about| f.defaulted(name, about, list(ip_range()).of_length(0..=256), json!([]));
        let deny = destinations(
            "deny",
            "Destinations that pods cannot reach, in addition to link-local addresses. The \
             cluster's own nodes, pods and Services stay reachable. Requires `inbound`.",
        );
        let allow = destinations(
            "allow",
            "Exceptions to `deny` and to the link-local ranges.",
        );
        let name_servers = destinations("name_servers", "Like `allow`, but for port 53 only.");
        if let Some(ranges) = &ranges {
            refuse_twice(f, ranges, "this range", |range| *range);
            for item in ranges.iter().filter(|item| item.value.prefix() == 0) {
                f.refuse_item(
                    item,
                    InvalidValue::new("a /0 range would trust every source"),
                );
            }
        }
        if let Some(ports) = &ports {
            refuse_twice(f, ports, "this port", |port| *port);
        }
        let ports: Option<Vec<u16>> = values(ports?)
            .into_iter()
            .map(|port| u16::try_from(port).ok())
            .collect();
        Some(Self {
            ranges: values(ranges?),
            ports: ports?,
            deny: deny?,
            allow: allow?,
            name_servers: name_servers?,
        })
    }
}

fn protocol() -> Choice<Protocol> {
    choice(&[
        ("tcp", Protocol::Tcp),
        ("udp", Protocol::Udp),
        ("sctp", Protocol::Sctp),
    ])
}

fn bpf_mode() -> Choice<BpfMode> {
    choice(&[
        ("tcx", BpfMode::Tcx),
        ("xdp", BpfMode::Xdp),
        ("off", BpfMode::Off),
    ])
}

/// A device name as the kernel takes it (`dev_valid_name`): up to 15 bytes, no slash, colon or
/// white space, not `.` or `..`.
pub(super) fn device() -> Text<String> {
    text("a device name", Some("^[^/:\\s]{1,15}$"), |name| {
        let wrong = name.is_empty()
            || name.len() > 15
            || matches!(name, "." | "..")
            || name.contains(|c: char| c == '/' || c == ':' || c.is_whitespace() || c.is_control());
        if wrong {
            return Err(InvalidValue::new(format!(
                "{} is not a device name",
                quoted(name)
            )));
        }
        Ok(name.to_owned())
    })
}
