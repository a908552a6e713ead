//! Who may do what in an account.

use std::sync::Arc;

use axum::extract::{FromRequestParts, Path};
use axum::http::StatusCode;
use axum::http::request::Parts;
use config::broker::Account;
use config::error::quoted;
use serde::Deserialize;
use tenant_api::Role;
use utoipa::IntoParams;

use super::error::Error;
use crate::api::login::{Roles, User, UserKind};
use crate::api::request::check_id;
use crate::model::record::{Cluster, Phase};
use crate::model::rejection::Rejection;
use crate::storage::database::Transaction;
use crate::transactions::bindings::Address;

/// A request by a user with any role in the account in its path.
pub(super) struct Member {
    pub(super) user: Arc<User>,
    pub(super) account: Arc<Account>,
    pub(super) roles: Arc<Roles>,
    /// The role for the cluster in the path, or the highest if the path has none.
    pub(super) role: Role,
    /// The cluster's name, and that of its domain or credential, or of the account's API token. Empty if the path has none.
    pub(super) name: String,
    pub(super) item: String,
}

/// A request by one of its viewers or administrators.
pub(super) struct Viewer(pub(super) Member);

/// A request by one of its administrators.
pub(super) struct Admin(pub(super) Member);

/// A request by a user with a session. An API token must not extend its own life or rights, or see who else has access.
pub(super) struct LoggedIn(pub(super) Arc<User>);

/// A request by an administrator of all clusters, with a session.
pub(super) struct LoggedInAdmin(pub(super) Member);

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Path)]
pub(super) struct ClusterPath {
    /// The account's name
    #[param(example = "acme")]
    account: String,
    /// The cluster's name
    #[param(example = "shop")]
    #[serde(default)]
    name: String,
    #[param(ignore)]
    #[serde(default, alias = "domain", alias = "credential", alias = "token")]
    item: String,
}

impl<S: Send + Sync> FromRequestParts<S> for Member {
    type Rejection = Error;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Error> {
        let path = Path::<ClusterPath>::from_request_parts(parts, state).await;
        let Path(path) = path.map_err(|error| Rejection::Invalid(error.body_text()))?;
        let user = user_of(parts);
        let found = user.accounts.iter().find(|it| it.0.name == path.account);
        let (account, roles) = found.ok_or_else(|| {
            Rejection::NotFound(format!(
                "you have no account named {}",
                quoted(&path.account)
            ))
        })?;
        for name in [&path.name, &path.item]
            .into_iter()
            .filter(|it| !it.is_empty())
        {
            check_id(name)?;
        }
        let mut member = Self {
            user: Arc::clone(user),
            account: Arc::clone(account),
            roles: Arc::clone(roles),
            role: roles.highest(),
            name: path.name,
            item: path.item,
        };
        if !member.name.is_empty() {
            member.role = member.require(Role::Member, &member.name)?;
        }
        Ok(member)
    }
}

impl<S: Send + Sync> FromRequestParts<S> for Admin {
    type Rejection = Error;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Error> {
        let member = Member::from_request_parts(parts, state).await?;
        member.check_role(member.role, Role::Admin)?;
        Ok(Self(member))
    }
}

impl<S: Send + Sync> FromRequestParts<S> for Viewer {
    type Rejection = Error;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Error> {
        let member = Member::from_request_parts(parts, state).await?;
        member.check_role(member.role, Role::Viewer)?;
        Ok(Self(member))
    }
}

impl<S: Send + Sync> FromRequestParts<S> for LoggedIn {
    type Rejection = Error;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Error> {
        let user = user_of(parts);
        if user.kind == UserKind::ApiToken {
            let description = "an API token cannot manage API tokens or sessions: log in as a person, or with the account's password";
            return Err(Error::new(StatusCode::FORBIDDEN, description));
        }
        Ok(Self(Arc::clone(user)))
    }
}

impl<S: Send + Sync> FromRequestParts<S> for LoggedInAdmin {
    type Rejection = Error;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Error> {
        let Admin(member) = Admin::from_request_parts(parts, state).await?;
        LoggedIn::from_request_parts(parts, state).await?;
        if !member.roles.administers_all() {
            let description = "you administer only some of the account's clusters, and cannot manage API tokens: ask an administrator of all clusters";
            return Err(Error::new(StatusCode::FORBIDDEN, description));
        }
        Ok(Self(member))
    }
}

fn user_of(parts: &Parts) -> &Arc<User> {
    parts
        .extensions
        .get()
        .expect("these routes are behind `authenticated`")
}

impl Member {
    /// The user's role for a cluster, whether or not that exists. It must be at least `needed`.
    pub(super) fn require(&self, needed: Role, cluster: &str) -> Result<Role, Error> {
        let Some(role) = self.roles.for_cluster(cluster) else {
            let (subject, advice) = match self.user.kind {
                UserKind::ApiToken => ("this API token is", "an administrator for another token"),
                UserKind::Person | UserKind::Account => ("your groups are", "the operator"),
            };
            let description = format!(
                "{subject} limited to other clusters than {}: ask {advice}",
                quoted(cluster)
            );
            return Err(Error::new(StatusCode::FORBIDDEN, description));
        };
        self.check_role(role, needed).map(|()| role)
    }

    fn check_role(&self, role: Role, needed: Role) -> Result<(), Error> {
        if role >= needed {
            return Ok(());
        }
        let subject = match self.user.kind {
            UserKind::ApiToken => "this API token is",
            UserKind::Person | UserKind::Account => "you are",
        };
        let scope = if role == self.roles.highest() {
            "the account"
        } else {
            "this cluster in the account"
        };
        let role = if role == Role::Member {
            "member"
        } else {
            "viewer"
        };
        let description = format!(
            "{subject} a {role} of {scope} {}: ask one of its administrators",
            self.account.name
        );
        Err(Error::new(StatusCode::FORBIDDEN, description))
    }

    /// A binding of the cluster in the path.
    pub(super) fn binding<'a>(&'a self, binding_id: &'a str) -> Address<'a> {
        Address {
            account: &self.account.name,
            instance_id: &self.name,
            binding_id,
        }
    }

    /// Whose quota a new cluster counts against.
    pub(super) fn tenant(&self) -> &str {
        self.account.own_tenant()
    }

    /// The cluster in the path, even if it is deleted.
    pub(super) async fn cluster(
        &self,
        transaction: &mut Transaction<'_>,
    ) -> Result<Cluster, Rejection> {
        let found = transaction.instance(&self.account.name, &self.name).await?;
        found.ok_or_else(|| {
            Rejection::NotFound(format!(
                "the account {} has no cluster named {}",
                self.account.name,
                quoted(&self.name)
            ))
        })
    }

    /// The same, unless it is deleted or could not be created.
    pub(super) async fn live_cluster(
        &self,
        transaction: &mut Transaction<'_>,
    ) -> Result<Cluster, Rejection> {
        let cluster = self.cluster(transaction).await?;
        let advice = match cluster.phase {
            Phase::Deleted => "is deleted: undelete it first",
            Phase::Failed if cluster.backups.is_empty() => {
                "could not be created: delete it, and create it again"
            }
            Phase::Failed => "could not be restored: undelete it again",
            _ => return Ok(cluster),
        };
        Err(Rejection::Conflict(format!(
            "the cluster {} {advice}",
            quoted(&self.name)
        )))
    }
}
