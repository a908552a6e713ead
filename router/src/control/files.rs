//! The rules of all route files in force, and what of the registry they do not go with.
//!
//! A wider suffix in a file takes registry routes out of force. The very same name: whoever was in
//! force first stays; a file that comes later is refused at its line, a start takes the file's. The rule is that of
//! [`config::route::owners`], asked between the two.

use std::collections::HashSet;
use std::fmt;
use std::hash::BuildHasher;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use config::limits::TrafficLimits;
use config::route::HostMatch;
use foldhash::quality::RandomState;
use hashbrown::HashMap;

use super::resolver::Addresses;
use super::standing::Made;
use crate::route::{Origin, RouteTable, RouteTarget, Shards};
use crate::upstream::Upstream;

/// What the files in force have brought into the table. A copy with one file replaced costs what that file has.
#[derive(Clone, Default)]
pub(super) struct FileRules {
    /// By path. Each holds one use of its upstreams.
    parts: Shards<Arc<Made>>,
    /// How many rules lie within each suffix, in all and of each tenant. Only the keys' hashes are stored.
    within: Shards<isize>,
    hasher: RandomState,
    /// How many rules there are.
    pub(super) rules: usize,
    /// How many of the upstreams have no rule.
    pub(super) unused_upstreams: usize,
    /// The DNS names among their endpoints.
    pub(super) addresses: Arc<Addresses>,
}

/// Why a rule of the registry cannot be in force beside those of the files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FileConflict {
    /// A file has the very same rule.
    Same(FileRule),
    /// It lies within a suffix that a file gives to another tenant and does not share.
    Within(FileRule),
    /// It is a suffix, not shared, that takes a name which a file gives to another tenant.
    Above(FileRule),
}

/// A rule of a file, for messages to operators.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FileRule {
    /// The rule.
    pub host: HostMatch,
    /// Whose it is.
    pub tenant: Arc<str>,
    /// The file.
    pub file: PathBuf,
    /// Line in it, from 1.
    pub line: usize,
}

impl FileRules {
    /// These rules, with the files `new` in place of `old`.
    pub(super) fn replaced(&self, old: &[Arc<Made>], new: &[Arc<Made>]) -> Self {
        let mut rules = self.clone();
        for part in old {
            rules
                .parts
                .remove(self.hasher.hash_one(&*part.file), |it| it.file == part.file);
            rules.rules -= part.targets.len();
            rules.unused_upstreams -= part.unused;
            rules.count_within(part, -1);
        }
        for part in new {
            rules
                .parts
                .insert(self.hasher.hash_one(&*part.file), Arc::clone(part));
            rules.rules += part.targets.len();
            rules.unused_upstreams += part.unused;
            rules.count_within(part, 1);
        }
        rules
    }

    /// Takes over the addresses of the names that the files use. Afterwards `addresses` has no others.
    pub(super) fn adopt_addresses(&mut self, addresses: &mut Addresses) {
        let names = self.upstreams().flat_map(|it| it.names());
        let known = |name| addresses.get(name).cloned().unwrap_or_default();
        *addresses = names.map(|name| (name.clone(), known(name))).collect();
        self.addresses = Arc::new(addresses.clone());
    }

    /// What each file has in force, in the order of their paths.
    pub(super) fn all(&self) -> Vec<Arc<Made>> {
        let mut all = Vec::from_iter(self.parts.iter().cloned());
        all.sort_unstable_by(|a, b| a.file.as_os_str().cmp(b.file.as_os_str()));
        all
    }

    /// What one file has in force.
    pub(super) fn by_file(&self, file: &Path) -> Option<&Arc<Made>> {
        self.parts
            .find(self.hasher.hash_one(file), |it| *it.file == *file)
    }

    /// Every upstream, those without a rule as well.
    pub(super) fn upstreams(&self) -> impl Iterator<Item = &Arc<Upstream>> {
        self.parts.iter().flat_map(|part| &part.upstreams)
    }

    pub(super) fn files(&self) -> usize {
        self.parts.len()
    }

    /// How many tenants own a file.
    pub(super) fn tenants(&self) -> usize {
        HashSet::<&str>::from_iter(self.parts.iter().map(|part| &*part.tenant)).len()
    }

