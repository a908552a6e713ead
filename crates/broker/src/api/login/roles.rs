//! Which role a user has for which clusters of an account. Pure.
//!
//! A user's role for a cluster is the highest among the grants that cover it. A role never reaches beyond its own grant's clusters.

use std::collections::BTreeSet;

use config::broker::Account;
use tenant_api::Role;

/// A role for some clusters of an account.
struct Grant {
    role: Role,
    /// Names, and prefixes that end with `*`. `None` covers all clusters.
    clusters: Option<Vec<String>>,
    /// The group that a person has it through.
    group: Option<String>,
}

/// A user's grants in one account; at least one.
pub(in crate::api) struct Roles(Vec<Grant>);

impl Grant {
    fn covers(&self, cluster: &str) -> bool {
        let matches = |pattern: &String| match pattern.strip_suffix('*') {
            Some(prefix) => cluster.starts_with(prefix),
            None => pattern == cluster,
        };
        let patterns = self.clusters.as_ref();
        patterns.is_none_or(|it| it.iter().any(matches))
    }
}

impl Roles {
    /// Those of a password or an API token.
    pub(super) fn single(role: Role, clusters: Option<Vec<String>>) -> Self {
        Self(vec![Grant {
            role,
            clusters,
            group: None,
        }])
    }

    /// Those of a person in these groups. `None` if the account names none of them.
    pub(super) fn of_groups(account: &Account, groups: &[String]) -> Option<Self> {
        let mut grants = Vec::new();
        for (role, listed) in [
            (Role::Admin, &account.admins),
            (Role::Viewer, &account.viewers),
            (Role::Member, &account.members),
        ] {
            for group in listed.iter().filter(|it| groups.contains(it)) {
                let limit = account.clusters.iter().find(|it| it.0 == *group);
                grants.push(Grant {
                    role,
                    clusters: limit.map(|it| it.1.clone()),
                    group: Some(group.clone()),
                });
            }
        }
        (!grants.is_empty()).then_some(Self(grants))
    }

    /// The highest role for any cluster.
    pub(in crate::api) fn highest(&self) -> Role {
        self.0
            .iter()
            .map(|it| it.role)
            .fold(Role::Member, Role::max)
    }

    /// The role for a cluster of this name, whether or not it exists.
    pub(in crate::api) fn for_cluster(&self, cluster: &str) -> Option<Role> {
        let covering = self.0.iter().filter(|it| it.covers(cluster));
        covering.map(|it| it.role).max()
    }

    /// Whether the user administers every cluster, including future ones.
    pub(in crate::api) fn administers_all(&self) -> bool {
        let mut unlimited = self.0.iter().filter(|it| it.clusters.is_none());
        unlimited.any(|it| it.role == Role::Admin)
    }

    /// The names and prefixes of the clusters that the user administers. The empty name stands for all.
    pub(super) fn administered(&self) -> BTreeSet<String> {
        let grants = self.0.iter().filter(|it| it.role == Role::Admin);
        grants
            .flat_map(|it| it.clusters.clone().unwrap_or_else(|| vec![String::new()]))
            .collect()
    }

    /// The groups that give a person a role for this cluster.
    pub(in crate::api) fn groups_for<'a>(
        &'a self,
        cluster: &'a str,
    ) -> impl Iterator<Item = &'a str> {
        let covering = self.0.iter().filter(|it| it.covers(cluster));
        covering.filter_map(|it| it.group.as_deref())
    }
}
