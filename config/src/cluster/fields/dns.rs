//! `dns`.

use std::net::{SocketAddr, SocketAddrV4};

use serde_json::json;

use crate::error::{InvalidValue, quoted};
use crate::net::HostName;
use crate::net::kinds::{host_name, socket_address};
use crate::reader::kinds::{Placed, list, text};
use crate::reader::{Fields, declare_mapping};

declare_mapping! {
    /// Names inside and outside of the cluster.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct Dns {
        /// The DNS zone of the host names that routers serve: api-NAME.ZONE and APP-apps-NAME.ZONE.
        pub zone: HostName = required(host_name()),
        /// The cluster's internal DNS domain.
        pub cluster_domain: HostName = defaulted(host_name(), json!("cluster.local")),
        /// Upstream name servers for cluster DNS: IPv4 addresses, with a port if it is not 53. Default: the workers' name servers.
        // CoreDNS's `forward` takes at most 15.
        pub name_servers: Vec<SocketAddr> =
            defaulted(list(text("a name server", Some("^[0-9.:]+$"), name_server)).of_length(0..=15), json!([])),
        /// The name servers, with ports, at which the provisioner checks `domains`. Set them if its own do not see the public DNS.
        pub public_resolvers: Vec<SocketAddr> = defaulted(list(socket_address()).of_length(0..=4), json!([])),
    }
}

/// An address that pods can reach: they have no IPv6, and their loopback is their own.
fn name_server(value: &str) -> Result<SocketAddr, InvalidValue> {
    let without_port = || Some(SocketAddrV4::new(value.parse().ok()?, 53));
    match value.parse().ok().or_else(without_port) {
        Some(address) if address.ip().is_loopback() || address.ip().is_unspecified() => {
            let message = format!("pods cannot reach a name server at {}", address.ip());
            Err(InvalidValue::new(message).help("use an address that other hosts can reach"))
        }
        Some(address) if address.port() != 0 => Ok(address.into()),
        _ => {
            let message = format!("{} is not an IPv4 address", quoted(value));
            Err(InvalidValue::new(message).help("write `10.0.0.53` or `10.0.0.53:5353`"))
        }
    }
}

/// `x-apps-NAME.ZONE` must be a host name, with room for an application's name of one character.
pub(super) fn refuse_long_names(f: &mut Fields<'_>, name: &Placed<String>, dns: &Dns) {
    let shortest = format!("x-apps-{}.{}", name.value, dns.zone);
    if HostName::parse(&shortest).is_err() {
        let message = format!(
            "{} is too long: {} would exceed the length limit for host names",
            name.value,
            quoted(&shortest)
        );
        f.refuse_item(name, InvalidValue::new(message));
    }
}

pub(super) fn refuse_foreign_domains(f: &mut Fields<'_>, domains: &[Placed<HostName>], dns: &Dns) {
    for domain in domains {
        let name = &domain.value;
        let reason = if format!(".{name}").ends_with(&format!(".{}", dns.zone)) {
            "is in the platform's zone"
        } else if !name.as_str().contains('.') {
            "is not a fully qualified name"
        } else {
            continue;
        };
        f.refuse_item(
            domain,
            InvalidValue::new(format!("{name} {reason}"))
                .help("use a name in a domain that you own"),
        );
    }
}
