//! Lookups in the public DNS.

use std::net::{SocketAddr, UdpSocket};
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use hickory_resolver::TokioResolver;
use hickory_resolver::config::{NameServerConfig, ResolverConfig};
use hickory_resolver::net::runtime::TokioRuntimeProvider;
use hickory_resolver::proto::op::{Edns, Message, Query};
use hickory_resolver::proto::rr::{Name, RecordType};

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

/// One server's response to a query without recursion.
pub(crate) fn ask_server(server: SocketAddr, name: &str, kind: RecordType) -> Result<Message> {
    const ATTEMPTS: u32 = 3;
    let mut query = Message::query();
    query.add_query(Query::query(Name::from_ascii(format!("{name}."))?, kind));
    let mut edns = Edns::new();
    edns.set_max_payload(1232);
    query.set_edns(edns);
    let socket = UdpSocket::bind(if server.is_ipv4() {
        "0.0.0.0:0"
    } else {
        "[::]:0"
    })?;
    socket.connect(server)?;
    socket.set_read_timeout(Some(Duration::from_secs(1)))?;
    let mut buffer = [0; 1232];
    for _ in 0..ATTEMPTS {
        socket.send(&query.to_vec()?)?;
        if let Ok(length) = socket.recv(&mut buffer)
            && let Ok(response) = Message::from_vec(&buffer[..length])
            && response.metadata.id == query.metadata.id
        {
            return Ok(response);
        }
    }
    bail!("{server} does not respond")
}

fn server(address: &SocketAddr) -> NameServerConfig {
    let mut server = NameServerConfig::udp_and_tcp(address.ip());
    server
        .connections
        .iter_mut()
        .for_each(|it| it.port = address.port());
    server
}
