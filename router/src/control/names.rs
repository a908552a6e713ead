//! Endpoints that a route file gives by DNS name: which addresses they become, and what a change of those replaces.

use std::collections::HashSet;
use std::net::SocketAddr;
use std::sync::Arc;

use config::route::{Endpoint, EndpointAddress};

use super::files::FileRules;
use super::intern::Interner;
use super::load::{LoadedRoutes, RouteWarning};
use super::resolver::{Addresses, resolve_new};
use super::standing::Made;
use crate::limits::fair_order;
use crate::route::{RouteTable, RouteTarget};
use crate::upstream::Upstream;

/// Resolves the names in `routes` that are not `known`, and warns of those that fail. Those keep their `saved`
/// addresses, if they have any. Blocks.
pub(super) fn resolve(
    routes: &[LoadedRoutes],
    known: Option<&Addresses>,
    mut saved: Addresses,
    name_servers: &[SocketAddr],
    warnings: &mut Vec<RouteWarning>,
) -> Addresses {
    let mut new = Vec::new();
    for LoadedRoutes { file, content, .. } in routes {
        let tenant = content.iter().next().map(|it| &it.tenant);
        for upstream in content.iter().flat_map(|it| &it.upstreams) {
            let names = upstream.endpoints.iter().filter_map(Endpoint::name);
            let names = names.filter(|name| !known.is_some_and(|it| it.contains_key(name)));
            new.extend(names.map(|name| (tenant, 1, (file, &upstream.name, name))));
        }
    }
    let new = fair_order(new);
    let found = resolve_new(new.iter().map(|(_, it)| it.2).collect(), name_servers);
    for (_, (file, upstream, name)) in new {
        if found.get(name).is_none_or(Vec::is_empty) {
            let effect = match saved.contains_key(name) {
                true => "it keeps its last good addresses",
                false => "it gets no requests until it resolves",
            };
            let text = format!(
                "{}: upstreams.{upstream}: cannot resolve {name}; {effect}",
                file.display()
            );
            warnings.push(RouteWarning::new(file, text));
        }
    }
    saved.extend(found.into_iter().filter(|(_, it)| !it.is_empty()));
    saved
}

/// The addresses of `endpoints` with their weights. An address that occurs twice has the first weight.
pub(super) fn expand(endpoints: &[Endpoint], addresses: &Addresses) -> Vec<(SocketAddr, u16)> {
    let mut expanded = Vec::with_capacity(endpoints.len());
    for Endpoint { address, weight } in endpoints {
        match address {
            EndpointAddress::Ip(address) => expanded.push((*address, *weight)),
            EndpointAddress::Name(name, port) => {
                let found = addresses.get(name).into_iter().flatten();
                expanded.extend(found.map(|ip| (SocketAddr::new(*ip, *port), *weight)));
            }
        }
    }
    let mut seen = HashSet::new();
    expanded.retain(|(address, _)| seen.insert(*address));
    expanded
}

/// Replaces, in `table`, the upstreams that have a name whose addresses have `changed`. Returns the new rules, and the
/// upstreams to release once those are active.
pub(super) fn readdress(
    changed: &Addresses,
    files: &FileRules,
    table: &mut RouteTable,
    interner: &mut Interner,
) -> (FileRules, Vec<Arc<Upstream>>) {
    interner.addresses.extend(changed.clone());
    let has_changed =
        |upstream: &Arc<Upstream>| upstream.names().any(|name| changed.contains_key(name));
    let mut old = files.all();
    old.retain(|made| made.upstreams.iter().any(has_changed));
    let (mut new, mut replaced) = (old.clone(), Vec::new());
    for made in new.iter_mut().map(Arc::<Made>::make_mut) {
        for upstream in &mut made.upstreams {
            if !has_changed(upstream) {
                continue;
            }
            let new = interner.with_current_addresses(upstream);
            new.succeed(upstream);
            for target in &mut made.targets {
                if Arc::ptr_eq(&target.upstream, upstream) {
                    *target = Arc::new(RouteTarget {
                        upstream: Arc::clone(&new),
                        ..RouteTarget::clone(target)
                    });
                    table.remove(&target.host);
                    let inserted = table.insert(Arc::clone(target));
                    inserted.expect("its rule has just been removed");
                }
            }
            replaced.push(std::mem::replace(upstream, new));
        }
    }
    let mut files = files.replaced(&old, &new);
    files.adopt_addresses(&mut interner.addresses);
    (files, replaced)
}

#[cfg(test)]
mod tests {
    use config::net::HostName;

    use super::*;

    #[test]
    fn each_address_of_a_name_gets_its_weight_and_occurs_once() {
        let [app, unknown] = ["app.test", "new.test"].map(|it| HostName::parse(it).unwrap());
        let at = |last: u8| SocketAddr::from(([10, 0, 0, last], 80));
        let addresses = [(app.clone(), vec![at(1).ip(), at(2).ip()])].into();
        let endpoints = [
            (EndpointAddress::Ip(at(2)), 1),
            (EndpointAddress::Name(app, 80), 5),
            (EndpointAddress::Name(unknown, 80), 9),
        ];
        let endpoints = endpoints.map(|(address, weight)| Endpoint { address, weight });
        assert_eq!(expand(&endpoints, &addresses), [(at(2), 1), (at(1), 5)]);
    }
}
