//! Which state of each route file is in force: the one on disk, the one that was last good, or none.
//!
//! The unit is the file. One that is broken, that wants an upstream which cannot be had, or that claims
//! what another has in force, does not concern the others. Of two claims the one that was in force
//! first stays; where neither was, the rule of [`config::route::owners`] says which is refused.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use config::document::Position;
use config::error::InvalidValue;
use config::limits::TrafficLimits;
use config::route::{self, Claim, RouteFile, UpstreamTrust, conflicts};
use config::{ConfigError, ConfigErrors};
use registry_client::types::Check;

use super::build::about;
use super::files::FileRules;
use super::intern::{Interner, Spec};
use super::last_good::{LastGood, routes_unit};
use super::load;
use crate::route::{Origin, RouteTable, RouteTarget};
use crate::tls::{Trust, UpstreamTlsError};
use crate::upstream::Upstream;

/// The PEM files of authorities, as they were read.
pub(super) type Authorities = HashMap<PathBuf, Result<Vec<u8>, ConfigErrors>>;

/// A route file as it is on disk.
pub(super) struct Candidate<'a> {
    pub(super) file: &'a Arc<Path>,
    pub(super) content: &'a Result<RouteFile, ConfigErrors>,
}

/// The rules of one file, ready for the table. Holds a use of each of its upstreams.
#[derive(Clone)]
pub(super) struct Made {
    pub(super) file: Arc<Path>,
    pub(super) tenant: Arc<str>,
    pub(super) targets: Vec<Arc<RouteTarget>>,
    pub(super) upstreams: Vec<Arc<Upstream>>,
    /// Upstreams without a rule.
    pub(super) unused: usize,
    pub(super) limits: TrafficLimits,
}

/// A file that is not taken as it is.
pub(super) struct RefusedRoutes {
    pub(super) file: Arc<Path>,
    pub(super) errors: ConfigErrors,
    /// Whether what was last good of it is in force.
    pub(super) stays: bool,
}

/// What was in force before.
pub(super) enum Before<'a> {
    /// In this process.
    Running(&'a FileRules),
    /// In another one, as far as it is known.
    Ended(Ended<'a>),
}

/// What was last good when another process ended; read where it is needed.
pub(super) struct Ended<'a> {
    last_good: &'a LastGood,
    known: HashMap<Arc<Path>, Option<(RouteFile, Authorities)>>,
}

impl<'a> Ended<'a> {
    pub(super) fn new(last_good: &'a LastGood) -> Self {
        Self {
            last_good,
            known: HashMap::new(),
        }
    }

    fn content(&mut self, file: &Arc<Path>) -> Option<&(RouteFile, Authorities)> {
        let last_good = self.last_good;
        let known = self.known.entry(Arc::clone(file)).or_insert_with(|| {
            let mut contents = last_good.load(&routes_unit(file))?.into_iter();
            let (_, text) = contents.next()?;
            let authorities = contents.map(|(path, pem)| (path, Ok(pem)));
            Some((load::parse(&text, file).ok()?, authorities.collect()))
        });
        known.as_ref()
    }
}

impl Before<'_> {
    /// Whether a file had this very rule in force, for the same tenant.
    fn had(&mut self, table: &RouteTable, file: &Arc<Path>, target: &RouteTarget) -> bool {
        let tenant = &*target.upstream.tenant;
        match self {
            Self::Running(_) => table.get(&target.host).is_some_and(|known| {
                let from = match &known.origin {
                    Origin::File { file, .. } => Some(file),
                    Origin::Registry => None,
                };
                from == Some(file)
                    && known.shared == target.shared
                    && *known.upstream.tenant == *tenant
            }),
            Self::Ended(ended) => ended.content(file).is_some_and(|(content, _)| {
                let same = |it: &route::Route| it.host == target.host && it.shared == target.shared;
                content.tenant == tenant && content.routes.iter().any(same)
            }),
        }
    }

    /// What a file had in force.
    fn last_good(
        &mut self,
        file: &Arc<Path>,
        table: &RouteTable,
        interner: &mut Interner,
    ) -> Option<Made> {
        match self {
            Self::Running(rules) => {
                let made = Made::clone(rules.by_file(file)?);
                for upstream in &made.upstreams {
                    interner.use_again(upstream);
                }
                Some(made)
            }
            Self::Ended(ended) => {
                let (content, authorities) = ended.content(file)?;
                make(file, content, authorities, table, interner).ok()
            }
        }
    }
}

