//! The operator's OpenID Connect provider: the authorization code flow with PKCE, and later rechecks of a person's groups.
//!
//! The broker keeps nothing while a login is under way. The client holds the code verifier, and its digest is also the nonce,
//! so a code is useless to anyone else even if the provider ignores PKCE.

mod id_token;
mod scopes;

use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use aws_lc_rs::digest::{SHA256, digest};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use certificates::pem;
use config::broker::OidcLogin;
use daemon::error::with_causes;
use oauth2::basic::{
    BasicErrorResponse, BasicRevocationErrorResponse, BasicTokenIntrospectionResponse,
    BasicTokenType,
};
use oauth2::{
    AuthType, AuthUrl, AuthorizationCode, ClientId, ClientSecret, CsrfToken, EndpointNotSet,
    EndpointSet, ExtraTokenFields, HttpRequest, HttpResponse, PkceCodeVerifier, RedirectUrl,
    RefreshToken, RevocationUrl, Scope, StandardRevocableToken, StandardTokenResponse,
    TokenResponse as _, TokenUrl,
};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::sync::Mutex;

use self::id_token::{Claims, Keys};
use super::token::Token;
use crate::api::accounts::read_secret;

const TIMEOUT: Duration = Duration::from_secs(5);
/// Giving up on the token endpoint may lose a refresh token that works only once.
const TOKEN_TIMEOUT: Duration = Duration::from_secs(20);
const MAX_RESPONSE_BYTES: usize = 1 << 20;
/// Anyone can start a login, so the provider's description is kept for a while, and so is a failure to get it.
const DISCOVERY_KEPT: Duration = Duration::from_secs(300);
const FAILURE_KEPT: Duration = Duration::from_secs(2);
/// The OAuth errors that are about the broker's client, or about the provider itself.
const NOT_ABOUT_THE_PERSON: [&str; 6] = [
    "invalid_client",
    "unauthorized_client",
    "unsupported_grant_type",
    "server_error",
    "temporarily_unavailable",
    "slow_down",
];

type Tokens = StandardTokenResponse<WithIdToken, BasicTokenType>;
type Client = oauth2::Client<
    BasicErrorResponse,
    Tokens,
    BasicTokenIntrospectionResponse,
    StandardRevocableToken,
    BasicRevocationErrorResponse,
    EndpointSet,
    EndpointNotSet,
    EndpointNotSet,
    EndpointNotSet,
    EndpointSet,
>;

pub(in crate::api) struct Provider {
    pub(super) config: OidcLogin,
    secret: Option<ClientSecret>,
    http: reqwest::Client,
    /// The last result, and when it is too old.
    discovered: Mutex<Option<(Option<Arc<Discovery>>, Instant)>>,
}

/// A person who has logged in.
pub(super) struct Identity {
    pub(super) issuer: String,
    pub(super) name: String,
    pub(super) groups: Vec<String>,
    /// Describes the provider's claims, for the message that refuses the login.
    pub(super) claims: String,
    pub(super) grant: Grant,
    /// How long the grant works, if it cannot be renewed.
    pub(super) lifetime: Option<Duration>,
}

/// What the broker needs to ask about a person again.
#[derive(Serialize, Deserialize)]
pub(super) struct Grant {
    pub(super) subject: String,
    access_token: String,
    refresh_token: Option<RefreshToken>,
}

impl Grant {
    pub(super) fn encrypt(&self, key: &Token) -> String {
        key.encrypt(serde_json::to_vec(self).expect("it has only text"))
    }

    pub(super) fn decrypt(encrypted: &str, key: &Token) -> Option<Self> {
        serde_json::from_slice(&key.decrypt(encrypted)?).ok()
    }
}

#[derive(Debug, thiserror::Error)]
pub(in crate::api) enum Error {
    #[error("the login was rejected ({0}): log in again, or ask the operator")]
    Rejected(String),
    /// The log has the cause.
    #[error("the login provider is unavailable: try again later")]
    Unavailable,
}

impl Error {
    /// Whether the provider says that the person may no longer log in. OAuth has one code for that and for an expired session, so
    /// only Keycloak's description tells them apart.
    pub(super) fn is_disabled_user(&self) -> bool {
        matches!(self, Self::Rejected(reason) if reason == "invalid_grant: User disabled")
    }
}

