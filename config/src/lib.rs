//! The vocabulary that every Gatehouse program shares: roles, the port table, plans, routes, and
//! the type of every file that people or programs write.
//!
//! Parsing is pure: a text and the path it came from go in, a value or every error at once comes
//! out. No function here opens a file, so `router check` and the running router cannot differ.
//!
//! From the ground up: [`document`] (YAML with positions) -> [`reader`] (fields, declared once for
//! the parser and for the JSON Schema) -> one module per kind of file.

#![forbid(unsafe_code)]
#![warn(missing_docs)]

pub mod announcement;
pub mod broker;
pub mod cluster;
pub mod document;
pub mod error;
pub mod guard;
pub mod limits;
pub mod net;
pub mod openstack;
pub mod phrases;
pub mod plans;
pub mod platform;
pub mod pod_network;
pub mod pool;
pub mod ports;
pub mod reader;
pub mod registrar;
pub mod roles;
pub mod route;
pub mod router;
pub mod schema;
pub mod secret;
pub mod topology;
pub mod yaml;

use std::path::Path;

pub use error::{ConfigError, ConfigErrors};

/// Runs every parser over a text, for the fuzz target `config` and the property tests. Whatever
/// the text holds, this returns.
#[doc(hidden)]
pub fn fuzz_parse(text: &str) {
    let file = Path::new("fuzz.yaml");
    let report = |errors: ConfigErrors| {
        let _ = (errors.to_string(), errors.render(), errors.to_json());
    };
    let _ = router::RouterConfig::parse(text, file).map_err(report);
    let _ = guard::GuardConfig::parse(text, file).map_err(report);
    let _ = guard::PeerFile::parse(text, file).map_err(report);
    let _ = guard::DenyList::parse_file(text, file).map_err(report);
    let _ = registrar::RegistrarConfig::parse(text, file).map_err(report);
    let _ = cluster::ClusterSpec::parse(text, file).map_err(report);
    let _ = broker::BrokerConfig::parse(text, file).map_err(report);
    let _ = broker::PlansFile::parse(text, file).map_err(report);
    let _ = pool::PoolFile::parse(text, file).map_err(report);
    let _ = openstack::OpenStackFile::parse(text, file).map_err(report);
    let _ = platform::PlatformSpec::parse(text, file).map_err(report);
    let _ = broker::Window::parse(text);
    match route::RouteFile::parse(text, file) {
        Ok(routes) => {
            let _ = route::owners([(file, &routes), (file, &routes)]).map_err(report);
        }
        Err(errors) => report(errors),
    }
    let _ = net::HostName::parse(text);
    let _ = net::IpRange::parse(text);
    let _ = net::parse_duration(text, net::SECOND..=net::DAY);
    let _ = net::parse_size(text);
    let _ = route::HostMatch::parse(text);
}
