//! Stands in for flannel's daemon, which no package registry has: its flags, its keys in etcd, its VXLAN device, its
//! firewall rules and its `subnet.env`, for IPv4 and the vxlan backend. Whatever else is asked of it is refused.
//!
//! As the real one (0.18 and newer, where it speaks etcd's version 3): it waits for the configuration as long as it takes,
//! keeps its subnet over restarts, ends when its subnet is taken from it, and leaves device, routes and rules behind. It
//! also mishandles a compacted watch as the real one does.

mod device;
mod flags;
mod leases;
mod network;
mod rules;

use std::collections::BTreeMap;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Result, bail};
use daemon::notify;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::sleep;

use crate::device::{Device, Interface};
use crate::flags::Flags;
use crate::leases::{Change, Leases};
use crate::network::{Network, Peer, Subnet};

/// How often it looks whether its rules are still there: the real one's default.
const RESYNC: Duration = Duration::from_secs(5);

/// After a compacted watch the real one (0.28.9) retries deleting its own route for this long, and does nothing else.
const STALL: Duration = Duration::from_secs(100);

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    let done = async {
        let flags = Flags::parse(std::env::args().skip(1))?;
        let mut terminate = signal(SignalKind::terminate())?;
        let mut interrupt = signal(SignalKind::interrupt())?;
        tokio::select! {
            ended = run(&flags) => ended,
            _ = terminate.recv() => Ok(()),
            _ = interrupt.recv() => Ok(()),
        }
    };
    match done.await {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("flanneld: {error:#}");
            ExitCode::FAILURE
        }
    }
}

async fn run(flags: &Flags) -> Result<()> {
    let leases = Leases::new(flags)?;
    let network = configuration(&leases).await;
    // Without it, what pods say to Services of their own host is not seen by the rules.
    if !std::path::Path::new("/proc/sys/net/bridge/bridge-nf-call-iptables").exists() {
        bail!("failed to check br_netfilter");
    }
    let interface = Interface::find(flags.interface.as_deref(), flags.public_address)?;
    let device = Device::ensure(&network, &interface)?;
    let own = Peer {
        address: interface.address,
        hardware: device.hardware.clone(),
    };
    let previous = network::previous_subnet(&flags.subnet_file);
    let subnet = leases.acquire(&network, &own, previous).await?;
    device.set_address(subnet)?;
    let rules = rules::all(&network, subnet, flags.masquerade);
    rules::ensure(&rules)?;
    let text = network.environment(subnet, device.mtu, flags.masquerade);
    if let Some(folder) = flags.subnet_file.parent() {
        std::fs::create_dir_all(folder)?;
    }
    harness::folder::write(&flags.subnet_file, text)?;
    eprintln!(
        "flanneld: {subnet} is ours, on {} by {}",
        interface.name, own.address
    );
    notify::notify(notify::READY);
    let mut view = View {
        peers: BTreeMap::new(),
        revision: 0,
    };
    relist(&leases, &device, subnet, &mut view).await?;
    let renewed = leases.clone();
    let followed = async {
        while let Err(error) = follow(&leases, &device, subnet, &mut view).await {
            eprintln!("flanneld: begins to watch anew: {error:#}");
            sleep(Duration::from_secs(1)).await;
        }
    };
    tokio::select! {
        () = followed => {}
        () = keep(&rules) => {}
        () = leases::renew(renewed, &network, subnet, &own) => {}
    }
    Ok(())
}

async fn configuration(leases: &Leases) -> Network {
    loop {
        match leases.network().await {
            Ok(network) => return network,
            Err(error) => eprintln!("flanneld: couldn't fetch network config: {error:#}"),
        }
        sleep(Duration::from_secs(1)).await;
    }
}

async fn keep(rules: &rules::Rules) {
    loop {
        sleep(RESYNC).await;
        if let Err(error) = rules::ensure(rules) {
            eprintln!("flanneld: {error:#}");
        }
    }
}

/// What it knows of other hosts, and as of which revision.
struct View {
    peers: BTreeMap<Subnet, Peer>,
    revision: i64,
}

/// Ends in order only when our own subnet is gone.
async fn follow(leases: &Leases, device: &Device, own: Subnet, view: &mut View) -> Result<()> {
    let known = &mut view.peers;
    let mut changes = leases.watch(view.revision).await?;
    loop {
        match changes.next().await? {
            Change::Gone(subnet) if subnet == own => return revoked(),
            Change::Gone(subnet) => leave(device, known, subnet),
            Change::Taken(subnet, _) if subnet == own => {}
            Change::Taken(subnet, peer) => reach(device, known, subnet, peer),
            Change::Compacted => {
                if !relist(leases, device, own, view).await? {
                    return revoked();
                }
                // Blocking, so that it handles no signal either.
                std::thread::sleep(STALL);
                bail!("the watch was compacted");
            }
        }
        view.revision = changes.revision;
    }
}

/// Like the real one, it compares by subnet only, and so misses a changed address or MAC address. Returns whether our own
/// subnet is still leased.
async fn relist(leases: &Leases, device: &Device, own: Subnet, view: &mut View) -> Result<bool> {
    let (mut all, revision) = leases.list().await?;
    let is_leased = all.remove(&own).is_some();
    let known = &mut view.peers;
    let gone: Vec<Subnet> = known
        .keys()
        .filter(|it| !all.contains_key(it))
        .copied()
        .collect();
    for subnet in gone {
        leave(device, known, subnet);
    }
    all.retain(|subnet, _| !known.contains_key(subnet));
    for (subnet, peer) in all {
        reach(device, known, subnet, peer);
    }
    view.revision = revision;
    Ok(is_leased)
}

fn revoked() -> Result<()> {
    eprintln!("flanneld: the lease of our subnet has been revoked");
    Ok(())
}

fn reach(device: &Device, known: &mut BTreeMap<Subnet, Peer>, subnet: Subnet, peer: Peer) {
    if known.get(&subnet) == Some(&peer) {
        return;
    }
    leave(device, known, subnet);
    match device.reach(subnet, &peer) {
        Ok(()) => drop(known.insert(subnet, peer)),
        Err(error) => eprintln!("flanneld: {subnet} of {}: {error:#}", peer.address),
    }
}

fn leave(device: &Device, known: &mut BTreeMap<Subnet, Peer>, subnet: Subnet) {
    if let Some(peer) = known.remove(&subnet)
        && let Err(error) = device.leave(subnet, &peer)
    {
        eprintln!("flanneld: {subnet} of {}: {error:#}", peer.address);
    }
}
