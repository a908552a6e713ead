//! `nodeguard explain`: what becomes of a packet, and why.

use std::collections::BTreeSet;
use std::net::IpAddr;

use clap::{Args, ValueEnum};
use config::guard::Protocol;
use daemon::output;

use super::{ConfigArgs, DROPPED, FAILED, OK};
use crate::devices::Devices;
use crate::explain::{Question, explain as answer};
use crate::load::load;

#[derive(Debug, Args)]
pub(super) struct ExplainArgs {
    /// Source IP address
    source: IpAddr,
    /// Destination IP address
    destination: IpAddr,
    /// Destination port
    port: u16,
    /// Transport protocol
    #[arg(long, value_enum, default_value_t)]
    protocol: ProtocolArg,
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

#[derive(Clone, Copy, Debug, Default, ValueEnum)]
enum ProtocolArg {
    #[default]
    Tcp,
    Udp,
    Sctp,
}

impl From<ProtocolArg> for Protocol {
    fn from(argument: ProtocolArg) -> Self {
        match argument {
            ProtocolArg::Tcp => Self::Tcp,
            ProtocolArg::Udp => Self::Udp,
            ProtocolArg::Sctp => Self::Sctp,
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
    let question = Question {
        source: args.source.to_canonical(),
        destination: args.destination.to_canonical(),
        protocol: args.protocol.into(),
        port: args.port,
        by_another_device: args.by_another_device,
    };
    // The addresses of the file, in case this is not the node itself; and those it has besides.
    let mut own: BTreeSet<IpAddr> = loaded.config.addresses.iter().copied().collect();
    if let Ok(devices) = Devices::list()
        && loaded
            .config
            .addresses
            .iter()
            .any(|it| devices.addresses.contains(it))
    {
        own.extend(devices.addresses);
    }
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
