//! DNS-01 for a tenant's domain, through a CNAME into the operator's zone. It works before the domain points to the routers.

use std::time::Duration;

use config::route::HostMatch;
use hickory_resolver::proto::rr::RecordType;

use super::context::Context;
use super::wanted::Wanted;

const LOOKUP_TIMEOUT: Duration = Duration::from_secs(3);

/// The record in the operator's zone that the name's challenge is delegated to, if any.
pub(super) async fn alias(context: &Context, wanted: &Wanted) -> Option<String> {
    let allowed = allowed_aliases(&wanted.name, context.config.dns_names());
    if allowed.is_empty() || wanted.is_operators() {
        return None;
    }
    let (resolver, record) = (
        context.resolver(),
        format!("_acme-challenge.{}", wanted.name),
    );
    let lookup = tokio::time::timeout(LOOKUP_TIMEOUT, resolver.records(&record, RecordType::CNAME));
    lookup
        .await
        .ok()??
        .into_iter()
        .find(|it| allowed.contains(it))
}

/// One for each wildcard in `acme.dns.names`. A tenant must not choose which record the hook writes. The records are
/// below `_acme-challenge`, because any other label would then no longer match the zone's wildcard record (RFC 4592).
fn allowed_aliases(name: &str, dns_names: &[HostMatch]) -> Vec<String> {
    let alias = |listed: &HostMatch| match listed {
        HostMatch::Suffix(zone) => Some(format!("{name}._acme-challenge{zone}.")),
        HostMatch::Exact(_) | HostMatch::Port(_) => None,
    };
    dns_names.iter().filter_map(alias).collect()
}
