//! Whether the router of this edge host serves. It runs on that host.

use std::fs;
use std::net::Ipv4Addr;
use std::path::Path;

use agent::component::{Authority, Shared};
use agent::layout;
use anyhow::{Context as _, Result};
use config::router::RouterConfig;
use daemon::timestamp::{from_unix_seconds, rfc3339_seconds};
use registry_client::Proof;
use serde_json::Value;

use super::router::{HTTPS, Router, bounded, read};
use crate::host::edge::Edge;
use crate::model::input::read_as;
use crate::platform::model::{ROUTER_ADMIN, ROUTER_CA};

/// One line for each problem.
pub(crate) fn problems(zone: &str) -> Vec<String> {
    let (name, ca) = (
        format!("broker.{zone}"),
        fs::read_to_string(ROUTER_CA).unwrap_or_default(),
    );
    let broker = match Router::probe(
        (Ipv4Addr::LOCALHOST, HTTPS).into(),
        Some(&ca),
        &name,
        "/v2/catalog",
    ) {
        Ok(response) if response.status == 401 => None,
        Ok(response) => Some(format!(
            "its router returns {} for {name}",
            response.status.as_u16()
        )),
        Err(cause) if cause.contains("UnknownIssuer") => Some(format!(
            "the certificate for {name} is from an unknown CA: set `broker.router_ca`"
        )),
        Err(cause) => Some(format!("its router does not serve {name}: {cause}")),
    };
    [
        acme_error(zone),
        broker,
        registry().err().map(|it| format!("{it:#}")),
    ]
    .into_iter()
    .flatten()
    .collect()
}

/// Why the zone's certificate cannot be obtained or renewed.
fn acme_error(zone: &str) -> Option<String> {
    let get = async {
        read(
            reqwest::Client::builder()
                .no_proxy()
                .tls_certs_only([])
                .build()?
                .get(format!("http://{ROUTER_ADMIN}/acme"))
                .send()
                .await?,
        )
        .await
    };
    let (status, wildcard): (Value, _) = (
        serde_json::from_str(&bounded(get).ok()?.body).ok()?,
        format!("*.{zone}"),
    );
    let own = status["names"]
        .as_array()?
        .iter()
        .find(|it| it["name"] == wildcard && it["state"] != "valid")?;
    let next_attempt = own["next_attempt"].as_u64().map(|seconds| {
        let time = rfc3339_seconds(from_unix_seconds(seconds));
        format!(", and is repeated at {time} or when the zone's DNS records change")
    });
    Some(format!(
        "the order of {wildcard} has failed{}: {}",
        next_attempt.unwrap_or_default(),
        own["error"].as_str().or(status["error"].as_str())?
    ))
}

fn registry() -> Result<()> {
    let config = read_as(Path::new("/etc/gatehouse/router.yaml"), RouterConfig::parse)?;
    let api = config
        .registry
        .and_then(|it| it.api)
        .context("its router has no route registry")?;
    let addresses = Vec::from_iter(api.addresses.iter().map(|it| format!("https://{it}")));
    let ca = layout::shared(Shared::AuthorityCertificate(Authority::Cluster));
    let edge = Edge::with_proof(&addresses, Some(ca.into()), Proof::None)?;
    edge.ask(async |client| client.health().await).map(drop)
}