/// Decides for each file what of it is in force beside the others and the registry's rules in `table`.
pub(super) fn choose(
    candidates: &[Candidate<'_>],
    authorities: &Authorities,
    table: &RouteTable,
    before: &mut Before<'_>,
    interner: &mut Interner,
) -> (Vec<Made>, Vec<RefusedRoutes>) {
    let mut standing: Vec<Option<Made>> = Vec::with_capacity(candidates.len());
    let mut refused: BTreeMap<usize, Vec<ConfigError>> = BTreeMap::new();
    let mut fallen = HashSet::new();
    for (at, Candidate { file, content }) in candidates.iter().enumerate() {
        let made = match content {
            Ok(content) => make(file, content, authorities, table, interner),
            Err(errors) => Err(errors.errors().to_vec()),
        };
        standing.push(match made {
            Ok(made) => Some(made),
            Err(errors) => {
                refused.insert(at, errors);
                fallen.insert(at);
                before.last_good(file, table, interner)
            }
        });
    }
    loop {
        let lost = losers(&standing, table, before);
        if lost.is_empty() {
            break;
        }
        for (at, errors) in lost {
            for upstream in standing[at].iter().flat_map(|made| &made.upstreams) {
                interner.release(upstream);
            }
            // What was last good may lose as well; then nothing is left.
            standing[at] = match fallen.insert(at) {
                true => before.last_good(candidates[at].file, table, interner),
                false => None,
            };
            refused.entry(at).or_default().extend(errors);
        }
    }
    let refused = refused.into_iter().filter_map(|(at, errors)| {
        Some(RefusedRoutes {
            file: Arc::clone(candidates[at].file),
            errors: ConfigErrors::from_errors(errors)?,
            stays: standing[at].is_some(),
        })
    });
    let refused = refused.collect();
    (standing.into_iter().flatten().collect(), refused)
}

/// The files that have to give way now, and why. Whoever loses against a loser may be right after all:
/// the next look tells.
fn losers(
    standing: &[Option<Made>],
    table: &RouteTable,
    before: &mut Before<'_>,
) -> BTreeMap<usize, Vec<ConfigError>> {
    let mut claims = Vec::new();
    let mut owners = Vec::new();
    for (at, made) in standing.iter().enumerate() {
        let targets = made.iter().flat_map(|made| &made.targets);
        for (index, target) in targets.enumerate() {
            claims.push(claim(target, index));
            owners.push((at, target));
        }
    }
    let mut lost: BTreeMap<usize, Vec<ConfigError>> = BTreeMap::new();
    for (claim, (at, target)) in claims.iter().zip(&owners) {
        if let Some(known) = table.get(&target.host)
            && known.origin == Origin::Registry
        {
            let tenant = &known.upstream.tenant;
            lost.entry(*at).or_default().push(ConfigError {
                position: claim.position,
                help: Some(
                    "withdraw it from the registry first, or remove it from the route files"
                        .to_owned(),
                ),
                ..about(
                    claim.file,
                    "routes",
                    format!(
                        "{} is already in the registry, announced by tenant {tenant}",
                        claim.host
                    ),
                )
            });
        }
    }
    for conflict in conflicts(&claims) {
        let mut had = |claim: usize| {
            let (at, target) = owners[claim];
            let file = standing[at].as_ref().map(|made| &made.file);
            file.is_some_and(|file| before.had(table, file, target))
        };
        let (loser, winner) = match !had(conflict.first) && had(conflict.second) {
            true => (conflict.first, conflict.second),
            false => (conflict.second, conflict.first),
        };
        if !lost.contains_key(&owners[winner].0) {
            let error = conflict.refused(&claims, loser);
            lost.entry(owners[loser].0).or_default().push(error);
        }
    }
    lost
}

fn claim(target: &RouteTarget, index: usize) -> Claim<'_> {
    let (file, position) = match &target.origin {
        Origin::File { file, position } => (&**file, *position),
        Origin::Registry => (Path::new(""), Position::START),
    };
    Claim {
        file,
        tenant: &target.upstream.tenant,
        host: &target.host,
        shared: target.shared,
        position,
        index,
    }
}

