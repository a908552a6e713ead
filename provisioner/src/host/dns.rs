//! Lookups in the public DNS.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context as _, Result};
use hickory_resolver::TokioResolver;
use hickory_resolver::config::{NameServerConfig, ResolverConfig};
use hickory_resolver::net::runtime::TokioRuntimeProvider;
use hickory_resolver::proto::rr::RecordType;

/// A tenant's name server must not hold up an operation.
const TIMEOUT: Duration = Duration::from_secs(4);

/// The values of a name's records, after any CNAMEs. Without `servers`, the system's are used.
pub(crate) fn records(servers: &[SocketAddr], name: &str, kind: RecordType) -> Result<Vec<String>> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    runtime.block_on(async {
        let builder = match servers {
            [] => TokioResolver::builder_tokio()?,
            _ => TokioResolver::builder_with_config(
                ResolverConfig::from_name_servers(servers.iter().map(server).collect()),
                TokioRuntimeProvider::default(),
            ),
        };
        match tokio::time::timeout(TIMEOUT, builder.build()?.lookup(format!("{name}."), kind))
            .await
            .ok()
            .context("timed out")?
        {
            Err(error) if error.is_no_records_found() => Ok(Vec::new()),
            found => Ok(found?
                .answers()
                .iter()
                .filter(|it| it.record_type() == kind)
                .map(|it| it.data.to_string())
                .collect()),
        }
    })
}

fn server(address: &SocketAddr) -> NameServerConfig {
    let mut server = NameServerConfig::udp_and_tcp(address.ip());
    server
        .connections
        .iter_mut()
        .for_each(|it| it.port = address.port());
    server
}
