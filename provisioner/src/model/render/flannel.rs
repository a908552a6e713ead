//! flannel, by which pods of all hosts reach each other, and API servers reach pods.

use agent::call::EtcdRestriction;
use agent::component::{Authority, Component, File, Probe, Shared, Trace};
use agent::isolation::Stage;
use agent::layout;
use config::cluster::{ClusterSpec, NetworkBackend};
use config::pod_network::BRIDGE;
pub use config::pod_network::mac_address;
use serde_json::json;

use super::unit::{self, CommandLine};
use super::{
    Context, authority, client, empty, etcd_endpoint, item, nth, pod_addresses, shared, text,
    unit_file, wireguard,
};

/// Its unit.
pub const UNIT: &str = "flanneld.service";

/// Its VXLAN device.
pub const DEVICE: &str = layout::FLANNEL_DEVICE;

/// Where flannel's network stands in etcd. It waits until somebody has written it.
pub const NETWORK_KEY: &str = "/coreos.com/network/config";

/// Below it stand the hosts' subnets, each leased to an address.
pub const SUBNETS: &str = "/coreos.com/network/subnets/";

/// What flannel tells of this host's subnet.
pub const SUBNET: &str = layout::FLANNEL_SUBNET;
/// Belongs to flanneld's user and exists while the unit runs.
const RUNTIME: &str = "/run/flanneld";
/// flanneld's own copy of [`SUBNET`]. Root does not trust it.
const OWN_SUBNET: &str = "/run/flanneld/subnet.env";
const LOCK_SCRIPT: &str = "/etc/flannel/share-iptables-lock";
const TEMPLATE: &str = "/etc/cni/net.d/10-gatehouse.template";
const CNI: &str = "/etc/cni/net.d/10-gatehouse.conflist";
const SCRIPT: &str = "/etc/flannel/configure-cni";
const DEVICE_SCRIPT: &str = "/etc/flannel/create-device";
pub(crate) const SYSCTL: &str = "/etc/sysctl.d/90-gatehouse.conf";
const SYSCTLS: [(&str, &str); 3] = [
    ("net.ipv4.ip_forward", "1"),
    ("net.bridge.bridge-nf-call-iptables", "1"),
    // Pods could otherwise bypass NetworkPolicies with their link-local IPv6 addresses.
    ("net.bridge.bridge-nf-call-ip6tables", "1"),
];

/// What stands there.
#[must_use]
pub fn network(spec: &ClusterSpec) -> String {
    let backend = match spec.networks.backend {
        NetworkBackend::Vxlan => {
            json!({"Type": "vxlan", "VNI": 1, "Port": spec.networks.vxlan_port})
        }
        NetworkBackend::HostGw => json!({"Type": "host-gw"}),
    };
    let network = spec.networks.pods.to_string();
    json!({"Network": network, "SubnetLen": 24, "Backend": backend}).to_string()
}

/// The leases that a host may write. flanneld installs a route for any lease, so a worker could otherwise attract a master's
/// traffic to other networks.
///
/// flanneld chooses among the first 100 free subnets (`allocateSubnet` in `pkg/subnet/etcd/local_manager.go`).
#[must_use]
pub fn leases(spec: &ClusterSpec) -> EtcdRestriction {
    let pods = &spec.networks.pods;
    let subnets = (0..256)
        .map(|it| nth(pods, it << 8))
        .take_while(|it| pods.contains(*it));
    EtcdRestriction {
        role: "flannel".to_owned(),
        prefix: SUBNETS.to_owned(),
        keys: subnets.map(|it| format!("{it}-24")).collect(),
    }
}

