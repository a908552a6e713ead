//! Generated policies and packets on the real kernel: both planes against the reference verdict.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicU32, Ordering};

use config::guard::Protocol;
use harness::guard::isolation::frames::{Request, Shape, checksum, frames};
use harness::guard::isolation::matrix::Pin;
use harness::guard::isolation::wire::Wire;
use harness::guard::nftables::{exclusive, nft, script};
use harness::guard::{Guard, Peer};
use harness::hosts::namespace::Namespace;
use harness::{folder, wait};
use nodeguard::compile::compile;
use nodeguard::devices::Devices;
use nodeguard::nft::{Done, conntrack};
use nodeguard::policy::Policy;
use nodeguard::policy::inbound::{Link, link_local, within};
use nodeguard::surroundings::Surroundings;
use nodeguard::verdict::{Stage, Verdict, judge};

use crate::cases::{self, ADDRESSES, Case, DEVICES, ROUTES, Random, bpf_must_drop};
use crate::site::ip;

/// Records what has passed the guard, by the case's number in its source MAC address. Nothing gets further.
/// The `ct` rule makes every role reassemble fragments.
const WITNESS: &str = "table inet witness {
    set passed { type ether_addr; flags dynamic; }
    chain behind { type filter hook prerouting priority -180; policy drop; ct state new; add @passed { ether saddr }; }
}";

/// The number of the frame that follows all others.
const LAST: u16 = u16::MAX;

/// The node, and the other ends of its devices.
fn hosts() -> (Namespace, Namespace) {
    let (node, outside) = (Namespace::new().unwrap(), Namespace::new().unwrap());
    for device in DEVICES {
        let far = outside.path();
        ip(
            &node,
            &format!(
                "link add {device} address 02:00:00:00:00:01 up type veth peer {device} netns {far}"
            ),
        );
        ip(&outside, &format!("link set {device} up"));
    }
    for (address, device) in ADDRESSES {
        ip(&node, &format!("address add {address} dev {device} nodad"));
    }
    for (range, device, gateway) in ROUTES {
        let via = gateway.map_or(String::new(), |it| format!("via {it} onlink"));
        ip(&node, &format!("route add {range} dev {device} {via}"));
    }
    script(&node, WITNESS);
    node.wait_for_links().unwrap();
    outside.wait_for_links().unwrap();
    (node, outside)
}

#[test]
fn both_planes_agree_with_the_reference_on_generated_packets() {
    let (node, outside) = hosts();
    let this = Peer {
        name: "this".to_owned(),
        role: "worker",
        addresses: Vec::new(),
    };
    let mut guard = Guard::inside(&node, this, "generated").unwrap();
    guard.write().unwrap();
    for seed in 0..16 {
        let mut random = Random(seed);
        let config = random.config();
        let policy = cases::policy(&config);
        let packets = packets(&mut random, &policy);
        let configure = |guard: &Guard, bpf| {
            let text = format!("{config}bpf: '{bpf}'\nstate: state\nruntime: run\n");
            folder::write(&guard.configuration(), text).unwrap();
        };
        let check = |plane: &str, must_drop: &dyn Fn(&Case, Shape) -> bool| {
            let encoded = packets
                .iter()
                .zip(0..)
                .map(|((case, shape), number)| (case.device, encode(case, *shape, number)));
            let passed = send(&node, &outside, encoded.collect());
            for ((case, shape), number) in packets.iter().zip(0..) {
                let verdict = judge(&policy, &case.packet, Stage::Arrival);
                let is_right = match verdict {
                    Verdict::Pass(_) => passed.contains(&number),
                    Verdict::Drop(_) => !passed.contains(&number) || !must_drop(case, *shape),
                };
                assert!(
                    is_right,
                    "seed {seed}, {plane}: expected {verdict:?}\n{shape:?} {case:?}\n{config}"
                );
            }
        };
        folder::write(&guard.peer_file(), cases::peers(policy.role.as_str())).unwrap();
        configure(&guard, "off");
        guard.start().unwrap();
        check("nftables", &|_, _| true);

        let mode = random.pick(&["tcx", "xdp"]);
        configure(&guard, mode);
        guard.reload(false).unwrap().unwrap();
        let status = guard.status().unwrap();
        assert_eq!(status.problems, Vec::<String>::new());
        assert!(status.daemon.unwrap().repairs.is_empty(), "{}", guard.log());
        guard.kill();
        script(&node, "delete table inet nodeguard");
        check(mode, &|case, shape| {
            let is_parsed = !matches!(shape, Shape::Tags(4) | Shape::DestinationOptions(12));
            let is_attached = policy.inbound.is_none() || case.packet.way.link != Link::Internal;
            is_attached && is_parsed && bpf_must_drop(&policy, &case.packet)
        });
    }
}

