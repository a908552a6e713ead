//! `nodeguard explain`: what becomes of a packet, and why.

use std::collections::BTreeSet;
use std::net::IpAddr;

use clap::Args;
use config::error::InvalidValue;
use config::net::parse_ip_address;
use daemon::output;

use super::{ConfigArgs, DROPPED, FAILED, OK};
use crate::devices::Devices;
use crate::explain::{Context, Question, explain as answer};
use crate::load::load;
use crate::policy::Policy;
use crate::policy::inbound::{Link, within};
use crate::protocol::IpProtocol;
use crate::routes::Routes;

#[derive(Debug, Args)]
pub(super) struct ExplainArgs {
    /// Source IP address
    #[arg(value_parser = address)]
    source: IpAddr,
    /// Destination IP address
    #[arg(value_parser = address)]
    destination: IpAddr,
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
    #[arg(long = "reverse-path-fails", alias = "by-another-device")]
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

/// Keeps a mapped IPv4 address as it is, because a packet can have one.
fn address(text: &str) -> Result<IpAddr, InvalidValue> {
    text.parse().or_else(|_| parse_ip_address(text))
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
    let (source, destination) = (args.source.to_canonical(), args.destination.to_canonical());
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
    let explanation = answer(&policy, &own, question);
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
