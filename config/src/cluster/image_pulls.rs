//! `image_pulls:` in `cluster.yaml`: how workers reach image registries.

use std::path::PathBuf;

use serde_json::json;

use crate::error::{InvalidValue, quoted};
use crate::net::url::{check_authority, proxy_url, url};
use crate::reader::kinds::{FilePath, list, named, text};
use crate::reader::{Fields, Mapping};

/// How workers pull the images of tenants' pods.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ImagePulls {
    /// URLs to try before a registry, by the registry's name as images spell it: `docker.io`.
    pub mirrors: Vec<(String, Vec<String>)>,
    /// PEM file of CAs to trust in addition to the host's.
    pub ca: Option<PathBuf>,
    /// URL of an HTTP proxy. It may contain a password.
    pub proxy: Option<String>,
    /// Hosts, domains and networks that bypass the proxy.
    pub no_proxy: Vec<String>,
}

impl Mapping for ImagePulls {
    fn fields(f: &mut Fields<'_>) -> Option<Self> {
        let mirrors = f.defaulted(
            "mirrors",
            "Mirrors by registry, such as `docker.io: [https://mirror.example.org]`. They are tried in order, then the \
             registry itself. A path in the URL is a prefix of the repository.",
            named(
                "^[^/\\s]+$",
                check_authority,
                list(url()).of_length(1..=16),
            ),
            json!({}),
        );
        let ca = f.optional(
            "ca",
            "PEM file of private CAs to trust for registries, mirrors and the proxy, in addition to the host's.",
            FilePath,
        );
        let proxy = f.optional(
            "proxy",
            "HTTP proxy for image pulls: `http://[USER:PASSWORD@]HOST:PORT`.",
            proxy_url(),
        );
        let no_proxy = f.defaulted(
            "no_proxy",
            "Hosts, domains (`.example.org`) and networks that bypass the proxy. Loopback and the cluster's own networks \
             always do.",
            list(text(
                "a host, domain or network",
                Some("^[^,\\s]+$"),
                exception,
            )),
            json!([]),
        );
        Some(Self {
            mirrors: mirrors?,
            ca: ca?,
            proxy: proxy?,
            no_proxy: no_proxy?,
        })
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
