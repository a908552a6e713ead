//! Named credentials for a cluster's Kubernetes API. They are bindings.

use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use config::error::quoted;
use config::net::kinds::check_label;
use serde_json::json;
use tenant_api::{CredentialRequest, Credentials, Kubeconfig};

use super::access::{Admin, ClusterPath, Member, Viewer};
use super::error::{Body, Error};
use super::{Api, reports};
use crate::api::bindings::decrypt;
use crate::api::login::LoginError;
use crate::api::response::describe;
use crate::decisions::user_tokens;
use crate::model::clock;
use crate::model::parameters::Access;
use crate::model::record::{Binding, OperationKind, OperationState};
use crate::model::rejection::Rejection;
use crate::storage::database::keys;
use crate::transactions::bindings::{self, Wanted};

/// Shorter than the request's own timeout.
const WAIT: Duration = Duration::from_secs(20);

/// Lists a cluster's credentials
#[utoipa::path(get, path = "/v1/accounts/{account}/clusters/{name}/credentials", tag = "credentials", params(ClusterPath), security(("session" = ["viewer"])),
    responses((status = 200, body = Credentials), Error))]
pub(super) async fn list_credentials(
    State(api): State<Arc<Api>>,
    Viewer(member): Viewer,
) -> Result<Json<Credentials>, Error> {
    let (all, now) = (api.bindings(&member).await?, clock::now());
    let named = all.iter().filter(|it| !user_tokens::is_users(it));
    Ok(Json(Credentials {
        credentials: named.map(|it| reports::credential(it, now)).collect(),
    }))
}

/// Creates a credential
///
/// It works until it expires or is revoked. One that an API token creates is revoked with that token.
#[utoipa::path(put, path = "/v1/accounts/{account}/clusters/{name}/credentials/{credential}", tag = "credentials", security(("session" = ["admin"])),
    params(ClusterPath, ("credential" = String, Path, description = "The credential's name", example = "ci")),
    request_body = CredentialRequest, responses((status = 200, body = Kubeconfig), Error))]
pub(super) async fn create_credential(
    State(api): State<Arc<Api>>,
    Admin(member): Admin,
    Body(request): Body<CredentialRequest>,
) -> Result<Json<Kubeconfig>, Error> {
    check_label(&member.item).map_err(|reason| Rejection::Invalid(reason.to_string()))?;
    let given = json!(request).as_object().cloned().unwrap_or_default();
    let access = Access::parse(&given, api.broker.plans.service.binding_lifetime)?;
    member.live_cluster(&mut api.broker.transaction()).await?;
    let began = clock::now();
    let issued = api.issue(&member, &member.item, access).await;
    // The revocation of the token may have listed its credentials before this one was stored.
    if member.user.is_revoked(&api.broker).await? {
        let own = api.named(&member).await?;
        if own.created_by == Some(member.user.label()) && own.operation.started >= began {
            api.revoke(&member).await?;
        }
        return Err(LoginError::NoApiToken.into());
    }
    let has_failed =
        |it: &Binding| it.encrypted.is_none() && it.operation.state == OperationState::Failed;
    // A binding that failed still occupies the credential's name. Delete it, so that a corrected request can use that name.
    if issued.is_err() && api.named(&member).await.is_ok_and(|it| has_failed(&it)) {
        api.revoke(&member).await?;
    }
    api.kubeconfig(&member, &issued?).await
}

/// Downloads a credential
///
/// The user is added to its `downloaded_by`.
#[utoipa::path(get, path = "/v1/accounts/{account}/clusters/{name}/credentials/{credential}", tag = "credentials", security(("session" = ["admin"])),
    params(ClusterPath, ("credential" = String, Path, description = "The credential's name", example = "ci")),
    responses((status = 200, body = Kubeconfig), Error))]