pub(super) fn component(context: &Context<'_>) -> Component {
    const STEM: &str = "/etc/flannel/etcd";
    let pods = context.spec.networks.pods.to_string();
    let command = CommandLine::new(context.stack, "flanneld")
        // A master's own member, or whichever a worker's balancer finds: no host has to know when masters change.
        .flag("etcd-endpoints", etcd_endpoint())
        .flag("etcd-prefix", NETWORK_KEY.trim_end_matches("/config"))
        .flag("etcd-cafile", format!("/run/credentials/{UNIT}/ca.crt"))
        .flag("etcd-certfile", format!("/run/credentials/{UNIT}/etcd.crt"))
        .flag("etcd-keyfile", format!("/run/credentials/{UNIT}/etcd.key"))
        .flag("iface", context.host.address)
        .flag("ip-masq", true)
        .flag("subnet-file", OWN_SUBNET);
    let create = format!("ExecStartPre=+{DEVICE_SCRIPT}");
    let is_vxlan = context.spec.networks.backend == NetworkBackend::Vxlan;
    let device: &[&str] = if is_vxlan { &[&create] } else { &[] };
    // It parses what workers write to etcd, so it is not root: even without capabilities, root could read a master's keys
    // and give orders to systemd. Commands with `+` run unconfined.
    let own = [
        "Type=notify",
        // After a compacted watch it ignores SIGTERM for about 100 s. It has nothing to save.
        "TimeoutStopSec=2",
        "OOMScoreAdjust=-999",
        "DynamicUser=yes",
        "CapabilityBoundingSet=CAP_NET_ADMIN CAP_NET_RAW",
        "AmbientCapabilities=CAP_NET_ADMIN CAP_NET_RAW",
        "RuntimeDirectory=flanneld",
        &format!("LoadCredential=ca.crt:{}", authority(Authority::Etcd)),
        &format!("LoadCredential=etcd.crt:{STEM}.crt"),
        &format!("LoadCredential=etcd.key:{STEM}.key"),
        "ExecStartPre=-+/sbin/modprobe -a br_netfilter vxlan",
        &format!("ExecStartPre=-+/lib/systemd/systemd-sysctl {SYSCTL}"),
        &format!("ExecStartPre=+{LOCK_SCRIPT}"),
        // If its lease is gone, it asks for the subnet in this file again.
        &format!("ExecStartPre=/bin/sh -c '[ ! -e {SUBNET} ] || cp {SUBNET} {OWN_SUBNET}'"),
        &format!("ExecStartPost=+{SCRIPT}"),
    ];
    let is_encrypted = context.stage() >= Stage::Send;
    let mut after = "etcd.service gatehouse-masters-etcd.service".to_owned();
    if is_encrypted {
        // No pod's packet leaves unencrypted after a boot.
        after = format!("{after} {}", wireguard::UNIT);
    }
    let binds_addresses = context.role.is_worker() && context.stack.release.is_current();
    let mut script = script(is_encrypted, context.role.is_worker());
    if binds_addresses {
        // For pods that started before the configuration had the plugin.
        script += &format!("{} --running\n", pod_addresses::command(context));
    }
    let mut component = Component {
        files: vec![
            item("flanneld"),
            shared(Shared::AuthorityCertificate(Authority::Etcd)),
            text(SYSCTL, sysctls()),
            text(TEMPLATE, template(binds_addresses)),
            File {
                mode: 0o755,
                ..text(SCRIPT, script)
            },
            File {
                mode: 0o755,
                ..text(LOCK_SCRIPT, lock_script())
            },
            unit_file(
                UNIT,
                unit::service(
                    "flannel, the network of pods",
                    &after,
                    &command,
                    &[unit::CONFINED, &own, device],
                ),
            ),
        ],
        certificates: vec![client(STEM, Authority::Etcd, "flannel", None)],
        sysctls: &SYSCTLS,
        unit: Some(UNIT),
        ready: Some(Probe::Command(
            ["/usr/bin/test", "-s", CNI].map(str::to_owned).into(),
        )),
        interrupts: Some("traffic of its pods to other hosts, briefly, if its device changes"),
        leaves: vec![
            Trace::Device(DEVICE.to_owned()),
            Trace::Device(BRIDGE.to_owned()),
            Trace::Folder("/run/flannel".to_owned()),
            Trace::Folder(CNI.to_owned()),
            Trace::Folder("/var/lib/cni".to_owned()),
            Trace::Chains("FLANNEL-".to_owned()),
            Trace::Rules(pods.clone()),
            Trace::Routes(pods),
        ],
        ..empty("flannel")
    };
    if is_vxlan {
        component.files.push(File {
            mode: 0o755,
            ..text(DEVICE_SCRIPT, device_script(context))
        });
    }
    component
}

/// flanneld keeps an existing device that has the right VNI, addresses and port (`pkg/backend/vxlan/device.go`).
fn device_script(context: &Context<'_>) -> String {
    let (address, port) = (context.host.address, context.spec.networks.vxlan_port);
    let mac = mac_address(address);
    format!(
        r#"#!/bin/sh
# Creates flannel's VXLAN device with a MAC address that survives reboots. Run by {UNIT}.
set -eu
uplink=$(ip -o address show to {address} | awk '{{ print $2; exit }}')
[ -n "$uplink" ] || {{ echo "no device has the address {address}" >&2; exit 1; }}
case $(ip -details -o link show dev {DEVICE} 2>/dev/null) in
    *"vxlan id 1 local {address} dev $uplink "*"dstport {port} "*) ;;
    # In place, so that its routes stay.
    *"vxlan id 1 "*" dev $uplink "*"dstport {port} "*) ip link set {DEVICE} type vxlan local {address} ;;
    *)
        ip link delete {DEVICE} 2>/dev/null || :
        ip link add {DEVICE} address {mac} type vxlan id 1 local {address} dev "$uplink" dstport {port} nolearning ;;