/// OpenID Connect Discovery 1.0, section 3.
#[derive(Deserialize)]
struct Discovery {
    issuer: String,
    authorization_endpoint: AuthUrl,
    token_endpoint: TokenUrl,
    jwks_uri: String,
    userinfo_endpoint: Option<String>,
    /// RFC 8414, section 2.
    revocation_endpoint: Option<String>,
    #[serde(default)]
    scopes_supported: Vec<String>,
    #[serde(default)]
    token_endpoint_auth_methods_supported: Vec<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct WithIdToken {
    id_token: Option<String>,
}

impl ExtraTokenFields for WithIdToken {}

impl Provider {
    pub(super) fn load(config: &OidcLogin) -> anyhow::Result<Self> {
        let mut http = reqwest::Client::builder()
            .https_only(true)
            .redirect(reqwest::redirect::Policy::none())
            .timeout(TIMEOUT);
        if let Some(file) = &config.ca {
            let chain = pem::read_chain(file).and_then(|it| pem::certificates(&it));
            let chain = chain.with_context(|| file.display().to_string())?;
            let roots = chain.iter().map(|it| reqwest::Certificate::from_der(it));
            http = http.tls_certs_only(roots.collect::<Result<Vec<_>, _>>()?);
        }
        let secret = config.client_secret_file.as_deref().map(read_secret);
        Ok(Self {
            config: config.clone(),
            secret: secret
                .transpose()?
                .map(|it| ClientSecret::new(it.to_string())),
            http: http.build()?,
            discovered: Mutex::default(),
        })
    }

    /// The provider's page for a login.
    pub(in crate::api) async fn authorization_url(
        &self,
        redirect: RedirectUrl,
        challenge: &str,
        state: &str,
    ) -> Result<String, Error> {
        let discovery = self.discovery().await?;
        let usual = || scopes::usual(&discovery.scopes_supported, &discovery.token_endpoint);
        let mut scopes = self.config.scopes.clone().unwrap_or_else(usual);
        scopes.retain(|it| it != "openid");
        let client = self.client(&discovery).set_redirect_uri(redirect);
        let parameters = &self.config.authorization_parameters;
        let asks_consent = self.config.prompt_consent
            && scopes.iter().any(|it| it == scopes::OFFLINE_ACCESS)
            && !parameters.iter().any(|(name, _)| name == "prompt");
        let mut request = client
            .authorize_url(|| CsrfToken::new(state.to_owned()))
            .add_scope(Scope::new("openid".to_owned()))
            .add_scopes(scopes.into_iter().map(Scope::new))
            .add_extra_param("code_challenge", challenge)
            .add_extra_param("code_challenge_method", "S256")
            .add_extra_param("nonce", challenge);
        if asks_consent {
            request = request.add_extra_param("prompt", "consent");
        }
        for (name, value) in parameters {
            request = request.add_extra_param(name, value);
        }
        Ok(request.url().0.into())
    }

    /// Redeems an authorization code.
    pub(super) async fn log_in(
        &self,
        redirect: RedirectUrl,
        code: String,
        verifier: String,
    ) -> Result<Identity, Error> {
        let discovery = self.discovery().await?;
        // Redeeming the code can revoke the token of the person's other sessions, so a failure to get the keys must come first.
        let keys = self.keys(&discovery).await?;
        let nonce = URL_SAFE_NO_PAD.encode(digest(&SHA256, verifier.as_bytes()));
        let (client, transport) = (
            self.client(&discovery).set_redirect_uri(redirect),
            self.transport(),
        );
        let request = client
            .exchange_code(AuthorizationCode::new(code))
            .set_pkce_verifier(PkceCodeVerifier::new(verifier));
        let tokens = request
            .request_async(&transport)
            .await
            .map_err(|it| transport.failure(&it))?;
        let id_token = tokens
            .extra_fields()
            .id_token
            .as_ref()
            .ok_or_else(|| rejected("the provider sent no ID token"))?;
        let claims = id_token::verify(id_token, &keys, &self.config)
            .map_err(|it| rejected(&format!("the ID token is invalid: {it}")))?;
        if claims.text("nonce") != Some(&nonce) {
            return Err(rejected("the code is from another login"));
        }
        let grant = Grant {
            subject: claims.text("sub").unwrap_or_default().to_owned(),
            access_token: tokens.access_token().secret().clone(),
            refresh_token: tokens.refresh_token().cloned(),
        };
        let lifetime = tokens
            .expires_in()
            .filter(|_| grant.refresh_token.is_none());
        if grant.refresh_token.is_none() {
            tracing::warn!(
                "the OIDC provider sent no refresh token, so the session ends with its access token"
            );
        }
        let claims = self.complete(&discovery, claims, &grant).await?;
        Ok(Identity {
            issuer: self.config.issuer.clone(),
            name: claims.name(),
            groups: claims.groups(&self.config.groups_claim),
            claims: claims.describe(&self.config.groups_claim),
            grant,
            lifetime,
        })
    }