/// No daemon runs, so nothing clears the labels after a change.
#[test]
fn the_cache_changes_no_verdict_on_another_device_in_reverse_or_after_a_change() {
    for seed in 0..12 {
        let mut random = Random(seed);
        let policy = cases::policy(&random.config());
        if policy.inbound.is_none() {
            continue;
        }
        let (node, outside) = hosts();
        node.run(|| std::fs::write("/proc/sys/net/netfilter/nf_conntrack_checksum", "0"))
            .unwrap();
        let around = node.run(|| Surroundings::look(&Devices::list().unwrap()));
        let first = compile(&policy, &around);
        let mut table = exclusive(&node);
        table.replace(&first).unwrap();
        let cases = packets(&mut random, &policy)
            .into_iter()
            .zip(20_000..20_500);
        let flows = Vec::from_iter(cases.map(|((Case { packet, device }, _), port)| {
            (
                device,
                [(packet.source, port), (packet.destination, packet.port)].map(SocketAddr::from),
            )
        }));
        // A quarter of the packets are replies.
        let tracked = Vec::from_iter(flows.iter().map(|&(_, [from, to])| {
            if from.port().is_multiple_of(4) {
                (to, from)
            } else {
                (from, to)
            }
        }));
        node.run(|| conntrack::track(&tracked)).unwrap();
        let passed = |on: Option<&str>, is_reversed: bool| {
            let encoded = flows
                .iter()
                .zip(0..)
                .map(|(&(device, [from, to]), number)| {
                    (
                        on.unwrap_or(device),
                        ack(if is_reversed { [to, from] } else { [from, to] }, number),
                    )
                });
            send(&node, &outside, encoded.collect())
        };
        let mut fewer = policy.clone();
        fewer.nodes.remove("w2");
        fewer.routers.clear();
        let other = cases::policy(&random.config());
        for (next, on, is_reversed) in [
            (&policy, "eth0", false),
            (&policy, "eth0", true),
            (&policy, "cni0x", false),
            (&fewer, "eth0", false),
            (&other, "eth0", false),
        ] {
            table.replace(&first).unwrap();
            node.run(|| table.sweep_flows(|_| None)).unwrap();
            passed(None, false);
            let second = compile(next, &around);
            let done = table.update(&first, &second).unwrap();
            assert!(
                done != Done::Replaced || *next == other,
                "counters are lost"
            );
            let cached = passed(Some(on), is_reversed);
            let mut uncached = second;
            for chain in &mut uncached.chains {
                chain.rules.retain(|rule| !rule.uses_label());
            }
            table.replace(&uncached).unwrap();
            let judged = passed(Some(on), is_reversed);
            let wrong = cached
                .symmetric_difference(&judged)
                .next()
                .map(|it| flows[usize::from(*it)]);
            assert_eq!(
                wrong, None,
                "seed {seed}, {on}, reversed: {is_reversed}, {done:?}"
            );
        }
    }
}