/// Makes the rules of a file; what the table has already is the same object.
fn make(
    file: &Arc<Path>,
    content: &RouteFile,
    authorities: &Authorities,
    table: &RouteTable,
    interner: &mut Interner,
) -> Result<Made, Vec<ConfigError>> {
    let tenant: Arc<str> = content.tenant.as_str().into();
    let mut by_name = HashMap::new();
    let mut upstreams = Vec::with_capacity(content.upstreams.len());
    let mut errors = Vec::new();
    for upstream in &content.upstreams {
        match intern(authorities, &tenant, upstream, interner) {
            Ok(made) => {
                upstreams.push(Arc::clone(&made));
                by_name.insert(upstream.name.as_str(), made);
            }
            Err(found) => {
                let (field, messages) = found.told(&upstream.name);
                errors.extend(messages.into_iter().map(|it| about(file, &field, it)));
            }
        }
    }
    if !errors.is_empty() {
        for upstream in &upstreams {
            interner.release(upstream);
        }
        return Err(errors);
    }
    let mut used = HashSet::new();
    let targets = content.routes.iter().filter_map(|route| {
        // The parser has refused routes to nowhere.
        let upstream = by_name.get(route.upstream.as_str())?;
        used.insert(upstream.id);
        let wanted = RouteTarget {
            host: route.host.clone(),
            upstream: Arc::clone(upstream),
            shared: route.shared,
            policy: route.policy.clone(),
            origin: Origin::File {
                file: Arc::clone(file),
                position: route.position,
            },
        };
        Some(match table.get(&wanted.host) {
            Some(known) if is_same(known, &wanted) => Arc::clone(known),
            _ => Arc::new(wanted),
        })
    });
    let targets = targets.collect();
    let all: HashSet<_> = upstreams.iter().map(|upstream| upstream.id).collect();
    Ok(Made {
        file: Arc::clone(file),
        tenant,
        targets,
        unused: all.len() - used.len(),
        limits: content.limits,
        upstreams,
    })
}

fn is_same(known: &RouteTarget, wanted: &RouteTarget) -> bool {
    Arc::ptr_eq(&known.upstream, &wanted.upstream)
        && known.shared == wanted.shared
        && known.policy == wanted.policy
        && known.origin == wanted.origin
}

/// Why an upstream of a file cannot be had.
enum Unusable<'a> {
    Authorities(PathBuf, Option<&'a ConfigErrors>),
    Tls(Option<&'a Path>, UpstreamTlsError),
}

fn intern<'a>(
    authorities: &'a Authorities,
    tenant: &Arc<str>,
    upstream: &'a route::Upstream,
    interner: &mut Interner,
) -> Result<Arc<Upstream>, Unusable<'a>> {
    let tls = match &upstream.tls {
        None => None,
        Some(tls) => {
            let (ca, trust) = match &tls.trust {
                UpstreamTrust::Ca(ca) => match authorities.get(ca) {
                    Some(Ok(pem)) => (Some(ca.as_path()), Trust::Authorities(pem)),
                    Some(Err(errors)) => {
                        return Err(Unusable::Authorities(ca.clone(), Some(errors)));
                    }
                    None => return Err(Unusable::Authorities(ca.clone(), None)),
                },
                UpstreamTrust::System => (None, Trust::System),
                UpstreamTrust::InsecureAcceptAny => (None, Trust::InsecureAcceptAny),
            };
            let made = interner.tls(tenant, &tls.server_name, trust, tls.client_certificate);
            Some(made.map_err(|error| Unusable::Tls(ca, error))?)
        }
    };
    let name = upstream.name.as_str().into();
    let check = upstream.check.as_ref().map(|check| Check {
        path: check.path.clone(),
        interval: check.interval,
        timeout: check.timeout,
        failures: check.failures,
    });
    let spec = Spec {
        tenant,
        name: &name,
        protocol: upstream.protocol,
        check: check.as_ref(),
        limits: upstream.limits,
    };
    Ok(interner.of_file(spec, &upstream.endpoints, tls))
}

impl Unusable<'_> {
    /// The field, and what is wrong with it.
    fn told(&self, upstream: &str) -> (String, Vec<String>) {
        match self {
            // Two places are to be told: what cannot be read, and who wants it.
            Self::Authorities(ca, errors) => {
                let unread = ConfigErrors::whole_file(ca, InvalidValue::new("was not read"));
                let errors = errors.unwrap_or(&unread);
                let told =
                    |error: &ConfigError| format!("{} {}", error.file.display(), error.message);
                let messages = errors.errors().iter().map(told).collect();
                (format!("upstreams.{upstream}.tls.ca"), messages)
            }
            Self::Tls(ca, error) => {
                let message = match (ca, error) {
                    (Some(ca), UpstreamTlsError::InvalidAuthorities(reason)) => {
                        format!("{}: {reason}", ca.display())
                    }
                    _ => error.to_string(),
                };
                (format!("upstreams.{upstream}.tls"), vec![message])
            }
        }
    }
}