esac
# Setting it flushes the neighbour table, even if it does not change.
ip -o link show dev {DEVICE} | grep -q {mac} || ip link set {DEVICE} address {mac}
# flanneld would do this itself, but may not change sysctls. The file is absent without IPv6.
echo 0 2>/dev/null >/proc/sys/net/ipv6/conf/{DEVICE}/accept_ra || :
"#
    )
}

/// The legacy backend of iptables loads modules and takes a lock that only root can open. The nft backend does neither.
fn lock_script() -> String {
    format!(
        r#"#!/bin/sh
# Lets flanneld's user take the lock of iptables-legacy. Run by {UNIT}.
set -eu
case $(iptables --version) in *nf_tables*) exit 0 ;; esac
for table in filter nat; do iptables --wait --table $table --list-rules OUTPUT >/dev/null; done
chgrp --reference={RUNTIME} /run/xtables.lock
chmod g+r /run/xtables.lock
"#
    )
}

fn sysctls() -> String {
    let why = "# Packets of pods are forwarded, and Services work between pods of one host.\n";
    let lines = SYSCTLS.map(|(name, value)| format!("{name} = {value}\n"));
    why.to_owned() + &lines.concat()
}

/// CNI's configuration but for the subnet and what a packet may hold.
fn template(binds_addresses: bool) -> String {
    let mut network = json!({
        "cniVersion": "0.3.1",
        "name": "gatehouse",
        "plugins": [
            {
                "type": "bridge",
                "bridge": BRIDGE,
                "isDefaultGateway": true,
                "hairpinMode": true,
                "mtu": "@MTU@",
                "ipam": {"type": "host-local", "ranges": [[{"subnet": "@SUBNET@"}]]},
            },
            {"type": "portmap", "capabilities": {"portMappings": true}},
        ],
    });
    if let Some(plugins) = network["plugins"]
        .as_array_mut()
        .filter(|_| binds_addresses)
    {
        plugins.push(json!({"type": pod_addresses::PLUGIN}));
    }
    format!("{network:#}\n")
}

/// Fills it in once flannel has a subnet. The runtimes look at files of other names only, and never see half a file.
///
/// A host may get another subnet: after a restore, with another address, or after a day without flannel. The bridge keeps
/// the old one, and CNI's plugin then refuses every new pod.
fn script(is_encrypted: bool, has_pods: bool) -> String {
    // flannel derives its MTU from the uplink, and does not know of the tunnel.
    let lower_mtu = match is_encrypted {
        true => format!(
            " | awk -F = -v OFS== '$1 == \"FLANNEL_MTU\" {{ $2 -= {} }} 1'",
            wireguard::OVERHEAD_BYTES
        ),
        false => String::new(),
    };
    // With its own switches, the bridge enforces NetworkPolicies even if somebody resets the sysctls.
    let create_bridge = match has_pods {
        true => {
            "ip link add cni0 type bridge 2>/dev/null || :\nip link set cni0 type bridge nf_call_iptables 1 nf_call_ip6tables 1\n"
        }
        false => "",
    };
    format!(
        "#!/bin/sh\n\
         # Tells CNI's plugins which subnet flannel has leased for this host. Run by flanneld.service.\n\
         set -eu\n\
         # Only plain assignments are taken from the file that flanneld wrote.\n\
         mkdir -p /run/flannel\n\
         grep -Ex 'FLANNEL_[A-Z0-9_]+=[0-9a-z./]+' {OWN_SUBNET}{lower_mtu} >{SUBNET}.new\n\
         mv {SUBNET}.new {SUBNET}\n\
         . {SUBNET}\n\
         network=${{FLANNEL_SUBNET%.*}}.0/24\n\
         sed -e \"s|@SUBNET@|$network|\" -e \"s|\\\"@MTU@\\\"|$FLANNEL_MTU|\" {TEMPLATE} >{CNI}.new\n\
         if cmp -s {CNI}.new {CNI}; then rm {CNI}.new; else mv {CNI}.new {CNI}; fi\n\
         bridge=$(ip -4 -o address show dev cni0 2>/dev/null) || :\n\
         case \"$bridge \" in ' ' | *\" $FLANNEL_SUBNET \"*) ;; *)\n\
         echo \"the subnet is new: $FLANNEL_SUBNET; kubelet starts this host's pods anew\"\n\
         ip link delete cni0\n\
         grep -ls kubepods /proc/[0-9]*/cgroup | cut -d / -f 3 | xargs -r kill -KILL || :\n\
         esac\n\
         {create_bridge}"
    )
}

/// The folder of CNI's configuration.
pub(super) const CNI_FOLDER: &str = "/etc/cni/net.d";