/// First packets of connections, in every shape that Linux accepts.
fn packets(random: &mut Random, policy: &Policy) -> Vec<(Case, Shape)> {
    const EXTENSION_HEADERS: [u8; 6] = [0, 43, 44, 51, 59, 60];
    let mut packets = Vec::new();
    while packets.len() < 1000 {
        let case = random.case(policy);
        let (packet, way) = (case.packet, case.packet.way);
        let shape = match packet.protocol.transport() {
            None => Shape::Plain,
            Some(_) if packet.source.is_ipv4() => random.pick(&Shape::V4),
            Some(_) => random.pick(&Shape::V6),
        };
        // See the limitation in docs/design/nodeguard-rules.md.
        let is_anycast = matches!(packet.destination, IpAddr::V6(it) if it.to_bits() as u64 == 0);
        // Link-local destinations of other hosts are tested on the ruleset only.
        let is_skipped = way.by_loopback
            || way.is_answer
            || is_anycast
            || way.is_related
            || within(&link_local(), packet.destination) && !(way.is_here && case.device == "eth0")
            || EXTENSION_HEADERS.contains(&packet.protocol.0)
            || shape == Shape::PortlessFragment;
        if !is_skipped {
            packets.push((case, shape));
        }
    }
    packets
}

/// The numbers of the packets that passed.
fn send(
    node: &Namespace,
    outside: &Namespace,
    packets: Vec<(&str, Vec<Vec<u8>>)>,
) -> BTreeSet<u16> {
    script(node, "flush set inet witness passed");
    let last = [2, 3].map(|it| SocketAddr::from(([10, 244, 1, it], 9)));
    outside.run(|| {
        // One CPU handles its frames in order.
        let _pin = Pin::here().unwrap();
        let wires = DEVICES.map(|it| (it, Wire::open(it).unwrap()));
        let put = |device, frames: Vec<Vec<u8>>| {
            let (_, wire) = wires.iter().find(|it| it.0 == device).unwrap();
            frames.iter().for_each(|it| wire.send(it).unwrap());
        };
        for (device, frames) in packets {
            put(device, frames);
        }
        put("cni0", ack(last, LAST));
    });
    wait::until("the last frame", wait::PATIENCE, || {
        let listing = nft(node, &["list", "set", "inet", "witness", "passed"]).stdout;
        let number = |it: &str| u16::from_str_radix(&it[..5].replace(':', ""), 16).unwrap();
        let passed: BTreeSet<u16> = listing.split("02:ca:5e:00:").skip(1).map(number).collect();
        passed.contains(&LAST).then_some(passed)
    })
    .unwrap()
}

/// A TCP segment from the middle of a connection. Its checksum is wrong.
fn ack([source, destination]: [SocketAddr; 2], number: u16) -> Vec<Vec<u8>> {
    let request = Request {
        source,
        destination,
        protocol: Protocol::Tcp,
        marker: 1,
    };
    let [high, low] = number.to_be_bytes();
    let mut frames = frames(
        Shape::Plain,
        &request,
        [2, 0xca, 0x5e, 0, high, low],
        [2, 0, 0, 0, 0, 1],
    );
    let flags = if source.is_ipv4() { 47 } else { 67 };
    frames[0][flags] = 0x10;
    frames
}

fn encode(Case { packet, .. }: &Case, shape: Shape, number: u16) -> Vec<Vec<u8>> {
    /// Keeps the fragments of different packets apart.
    static SENT: AtomicU32 = AtomicU32::new(1);
    let transport = packet.protocol.transport();
    // An ICMP type is where the upper byte of the source port would be.
    let source_port = transport.map_or(packet.port << 8, |_| 20_000);
    let request = Request {
        source: (packet.source, source_port).into(),
        destination: (packet.destination, packet.port).into(),
        protocol: transport.unwrap_or(Protocol::Udp),
        marker: SENT.fetch_add(1, Ordering::Relaxed),
    };
    let [high, low] = number.to_be_bytes();
    let mut frames = frames(
        shape,
        &request,
        [2, 0xca, 0x5e, 0, high, low],
        [2, 0, 0, 0, 0, 1],
    );
    let header = &mut frames[0][14..34];
    match (transport, packet.source.is_ipv4()) {
        (Some(_), _) => {}
        (None, false) => header[6] = packet.protocol.0,
        (None, true) => {
            header[9..12].copy_from_slice(&[packet.protocol.0, 0, 0]);
            let sum = checksum(header);
            header[10..12].copy_from_slice(&sum);
        }
    }
    frames
}
