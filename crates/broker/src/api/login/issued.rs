//! The credentials of an account's clusters, and the revocation of those that an API token has created.
//!
//! A revocation makes the token expire, then revokes its credentials, and removes the token last. So a token that is no longer
//! listed has no credential left but those kept by name, and an interrupted revocation can be repeated.

use super::api_tokens;
use crate::decisions::user_tokens;
use crate::model::record::{ApiToken, Binding, OperationKind};
use crate::model::rejection::Rejection;
use crate::shared::Broker;
use crate::storage::database::keys;
use crate::storage::view;
use crate::transactions::bindings::{self, Address};

/// A binding that is not being revoked, with the tenant's name for its cluster.
pub(in crate::api) struct Issued {
    pub(in crate::api) cluster: String,
    pub(in crate::api) binding: Binding,
}

impl Issued {
    /// Those of all of an account's clusters.
    pub(in crate::api) async fn all(
        broker: &Broker,
        account: &str,
    ) -> Result<Vec<Self>, Rejection> {
        let view = &broker.view;
        if !view::wait_until(|| view.is_following()).await {
            return Err(Rejection::Unavailable);
        }
        let mut issued = Vec::new();
        for cluster in view.clusters_where(|it| it.account == account) {
            let prefix = keys::binding(&cluster.name, "");
            let all: Vec<Binding> = broker.transaction().all(&prefix).await?;
            let valid = all
                .into_iter()
                .filter(|it| it.operation.kind == OperationKind::Bind);
            issued.extend(valid.map(|binding| Self {
                cluster: cluster.instance_id.clone(),
                binding,
            }));
        }
        Ok(issued)
    }

    /// An earlier token may have had the same name.
    pub(in crate::api) fn is_by(&self, token: &ApiToken) -> bool {
        self.binding.created_by == Some(api_tokens::label(&token.name))
            && self.binding.operation.started >= token.created
    }

    /// `CLUSTER/NAME`, unless it is only a token for kubectl.
    pub(in crate::api) fn name(&self) -> Option<String> {
        (!user_tokens::is_users(&self.binding))
            .then(|| format!("{}/{}", self.cluster, self.binding.id))
    }

    /// Starts to revoke it.
    pub(in crate::api) async fn revoke(
        &self,
        broker: &Broker,
        account: &str,
    ) -> Result<(), Rejection> {
        let address = Address {
            account,
            instance_id: &self.cluster,
            binding_id: &self.binding.id,
        };
        match bindings::unbind(broker, &address).await {
            Ok(_) | Err(Rejection::Gone(_)) => Ok(()),
            Err(rejection) => Err(rejection),
        }
    }
}

/// Revokes a token, and its credentials except those in `keep`.
pub(in crate::api) async fn revoke_token(
    broker: &Broker,
    account: &str,
    token: &ApiToken,
    keep: &[String],
) -> Result<(), Rejection> {
    api_tokens::expire(broker, account, token).await?;
    for issued in Issued::all(broker, account).await? {
        if issued.is_by(token) && issued.name().is_none_or(|it| !keep.contains(&it)) {
            issued.revoke(broker, account).await?;
        }
    }
    api_tokens::remove(broker, account, token).await
}
