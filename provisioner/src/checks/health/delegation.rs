//! Whether the parent zone delegates the platform's zone to the edge hosts.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use anyhow::{Context as _, Result, anyhow};
use config::net::HostName;
use config::platform::PlatformSpec;
use config::ports;
use config::router::{ZoneRouter, is_in_zone};
use hickory_resolver::proto::op::{Message, ResponseCode};
use hickory_resolver::proto::rr::{RData, RecordType};
use serde::Serialize;

use crate::host::dns;
use crate::model::untrusted;

/// The result of the check. It serializes to `dns` in the output of `provisioner platform status --json`.
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct Report {
    /// The zone that has the delegation. `None` if none of its name servers could be asked.
    pub(crate) parent: Option<String>,
    /// What is wrong, each with its remedy.
    pub(crate) problems: Vec<String>,
    /// What could not be checked from this machine.
    pub(crate) warnings: Vec<String>,
}

/// One record of a delegation, as a line of a zone file without TTL and class.
type RecordLine = String;

/// The NS records and the name servers' address records that the operator has to create.
pub(crate) fn wanted_records(zone: &HostName, servers: &[ZoneRouter]) -> Vec<RecordLine> {
    let names = servers
        .iter()
        .map(|it| format!("{zone}. NS {}.", it.name_server));
    let addresses = servers.iter().flat_map(|server| {
        let name = format!("{}.", server.name_server);
        server
            .addresses
            .iter()
            .map(move |address| address_line(&name, *address))
    });
    names.chain(addresses).collect()
}

fn address_line(name: &str, address: IpAddr) -> RecordLine {
    let kind = if address.is_ipv4() { "A" } else { "AAAA" };
    format!("{name} {kind} {address}")
}

/// Asks the parent zone's own name servers, because a resolver may have cached anything, and then each edge host.
pub(crate) fn check(spec: &PlatformSpec, resolvers: &[SocketAddr]) -> Report {
    let (zone, servers) = (&spec.edge.dns.zone, spec.name_servers());
    let mut report = Report::default();
    match delegated_records(zone, &servers, resolvers) {
        Ok((parent, found)) => {
            report
                .problems
                .extend(difference(&parent, &wanted_records(zone, &servers), &found));
            report.parent = Some(parent);
        }
        Err(error) => report.warnings.push(format!(
            "the delegation of {zone} could not be checked from this machine: {}",
            untrusted::line(&format!("{error:#}"))
        )),
    }
    let addresses = Vec::from_iter(servers.iter().flat_map(|it| &it.addresses).copied());
    let responses = crate::model::parallel::all(&addresses, |address| {
        dns::ask_server(
            SocketAddr::new(*address, ports::DNS),
            zone.as_str(),
            RecordType::SOA,
        )
    });
    for (address, response) in addresses.iter().zip(responses) {
        match response {
            Ok(response) if response.metadata.authoritative => {}
            Ok(_) => report.warnings.push(format!(
                "{address} responds to DNS queries, but does not serve {zone}: check `dns.public_addresses`, unless this machine's network intercepts DNS"
            )),
            Err(_) => report.warnings.push(format!(
                "{address} does not respond to DNS queries from this machine: if its host is healthy, open UDP and TCP port 53 in your firewall"
            )),
        }
    }
    report
}

/// The parent zone, and its records for the delegation.
fn delegated_records(
    zone: &HostName,
    servers: &[ZoneRouter],
    resolvers: &[SocketAddr],
) -> Result<(String, BTreeSet<RecordLine>)> {
    let (parent, referral) = ask_parent(zone.as_str(), resolvers)?;
    let mut found = BTreeSet::new();
    for record in referral.all_sections() {
        let name = record.name.to_lowercase().to_ascii();
        match &record.data {
            RData::NS(server) if name == format!("{zone}.") => {
                found.insert(format!("{name} NS {}", server.0.to_lowercase().to_ascii()));
            }
            data if is_in_zone(&name, zone) => {
                found.extend(data.ip_addr().map(|it| address_line(&name, it)))
            }
            _ => {}
        }
    }
    for server in servers
        .iter()
        .filter(|it| !is_in_zone(it.name_server.as_str(), zone))
    {
        let name = format!("{}.", server.name_server);
        let addresses = addresses_of(&name, resolvers)?;
        found.extend(addresses.into_iter().map(|it| address_line(&name, it)));
    }
    Ok((parent, found))
}

/// The closest enclosing zone, and the response of its first name server that responds.
fn ask_parent(zone: &str, resolvers: &[SocketAddr]) -> Result<(String, Message)> {
    for parent in zone.match_indices('.').map(|(dot, _)| &zone[dot + 1..]) {
        let names = dns::records(resolvers, parent, RecordType::NS)
            .with_context(|| format!("cannot look up the name servers of {parent}"))?;
        if names.is_empty() {
            continue;
        }
        // The limit bounds the wait where a firewall drops these queries.
        for name in names.iter().take(2) {
            for address in addresses_of(name, resolvers)
                .unwrap_or_default()
                .into_iter()
                .take(2)
            {
                if let Ok(response) =
                    dns::ask_server(SocketAddr::new(address, ports::DNS), zone, RecordType::NS)
                    && matches!(
                        response.metadata.response_code,
                        ResponseCode::NoError | ResponseCode::NXDomain
                    )
                {
                    return Ok((parent.to_owned(), response));
                }
            }
        }
        return Err(anyhow!("no name server of {parent} responds"));
    }
    Err(anyhow!("the resolver knows no zone above it"))
}

fn addresses_of(name: &str, resolvers: &[SocketAddr]) -> Result<Vec<IpAddr>> {
    let mut addresses = Vec::new();
    for kind in [RecordType::A, RecordType::AAAA] {
        let values = dns::records(resolvers, name.trim_end_matches('.'), kind)
            .with_context(|| format!("cannot look up {name}"))?;
        addresses.extend(values.iter().filter_map(|it| it.parse::<IpAddr>().ok()));
    }
    Ok(addresses)
}

/// What the operator has to change. Pure.
fn difference(parent: &str, wanted: &[RecordLine], found: &BTreeSet<RecordLine>) -> Vec<String> {
    let missing = wanted.iter().filter(|it| !found.contains(*it));
    let surplus = found.iter().filter(|it| !wanted.contains(it));
    let additions =
        missing.map(|it| format!("{parent} lacks a record of the delegation: add `{it}`"));
    let removals = surplus.map(|it| {
        format!(
            "{parent} has a record that leads to no edge host: remove `{}`",
            untrusted::line(it)
        )
    });
    additions.chain(removals).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_changed_address_is_one_addition_and_one_removal() {
        let server = ZoneRouter {
            name_server: HostName::parse("a.ns.k.example").unwrap(),
            addresses: vec!["192.0.2.1".parse().unwrap()],
            check: "10.0.0.1:53".parse().unwrap(),
            enabled: true,
        };
        let wanted = wanted_records(&HostName::parse("k.example").unwrap(), &[server]);
        assert_eq!(
            difference("example", &wanted, &wanted.iter().cloned().collect()),
            [""; 0]
        );
        let found = [
            "k.example. NS a.ns.k.example.",
            "a.ns.k.example. A 192.0.2.9",
        ];
        let changes = difference("example", &wanted, &found.map(str::to_owned).into());
        assert_eq!(changes.len(), 2);
        assert!(
            changes[0].ends_with("add `a.ns.k.example. A 192.0.2.1`"),
            "{changes:?}"
        );
        assert!(
            changes[1].ends_with("remove `a.ns.k.example. A 192.0.2.9`"),
            "{changes:?}"
        );
    }
}
