//! `nodeguard explain`: what becomes of a packet, and why.

use std::collections::BTreeSet;
use std::net::IpAddr;

use anyhow::Context as _;
use clap::Args;
use config::error::InvalidValue;
use config::guard::IpProtocol;
use config::net::parse_ip_address;
use daemon::output;

use super::{ConfigArgs, DROPPED, FAILED, OK};
use crate::devices::Devices;
use crate::explain::{Context, Question, explain as answer};
use crate::load::load;
use crate::network_policy::directory::Directory;
use crate::network_policy::{Connection, Snapshot, judge};
use crate::policy::Policy;
use crate::policy::inbound::{Link, within};
use crate::routes::Routes;

#[derive(Debug, Args)]
pub(super) struct ExplainArgs {
    /// Source IP address, or a pod as NAMESPACE/NAME
    #[arg(value_parser = end)]
    source: End,
    /// Destination IP address, or a pod as NAMESPACE/NAME
    #[arg(value_parser = end)]
    destination: End,
    /// Destination port, or ICMP type; 0 for other protocols
    port: u16,
    /// Protocol: tcp, udp, sctp, icmp, icmpv6, or any IP protocol number
    #[arg(long, default_value = "tcp")]
    protocol: IpProtocol,
    /// Device that the packet arrives on [default: an internal one for pods, the tunnel for nodes if
    /// there is one, otherwise an uplink]
    #[arg(long, value_name = "NAME")]
    device: Option<String>,
    /// Assume that the packet is a reply, or an ICMP error, on a connection from this node or its pods
    #[arg(long)]
    reply: bool,
    /// Assume that the packet arrives on a device that has no route back to its source
    #[arg(long = "reverse-path-fails")]
    by_another_device: bool,
    #[command(flatten)]
    config: ConfigArgs,
    /// Print JSON
    #[arg(long)]
    json: bool,
    /// Exit with 3 if the packet is dropped
    #[arg(long)]
    exit_code: bool,
}

#[derive(Clone, Debug)]
enum End {
    Address(IpAddr),
    Pod(String),
}

/// Keeps a mapped IPv4 address as it is, because a packet can have one.
fn end(text: &str) -> Result<End, InvalidValue> {
    match text.split_once('/') {
        Some((namespace, _)) if !namespace.contains(['.', ':']) => Ok(End::Pod(text.to_owned())),
        _ => text
            .parse()
            .or_else(|_| parse_ip_address(text))
            .map(End::Address),
    }
}

impl End {
    fn address(&self, snapshot: Option<&Snapshot>) -> anyhow::Result<IpAddr> {
        match self {
            Self::Address(address) => Ok(address.to_canonical()),
            Self::Pod(name) => {
                let snapshot = snapshot.context("this node enforces no NetworkPolicies, so it knows no pods: use IP addresses, or run this on a worker")?;
                Ok(snapshot
                    .address_of(name)
                    .with_context(|| {
                        format!("the pod {name} does not exist, or has no address of its own")
                    })?
                    .into())
            }
        }
    }
}

pub(super) fn explain(args: &ExplainArgs) -> anyhow::Result<u8> {
    let loaded = match load(&args.config.config) {
        Ok(loaded) => loaded,
        Err(errors) => {
            output::complain(&errors.report());
            return Ok(FAILED);
        }
    };
    let policy = loaded.policy();
    let is_pod =
        |end: &End| !matches!(end, End::Address(it) if !within(&policy.pods, it.to_canonical()));
    let snapshot = match is_pod(&args.source) || is_pod(&args.destination) {
        true => Directory::beside(&loaded.config.runtime).snapshot()?,
        false => None,
    };
    let (source, destination) = (
        args.source.address(snapshot.as_ref())?,
        args.destination.address(snapshot.as_ref())?,
    );
    let mut context = Context {
        link: link(&policy, args.device.as_deref(), source),
        reply: args.reply,
        ..Context::default()
    };
    // The addresses of the file, in case this is not the node itself; and those it has besides.
    let mut own: BTreeSet<IpAddr> = loaded.config.addresses.iter().copied().collect();
    if let Ok(devices) = Devices::list()
        && !own.is_disjoint(&devices.addresses)
    {
        context.broadcast = devices.broadcasts.contains(&destination);
        context.routed_pod = within(&Routes::list()?.pod_subnets(&policy), source);
        own.extend(devices.addresses);
    }
    let question = Question {
        source,
        destination,
        protocol: args.protocol,
        port: args.port,
        by_another_device: args.by_another_device,
        context,
    };
    let mut explanation = answer(&policy, &own, question);
    let involves_node = own.contains(&source) || own.contains(&destination);
    if let (Some(snapshot), IpAddr::V4(source), IpAddr::V4(destination), false) =
        (&snapshot, source, destination, args.reply)
    {
        let is_service = policy
            .inbound
            .as_ref()
            .is_some_and(|it| within(&it.services, destination.into()));
        anyhow::ensure!(
            !is_service,
            "{destination} is a Service, and NetworkPolicies apply to the address behind it: name one of its pods and the target port"
        );
        let mut rulings = judge(
            snapshot,
            Connection {
                source,
                destination,
                protocol: args.protocol.0,
                port: args.port,
            },
        );
        for ruling in rulings
            .iter_mut()
            .filter(|it| involves_node && it.node == policy.node)
        {
            (ruling.allowed, ruling.reason) = (
                true,
                "a pod and its node always reach each other, except through a NodePort".to_owned(),
            );
        }
        explanation.passes &= rulings.iter().all(|it| it.allowed);
        explanation.network_policy = rulings;
    }
    if args.json {
        let json = serde_json::to_string_pretty(&explanation)?;
        output::print(&format!("{json}\n"))?;
    } else {
        output::print(&explanation.text(&policy))?;
    }
    let is_dropped = args.exit_code && !explanation.passes;
    Ok(if is_dropped { DROPPED } else { OK })
}

/// The kind of the named device, or of the one that the source normally uses.
fn link(policy: &Policy, device: Option<&str>, source: IpAddr) -> Link {
    match (&policy.inbound, device) {
        (Some(inbound), Some(name)) => inbound.link(name),
        _ if within(&policy.pods, source) => Link::Internal,
        _ if policy.tunnel().is_some() && policy.node_at(source).is_some() => Link::Tunnel,
        _ => Link::Uplink,
    }
}
