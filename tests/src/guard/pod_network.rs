//! A worker that forwards crafted packets from and to its pods, for testing and timing NetworkPolicies without a cluster.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddrV4};

use anyhow::Result;
use nodeguard::network_policy::{Connection, Snapshot};
use serde_json::{Value, json};
use socket2::{Domain, Socket, Type};

use crate::hosts::namespace::Namespace;
use crate::tool::Tool;
use crate::wait;

/// The worker's name. Its pods are in 10.244.0.0/24.
pub const NODE: &str = "w0";
const IPPROTO_RAW: i32 = 255;
/// Records each packet's ID before and after the table under test.
const OBSERVER: &str = "table ip observer {}
delete table ip observer
table ip observer {
    set sent { typeof ip id; flags dynamic; }
    set passed { typeof ip id; flags dynamic; }
    chain before { type filter hook forward priority -100; add @sent { ip id }; }
    chain after { type filter hook forward priority 100; add @passed { ip id } drop; }
}";

/// The worker, and a namespace that plays everybody else.
#[derive(Debug)]
pub struct PodNetwork {
    /// The worker.
    pub node: Namespace,
    /// For packets from elsewhere, and from its pods.
    sockets: Vec<Socket>,
    _others: Namespace,
}

impl PodNetwork {
    /// # Errors
    /// Without root.
    pub fn new() -> Result<Self> {
        let (node, others, mut sockets) = (Namespace::new()?, Namespace::new()?, Vec::new());
        let shell = |namespace, script: &str| {
            Tool::new("sh")
                .args(["-ec", script])
                .namespace(Some(namespace))
                .succeed()
        };
        shell(
            &node,
            "cd /proc/sys/net/ipv4; echo 1 >ip_forward; echo 0 | tee conf/*/rp_filter conf/*/send_redirects",
        )?;
        for (device, route) in [("eth0", "default"), ("cni0", "10.244.0.0/24")] {
            // Without ARP, frames go to the sender's own MAC address.
            let up = format!("ip link set {device} address 02:00:00:00:00:01 arp off up");
            shell(
                &node,
                &format!(
                    "ip link add {device} type veth peer name {device} netns {}; {up}; ip route add {route} dev {device}",
                    others.path()
                ),
            )?;
            shell(&others, &up)?;
            let socket =
                others.run(|| Socket::new(Domain::IPV4, Type::RAW, Some(IPPROTO_RAW.into())))?;
            socket.bind_device(Some(device.as_bytes()))?;
            sockets.push(socket);
        }
        node.wait_for_links()?;
        others.wait_for_links()?;
        Ok(Self {
            node,
            sockets,
            _others: others,
        })
    }

    /// Sends one packet, whose IP ID is its source port.
    ///
    /// # Errors
    /// If the kernel refuses it.
    pub fn send(&self, connection: Connection, source_port: u16) -> Result<()> {
        let mut packet = [0; 40];
        (packet[0], packet[8], packet[9], packet[25]) = (0x45, 64, connection.protocol, 20);
        packet[4..6].copy_from_slice(&source_port.to_be_bytes());
        packet[12..16].copy_from_slice(&connection.source.octets());
        packet[16..20].copy_from_slice(&connection.destination.octets());
        packet[20..22].copy_from_slice(&source_port.to_be_bytes());
        packet[22..24].copy_from_slice(&connection.port.to_be_bytes());
        self.sockets[usize::from(is_local(connection.source))].send_to(
            &packet,
            &SocketAddrV4::new(connection.destination, 0).into(),
        )?;
        Ok(())
    }

    /// Whether the kernel forwards the first packet of each connection.
    ///
    /// # Errors
    /// If a packet does not reach the forward hook.
    pub fn verdicts(&self, connections: &[Connection]) -> Result<Vec<bool>> {
        self.nft(OBSERVER)?;
        for (id, connection) in (1..).zip(connections) {
            self.send(*connection, id)?;
        }
        let ids = |set: &str| {
            let text = self.nft(&format!("list set ip observer {set}"))?;
            let elements = text.split_once("elements").unwrap_or_default().1;
            anyhow::Ok(BTreeSet::<usize>::from_iter(
                elements
                    .split([',', ' '])
                    .filter_map(|it| it.trim().parse().ok()),
            ))
        };
        wait::until_true("all packets", || {
            ids("sent").is_ok_and(|it| it.len() == connections.len())
        })?;
        let passed = ids("passed")?;
        self.nft("delete table ip observer")?;
        Ok((1..=connections.len())
            .map(|it| passed.contains(&it))
            .collect())
    }

    /// Runs an nft script on the worker.
    ///
    /// # Errors
    /// If it fails.
    pub fn nft(&self, script: &str) -> Result<String> {
        Tool::new("nft")
            .args(["-f", "-"])
            .input(script)
            .namespace(Some(&self.node))
            .succeed()
    }
}

/// Whether an address is in the worker's pod subnet.
#[must_use]
pub fn is_local(address: Ipv4Addr) -> bool {
    matches!(address.octets(), [10, 244, 0, _])
}

/// The worker's view of these objects. A master is at 10.244.9.0.
///
/// # Errors
/// If one is malformed.
pub fn snapshot(namespaces: &[Value], pods: &[Value], policies: &[Value]) -> Result<Snapshot> {
    let key = |it: &Value| {
        Vec::from_iter(
            ["namespace", "name"]
                .iter()
                .filter_map(|field| it["metadata"][field].as_str()),
        )
        .join("/")
    };
    let [namespaces, pods, policies] = [namespaces, pods, policies]
        .map(|all| Value::from_iter(all.iter().map(|it| (key(it), it.clone()))));
    Ok(serde_json::from_value(
        json!({"node": NODE, "namespaces": namespaces, "pods": pods, "policies": policies, "masters": ["10.244.9.0"]}),
    )?)
}
