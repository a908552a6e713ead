//! Revokes the credentials and API tokens of people who have lost the right to create them.
//!
//! The store has the last known groups of everyone who administers a cluster. Those change when the provider reports others, and
//! what they allow changes with `accounts`, which the broker reads at its start.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use store::Range;
use tenant_api::Role;

use super::issued::{self, Issued};
use super::{Logins, Roles, api_tokens};
use crate::model::record::ApiToken;
use crate::model::rejection::Rejection;
use crate::shared::Broker;
use crate::storage::database::{DatabaseError, decode, keys};

const RETRY: Duration = Duration::from_secs(5);

/// By account: the names and prefixes of the clusters that a person administers.
type Rights = BTreeMap<String, BTreeSet<String>>;

/// The record of a person who administers a cluster.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Administrator {
    /// The names that the person has had, as `created_by` has them.
    names: BTreeSet<String>,
    /// The last known groups that some account names.
    groups: Vec<String>,
    /// Every right under which the person may have created something that is still valid.
    rights: Rights,
}

impl Logins {
    /// Records the groups that the provider has just reported for a person.
    pub(super) async fn note_groups(
        &self,
        broker: &Broker,
        user: &str,
        name: &str,
        groups: &[String],
    ) -> Result<(), DatabaseError> {
        let (key, rights) = (keys::administrator(user), self.rights(groups));
        loop {
            let mut transaction = broker.transaction();
            let before: Option<Administrator> = transaction.get(&key).await?;
            let mut person = before.clone().unwrap_or_default();
            person.groups = groups.to_vec();
            // Anyone at the provider may be able to choose a name, so only an administrator's counts.
            if !rights.is_empty() && !self.is_reserved(name) {
                person.names.insert(name.to_owned());
            }
            for (account, clusters) in rights.clone() {
                person.rights.entry(account).or_default().extend(clusters);
            }
            if !person.rights.is_empty() && before.as_ref() != Some(&person) {
                transaction.put(key.clone(), &person, None);
            }
            if transaction.commit().await?.is_some() {
                if person.rights != rights {
                    self.departure.notify_one();
                }
                return Ok(());
            }
        }
    }

    /// Revokes what people may no longer have: at once, and whenever somebody has lost a right.
    pub(crate) async fn revoke_for_departures(&self, broker: &Broker) -> Infallible {
        loop {
            match self.review_all(broker).await {
                Ok(()) => self.departure.notified().await,
                Err(error) => {
                    tracing::warn!(%error, "cannot revoke the credentials of former administrators");
                    tokio::time::sleep(RETRY).await;
                }
            }
        }
    }

    async fn review_all(&self, broker: &Broker) -> Result<(), Rejection> {
        let all = Range::prefix(&keys::administrator(""));
        for listed in broker.transaction().read(all).await? {
            let mut person: Administrator = decode(&listed)?;
            let rights = self.rights(&person.groups);
            if rights == person.rights {
                continue;
            }
            for account in person.rights.keys() {
                self.review(broker, &person, account).await?;
            }
            let mut transaction = broker.transaction();
            let current = transaction.entry(&listed.key).await?;
            // Whoever has changed the record since reviews it again.
            if current.is_some_and(|it| it.modified == listed.modified) {
                person.rights = rights;
                match person.rights.is_empty() {
                    true => transaction.delete(listed.key),
                    false => transaction.put(listed.key, &person, None),
                }
                transaction.commit().await?;
            }
        }
        Ok(())
    }

    /// Revokes what a person has created in an account, and could not create now.
    async fn review(
        &self,
        broker: &Broker,
        person: &Administrator,
        account: &str,
    ) -> Result<(), Rejection> {
        // A renamed account keeps its credentials.
        let Some(settings) = self.accounts.all().find(|it| it.name == account) else {
            return Ok(());
        };
        let roles = Roles::of_groups(settings, &person.groups);
        if roles.as_ref().is_some_and(Roles::administers_all) {
            return Ok(());
        }
        let prefix = keys::api_token(account, "");
        let tokens: Vec<ApiToken> = broker.transaction().all(&prefix).await?;
        for token in tokens
            .iter()
            .filter(|it| person.names.contains(&it.created_by))
        {
            let (user, name) = (&token.created_by, &token.name);
            tracing::info!(
                account,
                user,
                name,
                "revoking an API token of a former administrator"
            );
            issued::revoke_token(broker, account, token, &[]).await?;
        }
        for issued in Issued::all(broker, account).await? {
            let user = issued.binding.created_by.as_ref();
            let role = roles
                .as_ref()
                .and_then(|it| it.for_cluster(&issued.cluster));
            if user.is_some_and(|it| person.names.contains(it)) && role != Some(Role::Admin) {
                let name = issued.name();
                tracing::info!(
                    account,
                    user,
                    name,
                    "revoking a credential of a former administrator"
                );
                issued.revoke(broker, account).await?;
            }
        }
        Ok(())
    }

    fn rights(&self, groups: &[String]) -> Rights {
        let accounts = self.accounts_of(groups).into_iter();
        let rights = accounts.map(|(account, roles)| (account.name.clone(), roles.administered()));
        rights
            .filter(|(_, clusters)| !clusters.is_empty())
            .collect()
    }

    /// Whether `created_by` has this name for an account's password or for an API token.
    fn is_reserved(&self, name: &str) -> bool {
        name.starts_with(&api_tokens::label("")) || self.accounts.all().any(|it| it.name == name)
    }
}
