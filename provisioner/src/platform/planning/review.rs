//! What a changed `platform.yaml` means for the clusters and hosts that the running broker has. Pure.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use agent::release::PREVIOUS_VERSION;
use broker::model::record::Phase;
use config::cluster::Version;
use config::secret::without_secrets;
use serde::Deserialize;

use super::edits::{self, Difference};
use crate::model::plan::FieldChange;
use crate::model::problem::{Code, Problem};
use crate::platform::model::{Fields, Record, Source};

/// How many names a message lists.
const LISTED: usize = 5;

/// What the broker reports.
#[derive(Default)]
pub(crate) struct Usage {
    /// Without the deleted ones.
    pub clusters: Vec<Cluster>,
    pub hosts: Vec<PoolHost>,
}

/// An entry of `fleet list --json`.
#[derive(Deserialize)]
pub(crate) struct Cluster {
    pub name: String,
    pub account: String,
    pub tenant: String,
    pub plan: String,
    pub release: Version,
    pub phase: Phase,
}

/// An entry of `pool status --json`.
#[derive(Deserialize)]
pub(crate) struct PoolHost {
    pub host: String,
    pub address: IpAddr,
    pub state: HostState,
    /// Set until the host is clean.
    pub cluster: Option<String>,
    pub host_key: Option<String>,
    /// Set if a tenant has had its SSH host key.
    pub blocked: Option<String>,
}

#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum HostState {
    Free,
    Leased,
    #[serde(other)]
    Other,
}

/// A proposed file.
pub(crate) struct Review<'a> {
    pub source: &'a Source,
    pub fields: &'a Fields,
    pub record: &'a Record,
    pub usage: &'a Usage,
}

