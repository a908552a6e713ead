//! Whether the tenant's own domains are served.

use anyhow::{Context as _, Result, bail, ensure};
use hickory_resolver::proto::rr::RecordType;

use crate::host::dns;
use crate::host::site::{self, Site};
use crate::model::plan::View;
use crate::model::state::domains::Domain;

/// Adds the problems of those whose ownership is proven.
pub(crate) fn checked(site: &Site<'_>, view: &View<'_>, domains: &[Domain]) -> Vec<Domain> {
    site::all(domains, |domain| {
        let [own, routers] = [&domain.name, &domain.cname].map(|it| {
            dns::records(&site.spec.dns.public_resolvers, it, RecordType::A).unwrap_or_default()
        });
        let mut domain = domain.clone();
        if domain.problem.is_none() {
            let checked = check(site, view, &domain, &own, &routers);
            domain.problem = checked.err().map(|it| it.to_string());
        }
        if domain.problem.is_some() && !own.iter().any(|it| routers.contains(it)) {
            domain.missing_records.push(domain.cname_record());
        }
        domain
    })
}

/// `own` and `routers` are the addresses of the domain and of its CNAME's target.
fn check(
    site: &Site<'_>,
    view: &View<'_>,
    Domain { name, cname, .. }: &Domain,
    own: &[String],
    routers: &[String],
) -> Result<()> {
    let (edge, held) = site
        .edge
        .as_ref()
        .zip(view.part.registry())
        .context("the cluster has no route registry")?;
    ensure!(
        held.zones.iter().any(|it| it.pattern == *name),
        "its ownership is proven, and the next apply adds its route"
    );
    ensure!(
        held.instances.iter().any(|it| it.hosts.contains(name)),
        "no worker announces its route yet"
    );
    let coverage = edge.ask(async |client| client.coverage(name).await)?;
    let is_certified =
        site.spec.edge.apps.passthrough || coverage.has_certificate && coverage.error.is_none();
    // Behind a CDN, a name works with other addresses.
    let is_elsewhere =
        own.is_empty() || !is_certified && !own.iter().any(|it| routers.contains(it));
    ensure!(
        routers.is_empty() || !is_elsewhere,
        "it does not resolve to the routers: create a CNAME to {cname}"
    );
    match coverage.error {
        _ if is_certified => Ok(()),
        // The DNS hook's output is for the operator.
        Some(error) if !error.contains(&config::phrases::dns_hook("present")) => {
            bail!("its certificate is not issued: {error}")
        }
        _ => bail!(
            "its certificate is not issued yet; if that lasts, the operator must check the routers' `acme`"
        ),
    }
}
