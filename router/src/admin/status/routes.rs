//! The table of routes, by host name.

use config::route::{HostMatch, UpstreamProtocol};
use serde_json::{Value, json};

use super::table::{Selection, contains};
use super::{Health, View};
use crate::route::{Origin, RouteTarget};
use crate::wire::host::NormalizedHost;

/// Endpoints that a row lists, the failing ones first.
const SHOWN_ENDPOINTS: usize = 6;

pub(super) fn table(view: &View<'_>, selection: &Selection) -> Value {
    let routes = &view.snapshot.routes;
    // A full host name also finds the wildcard rule that serves it.
    let serving = |word: &String| routes.lookup(&NormalizedHost::parse(word).ok()?);
    let words: Vec<_> = selection.words.iter().map(|it| (it, serving(it))).collect();
    let is_wanted = |route: &&RouteTarget| {
        let matches = |(word, serving): &(&String, Option<&std::sync::Arc<RouteTarget>>)| {
            serving.is_some_and(|it| it.host == route.host) || mentions(route, word)
        };
        selection.allows_tenant(Some(&route.upstream.tenant))
            && words.iter().all(matches)
            && (!selection.failing || state(view, route) != "ok")
    };
    let rows = routes.iter().map(|it| &**it).filter(is_wanted).collect();
    selection.page(rows, |route| order(route), |route| row(view, route))
}

fn order(route: &RouteTarget) -> &str {
    route.host.without_star()
}

fn mentions(route: &RouteTarget, word: &str) -> bool {
    let upstream = &route.upstream;
    let in_host = match (&route.host, word.strip_prefix('*')) {
        (HostMatch::Suffix(suffix), Some(rest)) => suffix.starts_with(rest),
        _ => order(route).contains(word),
    };
    let in_source = || match &route.origin {
        Origin::File { file, .. } => {
            (file.file_name()).is_some_and(|name| contains(&name.to_string_lossy(), word))
        }
        Origin::Registry => word == "registry",
    };
    // Formatting every address is the slowest part of a search.
    let may_be_address = || {
        word.bytes()
            .all(|it| it.is_ascii_hexdigit() || b".:[]".contains(&it))
    };
    let mut addresses = upstream.endpoints.iter().map(|it| it.address.to_string());
    in_host
        || contains(&upstream.tenant, word)
        || contains(&upstream.name, word)
        || word == upstream.protocol.label()
        || upstream.names().any(|it| it.as_str().contains(word))
        || in_source()
        || (may_be_address() && addresses.any(|it| it.contains(word)))
}

/// The worst thing that holds for a route.
pub(super) fn state(view: &View<'_>, route: &RouteTarget) -> &'static str {
    let upstream = &route.upstream;
    let failing = view.health(upstream).filter(|it| it.is_failing()).count();
    if route.needs_certificate() && !view.snapshot.covers_some(&route.host) {
        "no certificate"
    } else if failing == upstream.endpoints.len() {
        "down"
    } else if upstream.is_failing() {
        "failing"
    } else if failing > 0 {
        "degraded"
    } else {
        "ok"
    }
}

fn row(view: &View<'_>, route: &RouteTarget) -> Value {
    let upstream = &route.upstream;
    let mut endpoints: Vec<(Health, usize)> = view.health(upstream).zip(0..).collect();
    endpoints.sort_unstable();
    let shown = endpoints.iter().take(SHOWN_ENDPOINTS).map(|&(health, index)| {
        let weight = upstream.weights.as_ref().map(|it| it[index]);
        json!({ "address": upstream.endpoints[index].address, "health": health, "weight": weight })
    });
    let source = match &route.origin {
        Origin::File { file, position } => {
            let name = file.file_name().unwrap_or_default();
            format!("{}:{}", name.display(), position.line)
        }
        Origin::Registry => "registry".to_owned(),
    };
    let tags = [
        (
            upstream.protocol != UpstreamProtocol::Http1,
            upstream.protocol.label(),
        ),
        (upstream.is_tls(), "tls"),
        (route.policy.allow.is_some(), "allow list"),
        (route.policy.deny.is_some(), "deny list"),
    ];
    let tags = tags
        .iter()
        .filter(|(applies, _)| *applies)
        .map(|(_, tag)| tag);
    let names = upstream.names().take(SHOWN_ENDPOINTS).map(|it| it.as_str());
    json!({
        "host": route.host.to_string(),
        "state": state(view, route),
        "tenant": *upstream.tenant,
        "tags": tags.collect::<Vec<_>>(),
        "names": names.collect::<Vec<_>>(),
        "endpoints": shown.collect::<Vec<_>>(),
        "more_endpoints": endpoints.len().saturating_sub(SHOWN_ENDPOINTS),
        "source": source,
    })
}
