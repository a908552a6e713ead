//! From what was sent to what it means, or why it means nothing.

use std::collections::{BTreeMap, HashSet};
use std::net::{IpAddr, SocketAddr};

use certificates::pem::authorities;
use config::announcement::{MOST_PEM_BYTES, MOST_ROUTES, TTL_SECONDS};
use config::net::IpRange;
use config::net::kinds::check_label;
use config::route::{Endpoint, HostMatch};
use registry_client::types::{
    AnnouncedRoute, Announcement, MAX_ENDPOINTS, RouteSpec, TokenSpec, ZoneSpec,
};
use rustls::pki_types::ServerName;

use crate::auth::scope::OutsideScope;
use crate::auth::{Caller, Role};
use crate::problem::{Problem, reason};
use crate::record::{Check, Protocol, RouteSource, Scope, Tls, Trust, Zone};

/// Address ranges of a zone.
const MAX_RANGES: usize = 256;
/// Patterns of a token's scope.
const MAX_PATTERNS: usize = 32;
/// Characters of a token's note.
const MAX_NOTE: usize = 200;
/// Ten years.
const LONGEST_TOKEN: u32 = 315_360_000;

/// A host rule of the path.
pub(super) fn host(text: &str) -> Result<HostMatch, Problem> {
    HostMatch::parse(text).map_err(|wrong| Problem::invalid(format!("host: {}", wrong.message)))
}

/// A tenant's or an instance's name.
pub(super) fn label<'a>(what: &str, text: &'a str) -> Result<&'a str, Problem> {
    match check_label(text) {
        Ok(()) => Ok(text),
        Err(wrong) => {
            let help = wrong.help.unwrap_or_default();
            Err(Problem::invalid(format!(
                "{what}: {}: {help}",
                wrong.message
            )))
        }
    }
}

/// The tenant that a caller may act for: its own, or for an operator any.
pub(super) fn acting_for<'a>(caller: &'a Caller, tenant: &'a str) -> Result<&'a str, Problem> {
    match &caller.role {
        Role::Operator(_) => label("tenant", tenant),
        Role::Tenant(own) if **own == *tenant => Ok(tenant),
        Role::Tenant(own) => {
            let detail = format!("the credential belongs to tenant {own}");
            Err(Problem::forbidden(reason::WRONG_TENANT, detail))
        }
    }
}

/// Passes whoever has no scope, and whoever's allows it.
pub(super) fn in_scope(
    caller: &Caller,
    allows: impl FnOnce(&Scope) -> Result<(), OutsideScope>,
) -> Result<(), Problem> {
    let Some(Err(outside)) = caller.scope.as_deref().map(allows) else {
        return Ok(());
    };
    let problem = |detail| Problem::forbidden(reason::OUTSIDE_SCOPE, detail);
    Err(match outside {
        OutsideScope::Instance(own) => {
            problem(format!("the credential is restricted to instance {own}"))
        }
        OutsideScope::OnlyAnnounces => problem(
            "the credential is restricted to an instance: it can announce, but cannot add or \
             delete routes"
                .to_owned(),
        ),
        OutsideScope::OnlyPuts => problem(
            "the credential's scope has no instance: it cannot announce or withdraw".to_owned(),
        ),
        OutsideScope::Name(host) => {
            problem(format!("{host} is outside the credential's allowed hosts")).about(host)
        }
        OutsideScope::Address(host, endpoint) => problem(format!(
            "{endpoint} is outside the credential's allowed addresses"
        ))
        .about(host),
    })
}

/// The tenant to which a list is limited: its own for a tenant, any or none for an operator.
pub(super) fn limited_to<'a>(
    caller: &'a Caller,
    asked: Option<&'a str>,
) -> Result<Option<&'a str>, Problem> {
    match (asked, caller.tenant()) {
        (Some(tenant), _) => acting_for(caller, tenant).map(Some),
        (None, own) => Ok(own.map(|own| &**own)),
    }
}

/// Only operators pass.
pub(super) fn operator(caller: &Caller) -> Result<(), Problem> {
    if caller.is_operator() {
        return Ok(());
    }
    let detail = "only operators may do this";
    Err(Problem::forbidden(reason::OPERATORS_ONLY, detail))
}

/// How many entries a page has.
pub(super) fn page(limit: Option<u32>) -> Result<usize, Problem> {
    match limit.unwrap_or(100) {
        limit @ 1..=1000 => Ok(limit as usize),
        _ => Err(Problem::malformed("query: limit: must be from 1 to 1000")),
    }
}