    /// A person's current groups. `grant` gets the new tokens, even if a later step fails.
    pub(super) async fn refresh(&self, grant: &mut Grant) -> Result<Vec<String>, Error> {
        let (discovery, mut claims) = (self.discovery().await?, Claims::default());
        if let Some(refresh_token) = grant.refresh_token.clone() {
            let (client, transport) = (self.client(&discovery), self.transport());
            let tokens = client
                .exchange_refresh_token(&refresh_token)
                .request_async(&transport)
                .await;
            let tokens = tokens.map_err(|it| transport.failure(&it))?;
            grant
                .access_token
                .clone_from(tokens.access_token().secret());
            grant.refresh_token = tokens.refresh_token().cloned().or(Some(refresh_token));
            if let Some(id_token) = &tokens.extra_fields().id_token {
                let keys = self.keys(&discovery).await?;
                // The provider has accepted the refresh token, so the fault is in its keys or its clock, and ends no session.
                claims = id_token::verify(id_token, &keys, &self.config)
                    .context("the ID token is invalid")
                    .map_err(|it| unavailable(&it))?;
            }
        }
        Ok(self
            .complete(&discovery, claims, grant)
            .await?
            .groups(&self.config.groups_claim))
    }

    /// Revokes a grant's refresh token (RFC 7009), if the provider supports that. A failure is only logged, because the broker has
    /// the only copy of the token, and has discarded it.
    pub(super) async fn revoke(&self, grant: Grant) {
        let revoke = async {
            let discovery = self.discovery().await?;
            let (Some(url), Some(token)) = (&discovery.revocation_endpoint, grant.refresh_token)
            else {
                return Ok(());
            };
            let client = self
                .client(&discovery)
                .set_revocation_url(RevocationUrl::new(url.clone())?);
            let request = client.revoke_token(token.into())?;
            anyhow::Ok(request.request_async(&self.transport()).await?)
        };
        let result = tokio::time::timeout(TIMEOUT, revoke).await;
        if let Err(error) = result.unwrap_or_else(|elapsed| Err(elapsed.into())) {
            tracing::warn!(
                error = format!("{error:#}"),
                "cannot revoke a refresh token"
            );
        }
    }

    /// Some providers have the groups only at their userinfo endpoint, or send no ID token with a refresh.
    async fn complete(
        &self,
        discovery: &Discovery,
        mut claims: Claims,
        grant: &Grant,
    ) -> Result<Claims, Error> {
        if let (false, Some(url)) = (
            claims.has(&self.config.groups_claim),
            &discovery.userinfo_endpoint,
        ) {
            let response = self
                .http
                .get(url)
                .bearer_auth(&grant.access_token)
                .send()
                .await;
            let response = response.map_err(|it| unavailable(&it.into()))?;
            if response.status() == reqwest::StatusCode::UNAUTHORIZED {
                return Err(rejected("the provider no longer accepts the access token"));
            }
            claims.extend(json(response).await.map_err(|it| unavailable(&it))?);
        }
        if claims.text("sub") != Some(&grant.subject) {
            return Err(rejected("the provider did not confirm the user"));
        }
        Ok(claims)
    }

    /// The keys are fetched each time, so their rotation needs no handling.
    async fn keys(&self, discovery: &Discovery) -> Result<Keys, Error> {
        let keys = self.get(&discovery.jwks_uri).await;
        keys.map_err(|it| unavailable(&it))
    }

    async fn discovery(&self) -> Result<Arc<Discovery>, Error> {
        let mut discovered = self.discovered.lock().await;
        if discovered.as_ref().is_none_or(|it| it.1 <= Instant::now()) {
            let found = self.discover().await.map_err(|it| unavailable(&it)).ok();
            let kept = if found.is_some() {
                DISCOVERY_KEPT
            } else {
                FAILURE_KEPT
            };
            *discovered = Some((found.map(Arc::new), Instant::now() + kept));
        }
        discovered
            .as_ref()
            .and_then(|it| it.0.clone())
            .ok_or(Error::Unavailable)
    }

    async fn discover(&self) -> anyhow::Result<Discovery> {
        let issuer = &self.config.issuer;
        let url = format!(
            "{}/.well-known/openid-configuration",
            issuer.trim_end_matches('/')
        );
        let found: Discovery = self.get(&url).await?;
        ensure!(
            found.issuer == *issuer,
            "the provider calls itself {:?}: set `oidc.issuer` to that",
            found.issuer
        );
        ensure!(
            found.authorization_endpoint.url().scheme() == "https",
            "the provider's login page does not use HTTPS"
        );
        Ok(found)
    }

    async fn get<T: DeserializeOwned>(&self, url: &str) -> anyhow::Result<T> {
        json(self.http.get(url).send().await?)
            .await
            .with_context(|| url.to_owned())
    }

