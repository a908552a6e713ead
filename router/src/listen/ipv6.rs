//! Listening on a host whose kernel has no IPv6 (`ipv6.disable=1`). `check` and `run` decide alike.

use std::net::SocketAddr;

use config::error::InvalidValue;
use config::router::RouterConfig;
use nix::errno::Errno;
use socket2::{Domain, Socket, Type};

/// The configuration without the addresses that this host lets the router skip, and a warning for each.
///
/// # Errors
/// The host has no IPv6, and a listener cannot do without it.
pub(crate) fn fit_to_host(
    config: &RouterConfig,
) -> Result<(RouterConfig, Vec<String>), InvalidValue> {
    let probe = Socket::new(Domain::IPV6, Type::STREAM, None);
    match probe
        .err()
        .and_then(|error| error.raw_os_error())
        .map(Errno::from_raw)
    {
        Some(Errno::EAFNOSUPPORT | Errno::EPROTONOSUPPORT) => without_ipv6(config.clone()),
        _ => Ok((config.clone(), Vec::new())),
    }
}

/// Skips `[::]` where the listener has an IPv4 address too, as the defaults do.
fn without_ipv6(mut config: RouterConfig) -> Result<(RouterConfig, Vec<String>), InvalidValue> {
    let (mut admin, mut readiness) = (
        Vec::from_iter(config.admin),
        Vec::from_iter(config.readiness),
    );
    let api = config.registry.as_mut().and_then(|it| it.api.as_mut());
    let listeners = [
        ("http.addresses", Some(&mut config.http.addresses)),
        ("https.addresses", Some(&mut config.https.addresses)),
        ("postgres.addresses", Some(&mut config.postgres)),
        ("registry.api.addresses", api.map(|api| &mut api.addresses)),
        ("admin", Some(&mut admin)),
        ("readiness", Some(&mut readiness)),
    ];
    let mut warnings = Vec::new();
    for (field, addresses) in listeners {
        let Some(addresses) = addresses else { continue };
        let has_ipv4 = addresses.iter().any(SocketAddr::is_ipv4);
        for address in addresses.extract_if(.., |address| address.is_ipv6()) {
            if !has_ipv4 || !address.ip().is_unspecified() {
                let message = format!("{field}: cannot listen on {address}: this host has no IPv6");
                return Err(InvalidValue::new(message).help("use an IPv4 address, or enable IPv6"));
            }
            warnings.push(format!(
                "{field}: {address} is skipped: this host has no IPv6"
            ));
        }
    }
    Ok((config, warnings))
}