/// A route that is put.
pub(super) fn route(host: &HostMatch, spec: RouteSpec) -> Result<RouteSource, Problem> {
    if spec.endpoints.is_empty() || spec.endpoints.len() > MAX_ENDPOINTS {
        let detail = format!("endpoints: must have 1 to {MAX_ENDPOINTS} entries");
        return Err(Problem::invalid(detail));
    }
    let mut endpoints = Vec::with_capacity(spec.endpoints.len());
    for (index, given) in spec.endpoints.iter().enumerate() {
        let field = format!("endpoints[{index}]");
        let endpoint = endpoint(&field, *given)?;
        if endpoints.contains(&endpoint) {
            return Err(Problem::invalid(format!("{field}: is listed twice")));
        }
        endpoints.push(endpoint);
    }
    if let Some(ttl) = spec.ttl {
        time_to_live(ttl)?;
    }
    if let Some(check) = &spec.check {
        router_check(check)?;
    }
    let tls = spec.tls.map(|given| tls("tls", given)).transpose()?;
    shared("shared", host, spec.shared)?;
    let mut weights = BTreeMap::new();
    for (given, value) in spec.weights {
        let address = endpoint("weights", given)?;
        if !endpoints.contains(&address) {
            let detail = format!("weights: {given} is not in `endpoints`");
            return Err(Problem::invalid(detail));
        }
        weights.extend(weight("weights", address, value)?);
    }
    let source = RouteSource {
        endpoints,
        protocol: spec.protocol,
        tls,
        shared: spec.shared,
        check: spec.check,
        ttl: spec.ttl,
        credential: None,
        passthrough: spec.passthrough,
        proxy_protocol: spec.proxy_protocol,
        policy: spec.policy,
        weights,
    };
    restrictions("", host, &source)?;
    Ok(source)
}

/// Everything that an instance announces.
pub(super) fn announcement(given: &Announcement) -> Result<Vec<(HostMatch, RouteSource)>, Problem> {
    time_to_live(given.ttl)?;
    if given.routes.is_empty() || given.routes.len() > MOST_ROUTES {
        let detail = format!("routes: must have 1 to {MOST_ROUTES} entries");
        return Err(Problem::invalid(detail));
    }
    let mut seen = HashSet::new();
    let mut routes: Vec<(HostMatch, RouteSource)> = Vec::with_capacity(given.routes.len());
    for (index, route) in given.routes.iter().enumerate() {
        let field = format!("routes[{index}]");
        let (host, source) =
            announced(&field, route, given.ttl).map_err(|problem| problem.about(&route.host))?;
        if !seen.insert((host.clone(), source.endpoints[0])) {
            let detail = format!("{field}: this route is listed twice");
            return Err(Problem::invalid(detail).about(host));
        }
        // One instance may offer a name at several ports.
        match routes.iter_mut().find(|it| it.0 == host) {
            None => routes.push((host, source)),
            Some((_, known)) => {
                let same = (
                    known.upstream_protocol(),
                    &known.tls,
                    known.shared,
                    &known.policy,
                ) == (
                    source.upstream_protocol(),
                    &source.tls,
                    source.shared,
                    &source.policy,
                );
                if !same {
                    let detail = format!(
                        "{field}: another route for this host differs in protocol, tls, shared, passthrough or a route option"
                    );
                    return Err(Problem::invalid(detail).about(host));
                }
                known.endpoints.extend(source.endpoints);
                known.weights.extend(source.weights);
            }
        }
    }
    Ok(routes)
}

/// A zone.
pub(super) fn zone(given: &ZoneSpec) -> Result<Zone, Problem> {
    if given.addresses.is_empty() || given.addresses.len() > MAX_RANGES {
        let detail = format!("addresses: must have 1 to {MAX_RANGES} entries");
        return Err(Problem::invalid(detail));
    }
    let mut addresses = Vec::with_capacity(given.addresses.len());
    for (index, text) in given.addresses.iter().enumerate() {
        let wrong = |rule: &str| Problem::invalid(format!("addresses[{index}]: {rule}"));
        let range = IpRange::parse(text).map_err(|reason| wrong(&reason.message))?;
        if range.prefix() == 0 {
            return Err(wrong(
                "covers every address: list only the tenant's own nodes",
            ));
        }
        if addresses.contains(&range) {
            return Err(wrong("is listed twice"));
        }
        addresses.push(range);
    }
    // A tenant could evade them with a passthrough route.
    if let Some(option) = given.options.http_only().next() {
        let detail = format!("options.{option}: is not an option of a zone: set it on the routes");
        return Err(Problem::invalid(detail));
    }
    Ok(Zone {
        addresses,
        shared: given.shared,
        options: given.options.clone(),
    })
}

