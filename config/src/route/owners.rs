//! One name, one owner: the check over all route files at once.

use std::collections::hash_map::Entry;
use std::collections::{HashMap, HashSet};
use std::path::Path;

use super::{HostMatch, RouteFile};
use crate::document::Position;
use crate::error::{ConfigError, ConfigErrors};

/// Refuses names with two owners.
///
/// A rule may stand once among all files. A name, or a narrower suffix, that lies within another
/// tenant's suffix is refused unless that suffix says `shared: true`: longest match wins, so it
/// would take traffic away from its owner.
///
/// Costs one look-up per hyphen of a name's first label, however many routes there are.
///
/// # Errors
/// Every conflict, at the later of two equal rules or at the narrower rule; each names both
/// places.
pub fn owners<'a>(
    files: impl IntoIterator<Item = (&'a Path, &'a RouteFile)>,
) -> Result<(), ConfigErrors> {
    let claims: Vec<Claim<'a>> = files
        .into_iter()
        .flat_map(|(file, routes)| {
            let rules = routes.routes.iter().enumerate();
            rules.map(move |(index, route)| Claim {
                file,
                tenant: &routes.tenant,
                host: &route.host,
                shared: route.shared,
                position: route.position,
                index,
            })
        })
        .collect();
    let errors = conflicts(&claims)
        .into_iter()
        .map(|conflict| conflict.refused(&claims, conflict.second))
        .collect();
    ConfigErrors::from_errors(errors).map_or(Ok(()), Err)
}

/// A rule of a file, as [`conflicts`] looks at it.
#[derive(Clone, Copy, Debug)]
pub struct Claim<'a> {
    /// The file.
    pub file: &'a Path,
    /// Whose it is.
    pub tenant: &'a str,
    /// The rule.
    pub host: &'a HostMatch,
    /// Whether other tenants may own narrower names beneath it.
    pub shared: bool,
    /// Where it stands in the file.
    pub position: Position,
    /// Its number in the file, from 0.
    pub index: usize,
}

/// Two rules that cannot both be in force, by their places among the claims.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Conflict {
    /// The earlier of two equal rules, or the wider one.
    pub first: usize,
    /// The later of two equal rules, or the narrower one.
    pub second: usize,
}

/// Which claims cannot be in force together, by the rule of [`owners`].
#[must_use]
pub fn conflicts(claims: &[Claim<'_>]) -> Vec<Conflict> {
    let mut exact: HashMap<&str, usize> = HashMap::with_capacity(claims.len());
    let mut suffixes: HashMap<&str, usize> = HashMap::new();
    let mut conflicts = Vec::new();
    let mut repeated = HashSet::new();
    for (second, claim) in claims.iter().enumerate() {
        let place = match claim.host {
            HostMatch::Exact(_) | HostMatch::Port(_) => exact.entry(claim.host.without_star()),
            HostMatch::Suffix(suffix) => suffixes.entry(suffix),
        };
        match place {
            Entry::Occupied(first) => {
                let first = *first.get();
                conflicts.push(Conflict { first, second });
                repeated.insert(second);
            }
            Entry::Vacant(free) => {
                free.insert(second);
            }
        }
    }
    for (second, claim) in claims.iter().enumerate() {
        if repeated.contains(&second) {
            continue;
        }
        for suffix in claim.host.wider_suffixes() {
            if let Some(&first) = suffixes.get(suffix)
                && claims[first].tenant != claim.tenant
                && !claims[first].shared
            {
                conflicts.push(Conflict { first, second });
            }
        }
    }
    conflicts
}

impl Conflict {
    /// Why one of the two, `first` or `second`, is refused.
    #[must_use]
    pub fn refused(self, claims: &[Claim<'_>], refused: usize) -> ConfigError {
        let other = if refused == self.first {
            self.second
        } else {
            self.first
        };
        let (claim, other) = (&claims[refused], &claims[other]);
        if claim.host == other.host {
            let message = format!("{} is already owned by {}", claim.host, other.place());
            return claim.refused(message, None);
        }
        let (narrow, wide) = (&claims[self.second], &claims[self.first]);
        let message = if refused == self.second {
            format!(
                "{} is covered by {}, owned by {}",
                narrow.host,
                wide.host,
                wide.place()
            )
        } else {
            format!(
                "{} covers {}, owned by {}",
                wide.host,
                narrow.host,
                narrow.place()
            )
        };
        let help = format!(
            "the owner of {} can allow it with `shared: true`",
            wide.host
        );
        claim.refused(message, Some(help))
    }
}

impl Claim<'_> {
    fn place(&self) -> String {
        format!(
            "tenant {} ({}:{})",
            self.tenant,
            self.file.display(),
            self.position.line
        )
    }

    fn refused(&self, message: String, help: Option<String>) -> ConfigError {
        ConfigError {
            file: self.file.to_owned(),
            position: self.position,
            field: format!("routes[{}].host", self.index),
            message: format!("{message}; this file belongs to tenant {}", self.tenant),
            help,
            source_line: None,
        }
    }
}
