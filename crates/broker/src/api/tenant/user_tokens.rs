//! The short-lived tokens behind a user's kubectl.
//!
//! The broker signs a token itself, and contacts no host for it. Only a cluster that cannot verify one gets a binding instead.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use axum::Extension;
use axum::Json;
use axum::extract::State;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use config::cluster::broker_login::{ADMINS, ISSUER, MEMBERS, VIEWERS};
use serde::Serialize;
use tenant_api::{Role, Token};

use super::access::{ClusterPath, Member};
use super::error::Error;
use super::{Api, StoreUnchanged, reports};
use crate::api::bindings::decrypt;
use crate::api::login::UserKind;
use crate::decisions::user_tokens;
use crate::model::clock::{self, Millis};
use crate::model::record::{Cluster, Phase, TOKEN_LIFETIME};
use crate::model::rejection::Rejection;
use crate::transactions::bindings;

/// The lifetime of what an API token fetches. An API server caches an authentication for 10 seconds more, so a revocation takes
/// effect within a minute.
const PIPELINE_LIFETIME: Duration = Duration::from_secs(45);

/// The claims of a signed token. Times are in Unix seconds.
#[derive(Serialize)]
struct Claims<'a> {
    iss: &'static str,
    aud: &'a str,
    /// The user's name in RBAC, such as `user:ann@example.org`.
    sub: String,
    uid: &'a str,
    groups: Vec<String>,
    iat: u64,
    exp: u64,
}

/// Issues a short-lived token for kubectl
///
/// It lasts up to ten minutes, or 45 seconds for an API token. It has the role `cluster-admin` for an administrator, `view` for a
/// viewer, and none for a member.
#[utoipa::path(post, path = "/v1/accounts/{account}/clusters/{name}/token", tag = "credentials", params(ClusterPath),
    responses((status = 200, body = Token), Error))]
pub(super) async fn issue_token(
    State(api): State<Arc<Api>>,
    member: Member,
) -> Result<(Option<Extension<StoreUnchanged>>, Json<Token>), Error> {
    let cluster = member.live_cluster(&mut api.broker.transaction()).await?;
    Ok(match api.signed_token(&member, &cluster)? {
        Some(token) => (Some(Extension(StoreUnchanged)), Json(token)),
        None => (None, Json(api.bound_token(&member).await?)),
    })
}

fn claims<'a>(member: &'a Member, cluster: &'a str, now: Millis) -> Claims<'a> {
    let role = match member.role {
        Role::Admin => ADMINS,
        Role::Viewer => VIEWERS,
        Role::Member => MEMBERS,
    };
    let lifetime = match member.user.kind {
        UserKind::ApiToken => PIPELINE_LIFETIME,
        UserKind::Person | UserKind::Account => TOKEN_LIFETIME,
    };
    // A tenant is root in its cluster, and must not learn the person's groups in other accounts.
    let groups = BTreeSet::from_iter(member.roles.groups_for(&member.name));
    let mut groups = Vec::from_iter(groups.iter().map(|it| format!("group:{it}")));
    groups.push(role.to_owned());
    Claims {
        iss: ISSUER,
        aud: cluster,
        sub: format!("{}:{}", member.user.kind.as_str(), member.user.name),
        uid: &member.user.id,
        groups,
        iat: now / 1000,
        exp: clock::after(now, lifetime).min(member.user.expires) / 1000,
    }
}

impl Api {
    /// `None` if the cluster trusts no key that this broker has, or if its CA is needed and not known yet.
    fn signed_token(&self, member: &Member, cluster: &Cluster) -> Result<Option<Token>, Rejection> {
        let trusted = cluster
            .token_keys
            .as_ref()
            .filter(|_| cluster.phase == Phase::Running);
        let mut keys = self.broker.key.token_keys(&cluster.name);
        let Some(key) = trusted.and_then(|trusted| keys.find(|it| it.public() == trusted.current))
        else {
            return Ok(None);
        };
        let unavailable = |error: &dyn std::fmt::Display| {
            tracing::error!(cluster = cluster.name, %error, "cannot sign a token");
            Rejection::Unavailable
        };
        let ca = if cluster.has_api_passthrough() {
            let Some(own) = cluster.health.as_ref().and_then(|it| it.api_ca.clone()) else {
                return Ok(None);
            };
            Some(own)
        } else {
            self.broker
                .driver
                .router_ca()
                .map_err(|it| unavailable(&it))?
        };
        let claims = claims(member, &cluster.name, clock::now());
        Ok(Some(Token {
            server: reports::api_url(cluster),
            certificate_authority_data: ca.map(|it| STANDARD.encode(it)),
            token: key.sign(&claims).map_err(|it| unavailable(&it))?,
            expires: clock::rfc3339_seconds(claims.exp * 1000),
            expires_in: claims.exp.saturating_sub(claims.iat),
        }))
    }

    /// Has a job create a ServiceAccount, unless the user has a recent one.
    async fn bound_token(&self, member: &Member) -> Result<Token, Error> {
        let role = match member.role {
            Role::Admin => "cluster-admin",
            Role::Viewer => "view",
            Role::Member => {
                let reason = format!(
                    "the cluster {} cannot identify members: wait until it is running, or ask an administrator to upgrade it",
                    member.name
                );
                return Err(Rejection::Conflict(reason).into());
            }
        };
        let all = self.bindings(member).await?;
        let now = clock::now();
        for spent in all.iter().filter(|it| user_tokens::is_spent(it, now)) {
            match bindings::unbind(&self.broker, &member.binding(&spent.id)).await {
                Ok(_) | Err(Rejection::Gone(_)) => {}
                Err(rejection) => return Err(rejection.into()),
            }
        }
        let id = user_tokens::id_for(&all, &member.user.id, role, member.user.started, now);
        let binding = self.issue(member, &id, user_tokens::access(role)).await?;
        let credentials = decrypt(Arc::clone(&self.broker), &binding).await?;
        let kubeconfig = config::document::parse(&credentials.kubeconfig)
            .root
            .map(|it| it.to_json());
        let ca = kubeconfig.as_ref().and_then(|it| {
            it.pointer("/clusters/0/cluster/certificate-authority-data")?
                .as_str()
        });
        Ok(Token {
            server: credentials.server,
            certificate_authority_data: ca.map(str::to_owned),
            token: credentials.token,
            expires: clock::rfc3339_seconds(credentials.expires),
            expires_in: credentials.expires.saturating_sub(clock::now()) / 1000,
        })
    }
}