/// A token that is asked for.
pub(super) fn token(given: &TokenSpec) -> Result<(), Problem> {
    label("tenant", &given.tenant)?;
    if given.note.chars().count() > MAX_NOTE || given.note.chars().any(char::is_control) {
        let detail =
            format!("note: must be at most {MAX_NOTE} characters, with no control characters");
        return Err(Problem::invalid(detail));
    }
    if let Some(seconds) = given.expires_in
        && !(1..=LONGEST_TOKEN).contains(&seconds)
    {
        let detail = format!("expires_in: must be from 1 to {LONGEST_TOKEN} seconds");
        return Err(Problem::invalid(detail));
    }
    if let Some(scope) = &given.scope {
        if *scope == Scope::default() {
            let detail =
                "scope: restricts nothing: omit it, or set instance, patterns or addresses";
            return Err(Problem::invalid(detail));
        }
        if let Some(instance) = &scope.instance {
            label("scope.instance", instance)?;
        }
        for (field, count, most) in [
            ("patterns", scope.patterns.len(), MAX_PATTERNS),
            ("addresses", scope.addresses.len(), MAX_RANGES),
        ] {
            if count > most {
                let detail = format!("scope.{field}: must have at most {most} entries");
                return Err(Problem::invalid(detail));
            }
        }
        let twice = has_twice(&scope.patterns) || has_twice(&scope.addresses);
        if twice {
            return Err(Problem::invalid("scope: an entry is listed twice"));
        }
    }
    Ok(())
}

fn has_twice(items: &[impl PartialEq]) -> bool {
    let mut earlier = items.iter().enumerate();
    earlier.any(|(index, item)| items[..index].contains(item))
}

fn announced(
    field: &str,
    given: &AnnouncedRoute,
    ttl: u32,
) -> Result<(HostMatch, RouteSource), Problem> {
    let host = HostMatch::parse(&given.host)
        .map_err(|wrong| Problem::invalid(format!("{field}.host: {}", wrong.message)))?;
    let tls = match given.tls.clone() {
        Some(given) => Some(tls(&format!("{field}.tls"), given)?),
        None => None,
    };
    shared(&format!("{field}.shared"), &host, given.shared)?;
    let address = endpoint(&format!("{field}.endpoint"), given.endpoint)?;
    let weights = match given.weight.unwrap_or(1) {
        AnnouncedRoute::LAST_RESORT => Some((address, AnnouncedRoute::LAST_RESORT)),
        value => weight(&format!("{field}.weight"), address, value)?,
    };
    let source = RouteSource {
        endpoints: vec![address],
        protocol: given.protocol,
        tls,
        shared: given.shared,
        check: None,
        ttl: Some(ttl),
        credential: None,
        passthrough: given.passthrough,
        proxy_protocol: given.proxy_protocol,
        policy: given.policy.clone(),
        weights: weights.into_iter().collect(),
    };
    restrictions(&format!("{field}."), &host, &source)?;
    Ok((host, source))
}

/// The entry to store for a weight; none for the default.
fn weight(
    field: &str,
    address: SocketAddr,
    weight: u16,
) -> Result<Option<(SocketAddr, u16)>, Problem> {
    if !(1..=Endpoint::MAX_WEIGHT).contains(&weight) {
        let detail = format!("{field}: must be from 1 to {}", Endpoint::MAX_WEIGHT);
        return Err(Problem::invalid(detail));
    }
    Ok((weight != 1).then_some((address, weight)))
}

/// Checks that the other fields go with `passthrough`.
fn restrictions(prefix: &str, host: &HostMatch, source: &RouteSource) -> Result<(), Problem> {
    let wrong = |rule: &str| Err(Problem::invalid(format!("{prefix}{rule}")));
    if source.passthrough
        && let Some(option) = source.policy.http_only().next()
    {
        return wrong(&format!("{option}: cannot be used with `passthrough`"));
    }
    if host.port().is_some() && !source.passthrough {
        return wrong("passthrough: is required for a TCP port");
    }
    if source.proxy_protocol && !source.passthrough {
        return wrong("proxy_protocol: requires `passthrough`");
    }
    for (field, is_set) in [
        ("protocol", source.protocol != Protocol::Http1),
        ("tls", source.tls.iter().any(|it| !it.client_certificate)),
        (
            "check.path",
            source.check.iter().any(|it| it.path.is_some()),
        ),
    ] {
        if is_set && source.passthrough {
            return wrong(&format!("{field}: cannot be used with `passthrough`"));
        }
    }
    Ok(())
}

/// IPv4 in one form, so that no address has two spellings.
pub(super) fn endpoint(field: &str, given: SocketAddr) -> Result<SocketAddr, Problem> {
    let ip = given.ip().to_canonical();
    let multicast = match ip {
        IpAddr::V4(ip) => ip.is_multicast() || ip.is_broadcast(),
        IpAddr::V6(ip) => ip.is_multicast(),
    };
    if ip.is_unspecified() || multicast || given.port() == 0 {
        let detail = format!("{field}: {given} is not a valid endpoint address");
        return Err(Problem::invalid(detail));
    }
    Ok(SocketAddr::new(ip, given.port()))
}

