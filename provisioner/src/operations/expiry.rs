//! When the certificates on the hosts expire.

use std::collections::BTreeMap;

use agent::component::{Authority, Shared};
use agent::layout;
use serde::Serialize;

use crate::host::environment::Environment;
use crate::host::site::Site;
use crate::model::error::Error;
use crate::model::pki;
use crate::model::plan::View;
use crate::model::render;
use crate::model::target::{Remedy, Target};
use crate::planning::survey::Wanted;

const DAY: i64 = 24 * 60 * 60;
/// Authorities are replaced by somebody who has to plan it.
const AUTHORITY_SOON: i64 = 180 * DAY;

/// The result of [`certificate_status`].
#[derive(Debug)]
pub struct CertificateStatus {
    /// Every certificate that a reachable host should have.
    pub certificates: Vec<HostCertificate>,
    /// The other hosts, with the reasons.
    pub unreachable: BTreeMap<String, String>,
}

/// A certificate on a host.
#[derive(Debug, Default, Serialize)]
pub struct HostCertificate {
    /// The host.
    pub host: String,
    /// Its file.
    pub path: String,
    /// Its subject.
    pub common_name: Option<String>,
    /// Its alternative names.
    pub names: Vec<String>,
    /// Its expiry in seconds since 1970; `None` if it is missing or unusable.
    #[serde(rename = "expires")]
    pub ends: Option<i64>,
    /// Why it needs attention.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
}

/// Inspects the certificates. Changes nothing and takes no lock.
///
/// # Errors
/// A connected master or the route registry does not respond.
pub fn certificate_status(
    wanted: &Wanted,
    environment: &Environment<'_>,
) -> Result<CertificateStatus, Error> {
    let (site, mut unreachable) = Site::reach(&wanted.spec, None, environment)?;
    let found = wanted.look(&site)?;
    unreachable.extend(site.skipped());
    Ok(CertificateStatus {
        certificates: certificates(&wanted.view(&found)),
        unreachable,
    })
}

/// What every host should have, beside what it has.
fn certificates(view: &View<'_>) -> Vec<HostCertificate> {
    let now = view.known.now;
    let mut held = Vec::new();
    for seen in &view.hosts {
        let host = &seen.host.name;
        let authorities = seen.facts.authorities.iter();
        held.extend(
            authorities.map(|(authority, ends)| of_authority(host, *authority, ends, view)),
        );
        for component in render::components(&view.context(seen)) {
            for wanted in component.certificates {
                let fact = seen.facts.certificates.get(&wanted.stem);
                held.push(HostCertificate {
                    host: host.clone(),
                    path: format!("{}.crt", wanted.stem),
                    common_name: fact.map(|it| it.common_name.clone()),
                    names: fact.map(|it| it.names.clone()).unwrap_or_default(),
                    ends: fact.map(|it| it.not_after),
                    problem: pki::due(fact, &wanted, now),
                });
            }
        }
    }
    held
}

fn of_authority(
    host: &str,
    authority: Authority,
    ends: &[i64],
    view: &View<'_>,
) -> HostCertificate {
    let (first, now) = (ends.first().copied(), view.known.now);
    let run = |arguments| view.target.advise(Remedy::Run(arguments));
    let problem = match first {
        _ if ends.len() > 1 => Some(format!(
            "is being rotated: {}",
            run("certs rotate-ca --finish")
        )),
        Some(end) if end <= now => Some("has expired".to_owned()),
        Some(end) if end - now <= AUTHORITY_SOON => Some(match view.target {
            Target::Platform => "expires soon".to_owned(),
            _ => format!("expires soon: {}", run("certs rotate-ca")),
        }),
        _ => None,
    };
    HostCertificate {
        host: host.to_owned(),
        path: layout::shared(Shared::AuthorityCertificate(authority)).to_owned(),
        common_name: None,
        names: Vec::new(),
        ends: first,
        problem,
    }
}
