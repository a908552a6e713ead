//! The hosts of the router's benchmark, as network namespaces. The router's host has the node guard, and the peers' an
//! equivalent firewall. Both have the same links to clients and backends.

use std::fs::{self, File};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use anyhow::{Context, Result};
use harness::edge::guarded::start_guard;
use harness::guard::Guard;
use harness::hosts::line::{Line, Shape};
use harness::hosts::namespace::Namespace;
use harness::tool::Tool;
use nix::sched::{CloneFlags, setns};

use crate::contender::Contender;
use crate::firewall;

/// The client's line in the row `page`.
pub(crate) const SLOW_LINE: Shape = Shape::new(8_000, Duration::from_millis(40));
/// The backend's line in the row `distant`.
pub(crate) const LONG_LINE: Shape = Shape::new(1_000_000, Duration::from_millis(30));

pub(crate) struct Network {
    /// Clients and backends, on veth links.
    pub(crate) near: Host,
    /// Behind [`SLOW_LINE`].
    pub(crate) slow: Host,
    /// Behind [`LONG_LINE`].
    pub(crate) distant: Host,
    guarded: Host,
    firewalled: Host,
    _guard: Guard,
    _lines: Vec<Line>,
}

pub(crate) struct Host {
    pub(crate) namespace: Namespace,
    pub(crate) address: IpAddr,
}

impl Network {
    /// The guard's daemon and the lines' threads run on the caller's core.
    pub(crate) fn new() -> Result<Self> {
        let (near, slow, distant) = (Host::new(1)?, Host::new(2)?, Host::new(3)?);
        let (guarded, firewalled) = (Host::new(4)?, Host::new(5)?);
        let mut lines = Vec::new();
        for (edge, device) in [(&guarded, "eth0"), (&firewalled, "eth1")] {
            near.connect(edge, device)?;
            for (other, shape) in [(&slow, SLOW_LINE), (&distant, LONG_LINE)] {
                let ends = [edge, other].map(|it| (&it.namespace, it.address));
                lines.push(Line::between(ends, shape)?);
            }
        }
        let public_ports = Contender::ALL.map(ports).concat();
        firewall::install(&firewalled.namespace, &public_ports)?;
        Ok(Self {
            _guard: start_guard(&guarded.namespace, guarded.address, &public_ports)?,
            _lines: lines,
            near,
            slow,
            distant,
            guarded,
            firewalled,
        })
    }

    pub(crate) fn host(&self, contender: Contender) -> &Host {
        if contender.is_peer() {
            &self.firewalled
        } else {
            &self.guarded
        }
    }

    /// A contender's HTTP and HTTPS listeners.
    pub(crate) fn listeners(&self, contender: Contender) -> [SocketAddr; 2] {
        ports(contender).map(|port| SocketAddr::new(self.host(contender).address, port))
    }
}

fn ports(contender: Contender) -> [u16; 2] {
    [80, 443].map(|port| port + contender as u16)
}

impl Host {
    fn new(number: u8) -> Result<Self> {
        let namespace = Namespace::new()?;
        // The handshake rows would otherwise run out of ports.
        namespace.run(|| fs::write("/proc/sys/net/ipv4/tcp_tw_reuse", "1"))?;
        Ok(Self {
            namespace,
            address: Ipv4Addr::new(10, 77, 0, number).into(),
        })
    }

    /// Runs `action` on this host. Unlike [`Namespace::run`] it uses the calling thread, because servers end with the thread that
    /// started them.
    pub(crate) fn run<T>(&self, action: impl FnOnce() -> Result<T>) -> Result<T> {
        let enter = |namespace| setns(namespace, CloneFlags::CLONE_NEWNET).context("setns");
        let previous = File::open("/proc/thread-self/ns/net")?;
        enter(File::open(self.namespace.path())?)?;
        let result = action();
        enter(previous)?;
        result
    }

    /// There is no bridge between them, whose cost would be charged to the contenders.
    fn connect(&self, other: &Self, device: &str) -> Result<()> {
        let path = other.namespace.path();
        self.ip(&format!(
            "link add {device} type veth peer name {device} netns {path}"
        ))?;
        for (host, peer) in [(self, other.address), (other, self.address)] {
            host.ip(&format!(
                "address add {} peer {peer} dev {device}",
                host.address
            ))?;
            host.ip(&format!("link set {device} up"))?;
        }
        self.namespace.wait_for_links()?;
        other.namespace.wait_for_links()
    }

    fn ip(&self, arguments: &str) -> Result<String> {
        let ip = Tool::new("ip").args(arguments.split(' '));
        ip.namespace(Some(&self.namespace)).succeed()
    }
}
