//! One TCP connection over VXLAN between two nodes, with and without WireGuard beneath it.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::process::Command;
use std::time::{Duration, Instant};
use std::{fs, thread};

use anyhow::{Context, Result, ensure};
use harness::folder::Folder;
use harness::hosts::namespace::{Host, Network};
use harness::process::Process;
use harness::tool::Tool;
use harness::wait::{PATIENCE, until_true};

use crate::comparison::{Comparison, Variant, interleave};

const TRANSFER: Duration = Duration::from_secs(2);
const ROUND_TRIPS: usize = 2_000;
const BUFFER_BYTES: usize = 128 << 10;
/// Ethernet's 1,500 bytes, less WireGuard's headers over IPv4.
const TUNNEL_MTU: u32 = 1_440;
const VXLAN_HEADER_BYTES: u32 = 50;

pub(crate) fn measure(rounds: u32) -> Result<Comparison> {
    let (plain, encrypted) = (Nodes::new(Variant::Plain)?, Nodes::new(Variant::Encrypted)?);
    let connect = |variant| match variant {
        Variant::Plain => plain.connect(),
        Variant::Encrypted => encrypted.connect(),
    };
    let names = ["Throughput, Gbit/s", "CPU time of both nodes, s per GB"];
    let mut rows = Vec::from(interleave(rounds, names, |it| transfer(connect(it)?))?);
    let names = ["Round trip, median, µs", "Round trip, 99th percentile, µs"];
    rows.extend(interleave(rounds, names, |it| latency(connect(it)?))?);

    let implementation = if encrypted.daemons.is_empty() {
        "The tunnel is the kernel's WireGuard.".to_owned()
    } else {
        let version = Tool::new("wireguard-go").args(["--version"]).succeed()?;
        format!("**This kernel has no WireGuard, so the tunnel is {}**, which copies every packet to user space and
  back. These figures do not apply to the kernel's WireGuard, which was not measured.", version.lines().next().unwrap_or_default())
    };
    let method = format!("- {implementation}
- The nodes are two network namespaces on a bridge, without a node guard, and share the machine's cores. Plain VXLAN passes
  unsegmented TCP data over veth devices and meets no link speed, so its throughput is not that of a physical network.
- Throughput is that of one TCP connection for {TRANSFER:?}. CPU time is the whole machine's, including sender and receiver.
- Latency is that of {ROUND_TRIPS} one-byte round trips on an otherwise idle connection.");
    Ok(Comparison {
        title: "WireGuard beneath VXLAN",
        rows,
        method,
    })
}

struct Nodes {
    daemons: Vec<Process>,
    hosts: [Host; 2],
    logs: Folder,
    _network: Network,
}

impl Nodes {
    fn new(variant: Variant) -> Result<Self> {
        let mut network = Network::new()?;
        let mut nodes = Self {
            daemons: Vec::new(),
            hosts: [network.host("a")?, network.host("b")?],
            logs: Folder::new("wireguard")?,
            _network: network,
        };
        let mut mtu = 1_500;
        if variant == Variant::Encrypted {
            nodes.add_tunnel()?;
            mtu = TUNNEL_MTU;
        }
        for (index, host) in nodes.hosts.iter().enumerate() {
            let (own, peer) = (host.v4, nodes.hosts[1 - index].v4);
            let mtu = mtu - VXLAN_HEADER_BYTES;
            let commands = format!("link add overlay mtu {mtu} up type vxlan id 1 local {own} remote {peer} dstport 8472
                 address add 10.244.{index}.1/16 dev overlay\n");
            run(host, "ip -batch -", &commands)?;
        }
        Ok(nodes)
    }

    /// As in a cluster, nodes keep their addresses and a policy rule routes them into the tunnel.
    fn add_tunnel(&mut self) -> Result<()> {
        let generate = || Tool::new("wg").args(["genkey"]).succeed();
        let keys = [generate()?, generate()?];
        for (index, host) in self.hosts.iter().enumerate() {
            let (device, peer) = (format!("tunnel{index}"), self.hosts[1 - index].v4);
            if run(host, &format!("ip link add {device} type wireguard"), "").is_err() {
                let mut command = Command::new("wireguard-go");
                command.args(["--foreground", &device]);
                let daemon =
                    Process::start(&device, command, Some(&host.namespace), self.logs.path());
                self.daemons.push(daemon?);
                let show = format!("wg show {device}");
                until_true("wireguard-go to start", || run(host, &show, "").is_ok())?;
            }
            let public = run(host, "wg pubkey", &keys[1 - index])?;
            let settings = format!(
                "wg set {device} private-key /dev/stdin listen-port 51820 fwmark 32 \
                 peer {public} endpoint {peer}:51820 allowed-ips {peer}"
            );
            run(host, &settings, &keys[index])?;
            let commands = format!(
                "link set {device} mtu {TUNNEL_MTU} up
                 address add {} dev {device}
                 route add {peer} dev {device} table 100
                 rule add not fwmark 32 table 100\n",
                host.v4
            );
            run(host, "ip -batch -", &commands)?;
            // The peer's encrypted packets arrive on the uplink, which a strict check would reject.
            run(host, "tee /proc/sys/net/ipv4/conf/all/rp_filter", "2")?;
        }
        Ok(())
    }

    /// Both ends of a new connection over VXLAN.
    fn connect(&self) -> Result<[TcpStream; 2]> {
        let [client, server] = &self.hosts;
        let listener = server.namespace.run(|| TcpListener::bind("10.244.1.1:0"))?;
        let address = listener.local_addr()?;
        let connect = || TcpStream::connect_timeout(&address, PATIENCE);
        let ends = [client.namespace.run(connect)?, listener.accept()?.0];
        for end in &ends {
            end.set_nodelay(true)?;
            end.set_read_timeout(Some(PATIENCE))?;
            end.set_write_timeout(Some(PATIENCE))?;
        }
        Ok(ends)
    }
}

/// Gbit/s, and CPU seconds per GB.
fn transfer([mut client, mut server]: [TcpStream; 2]) -> Result<[f64; 2]> {
    let (start, unused_before) = (Instant::now(), unused_seconds()?);
    let sender = thread::spawn(move || {
        let buffer = vec![1; BUFFER_BYTES];
        while start.elapsed() < TRANSFER {
            client.write_all(&buffer)?;
        }
        client.shutdown(Shutdown::Write)
    });
    let (mut buffer, mut gigabytes) = (vec![0; BUFFER_BYTES], 0.0);
    while let count @ 1.. = server.read(&mut buffer)? {
        gigabytes += count as f64 / 1e9;
    }
    sender.join().expect("the sender does not panic")?;
    let seconds = start.elapsed().as_secs_f64();
    let cores = unused_before.into_iter().zip(unused_seconds()?);
    let busy: f64 = cores.map(|(before, now)| seconds - (now - before)).sum();
    Ok([gigabytes * 8.0 / seconds, busy / gigabytes])
}

/// The median and the 99th percentile of a round trip, in microseconds.
fn latency([mut client, mut server]: [TcpStream; 2]) -> Result<[f64; 2]> {
    let echo = thread::spawn(move || {
        (0..ROUND_TRIPS).try_for_each(|_| {
            server.read_exact(&mut [0])?;
            server.write_all(&[0])
        })
    });
    let mut times = Vec::new();
    for _ in 0..ROUND_TRIPS {
        let start = Instant::now();
        client.write_all(&[0])?;
        client.read_exact(&mut [0])?;
        times.push(start.elapsed());
    }
    echo.join().expect("the server does not panic")?;
    times.sort();
    Ok([50, 99].map(|percent| times[ROUND_TRIPS * percent / 100].as_secs_f64() * 1e6))
}

/// Each core's idle, iowait and stolen time. The kernel measures these, and only samples busy time.
fn unused_seconds() -> Result<Vec<f64>> {
    const TICKS_PER_SECOND: f64 = 100.0;
    let stat = fs::read_to_string("/proc/stat")?;
    let parse = |line: &str| {
        let ticks: Vec<f64> = line.split(' ').filter_map(|it| it.parse().ok()).collect();
        ensure!(ticks.len() > 7, "unexpected line in /proc/stat: {line}");
        Ok((ticks[3] + ticks[4] + ticks[7]) / TICKS_PER_SECOND)
    };
    let cores = stat.lines().skip(1).filter(|it| it.starts_with("cpu"));
    cores.map(parse).collect()
}

fn run(host: &Host, line: &str, input: &str) -> Result<String> {
    let mut words = line.split_whitespace();
    let tool = Tool::new(words.next().context("empty command")?).args(words);
    tool.namespace(Some(&host.namespace)).input(input).succeed()
}
