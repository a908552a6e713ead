//! Checks the ownership of `domains`, in the DNS and in the route registry.

use std::collections::BTreeMap;

use agent::facts::Facts;
use anyhow::Result;
use config::route::{HostMatch, zone_covers};
use hickory_resolver::proto::rr::RecordType;

use crate::host::dns;
use crate::host::site::{self, Site};
use crate::model::render::registrar::api_name;
use crate::model::state::domains::{Domain, Holder, proof};
use crate::model::state::registry::Held;

pub(super) fn check(
    site: &Site<'_>,
    held: Option<&Held>,
    facts: &BTreeMap<String, Facts>,
) -> Result<Vec<Domain>> {
    let (spec, Some(edge), Some(held), Some(proof)) =
        (site.spec, &site.edge, held, proof(site.spec, facts))
    else {
        return Ok(Vec::new());
    };
    let mut found = site::all(&spec.domains, |name| {
        let mut domain = Domain {
            name: name.to_string(),
            txt_name: format!("_gatehouse.{name}"),
            txt_value: proof.clone(),
            cname: api_name(spec),
            problem: None,
            missing_records: Vec::new(),
        };
        let records = dns::records(
            &spec.dns.public_resolvers,
            &domain.txt_name,
            RecordType::TXT,
        )
        .map_err(|it| it.to_string());
        let is_leased = held.zones.iter().any(|it| it.pattern == domain.name);
        domain.problem = domain.obstacle(
            &records,
            if is_leased {
                Holder::Cluster
            } else {
                Holder::Nobody
            },
        );
        if domain.problem.is_some() {
            domain.missing_records.push(domain.txt_record());
        }
        (domain, records, is_leased)
    });
    let new = Vec::from_iter(
        found
            .iter_mut()
            .filter(|(domain, _, is_leased)| domain.problem.is_none() && !is_leased),
    );
    if !new.is_empty() {
        let zones = edge.ask(async |client| client.zones(None).await)?;
        for (domain, records, _) in new {
            let name = HostMatch::parse(&domain.name)?;
            let covers =
                |pattern: &str| HostMatch::parse(pattern).is_ok_and(|it| zone_covers(&it, &name));
            if zones
                .iter()
                .any(|it| it.tenant != spec.name && covers(&it.pattern))
            {
                domain.problem = domain.obstacle(records, Holder::Other);
            }
        }
    }
    Ok(found.into_iter().map(|it| it.0).collect())
}
