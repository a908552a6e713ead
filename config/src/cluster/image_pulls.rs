//! `image_pulls:` in `cluster.yaml`: how workers reach image registries.

use std::path::PathBuf;

use serde_json::json;

use crate::error::{InvalidValue, quoted};
use crate::net::url::{check_authority, proxy_url, url};
use crate::reader::declare_mapping;
use crate::reader::kinds::{FilePath, list, named, text};

declare_mapping! {
    /// How workers pull the images of tenants' pods.
    #[derive(Clone, Debug, Default, PartialEq, Eq)]
    pub struct ImagePulls {
        /// Mirrors by registry, such as `docker.io: [https://mirror.example.org]`. They are tried in order, then the registry
        /// itself. A path in the URL is a prefix of the repository.
        pub mirrors: Vec<(String, Vec<String>)> =
            defaulted(named("^[^/\\s]+$", check_authority, list(url()).of_length(1..=16)), json!({})),
        /// PEM file of private CAs to trust for registries, mirrors and the proxy, in addition to the host's.
        pub ca: Option<PathBuf> = optional(FilePath),
        /// HTTP proxy for image pulls: `http://[USER:PASSWORD@]HOST:PORT`.
        pub proxy: Option<String> = optional(proxy_url()),
        /// Hosts, domains (`.example.org`) and networks that bypass the proxy. Loopback and the cluster's own networks always
        /// do.
        pub no_proxy: Vec<String> = defaulted(list(text("a host, domain or network", Some("^[^,\\s]+$"), exception)), json!([])),
    }
}

fn exception(value: &str) -> Result<String, InvalidValue> {
    let allowed = |c: char| c.is_ascii_alphanumeric() || ".:/*_-[]".contains(c);
    if value.is_empty() || !value.chars().all(allowed) {
        let message = format!("{} is not a host, domain or network", quoted(value));
        return Err(InvalidValue::new(message).help("write one entry per list item"));
    }
    Ok(value.to_owned())
}