impl Review<'_> {
    /// An added or removed list entry is one change. An added one shows its fields.
    pub(crate) fn changes(&self) -> Vec<FieldChange> {
        let mut changes = BTreeMap::new();
        for Difference { path, old, new } in edits::differences(self.record, self.fields) {
            let shown = |value: &str| without_secrets(value).into_owned();
            let entry = entry_of(path).filter(|it| self.is_added(it) || self.is_removed(it));
            let (field, old, new) = match entry {
                Some(entry) => (
                    entry,
                    self.is_removed(entry).then(String::new),
                    self.is_added(entry).then(|| shown(&self.fields_of(entry))),
                ),
                None => (path, old.map(shown), new.map(shown)),
            };
            changes.entry(field).or_insert_with(|| {
                let (effect, clusters) = self.affected(field);
                FieldChange {
                    field: field.to_owned(),
                    old,
                    new,
                    effect: (!clusters.is_empty())
                        .then(|| format!("{effect} {}", described(&clusters))),
                    tenants: clusters.iter().map(|it| it.tenant.clone()).collect(),
                }
            });
        }
        changes.into_values().collect()
    }

    /// The clusters that a field concerns, and how.
    fn affected(&self, field: &str) -> (&'static str, Vec<&Cluster>) {
        let all = |is_affected: &dyn Fn(&Cluster) -> bool| {
            Vec::from_iter(self.usage.clusters.iter().filter(|it| is_affected(it)))
        };
        let (list, name) = entry_of(field)
            .and_then(|it| it.trim_end_matches(']').split_once('['))
            .unwrap_or_default();
        match (list, field.strip_prefix("catalog.cluster.")) {
            (_, Some(setting)) if broker::driver::is_immutable(setting) => {
                ("applies to new clusters, and not to", all(&|_| true))
            }
            (_, Some(_)) => ("is rolled out to", all(&|_| true)),
            ("accounts", _) => ("concerns the access to", all(&|it| it.account == name)),
            ("catalog.plans", _) => (
                "applies to new orders, and not to",
                all(&|it| it.plan == name),
            ),
            ("catalog.releases", _) => (
                "leaves the old bundle on",
                all(&|it| it.release.to_string() == name),
            ),
            _ if field.starts_with("openstack.") => (
                "applies to new servers, and not to those of",
                all(&|_| true),
            ),
            _ if field.starts_with("pool.ssh.") => (
                "applies to new leases, and not to the hosts of",
                all(&|_| true),
            ),
            _ if field.starts_with("broker.tenants.") => {
                let rest = field.trim_start_matches("broker.tenants.");
                let is_own = |it: &Cluster| {
                    rest.strip_prefix(&it.tenant)
                        .is_some_and(|it| it.is_empty() || it.starts_with('.'))
                };
                ("applies at once to", all(&is_own))
            }
            _ if ["broker.", "router."]
                .iter()
                .any(|it| field.starts_with(it)) =>
            {
                ("applies at once to", all(&|_| true))
            }
            _ => ("", Vec::new()),
        }
    }

    /// What is refused because it is in use, and what stays in use although the file drops it.
    pub(crate) fn problems(&self) -> Vec<Problem> {
        let (spec, mut problems) = (&self.source.spec, Vec::new());
        let mut report =
            |field: &str, fatal, what: String| problems.push(Code::InUse.at(field, fatal, what));
        let differences = edits::differences(self.record, self.fields);
        let was_served = differences
            .iter()
            .any(|it| it.path == "dns.serve" && it.old == Some("true"));
        if was_served {
            let zone = &spec.edge.dns.zone;
            let what = format!(
                "the edge hosts stop serving {zone}, and no name in it resolves while it is delegated to them: first replace its NS \
                 records with a wildcard record, and wait for their TTL"
            );
            report("dns.serve", false, what);
        }
        for (account, clusters) in self.grouped(|it| it.account.clone()) {
            if spec.accounts.iter().all(|it| it.name != account) {
                let clusters = described(&clusters);
                report(
                    "accounts",
                    true,
                    format!(
                        "the account {account} has {clusters}: keep it with `locked: true` until they are deleted"
                    ),
                );
            }
        }
        for (plan, clusters) in self.grouped(|it| it.plan.clone()) {
            if self.is_removed(&format!("catalog.plans[{plan}]")) {
                let clusters = described(&clusters);
                report(
                    "catalog",
                    false,
                    format!("the plan {plan} leaves the catalog, and stays in use by {clusters}"),
                );
            }
        }
        for (release, clusters) in self.grouped(|it| it.release.to_string()) {
            if self.is_removed(&format!("catalog.releases[{release}]")) {
                let clusters = described(&clusters);
                report(
                    "catalog",
                    false,
                    format!(
                        "the release {release} leaves the catalog, and stays in use by {clusters}: run `provisioner fleet upgrade` afterwards"
                    ),
                );
            }
        }
        let all = self.usage.clusters.iter();
        let outdated = Vec::from_iter(all.filter(|it| {
            it.phase == Phase::Running && self.source.unsupported_releases.contains(&it.release)
        }));
        if !outdated.is_empty() && self.source.release.is_current() {
            let what = format!(
                "a bundle that is older than Gatehouse {PREVIOUS_VERSION} is in use by {}, which the new broker could neither repair nor \
                 upgrade: first run `provisioner fleet upgrade` to a bundle of {PREVIOUS_VERSION}",
                described(&outdated)
            );
            // A restore must finish, whatever its clusters run.
            report("catalog", !self.record.is_restoring, what);
        }
        let has_public_registry = spec.registry_from.is_none() && !self.record.has_private_registry;
        if has_public_registry && !self.source.deny_list.is_empty() {
            report(
                "deny",
                true,
                "the route registry is open to every address, so the deny list could cut the clusters off from it: set `registry_from`".to_owned(),
            );
        }
        let had = |section| self.record.fields.keys().any(|it| it.starts_with(section));
        let is_new_provider = !self.record.fields.is_empty()
            && (had("pool.") != spec.pool.is_some()
                || had("openstack.") != spec.openstack.is_some());
        let is_new_service = edits::differences(self.record, self.fields)
            .iter()
            .any(|it| it.path == "catalog.service.id");
        let clusters = Vec::from_iter(&self.usage.clusters);
        for (field, is_changed) in [
            ("provider", is_new_provider),
            ("catalog.service.id", is_new_service),
        ] {
            if is_changed && !clusters.is_empty() {
                report(
                    field,
                    true,
                    format!("it is in use by {}: undo the change", described(&clusters)),
                );
            }
        }
        for PoolHost {
            host,
            address,
            state,
            cluster,
            ..
        } in &self.usage.hosts
        {
            let mut listed = spec.pool.iter().flat_map(|it| &it.value.hosts);
            let Some(cluster) = cluster
                .as_ref()
                .filter(|_| !listed.any(|it| (&it.name, it.address) == (host, *address)))
            else {
                continue;
            };
            if *state == HostState::Leased {
                report(
                    "pool",
                    true,
                    format!(
                        "{host} ({address}) is leased to the cluster {cluster}: keep its entry until `provisioner fleet replace` has released it"
                    ),
                );
            } else {
                report(
                    "pool",
                    false,
                    format!(
                        "{host} ({address}) is not clean, so no added host is leased: run `provisioner pool mark-clean {host}` afterwards"
                    ),
                );
            }
        }
        problems
    }

    /// Refuses a file that undoes what others have applied.
    pub(crate) fn reverts(&self, author: &str) -> Vec<Problem> {
        let mut undone: BTreeMap<_, BTreeSet<&str>> = BTreeMap::new();
        for difference in edits::differences(self.record, self.fields) {
            if let Some(edit) = edits::undone(self.record, &difference, author) {
                let field = entry_of(difference.path).unwrap_or(difference.path);
                undone
                    .entry((&edit.time, &edit.author))
                    .or_default()
                    .insert(field);
            }
        }
        let problem = |((time, author), fields): ((&String, &String), BTreeSet<&str>)| {
            let what = format!(
                "it undoes what {author} applied at {time} ({}): update your copy, or use --revert",
                listed(&fields)
            );
            Code::Configuration.at("the platform file", true, what)
        };
        undone.into_iter().map(problem).collect()
    }

    fn grouped(&self, key: impl Fn(&Cluster) -> String) -> BTreeMap<String, Vec<&Cluster>> {
        let mut groups: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for cluster in &self.usage.clusters {
            groups.entry(key(cluster)).or_default().push(cluster);
        }
        groups
    }

    /// `address: 10.0.0.1, size: small` for `pool.hosts[a]`.
    fn fields_of(&self, entry: &str) -> String {
        let prefix = format!("{entry}.");
        let following = self.fields.range(prefix.clone()..);
        let fields =
            following.map_while(|(path, value)| Some((path.strip_prefix(&prefix)?, value)));
        let shown = fields.filter(|(name, _)| *name != "name");
        Vec::from_iter(shown.map(|(name, value)| format!("{name}: {value}"))).join(", ")
    }

    fn is_added(&self, entry: &str) -> bool {
        let name = format!("{entry}.name");
        self.fields.contains_key(&name) && !self.record.fields.contains_key(&name)
    }

    fn is_removed(&self, entry: &str) -> bool {
        let name = format!("{entry}.name");
        !self.fields.contains_key(&name) && self.record.fields.contains_key(&name)
    }
}

/// `pool.hosts[a]` of `pool.hosts[a].size`.
fn entry_of(path: &str) -> Option<&str> {
    path.find(']').map(|end| &path[..=end])
}

fn described(clusters: &[&Cluster]) -> String {
    let tenants = listed(&clusters.iter().map(|it| it.tenant.as_str()).collect());
    match clusters {
        [cluster] => format!("the cluster {} of {tenants}", cluster.name),
        _ => format!("{} clusters of {tenants}", clusters.len()),
    }
}

fn listed(names: &BTreeSet<&str>) -> String {
    let shown = Vec::from_iter(names.iter().take(LISTED).copied()).join(", ");
    match names.len().saturating_sub(LISTED) {
        0 => shown,
        more => format!("{shown} and {more} more"),
    }
}