    fn client(&self, discovery: &Discovery) -> Client {
        let client = oauth2::Client::new(ClientId::new(self.config.client_id.clone()))
            .set_auth_uri(discovery.authorization_endpoint.clone())
            .set_token_uri(discovery.token_endpoint.clone());
        let methods = &discovery.token_endpoint_auth_methods_supported;
        let has_basic = methods.is_empty() || methods.iter().any(|it| it == "client_secret_basic");
        let client = client.set_auth_type(if has_basic {
            AuthType::BasicAuth
        } else {
            AuthType::RequestBody
        });
        match &self.secret {
            Some(secret) => client.set_client_secret(secret.clone()),
            None => client,
        }
    }

    fn transport(&self) -> Transport {
        Transport {
            http: self.http.clone(),
            response: OnceLock::new(),
        }
    }
}

/// Sends one request of the `oauth2` crate, and keeps what that crate's errors lack.
struct Transport {
    http: reqwest::Client,
    /// Its status, and whether it had a body.
    response: OnceLock<(u16, bool)>,
}

impl<'c> oauth2::AsyncHttpClient<'c> for Transport {
    type Error = std::io::Error;
    type Future =
        std::pin::Pin<Box<dyn Future<Output = Result<HttpResponse, Self::Error>> + Send + 'c>>;

    fn call(&'c self, request: HttpRequest) -> Self::Future {
        let send = async move {
            let mut request = reqwest::Request::try_from(request)?;
            *request.timeout_mut() = Some(TOKEN_TIMEOUT);
            let response = self.http.execute(request).await?;
            let mut copy = HttpResponse::default();
            (*copy.status_mut(), *copy.headers_mut()) =
                (response.status(), response.headers().clone());
            *copy.body_mut() = body(response).await?;
            let _ = self
                .response
                .set((copy.status().as_u16(), !copy.body().is_empty()));
            anyhow::Ok(copy)
        };
        Box::pin(async { send.await.map_err(std::io::Error::other) })
    }
}

impl Transport {
    fn failure(
        &self,
        error: &oauth2::RequestTokenError<std::io::Error, BasicErrorResponse>,
    ) -> Error {
        let (status, has_body) = self.response.get().copied().unwrap_or_default();
        let response = match error {
            oauth2::RequestTokenError::ServerResponse(it) => Some(it),
            _ => None,
        };
        if is_verdict(status, response.map(|it| it.error().as_ref()), has_body) {
            return rejected(&response.map_or("invalid_grant".to_owned(), ToString::to_string));
        }
        unavailable(&anyhow::anyhow!(
            "the token endpoint (status {status}): {}",
            with_causes(error)
        ))
    }
}

/// Whether an error of the token endpoint is about the person. One about the broker's own client, or from a proxy, must end no session.
fn is_verdict(status: u16, code: Option<&str>, has_body: bool) -> bool {
    match code {
        // RFC 6749 has the first; Glewlwyd has the second.
        Some("invalid_grant" | "invalid_code") => true,
        // Providers have codes of their own for a person who must log in again, such as Dex's `invalid_request`.
        Some(code) => status == 400 && !NOT_ABOUT_THE_PERSON.contains(&code),
        // Glewlwyd's response to a revoked refresh token, and also to a wrong client secret.
        None => status == 400 && !has_body,
    }
}

fn rejected(reason: &str) -> Error {
    Error::Rejected(crate::model::bounds::cut(reason))
}

fn unavailable(error: &anyhow::Error) -> Error {
    tracing::warn!(error = format!("{error:#}"), "cannot use the OIDC provider");
    Error::Unavailable
}

async fn json<T: DeserializeOwned>(response: reqwest::Response) -> anyhow::Result<T> {
    Ok(serde_json::from_slice(
        &body(response.error_for_status()?).await?,
    )?)
}

async fn body(mut response: reqwest::Response) -> anyhow::Result<Vec<u8>> {
    let mut body = Vec::new();
    while let Some(chunk) = response.chunk().await? {
        body.extend_from_slice(&chunk);
        if body.len() > MAX_RESPONSE_BYTES {
            bail!("the response is larger than 1 MiB");
        }
    }
    Ok(body)
}

#[cfg(test)]
mod tests {
    #[test]
    fn only_a_rejected_grant_ends_a_session() {
        for (status, code, has_body, expected) in [
            (400, Some("invalid_grant"), true, true),
            (400, None, false, true),
            (400, Some("invalid_request"), true, true),
            (400, Some("interaction_required"), true, true),
            (400, Some("not_allowed"), true, true),
            (500, Some("invalid_request"), true, false),
            (400, Some("invalid_client"), true, false),
            (400, Some("temporarily_unavailable"), true, false),
            (401, Some("invalid_client"), true, false),
            (400, Some("unauthorized_client"), true, false),
            (403, None, true, false),
            (400, None, true, false),
            (0, None, false, false),
        ] {
            assert_eq!(
                super::is_verdict(status, code, has_body),
                expected,
                "{status} {code:?}"
            );
        }
    }
}