fn time_to_live(ttl: u32) -> Result<(), Problem> {
    if TTL_SECONDS.contains(&ttl) {
        return Ok(());
    }
    let (least, most) = (TTL_SECONDS.start(), TTL_SECONDS.end());
    let detail = format!("ttl: must be from {least} to {most} seconds");
    Err(Problem::invalid(detail))
}

fn shared(field: &str, host: &HostMatch, shared: bool) -> Result<(), Problem> {
    if shared && !matches!(host, HostMatch::Suffix(_)) {
        let detail = format!("{field}: only a wildcard can be shared");
        return Err(Problem::invalid(detail));
    }
    Ok(())
}

fn router_check(check: &Check) -> Result<(), Problem> {
    let wrong = |field: &str, rule: &str| Err(Problem::invalid(format!("check.{field}: {rule}")));
    if !(1..=3600).contains(&check.interval) {
        return wrong("interval", "must be from 1 to 3600 seconds");
    }
    if !(1..=check.interval.min(Check::LONGEST)).contains(&check.timeout) {
        let rule = format!(
            "must be from 1 second to the interval, and at most {}",
            Check::LONGEST
        );
        return wrong("timeout", &rule);
    }
    if !(1..=100).contains(&check.failures) {
        return wrong("failures", "must be from 1 to 100");
    }
    if let Some(path) = &check.path {
        let right = path.starts_with('/')
            && path.len() <= 1024
            && path
                .bytes()
                .all(|byte| byte.is_ascii_graphic() && byte != b'#');
        if !right {
            return wrong(
                "path",
                "must start with / and consist of at most 1024 visible ASCII characters",
            );
        }
    }
    Ok(())
}

/// Only the certificates of the PEM text are kept, because it may also have a private key.
pub(super) fn tls(field: &str, given: Tls) -> Result<Tls, Problem> {
    if ServerName::try_from(given.server_name.as_str()).is_err() {
        let detail = format!("{field}.server_name: is neither a DNS name nor an IP address");
        return Err(Problem::invalid(detail));
    }
    let Trust::CaPem(pem) = &given.trust else {
        return Ok(given);
    };
    let wrong = |rule: &str| Err(Problem::invalid(format!("{field}.trust.ca-pem: {rule}")));
    if pem.len() > MOST_PEM_BYTES {
        return wrong(&format!("is longer than {} KiB", MOST_PEM_BYTES >> 10));
    }
    match authorities(pem.as_bytes()) {
        Ok(authorities) => Ok(Tls {
            trust: Trust::CaPem(authorities.to_pem()),
            ..given
        }),
        Err(problem) => wrong(&problem.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_request_has_only_known_and_valid_options() {
        let parse = |more: &str| {
            serde_json::from_str::<RouteSpec>(&format!(r#"{{"endpoints":[],{more}}}"#))
        };
        assert!(parse(r#""allow":null"#).unwrap().policy.is_empty());
        assert!(parse(r#""hsts":"1d""#).unwrap().policy.hsts.is_some());
        for (more, says) in [
            (r#""allow":[]"#, "allow: needs 1 to 256"),
            (r#""denny":["::1"]"#, "unknown field `denny`"),
            (r#""deny":["::1"],"deny":null"#, "duplicate field `deny`"),
        ] {
            let error = parse(more).unwrap_err().to_string();
            assert!(error.contains(says), "{error}");
        }
    }

    #[test]
    fn options_that_do_not_fit_are_rejected() {
        let check = json!({"path": "/", "interval": 5, "timeout": 2, "failures": 2});
        let tls = json!({"server_name": "a", "trust": "system"});
        for (mut spec, field) in [
            (json!({"passthrough": true, "hsts": "1d"}), "hsts:"),
            (json!({"proxy_protocol": true}), "proxy_protocol:"),
            (
                json!({"passthrough": true, "protocol": "http2"}),
                "protocol:",
            ),
            (json!({"passthrough": true, "tls": tls}), "tls:"),
            (json!({"passthrough": true, "check": check}), "check.path:"),
            (json!({"weights": {"10.0.0.1:1": 0}}), "weights: must"),
            (
                json!({"weights": {"10.0.0.2:1": 2}}),
                "is not in `endpoints`",
            ),
        ] {
            spec["endpoints"] = json!(["10.0.0.1:1"]);
            let spec = serde_json::from_value(spec).unwrap();
            let problem = route(&host("a.example.org").unwrap(), spec).unwrap_err();
            assert!(problem.detail.contains(field), "{problem:?}");
        }
    }
}
