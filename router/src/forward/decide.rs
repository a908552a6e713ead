//! The decision on one request, pure: the same function answers `router explain`.

use std::sync::Arc;

use super::respond::Answer;
use crate::route::RouteTarget;
use crate::route::snapshot::Snapshot;
use crate::tls::CertEntry;
use crate::wire::host::NormalizedHost;

/// Where a request goes, by the host it names. `host` is the authority without its port.
///
/// The order matters: a host that the served certificate does not cover is refused before routes
/// are looked at, so that a connection made for one tenant tells nothing about another's names.
pub(crate) fn decide<'s>(
    snapshot: &'s Snapshot,
    certificate: &CertEntry,
    host: &str,
) -> Result<&'s Arc<RouteTarget>, Answer> {
    let host = NormalizedHost::parse(host).map_err(|_| Answer::new(400, "invalid-host"))?;
    if !certificate.covers(&host) {
        // RFC 9110, section 15.5.20: clients may try again on another connection.
        return Err(Answer::new(421, "host-not-covered-by-certificate"));
    }
    match snapshot.route(&host) {
        None => Err(Answer::new(404, "unknown-host")),
        // The connection was made for another name under the same wildcard certificate, or before the route changed.
        Some(target) if target.upstream.protocol.is_passthrough() => {
            Err(Answer::new(421, "host-is-passthrough"))
        }
        Some(target) => Ok(target),
    }
}

/// The route of a ClientHello's server name, if it is a passthrough route.
pub(crate) fn passthrough_route<'s>(
    snapshot: &'s Snapshot,
    sni: &str,
) -> Option<&'s Arc<RouteTarget>> {
    let target = snapshot.route(&NormalizedHost::parse(sni).ok()?)?;
    target.upstream.protocol.is_passthrough().then_some(target)
}
