//! NetworkPolicies in the kernel, against the reference implementation.

use std::net::{Ipv4Addr, UdpSocket};

use harness::guard::pod_network::{NODE, PodNetwork, is_local, snapshot};
use harness::tool::Tool;
use nodeguard::network_policy::{Connection, Snapshot, compile, judge};
use nodeguard::nft::Ownership;
use nodeguard::nft::pod_table::PodTable;
use serde_json::{Value, json};

use crate::bpf_frames::Random;

const NAMESPACES: [&str; 2] = ["a", "b"];
const PROTOCOLS: [&str; 4] = ["TCP", "TCP", "UDP", "SCTP"];
const PORTS: [u16; 9] = [1, 79, 80, 81, 255, 256, 443, 8080, 65535];

impl Random {
    fn pick<T: Clone>(&mut self, values: &[T]) -> T {
        values[self.below(values.len())].clone()
    }

    fn up_to(&mut self, most: usize, mut make: impl FnMut(&mut Self) -> Value) -> Vec<Value> {
        (0..self.below(most + 1)).map(|_| make(self)).collect()
    }

    fn labels(&mut self) -> Value {
        json!({self.pick(&["app", "tier"]): self.pick(&["x", "y"])})
    }

    fn selector(&mut self) -> Value {
        let expression = json!({"key": "app", "operator": self.pick(&["In", "NotIn", "Exists", "DoesNotExist"]), "values": ["x"]});
        let choices = [
            json!({}),
            json!({"matchLabels": self.labels()}),
            json!({"matchExpressions": [expression]}),
        ];
        self.pick(&choices)
    }

    fn address(&mut self) -> Ipv4Addr {
        Ipv4Addr::new(
            10,
            244,
            self.pick(&[0, 0, 0, 1, 1, 9]),
            self.below(12) as u8,
        )
    }

    fn peer(&mut self) -> Value {
        let cidr = |it: &mut Self, prefixes: &[u8]| {
            json!(format!("{}/{}", it.address(), it.pick(prefixes)))
        };
        match self.below(4) {
            0 => json!({"podSelector": self.selector()}),
            1 => json!({"namespaceSelector": self.selector()}),
            2 => json!({"namespaceSelector": self.selector(), "podSelector": self.selector()}),
            _ => {
                json!({"ipBlock": {"cidr": cidr(self, &[0, 16, 24, 29, 32]), "except": self.up_to(4, |it| cidr(it, &[30, 31, 32]))}})
            }
        }
    }

    fn port(&mut self) -> Value {
        let (a, b) = (self.pick(&PORTS), self.pick(&PORTS));
        let mut port = self.pick(&[
            json!({}),
            json!({"port": a}),
            json!({"port": b}),
            json!({"port": "http"}),
            json!({"port": a.min(b), "endPort": a.max(b)}),
        ]);
        port["protocol"] = self.pick(&PROTOCOLS).into();
        port
    }

    fn policy(&mut self) -> Value {
        let [ingress, egress] = ["from", "to"].map(|key| {
            self.up_to(
                2,
                |it| json!({key: it.up_to(3, Self::peer), "ports": it.up_to(6, Self::port)}),
            )
        });
        let types = self.pick(&[
            json!(["Ingress"]),
            json!(["Egress"]),
            json!(["Ingress", "Egress"]),
        ]);
        json!({
            "metadata": {"namespace": self.pick(&NAMESPACES), "name": self.below(1000).to_string()},
            "spec": {"podSelector": self.selector(), "policyTypes": types, "ingress": ingress, "egress": egress},
        })
    }

    fn cluster(&mut self) -> Snapshot {
        let namespaces =
            NAMESPACES.map(|it| json!({"metadata": {"name": it, "labels": self.labels()}}));
        let pods = Vec::from_iter((2..24).map(|index| {
            let port = json!({"name": self.pick(&["http", "admin"]), "containerPort": self.pick(&PORTS), "protocol": self.pick(&PROTOCOLS)});
            json!({
                "metadata": {"namespace": self.pick(&NAMESPACES), "name": index.to_string(), "labels": self.labels()},
                "spec": {"nodeName": format!("w{}", index % 2), "containers": [{"ports": [port]}]},
                "status": {"podIP": format!("10.244.{}.{}", index % 2, index / 2)},
            })
        }));
        snapshot(&namespaces, &pods, &self.up_to(10, Self::policy)).unwrap()
    }
}

/// Compares the verdicts for 500 connections, and returns how many are allowed.
fn compare(network: &PodNetwork, cluster: &Snapshot, random: &mut Random) -> usize {
    let connections = Vec::from_iter((0..500).map(|_| Connection {
        source: random.address(),
        destination: random.address(),
        protocol: random.pick(&[1, 6, 6, 17, 132]),
        port: random.pick(&PORTS),
    }));
    let verdicts = network.verdicts(&connections).unwrap();
    for (connection, verdict) in connections.iter().zip(&verdicts) {
        // Each local end needs a ruling that allows it, and an address without a pod has none.
        let rulings = judge(cluster, *connection);
        let ends = usize::from(is_local(connection.source))
            + usize::from(is_local(connection.destination));
        assert_eq!(
            *verdict,
            rulings
                .iter()
                .filter(|it| it.node == NODE && it.allowed)
                .count()
                == ends,
            "{connection:?}: {rulings:?}"
        );
    }
    verdicts.iter().filter(|it| **it).count()
}

fn open(network: &PodNetwork, ownership: Ownership) -> PodTable {
    network.node.run(|| PodTable::open(ownership)).unwrap()
}