    /// The limits that the files set for their tenants; the lowest, where a tenant has several files.
    pub(super) fn limits(&self) -> std::collections::HashMap<Arc<str>, TrafficLimits> {
        let mut limits = std::collections::HashMap::<_, TrafficLimits>::new();
        for part in self.parts.iter() {
            let known = limits.entry(Arc::clone(&part.tenant)).or_default();
            *known = known.lowest(part.limits);
        }
        limits
    }

    /// Whether a rule of the registry goes with the files' rules, which `table` must hold. Costs a
    /// look-up per hyphen of the first label.
    pub(super) fn conflict(
        &self,
        table: &RouteTable,
        host: &HostMatch,
        tenant: &str,
        shared: bool,
    ) -> Option<FileConflict> {
        if let Some(same) = table.get(host).and_then(|it| FileRule::of(it)) {
            return Some(FileConflict::Same(same));
        }
        for wider in host.wider_suffixes() {
            if let Some(wider) = table.get_suffix(wider)
                && !wider.shared
                && *wider.upstream.tenant != *tenant
                && let Some(rule) = FileRule::of(wider)
            {
                return Some(FileConflict::Within(rule));
            }
        }
        match host {
            HostMatch::Suffix(suffix) if !shared => self
                .strangers_within(suffix, tenant)
                .and_then(FileRule::of)
                .map(FileConflict::Above),
            _ => None,
        }
    }

    /// A rule of another tenant that lies within a suffix. The rules are searched only if there is one.
    fn strangers_within(&self, suffix: &str, tenant: &str) -> Option<&RouteTarget> {
        let [all, own] = self
            .keys(suffix, tenant)
            .map(|key| self.within.find(key, |_| true));
        if all == own {
            return None;
        }
        let strangers = self.parts.iter().filter(|part| *part.tenant != *tenant);
        let first_within = strangers.filter_map(|part| {
            let mut targets = part.targets.iter();
            Some((
                &part.file,
                targets.find(|it| it.host.wider_suffixes().any(|it| it == suffix))?,
            ))
        });
        first_within.min_by_key(|it| it.0).map(|it| &**it.1)
    }

    fn count_within(&mut self, part: &Made, change: isize) {
        for suffix in part.targets.iter().flat_map(|it| it.host.wider_suffixes()) {
            for key in self.keys(suffix, &part.tenant) {
                let count = self.within.remove(key, |_| true).unwrap_or(0) + change;
                if count != 0 {
                    self.within.insert(key, count);
                }
            }
        }
    }

    /// Those of a suffix in `within`: for all tenants, and for one.
    fn keys(&self, suffix: &str, tenant: &str) -> [u64; 2] {
        [None, Some(tenant)].map(|tenant| self.hasher.hash_one((suffix, tenant)))
    }
}

/// Lets each upstream of `new` continue the counts of the one that had its file and name.
pub(super) fn succeed(old: &[Arc<Made>], new: &[Arc<Made>]) {
    let counted: HashMap<_, _> = by_name(old)
        .filter(|(_, it)| it.usage.get().is_some())
        .collect();
    for (name, upstream) in by_name(new) {
        if let Some(old) = counted.get(&name) {
            upstream.succeed(old);
        }
    }
}

fn by_name(parts: &[Arc<Made>]) -> impl Iterator<Item = ((&Path, &str), &Arc<Upstream>)> {
    parts.iter().flat_map(|part| {
        part.upstreams
            .iter()
            .map(|it| ((&*part.file, &*it.name), it))
    })
}

impl FileRule {
    /// `None` if the rule is not a file's.
    pub(super) fn of(target: &RouteTarget) -> Option<Self> {
        match &target.origin {
            Origin::File { file, position } => Some(Self {
                host: target.host.clone(),
                tenant: Arc::clone(&target.upstream.tenant),
                file: file.to_path_buf(),
                line: position.line,
            }),
            Origin::Registry => None,
        }
    }
}

impl fmt::Display for FileConflict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Same(rule) => write!(f, "it is already defined in a route file: {}", Place(rule)),
            Self::Within(rule) => write!(
                f,
                "it falls under another tenant's wildcard {}, which is not shared: {}",
                rule.host,
                Place(rule)
            ),
            Self::Above(rule) => write!(
                f,
                "it is not shared and covers another tenant's host {}: {}",
                rule.host,
                Place(rule)
            ),
        }
    }
}

struct Place<'a>(&'a FileRule);

impl fmt::Display for Place<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self(rule) = self;
        write!(
            f,
            "{}:{} (tenant {})",
            rule.file.display(),
            rule.line,
            rule.tenant
        )
    }
}
