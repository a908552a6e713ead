//! The `inbound` and `tunnel` sections of `nodeguard.yaml`: default deny on uplinks.

use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::json;

use super::expose::is_isolated;
use super::fields::device;
use super::{DenySources, Expose, GuardConfig, Protocol, Role};
use crate::error::{InvalidValue, quoted};
use crate::net::kinds::{duration, ip_range, port};
use crate::net::url::check_authority;
use crate::net::{IpRange, YEAR};
use crate::ports;
use crate::reader::kinds::{Boolean, Choice, Text, choice, list, mapping, text};
use crate::reader::{Fields, Mapping, declare_mapping};

/// The default of `internal_devices`.
pub const INTERNAL_DEVICES: [&str; 4] = ["cni0", "docker0", "flannel*", "veth*"];

declare_mapping! {
    /// What may arrive on an uplink, besides the cluster's nodes.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct Inbound {
        /// `audit` reports unlisted traffic instead of dropping it. Isolated ports and the pod and Service ranges are closed in
        /// both modes.
        pub mode: InboundMode = defaulted(InboundMode::kind(), json!("enforce")),
        /// The cluster's Service CIDRs. Required, except on an edge host.
        pub services: Option<Vec<IpRange>> = optional(list(ip_range()).of_length(0..=16)),
        /// TCP ports of this node that routers may reach. Default: 8443 on a master, 31380 and 31390 on a worker.
        pub router_ports: Option<Vec<u16>> = optional(list(port()).of_length(0..=16)) => router_ports?.map(port_numbers),
        /// SSH access.
        pub ssh: SshAccess = defaulted(mapping(), json!({})),
        /// When SSH opens to every source, so that a node whose operators' hosts are lost can be taken over. Default: never.
        pub ssh_recovery: Option<SshRecovery> = optional(mapping()),
        /// Other open ports and protocols of this node, including NodePorts and hostPorts.
        pub expose: Vec<Expose> = defaulted(list(mapping()).of_length(0..=128), json!([])),
        /// Sources that may not reach the TCP and UDP ports that `expose` opens to every address. Only on an edge host.
        pub deny: DenySources = defaulted(mapping(), json!({})),
        /// Devices of pods and of the pod network; a final `*` matches any suffix. Every other device is an uplink.
        pub internal_devices: Vec<DevicePattern> = defaulted(list(device_pattern()).of_length(0..=64), json!(INTERNAL_DEVICES)),
        /// Roll back a change that can cut SSH access unless `nodeguard confirm` runs within this time. Default: changes are
        /// final.
        pub confirm_within: Option<Duration> = optional(duration().within(Duration::from_secs(1), Duration::from_secs(3600))),
    }
}

/// What happens to a packet that no rule allows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum InboundMode {
    /// It is dropped.
    Enforce,
    /// It is reported and accepted.
    Audit,
}

declare_mapping! {
    /// Who may reach SSH.
    #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
    pub struct SshAccess {
        /// The SSH server's ports.
        pub ports: Vec<u16> = defaulted(list(port()).of_length(1..=16), json!([22])) => port_numbers(ports?),
        /// Allowed source addresses or CIDR ranges.
        pub from: Vec<IpRange> = defaulted(list(ip_range()).of_length(1..=256), json!(["0.0.0.0/0", "::/0"])),
    }
}

declare_mapping! {
    /// The signs that the sources of `ssh.from` are lost. SSH closes again when one of them connects.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct SshRecovery {
        /// TCP servers, as HOST:PORT. SSH opens when none of them accepts a connection three times in a row.
        pub probe: Vec<String> = defaulted(
            list(text("a host and a port", None, |it| check_authority(it).map(|()| it.to_owned()))).of_length(0..=16),
            json!([])
        ),
        /// SSH also opens when no listed source has connected for this long. Default: no limit.
        pub idle: Option<Duration> = optional(duration().within(Duration::from_secs(1), YEAR)),
    }
}

/// The WireGuard tunnel between the cluster's nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tunnel {
    /// The device's name. It need not exist.
    pub device: String,
    /// Its UDP port.
    // In a stored policy, the key `port` always means an isolated port.
    #[serde(rename = "udp_port")]
    pub port: u16,
    /// Whether nodes are trusted only through the tunnel.
    pub required: bool,
}

/// A device name, or a prefix followed by `*`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct DevicePattern(String);

impl DevicePattern {
    /// As it is written.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// The part before the `*`, if there is one.
    #[must_use]
    pub fn prefix(&self) -> Option<&str> {
        self.0.strip_suffix('*')
    }

    /// Whether it matches a device's name.
    #[must_use]
    pub fn matches(&self, name: &str) -> bool {
        self.prefix()
            .map_or(self.0 == name, |it| name.starts_with(it))
    }
}

impl InboundMode {
    /// Its name in files and reports.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Enforce => "enforce",
            Self::Audit => "audit",
        }
    }

    /// Its reader.
    pub(crate) fn kind() -> Choice<Self> {
        choice(&[("enforce", Self::Enforce), ("audit", Self::Audit)])
    }
}

