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
use crate::api::login::User;
use crate::api::request::check_id;
use crate::model::record::{Cluster, Phase};
use crate::model::rejection::Rejection;
use crate::storage::database::Transaction;

/// A request by an administrator or a viewer of the account in its path.
pub(super) struct Member {
    pub(super) user: Arc<User>,
    pub(super) account: Arc<Account>,
    pub(super) role: Role,
    /// The cluster's name, and that of its domain or credential. Empty if the path has none.
    pub(super) name: String,
    pub(super) item: String,
}

/// A request by one of its administrators.
pub(super) struct Admin(pub(super) Member);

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
    #[serde(default, alias = "domain", alias = "credential")]
    item: String,
}

impl<S: Send + Sync> FromRequestParts<S> for Member {
    type Rejection = Error;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Error> {
        let path = Path::<ClusterPath>::from_request_parts(parts, state).await;
        let Path(path) = path.map_err(|error| Rejection::Invalid(error.body_text()))?;
        let user: &Arc<User> = parts
            .extensions
            .get()
            .expect("these routes are behind `authenticated`");
        let found = user.accounts.iter().find(|it| it.0.name == path.account);
        let (account, role) = found.ok_or_else(|| {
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
        Ok(Self {
            user: Arc::clone(user),
            account: Arc::clone(account),
            role: *role,
            name: path.name,
            item: path.item,
        })
    }
}

impl<S: Send + Sync> FromRequestParts<S> for Admin {
    type Rejection = Error;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Error> {
        let member = Member::from_request_parts(parts, state).await?;
        if member.role != Role::Admin {
            let description = format!(
                "you are a viewer of the account {}: ask one of its administrators",
                member.account.name
            );
            return Err(Error::new(StatusCode::FORBIDDEN, description));
        }
        Ok(Self(member))
    }
}

impl Member {
    /// Whose quota a new cluster counts against.
    pub(super) fn tenant(&self) -> &str {
        self.account.tenant.as_ref().unwrap_or(&self.account.name)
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