pub(super) async fn get_credential(
    State(api): State<Arc<Api>>,
    Admin(member): Admin,
) -> Result<Json<Kubeconfig>, Error> {
    api.kubeconfig(&member, &api.named(&member).await?).await
}

/// Revokes a credential
#[utoipa::path(delete, path = "/v1/accounts/{account}/clusters/{name}/credentials/{credential}", tag = "credentials", security(("session" = ["admin"])),
    params(ClusterPath, ("credential" = String, Path, description = "The credential's name", example = "ci")),
    responses((status = 204, description = "Its token no longer works"), Error))]
pub(super) async fn revoke_credential(
    State(api): State<Arc<Api>>,
    Admin(member): Admin,
) -> Result<StatusCode, Error> {
    api.named(&member).await?;
    api.revoke(&member).await?;
    Ok(StatusCode::NO_CONTENT)
}

impl Api {
    pub(super) async fn bindings(&self, member: &Member) -> Result<Vec<Binding>, Error> {
        let mut transaction = self.broker.transaction();
        let cluster = member.live_cluster(&mut transaction).await?;
        Ok(transaction.all(&keys::binding(&cluster.name, "")).await?)
    }

    /// The credential in the path. A user's token is not one, so that nobody can act under another's name.
    async fn named(&self, member: &Member) -> Result<Binding, Error> {
        let mut all = self.bindings(member).await?.into_iter();
        let found = all.find(|it| it.id == member.item && !user_tokens::is_users(it));
        let missing = || {
            Rejection::NotFound(format!(
                "the cluster has no credential named {}",
                quoted(&member.item)
            ))
        };
        Ok(found.ok_or_else(missing)?)
    }

    /// Returns the binding once it has its credentials.
    pub(super) async fn issue(
        &self,
        member: &Member,
        id: &str,
        access: Access,
    ) -> Result<Binding, Error> {
        let (address, wanted) = (member.binding(id), Wanted::Access(access));
        let binding =
            bindings::bind(&self.broker, &address, &wanted, Some(&member.user.label())).await?;
        let current = bindings::wait(&self.broker, &binding, WAIT).await?;
        let current = current
            .filter(|it| it.operation.id == binding.operation.id)
            .ok_or(Rejection::Busy)?;
        if current.encrypted.is_none() {
            return Err(unfinished(&current));
        }
        Ok(current)
    }

    async fn revoke(&self, member: &Member) -> Result<(), Error> {
        let binding = bindings::unbind(&self.broker, &member.binding(&member.item)).await?;
        match bindings::wait(&self.broker, &binding, WAIT).await? {
            Some(it) if it.credential == binding.credential => Err(unfinished(&it)),
            _ => Ok(()),
        }
    }

    async fn kubeconfig(
        &self,
        member: &Member,
        binding: &Binding,
    ) -> Result<Json<Kubeconfig>, Error> {
        let credential = reports::credential(binding, clock::now());
        let is_valid = binding.operation.kind == OperationKind::Bind
            && binding.expires.is_some_and(|it| it > clock::now());
        if !is_valid {
            let advice = if binding.operation.is_doing(OperationKind::Bind) {
                "try again later"
            } else {
                "revoke it, and create it again"
            };
            return Err(Rejection::Conflict(format!(
                "the credential's state is {}: {advice}",
                credential.state
            ))
            .into());
        }
        bindings::record_download(&self.broker, binding, &member.user.label()).await?;
        Ok(Json(Kubeconfig {
            credential,
            kubeconfig: decrypt(Arc::clone(&self.broker), binding).await?.kubeconfig,
        }))
    }
}

fn unfinished(binding: &Binding) -> Error {
    let text = describe(&binding.operation, None, None);
    match binding.operation.state {
        OperationState::Failed => Error::new(StatusCode::UNPROCESSABLE_ENTITY, text),
        _ => Error::new(
            StatusCode::SERVICE_UNAVAILABLE,
            format!("{text}. That takes longer than usual: try again"),
        ),
    }
}