#[test]
fn the_kernel_agrees_with_the_reference_across_updates_restarts_and_upgrades() {
    let (network, mut random, mut allowed) = (PodNetwork::new().unwrap(), Random(7), 0);
    // After an upgrade, the table lacks each base chain that the earlier release did not have.
    let restarts: [&[&str]; 6] = [&[], &[], &["s0"], &["forward"], &["s0", "forward"], &[]];
    for missing_chains in restarts {
        for chain in missing_chains {
            network
                .nft(&format!("delete chain inet nodeguard-pods {chain}"))
                .unwrap();
        }
        let mut table = open(&network, Ownership::IfPersistent);
        for _ in 0..10 {
            let cluster = random.cluster();
            let trees = compile(&cluster).unwrap();
            table.apply(&trees).unwrap();
            table.collect_garbage().unwrap();
            allowed += compare(&network, &cluster, &mut random);
            assert_eq!(
                network
                    .nft("list ruleset")
                    .unwrap()
                    .matches("chain ")
                    .count(),
                trees.switches.len() + 2
            );
        }
    }
    assert!((6_000..24_000).contains(&allowed), "{allowed} of 30,000");
}

#[test]
fn a_policy_applies_to_the_nodes_own_connections_only_through_a_node_port() {
    let network = PodNetwork::new().unwrap();
    let nat = "table ip proxy { chain out { type nat hook output priority -100; udp dport { 53, 30000, 32767 } dnat to 10.244.0.2:80; }; }";
    network.nft(nat).unwrap();
    let address = Tool::new("ip").args(["address", "add", "192.0.2.1/32", "dev", "eth0"]);
    address.namespace(Some(&network.node)).succeed().unwrap();
    let pods = [
        json!({"metadata": {"namespace": "a", "name": "db"}, "spec": {"nodeName": NODE, "containers": []}, "status": {"podIP": "10.244.0.2"}}),
    ];
    let mut table = open(&network, Ownership::Never);
    for (rules, expected) in [
        (json!([]), [true, true, false, false]),
        (
            json!([{"ports": [{"port": 80, "protocol": "UDP"}]}]),
            [true; 4],
        ),
    ] {
        let spec = json!({"podSelector": {}, "policyTypes": ["Ingress"], "ingress": rules});
        let policies = [json!({"metadata": {"namespace": "a", "name": "p"}, "spec": spec})];
        table
            .apply(&compile(&snapshot(&[], &pods, &policies).unwrap()).unwrap())
            .unwrap();
        table.collect_garbage().unwrap();
        // Sending a packet that a local hook drops fails.
        let passes = |to: &str| {
            network.node.run(|| {
                UdpSocket::bind("0.0.0.0:0")
                    .unwrap()
                    .send_to(b"x", to)
                    .is_ok()
            })
        };
        assert_eq!(
            [
                "10.244.0.2:80",
                "10.96.0.10:53",
                "192.0.2.1:30000",
                "192.0.2.1:32767"
            ]
            .map(passes),
            expected
        );
    }
}

#[test]
fn flushed_rules_are_restored_and_outlive_their_process() {
    let (network, mut random) = (PodNetwork::new().unwrap(), Random(8));
    let (cluster, mut table) = (random.cluster(), open(&network, Ownership::Never));
    for damage in [
        "flush ruleset",
        "flush table inet nodeguard-pods",
        "insert rule inet nodeguard-pods forward accept",
        "flush chain inet nodeguard-pods s0",
        "flush ruleset",
    ] {
        network.nft(damage).unwrap();
        assert!(!table.is_intact().unwrap(), "{damage}");
        table.apply(&compile(&cluster).unwrap()).unwrap();
        assert!(table.is_intact().unwrap(), "{damage}");
    }
    drop(table);
    compare(&network, &cluster, &mut random);
    open(&network, Ownership::Never).remove().unwrap();
    assert_eq!(network.nft("list ruleset").unwrap(), "");
}

#[test]
fn the_flows_of_a_removed_pod_are_forgotten_also_behind_nat() {
    let network = PodNetwork::new().unwrap();
    let nat = "table ip proxy { chain in { type nat hook prerouting priority -100; udp dport 53 dnat to 10.244.0.2:80; }; }";
    network.nft(nat).unwrap();
    let insert = |source: &str, destination: &str, real_destination: &str| {
        let entry = format!(
            "-I -p udp -t 600 -s {source} -d {destination} --sport 9 --dport 53 -r {real_destination} -q {source} --reply-port-src 53 --reply-port-dst 9"
        );
        Tool::new("conntrack")
            .args(entry.split(' '))
            .namespace(Some(&network.node))
            .succeed()
            .unwrap();
    };
    insert("10.244.1.2", "10.244.0.2", "10.244.0.2");
    insert("10.244.1.3", "10.96.0.10", "10.244.0.2");
    insert("10.244.0.2", "10.244.1.4", "10.244.1.4");
    insert("10.244.1.5", "10.244.0.3", "10.244.0.3");
    let removed = [Ipv4Addr::new(10, 244, 0, 2)].into();
    network
        .node
        .run(|| nodeguard::nft::conntrack::forget(&removed))
        .unwrap();
    let left = Tool::new("conntrack")
        .args(["-L"])
        .namespace(Some(&network.node))
        .succeed()
        .unwrap();
    assert!(
        left.lines().count() == 1 && left.contains("10.244.0.3"),
        "{left}"
    );
}
