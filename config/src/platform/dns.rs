//! `dns:` in `platform.yaml`: the edge hosts as the name servers of the platform's zone.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use serde_json::json;

use super::PlatformSpec;
use crate::cluster::Host;
use crate::error::{InvalidValue, quoted};
use crate::net::HostName;
use crate::net::kinds::{duration, host_name, ip_address};
use crate::ports;
use crate::reader::kinds::{Boolean, list, mapping, named};
use crate::reader::{Fields, declare_mapping};
use crate::router::{StaticRecord, TTL_RANGE, ZoneRouter};

declare_mapping! {
    /// `dns:`.
    #[derive(Clone, Debug)]
    pub struct PlatformDns {
        /// Whether the edge hosts serve the zone on port 53. You then delegate it to them, and need no `acme.dns.command`.
        pub serve: bool = required(Boolean),
        /// The addresses at which clients reach each edge host, by host name. Default: its `address`.
        pub public_addresses: BTreeMap<String, Vec<IpAddr>> =
            defaulted(named("^[a-z0-9-]+$", |_| Ok(()), list(ip_address()).of_length(1..=4)), json!({}))
            => public_addresses?.into_iter().collect(),
        /// Each edge host's name in the NS records, by host name. Default: HOST.ns.ZONE, which needs a glue record.
        pub name_servers: BTreeMap<String, HostName> =
            defaulted(named("^[a-z0-9-]+$", |_| Ok(()), host_name()), json!({}))
            => name_servers?.into_iter().collect(),
        /// How long resolvers may cache the routers' addresses. 1s to 1h.
        pub ttl: Duration = defaulted(duration().within(TTL_RANGE.0, TTL_RANGE.1), json!("30s")),
        /// TXT and CAA records to serve besides the routers' own, such as `_psl` for the Public Suffix List.
        pub records: Vec<StaticRecord> = defaulted(list(mapping::<StaticRecord>()).of_length(0..=100), json!([])),
    }
}

impl PlatformSpec {
    /// The `dns` section, if the edge hosts serve the zone.
    #[must_use]
    pub fn served_dns(&self) -> Option<&PlatformDns> {
        self.dns.as_ref().filter(|dns| dns.serve)
    }

    /// The addresses at which clients reach an edge host.
    #[must_use]
    pub fn public_addresses(&self, host: &Host) -> Vec<IpAddr> {
        let listed = self
            .dns
            .as_ref()
            .and_then(|dns| dns.public_addresses.get(&host.name));
        listed.cloned().unwrap_or_else(|| vec![host.address])
    }

    /// The edge hosts as name servers, in the order of `edge`. Empty unless they serve the zone.
    #[must_use]
    pub fn name_servers(&self) -> Vec<ZoneRouter> {
        let Some(dns) = self.served_dns() else {
            return Vec::new();
        };
        let router = |host: &Host| {
            Some(ZoneRouter {
                name_server: self.name_server(dns, host).ok()?,
                addresses: self.public_addresses(host),
                check: SocketAddr::new(host.address, ports::DNS),
                enabled: true,
            })
        };
        self.routers.iter().filter_map(router).collect()
    }

    fn name_server(&self, dns: &PlatformDns, host: &Host) -> Result<HostName, InvalidValue> {
        match dns.name_servers.get(&host.name) {
            Some(name) => Ok(name.clone()),
            None => HostName::parse(&format!("{}.ns.{}", host.name, self.edge.dns.zone)),
        }
    }
}

/// Rejects what does not fit the other sections.
pub(super) fn check(f: &mut Fields<'_>, spec: &PlatformSpec) {
    if spec.router.value.dns.is_some() {
        let reason = InvalidValue::new("`dns` is generated");
        f.refuse(
            "router",
            reason.help("remove it from this section, and set `dns.serve`"),
        );
    }
    let zone = spec.served_dns().map(|_| &spec.edge.dns.zone);
    if let Some(reason) = spec
        .acme
        .as_ref()
        .and_then(|acme| acme.value.missing_hook(zone))
    {
        f.refuse("acme", reason);
    }
    let Some(dns) = &spec.dns else {
        return;
    };
    for name in dns.public_addresses.keys().chain(dns.name_servers.keys()) {
        if spec.routers.iter().all(|host| host.name != *name) {
            let reason = InvalidValue::new(format!("{} is not an edge host", quoted(name)));
            f.refuse("dns", reason.help("use a name from `edge`"));
        }
    }
    for address in dns.public_addresses.values().flatten() {
        if address.is_unspecified() || address.is_loopback() || address.is_multicast() {
            let reason = InvalidValue::new(format!("no client can reach {address}"));
            f.refuse("dns", reason.help("list the host's public address"));
        }
    }
    let mut names = Vec::new();
    for host in &spec.routers {
        match spec.name_server(dns, host) {
            Err(reason) => f.refuse(
                "dns",
                reason.help(format!("set `name_servers.{}`", host.name)),
            ),
            Ok(name) if names.contains(&name) => {
                let reason =
                    InvalidValue::new(format!("two edge hosts have the name server {name}"));
                f.refuse(
                    "dns",
                    reason.help("give each its own entry in `name_servers`"),
                );
            }
            Ok(name) => names.push(name),
        }
    }
}
