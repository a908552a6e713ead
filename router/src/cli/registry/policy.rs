//! The flags for a route's options. [`RoutePolicy`] validates their values.

use anyhow::ensure;
use clap::Args;
use config::net::IpRange;
use config::route::RoutePolicy;
use serde::Serialize;
use serde_json::{Map, Value, json};

// A field that is serialized has the name of its option.
#[derive(Debug, Args, Serialize)]
pub(super) struct PolicyArgs {
    #[command(flatten)]
    #[serde(flatten)]
    clients: ClientArgs,
    /// Send Strict-Transport-Security with this lifetime, such as 1y
    #[arg(long, value_name = "DURATION")]
    hsts: Option<String>,
    /// Set a header in each request; repeatable
    #[arg(long, value_name = "NAME:VALUE", value_parser = header)]
    #[serde(skip)]
    set_request_header: Vec<(String, String)>,
    /// Remove a header from each request; repeatable
    #[arg(long, value_name = "NAME")]
    #[serde(skip)]
    remove_request_header: Vec<String>,
    /// Set a header in each response; repeatable
    #[arg(long, value_name = "NAME:VALUE", value_parser = header)]
    #[serde(skip)]
    set_response_header: Vec<(String, String)>,
    /// Remove a header from each response; repeatable
    #[arg(long, value_name = "NAME")]
    #[serde(skip)]
    remove_response_header: Vec<String>,
    /// Limit the size of a request body, such as 10MiB
    #[arg(long, value_name = "SIZE")]
    max_body_size: Option<String>,
    /// Timeout from the end of the request to the response headers
    #[arg(long, value_name = "DURATION")]
    response_head_timeout: Option<String>,
    /// How long the endpoint may send nothing in a response body
    #[arg(long, value_name = "DURATION")]
    response_idle_timeout: Option<String>,
    /// How long a body transfer may make no progress
    #[arg(long, value_name = "DURATION")]
    body_idle_timeout: Option<String>,
    /// Idle timeout of an upgraded or passthrough connection
    #[arg(long, value_name = "DURATION")]
    upgraded_idle_timeout: Option<String>,
}

// Those that a zone can have too.
#[derive(Debug, Args, Serialize)]
pub(super) struct ClientArgs {
    /// Allow only clients with this address or in this CIDR range; repeatable [default: all clients]
    #[arg(long, value_name = "RANGE")]
    allow: Vec<IpRange>,
    /// Reject clients with this address or in this CIDR range; repeatable
    #[arg(long, value_name = "RANGE")]
    deny: Vec<IpRange>,
    /// Limit the requests per second from one client address
    #[arg(long, value_name = "COUNT")]
    client_requests_per_second: Option<u64>,
    /// Requests that one client address may send at once [default: 20 times the rate, up to 500]
    #[arg(long, value_name = "COUNT")]
    client_request_burst: Option<u64>,
    /// Limit the requests in flight and passthrough connections from one client address
    #[arg(long, value_name = "COUNT")]
    client_connections: Option<u64>,
    /// Length of the IPv6 prefix that counts as one client address [default: 64]
    #[arg(long, value_name = "BITS")]
    client_ipv6_prefix: Option<u64>,
}

impl ClientArgs {
    pub(super) fn policy(&self) -> anyhow::Result<RoutePolicy> {
        parse(serde_json::to_value(self)?)
    }
}

impl PolicyArgs {
    pub(super) fn policy(&self) -> anyhow::Result<RoutePolicy> {
        let mut options = serde_json::to_value(self)?;
        for (option, set, remove) in [
            (
                "request_headers",
                &self.set_request_header,
                &self.remove_request_header,
            ),
            (
                "response_headers",
                &self.set_response_header,
                &self.remove_response_header,
            ),
        ] {
            let by_name: Map<_, _> = set
                .iter()
                .map(|(name, value)| (name.clone(), json!(value)))
                .collect();
            ensure!(
                by_name.len() == set.len(),
                "{option}: names a header twice; keep one rule for each"
            );
            if !set.is_empty() || !remove.is_empty() {
                options[option] = json!({"set": by_name, "remove": remove});
            }
        }
        parse(options)
    }
}

fn parse(mut options: Value) -> anyhow::Result<RoutePolicy> {
    if let Some(options) = options.as_object_mut() {
        options.retain(|_, value| !value.is_null() && *value != json!([]));
    }
    Ok(RoutePolicy::from_json(&options)?)
}

fn header(text: &str) -> Result<(String, String), &'static str> {
    let (name, value) = text
        .split_once(':')
        .ok_or("write for example 'X-Frame-Options: DENY'")?;
    Ok((name.to_owned(), value.trim().to_owned()))
}

#[cfg(test)]
mod tests {
    use config::route::RouteOptions;

    use super::*;

    #[test]
    fn every_option_has_a_flag() {
        let command = PolicyArgs::augment_args(clap::Command::new("add"));
        for name in RouteOptions::NAMES {
            let name = name.replace("_headers", "_header");
            let mut flags = command.get_arguments();
            assert!(
                flags.any(|it| it.get_id().as_str().ends_with(&name)),
                "{name}"
            );
        }
    }
}
