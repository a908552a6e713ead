//! Who is logged in to the tenant API, and with which roles.
//!
//! A session is a bearer token, never a cookie: tenants' applications can set cookies for the broker's parent domain, and
//! browsers send cookies along with those applications' requests.

pub(super) mod api_tokens;
pub(super) mod attempts;
mod departures;
pub(super) mod issued;
pub(super) mod oidc;
mod recheck;
mod renewals;
mod roles;
mod session_list;
mod sessions;
mod shared_grant;
mod token;

use std::sync::Arc;

use anyhow::{Context as _, Result};
use config::broker::{Account, BrokerConfig};
use tenant_api::Membership;
use tokio::sync::Notify;

use self::oidc::Provider;
pub(crate) use self::renewals::Renewals;
pub(super) use self::roles::Roles;
pub(super) use self::sessions::Origin;
use super::accounts::Accounts;
use crate::model::clock::{Millis, rfc3339_seconds};
use crate::model::rejection::Rejection;
use crate::storage::database::DatabaseError;
use crate::storage::view::Records;

/// The ways to log in.
pub(crate) struct Logins {
    pub(super) accounts: Arc<Accounts>,
    pub(super) provider: Option<Provider>,
    pub(crate) renewals: Renewals,
    /// Signals that a person has lost a right.
    departure: Notify,
}

/// The holder of a valid session or API token.
pub(super) struct User {
    /// Stable, and safe in keys and names.
    pub(super) id: String,
    /// For people and the audit log.
    pub(super) name: String,
    pub(super) kind: UserKind,
    pub(super) accounts: Vec<(Arc<Account>, Arc<Roles>)>,
    /// When the session began or the API token was created; zero if that is unknown.
    pub(super) started: Millis,
    pub(super) expires: Millis,
    /// The key of the session or the API token in the store.
    key: String,
}

/// How a [`User`] has proved who they are.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum UserKind {
    /// Through the OIDC provider.
    Person,
    /// With an account's password.
    Account,
    ApiToken,
}

impl UserKind {
    /// What precedes the user's name in the audit log and in RBAC.
    pub(super) fn as_str(self) -> &'static str {
        match self {
            Self::Person => "user",
            Self::Account => "account",
            Self::ApiToken => "token",
        }
    }
}

/// How current a person's groups must be for a request.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum GroupCheck {
    /// They are at most `oidc.recheck_after` old.
    Current,
    /// The provider is not asked, so a logout works while it is down.
    Stored,
}

/// Why there is no [`User`].
#[derive(Debug, thiserror::Error)]
pub(super) enum LoginError {
    #[error("the session is missing or has ended: log in")]
    NoSession,
    #[error(
        "the API token is wrong, revoked or expired: ask an administrator of the account for a new one"
    )]
    NoApiToken,
    #[error("{name} is in no group that has access ({claims}): ask the operator")]
    NoAccount {
        name: String,
        /// What the provider sent.
        claims: String,
    },
    #[error(transparent)]
    Provider(#[from] oidc::Error),
    #[error(transparent)]
    Store(#[from] Rejection),
}

impl From<DatabaseError> for LoginError {
    fn from(error: DatabaseError) -> Self {
        Self::Store(error.into())
    }
}

impl Logins {
    /// Reads the passwords, and the provider's secret and CA. It does not contact the provider.
    pub(crate) fn load(config: &BrokerConfig) -> Result<Self> {
        let provider = config.oidc.as_ref().map(Provider::load);
        Ok(Self {
            accounts: Arc::new(Accounts::load(&config.accounts)?),
            provider: provider.transpose().context("oidc")?,
            renewals: Renewals::default(),
            departure: Notify::new(),
        })
    }

    /// See [`Accounts::recognize_marketplaces`].
    pub(crate) fn recognize_marketplaces(&mut self, records: &Records) {
        Arc::make_mut(&mut self.accounts).recognize_marketplaces(records);
    }

    fn accounts_of(&self, groups: &[String]) -> Vec<(Arc<Account>, Arc<Roles>)> {
        let with_roles = |account: &Arc<Account>| {
            let roles = Roles::of_groups(account, groups)?;
            Some((Arc::clone(account), Arc::new(roles)))
        };
        self.accounts.all().filter_map(with_roles).collect()
    }

    /// The groups that some account names. A person can be in thousands of others.
    fn relevant(&self, groups: &[String]) -> Vec<String> {
        let named = self.accounts.all().flat_map(|it| it.groups());
        let provider = self.provider.as_ref();
        let are_addresses = provider.is_some_and(|it| it.config.groups_claim == "email");
        let is_member = |name: &&String| {
            if are_addresses {
                groups.iter().any(|it| it.eq_ignore_ascii_case(name))
            } else {
                groups.contains(name)
            }
        };
        let found = std::collections::BTreeSet::from_iter(named.filter(is_member));
        found.into_iter().cloned().collect()
    }
}

impl User {
    /// The user in the audit log.
    pub(super) fn who(&self) -> String {
        match (self.kind, &self.accounts[..]) {
            (UserKind::ApiToken, [(account, _)]) => format!("token {}/{}", account.name, self.name),
            (kind, _) => format!("{} {}", kind.as_str(), self.name),
        }
    }

    /// The user, as other members of the account see them.
    pub(super) fn label(&self) -> String {
        match self.kind {
            UserKind::ApiToken => api_tokens::label(&self.name),
            UserKind::Person | UserKind::Account => self.name.clone(),
        }
    }

    pub(super) fn session(&self) -> tenant_api::Session {
        let membership = |(account, roles): &(Arc<Account>, Arc<Roles>)| Membership {
            name: account.name.clone(),
            role: roles.highest().into(),
        };
        tenant_api::Session {
            user: self.label(),
            accounts: self.accounts.iter().map(membership).collect(),
            expires: rfc3339_seconds(self.expires),
        }
    }
}
