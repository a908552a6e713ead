//! Whether the parent zone delegates the platform's zone to the edge hosts.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use anyhow::{Context as _, Result, anyhow, ensure};
use config::net::HostName;
use config::platform::PlatformSpec;
use config::ports;
use config::router::{CaaProperty, ZoneRouter, is_in_zone};
use daemon::parallel::all;
use hickory_resolver::proto::op::{Message, ResponseCode};
use hickory_resolver::proto::rr::{RData, Record, RecordType};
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
    match check_parent(zone, &servers, resolvers) {
        Ok((parent, problems)) => (report.parent, report.problems) = (Some(parent), problems),
        Err(error) => report.warnings.push(format!(
            "the delegation of {zone} could not be checked from this machine: {}",
            untrusted::line(&format!("{error:#}"))
        )),
    }
    report.warnings.extend(check_caa(spec, resolvers));
    let addresses = Vec::from_iter(servers.iter().flat_map(|it| &it.addresses).copied());
    let responses = all(&addresses, |address| {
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

/// The closest name with CAA records decides for the zone (RFC 8659, section 3).
fn check_caa(spec: &PlatformSpec, resolvers: &[SocketAddr]) -> Option<String> {
    let (zone, acme) = (spec.edge.dns.zone.as_str(), &spec.acme.as_ref()?.value);
    let mut names = std::iter::successors(Some(zone), |it| Some(it.split_once('.')?.1));
    let (name, records) = names.find_map(|name| {
        let records = dns::records(resolvers, name, RecordType::CAA).ok()?;
        (!records.is_empty()).then_some((name, records))
    })?;
    let directory = &acme.directory;
    (!allows_wildcard(&records, directory)).then(|| format!(
        "the CAA records of {name} may forbid {directory} to issue the certificate for *.{zone}: add a CAA record for that CA to `dns.records`"
    ))
}

/// Takes a CA's name in its directory's URL for its identity, as it is for most CAs. Pure.
fn allows_wildcard(records: &[String], directory: &str) -> bool {
    let issuers = |tag: &str| {
        let properties = records.iter().filter_map(|it| CaaProperty::parse(it));
        let values = properties.filter(|it| it.tag.eq_ignore_ascii_case(tag));
        Vec::from_iter(values.filter_map(|it| Some(it.value.split(';').next()?.trim())))
    };
    let mut relevant = ["issuewild", "issue"].map(issuers).into_iter();
    let is_named = |issuer: &&str| !issuer.is_empty() && directory.contains(issuer);
    relevant
        .find(|issuers| !issuers.is_empty())
        .is_none_or(|issuers| issuers.iter().any(is_named))
}

/// The parent zone, and what is wrong on any of its name servers.
fn check_parent(
    zone: &HostName,
    servers: &[ZoneRouter],
    resolvers: &[SocketAddr],
) -> Result<(String, Vec<String>)> {
    let (parent, addresses) = parent_servers(zone.as_str(), resolvers)?;
    let mut outside = BTreeSet::new();
    for server in servers
        .iter()
        .filter(|it| !is_in_zone(it.name_server.as_str(), zone))
    {
        let name = format!("{}.", server.name_server);
        outside.extend(
            addresses_of(&name, resolvers)?
                .into_iter()
                .map(|it| address_line(&name, it)),
        );
    }
    let views = all(&addresses, |address| {
        let ask = |kind| {
            let response =
                dns::ask_server(SocketAddr::new(*address, ports::DNS), zone.as_str(), kind).ok()?;
            matches!(
                response.metadata.response_code,
                ResponseCode::NoError | ResponseCode::NXDomain
            )
            .then_some(response)
        };
        let responses = [ask(RecordType::NS)?]
            .into_iter()
            .chain(ask(RecordType::DS));
        let mut found = outside.clone();
        found.extend(responses.flat_map(|response| delegation_records(zone, &response)));
        Some(found)
    });
    let views = Vec::from_iter(views.into_iter().flatten());
    ensure!(!views.is_empty(), "no name server of {parent} responds");
    let problems = difference(&parent, &wanted_records(zone, servers), &views);
    Ok((parent, problems))
}

/// The NS, DS and glue records in a response of the parent's.
fn delegation_records(zone: &HostName, response: &Message) -> Vec<RecordLine> {
    let line = |record: &Record| {
        let name = record.name.to_lowercase().to_ascii();
        let is_apex = name == format!("{zone}.");
        match &record.data {
            RData::NS(server) if is_apex => {
                Some(format!("{name} NS {}", server.0.to_lowercase().to_ascii()))
            }
            // Validating resolvers would reject the unsigned zone.
            _ if is_apex && record.record_type() == RecordType::DS => Some(format!("{name} DS")),
            data if is_in_zone(&name, zone) => data.ip_addr().map(|it| address_line(&name, it)),
            _ => None,
        }
    };
    response.all_sections().filter_map(line).collect()
}

/// The closest enclosing zone, and the addresses of its name servers.
fn parent_servers(zone: &str, resolvers: &[SocketAddr]) -> Result<(String, Vec<IpAddr>)> {
    for parent in zone.match_indices('.').map(|(dot, _)| &zone[dot + 1..]) {
        let names = dns::records(resolvers, parent, RecordType::NS)
            .with_context(|| format!("cannot look up the name servers of {parent}"))?;
        if !names.is_empty() {
            let addresses = all(&names, |name| {
                addresses_of(name, resolvers).unwrap_or_default()
            });
            return Ok((parent.to_owned(), addresses.concat()));
        }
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

/// What the operator has to change, given the records that each of the parent's name servers has. Pure.
fn difference(parent: &str, wanted: &[RecordLine], views: &[BTreeSet<RecordLine>]) -> Vec<String> {
    let missing = wanted
        .iter()
        .filter(|it| views.iter().any(|found| !found.contains(*it)));
    let surplus = BTreeSet::from_iter(views.iter().flatten().filter(|it| !wanted.contains(it)));
    let additions = missing.map(|it| {
        format!("a name server of {parent} lacks a record of the delegation: add `{it}`")
    });
    let removals = surplus.into_iter().map(|it| {
        format!(
            "{parent} has a record that does not belong to the delegation: remove `{}`",
            untrusted::line(it)
        )
    });
    additions.chain(removals).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn caa_records_for_wildcards_go_before_the_others() {
        for (records, is_allowed) in [
            (&["0 issue \"ca.example; account=7\""][..], true),
            (&["0 issue \"other.example\""], false),
            (&["0 issue \"ca.example\"", "0 issuewild \";\""], false),
            (&["0 issue \";\"", "0 issuewild \"ca.example\""], true),
            (&["0 iodef \"mailto:ops@example.org\""], true),
        ] {
            let records = Vec::from_iter(records.iter().map(ToString::to_string));
            let found = allows_wildcard(&records, "https://acme.ca.example/directory");
            assert_eq!(found, is_allowed, "{records:?}");
        }
    }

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
            difference("example", &wanted, &[wanted.iter().cloned().collect()]),
            [""; 0]
        );
        let one_lags = [wanted.iter().cloned().collect(), BTreeSet::new()];
        assert_eq!(difference("example", &wanted, &one_lags).len(), 2);
        let found = [
            "k.example. NS a.ns.k.example.",
            "a.ns.k.example. A 192.0.2.9",
        ];
        let changes = difference("example", &wanted, &[found.map(str::to_owned).into()]);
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