impl fmt::Display for InboundMode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl Mapping for Tunnel {
    fn fields(f: &mut Fields<'_>) -> Option<Self> {
        let device = f.required("device", "The WireGuard device.", device());
        let port = f.defaulted("port", "Its UDP port.", port(), json!(ports::WIREGUARD));
        let required = f.defaulted(
            "required",
            "Trust nodes only through the tunnel. Otherwise they are accepted on uplinks too.",
            Boolean,
            json!(false),
        );
        Some(Self {
            device: device?,
            port: u16::try_from(port?).ok()?,
            required: required?,
        })
    }
}

/// Rejects settings that contradict `inbound`, or have no effect without it.
pub(super) fn check(f: &mut Fields<'_>, config: &GuardConfig) {
    let of_role = ports::of(config.role).map(|it| (it.port, None, it.name));
    let extra = config.extra_ports.iter();
    let extra = extra.map(|it| (it.port, it.protocol, it.name.as_str()));
    for (port, only, name) in of_role.chain(extra) {
        let has = |protocol| only.is_none_or(|it| it == protocol);
        let is_metrics = config.metrics.is_some_and(|it| it.port() == port);
        if has(Protocol::Tcp) && is_metrics && !config.metrics_allow.is_empty() {
            f.refuse("metrics", is_isolated(port, name));
        }
        if has(Protocol::Udp) && config.tunnel.iter().any(|it| it.port == port) {
            f.refuse("tunnel", is_isolated(port, name));
        }
        // An entry's own reader has checked the roles' ports.
        let is_extra = ports::of(config.role).all(|it| it.port != port);
        let exposes = |it: &Expose| {
            is_extra
                && it
                    .protocol
                    .transport()
                    .is_some_and(|its| has(its) && it.covers(its, port))
        };
        if let Some(it) = &config.inbound
            && (has(Protocol::Tcp) && it.ssh.ports.contains(&port) || it.expose.iter().any(exposes))
        {
            f.refuse("inbound", is_isolated(port, name));
        }
    }
    let Some(inbound) = &config.inbound else {
        let pods = &config.pods;
        for (field, setting, is_set) in [
            ("tunnel", "tunnel", config.tunnel.is_some()),
            ("pods", "pods.deny", !pods.deny.is_empty()),
            ("pods", "pods.allow", !pods.allow.is_empty()),
            ("pods", "pods.name_servers", !pods.name_servers.is_empty()),
        ] {
            if is_set {
                let reason = InvalidValue::new(format!("`{setting}` requires `inbound`"));
                f.refuse(
                    field,
                    reason.help("add an `inbound` section, in either mode"),
                );
            }
        }
        return;
    };
    if inbound.services.is_none() && config.role != Role::Edge {
        let reason = InvalidValue::new("missing field `services`");
        f.refuse("inbound", reason.help("list the cluster's Service CIDRs"));
    }
    if !inbound.deny.is_empty() && config.role != Role::Edge {
        let reason = InvalidValue::new("`inbound.deny` requires the role `edge`");
        f.refuse(
            "inbound",
            reason.help("move it to the routers' hosts, which see the visitors' addresses"),
        );
    }
    let services = || inbound.services.iter().flatten();
    let closed = Vec::from_iter(services().chain(&config.pods.ranges).copied());
    for reason in inbound.expose.iter().filter_map(|it| it.conflict(&closed)) {
        f.refuse("inbound", reason);
    }
    for range in services() {
        if let Some(own) = config.addresses.iter().find(|it| range.contains(**it)) {
            let message = format!("the Service range {range} contains this node's address {own}");
            let help = "correct `services`: these ranges are closed, even for SSH";
            f.refuse("inbound", InvalidValue::new(message).help(help));
        }
    }
    if let Some(Tunnel { device, .. }) = &config.tunnel
        && inbound.internal_devices.iter().any(|it| it.matches(device))
    {
        let message = format!("{} matches `inbound.internal_devices`", quoted(device));
        f.refuse(
            "tunnel",
            InvalidValue::new(message).help("rename the device"),
        );
    }
}

fn port_numbers(ports: Vec<u64>) -> Vec<u16> {
    ports.into_iter().flat_map(u16::try_from).collect()
}

pub(crate) fn device_pattern() -> Text<DevicePattern> {
    text(
        "a device name",
        Some("^[A-Za-z0-9_.-]{1,15}\\*?$"),
        |text| {
            let name = text.strip_suffix('*').unwrap_or(text);
            let is_valid = |c: char| c.is_ascii_alphanumeric() || "_.-".contains(c);
            if name.is_empty() || text.len() > 15 || !name.chars().all(is_valid) {
                let message = format!("{} is not a device name or prefix", quoted(text));
                return Err(InvalidValue::new(message).help("write for example `cni0` or `cali*`"));
            }
            Ok(DevicePattern(text.to_owned()))
        },
    )
}
