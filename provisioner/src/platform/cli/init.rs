//! `provisioner platform init`.

use std::fs::File;
use std::io::Write as _;
use std::net::IpAddr;
use std::path::Path;

use anyhow::{Context as _, Result, anyhow};
use clap::Args;
use config::net::HostName;
use config::platform::PlatformSpec;

const EXAMPLE: &str = include_str!("../../../../config/examples/platform.yaml");

#[derive(Debug, Args)]
pub(super) struct InitArgs {
    /// DNS zone of the clusters and the broker
    #[arg(long, default_value = "k8s.example.org", value_parser = HostName::parse)]
    zone: HostName,
    /// Addresses of the edge hosts, separated by commas
    #[arg(
        long,
        value_name = "ADDRESSES",
        value_delimiter = ',',
        default_value = "10.0.0.11"
    )]
    edge: Vec<IpAddr>,
    /// Addresses of the hosts for clusters, separated by commas
    #[arg(
        long,
        value_name = "ADDRESSES",
        value_delimiter = ',',
        default_value = "10.0.7.11"
    )]
    pool: Vec<IpAddr>,
}

impl InitArgs {
    /// Returns what to do next.
    pub(super) fn write(&self, file: &Path) -> Result<String> {
        let hosts = |start: &str, addresses: &[IpAddr]| {
            String::from_iter(
                addresses
                    .iter()
                    .zip(1..)
                    .map(|(it, number)| format!("{start}-{number}, address: \"{it}\"}}\n")),
            )
        };
        let kubernetes = crate::cli::init::kubernetes_beside(file);
        let lines = EXAMPLE.split_inclusive('\n').skip(1).map(|line| {
            match line.split_once("-1, address") {
                Some((start, _)) => hosts(
                    start,
                    if start.ends_with("edge") {
                        &self.edge
                    } else {
                        &self.pool
                    },
                ),
                None if line.contains("{kubernetes:") => {
                    format!("    - {{kubernetes: \"{kubernetes}\", bundle: bundle.tar}}\n")
                }
                None => line.replace("k8s.example.org", self.zone.as_str()),
            }
        });
        let (text, name) = (String::from_iter(lines), file.display());
        let spec = PlatformSpec::parse(&text, file).map_err(|it| anyhow!(it.report()))?;
        File::create_new(file)
            .and_then(|mut it| it.write_all(text.as_bytes()))
            .with_context(|| format!("cannot create {name}"))?;
        let choice = match spec.needs_backup_choice() {
            true => " choose one of its `backups` lines,",
            false => "",
        };
        Ok(format!(
            "Wrote {name}. Edit it,{choice} and create bundle.tar. Then run `provisioner platform check`, which prints the DNS records to create."
        ))
    }
}
