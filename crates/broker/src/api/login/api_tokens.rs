//! API tokens. The store has only the digest of a token's secret, and every request reads it, so a revocation applies at once on
//! all brokers.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use aws_lc_rs::constant_time::verify_slices_are_equal;
use aws_lc_rs::digest::{SHA256, digest};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use config::broker::{MAX_CLUSTER_PATTERNS, check_cluster_pattern};
use config::error::quoted;
use config::net::kinds::check_label;
use config::net::parse_duration;
use tenant_api::{API_TOKEN_PREFIX, ApiTokenRequest, Role};

use super::{LoginError, Logins, Roles, User, UserKind};
use crate::model::clock::{self, Millis};
use crate::model::random;
use crate::model::record::ApiToken;
use crate::model::rejection::Rejection;
use crate::shared::Broker;
use crate::storage::database::keys;

/// Of one account, including expired ones.
const MAX_TOKENS: usize = 100;
const LIFETIMES: RangeInclusive<Duration> =
    Duration::from_mins(10)..=Duration::from_hours(365 * 24);
const DEFAULT_LIFETIME: Duration = Duration::from_hours(90 * 24);
/// 200 bits.
const SECRET_CHARS: usize = 40;
/// How exact a token's last use is. Each change is a write to the store.
const LAST_USE_PRECISION: Millis = 60_000;

/// Stores a new token, and returns it with its text: `gatehouse-token_ACCOUNT_NAME_SECRET`.
pub(in crate::api) async fn create(
    broker: &Broker,
    account: &str,
    name: &str,
    request: ApiTokenRequest,
    creator: &User,
) -> Result<(ApiToken, String), Rejection> {
    check_label(name).map_err(|reason| Rejection::Invalid(reason.to_string()))?;
    request.clusters.as_deref().map_or(Ok(()), check_clusters)?;
    let secret = random::name("", SECRET_CHARS);
    let now = clock::now();
    let token = ApiToken {
        name: name.to_owned(),
        digest: digest_of(&secret),
        role: request.role.unwrap_or(Role::Viewer),
        clusters: request.clusters,
        created_by: creator.label(),
        created: now,
        expires: clock::after(now, lifetime(request.expires.as_deref())?),
        last_used: None,
    };
    loop {
        let mut transaction = broker.transaction();
        let all: Vec<ApiToken> = transaction.all(&keys::api_token(account, "")).await?;
        if all.iter().any(|it| it.name == name) {
            return Err(Rejection::Conflict(format!(
                "the API token {name} exists, and its secret cannot be shown again: revoke it, or choose another name"
            )));
        }
        if all.len() >= MAX_TOKENS {
            return Err(Rejection::Unprocessable(format!(
                "the account has {MAX_TOKENS} API tokens, which is the limit: revoke one"
            )));
        }
        transaction.put(keys::api_token(account, name), &token, None);
        if transaction.commit().await?.is_some() {
            return Ok((
                token,
                format!("{API_TOKEN_PREFIX}{account}_{name}_{secret}"),
            ));
        }
    }
}

pub(in crate::api) async fn find(
    broker: &Broker,
    account: &str,
    name: &str,
) -> Result<ApiToken, Rejection> {
    let found = broker
        .transaction()
        .get(&keys::api_token(account, name))
        .await?;
    found.ok_or_else(|| {
        Rejection::NotFound(format!(
            "the account has no API token named {}",
            quoted(name)
        ))
    })
}

/// Makes a token expire now. It stays listed until [`remove`].
pub(in crate::api) async fn expire(
    broker: &Broker,
    account: &str,
    token: &ApiToken,
) -> Result<(), Rejection> {
    // A broker whose clock is behind must reject it too.
    let expired = ApiToken {
        expires: token.created,
        ..token.clone()
    };
    replace(broker, account, token, Some(&expired)).await
}

pub(in crate::api) async fn remove(
    broker: &Broker,
    account: &str,
    token: &ApiToken,
) -> Result<(), Rejection> {
    replace(broker, account, token, None).await
}

/// Leaves a later token of the same name alone.
async fn replace(
    broker: &Broker,
    account: &str,
    token: &ApiToken,
    next: Option<&ApiToken>,
) -> Result<(), Rejection> {
    let key = keys::api_token(account, &token.name);
    loop {
        let mut transaction = broker.transaction();
        let stored = transaction.get::<ApiToken>(&key).await?;
        if stored.is_none_or(|it| it.digest != token.digest) {
            return Ok(());
        }
        match next {
            Some(next) => transaction.put(key.clone(), next, None),
            None => transaction.delete(key.clone()),
        }
        if transaction.commit().await?.is_some() {
            return Ok(());
        }
    }
}

impl User {
    /// Whether this is an API token that has been revoked since the request began.
    pub(in crate::api) async fn is_revoked(&self, broker: &Broker) -> Result<bool, Rejection> {
        if self.kind != UserKind::ApiToken {
            return Ok(false);
        }
        let stored = broker.transaction().get::<ApiToken>(&self.key).await?;
        Ok(stored.is_none_or(|it| (it.created, it.expires) != (self.started, self.expires)))
    }
}

impl Logins {
    /// The holder of an API token. `text` is what follows its prefix.
    pub(in crate::api) async fn verify_api_token(
        &self,
        broker: &Broker,
        text: &str,
    ) -> Result<User, LoginError> {
        let [account, name, secret] = Vec::from_iter(text.splitn(3, '_'))[..] else {
            return Err(LoginError::NoApiToken);
        };
        let account = self.accounts.all().find(|it| it.name == account);
        let account = account
            // With `admins`, the lock only replaces the password with their logins.
            .filter(|it| !it.locked || !it.admins.is_empty())
            .filter(|_| check_label(name).is_ok())
            .ok_or(LoginError::NoApiToken)?;
        let key = keys::api_token(&account.name, name);
        let now = clock::now();
        let is_valid = |it: &ApiToken| {
            verify_slices_are_equal(it.digest.as_bytes(), digest_of(secret).as_bytes()).is_ok()
                && now < it.expires
        };
        let mut transaction = broker.transaction();
        let token = transaction.get::<ApiToken>(&key).await?;
        let mut token = token.filter(is_valid).ok_or(LoginError::NoApiToken)?;
        if token
            .last_used
            .is_none_or(|it| it.abs_diff(now) >= LAST_USE_PRECISION)
        {
            token.last_used = Some(now);
            transaction.put(key.clone(), &token, None);
            // After a conflict, another request has recorded its use, or the token has just been revoked.
            transaction.commit().await?;
        }
        Ok(User {
            id: format!("token-{}-{}", token.name, token.created),
            name: token.name,
            kind: UserKind::ApiToken,
            accounts: vec![(
                Arc::clone(account),
                Arc::new(Roles::single(token.role, token.clusters)),
            )],
            started: token.created,
            expires: token.expires,
            key,
        })
    }
}

/// The token of this name, as the account's users see it in histories and lists.
pub(in crate::api) fn label(name: &str) -> String {
    format!("token {name}")
}

fn lifetime(given: Option<&str>) -> Result<Duration, Rejection> {
    let Some(text) = given else {
        return Ok(DEFAULT_LIFETIME);
    };
    let lifetime = parse_duration(text, LIFETIMES)
        .ok()
        .filter(|it| LIFETIMES.contains(it));
    lifetime.ok_or_else(|| {
        Rejection::Invalid(format!(
            "expires: {} is not a duration from 10m to 365d",
            quoted(text)
        ))
    })
}

fn check_clusters(patterns: &[String]) -> Result<(), Rejection> {
    let invalid = |reason: String| Rejection::Invalid(format!("clusters: {reason}"));
    if !(1..=MAX_CLUSTER_PATTERNS).contains(&patterns.len()) {
        return Err(invalid(format!(
            "list 1 to {MAX_CLUSTER_PATTERNS} names, or leave the field out for all clusters"
        )));
    }
    let checked = patterns.iter().try_for_each(|it| check_cluster_pattern(it));
    checked.map_err(|reason| invalid(reason.to_string()))
}

fn digest_of(secret: &str) -> String {
    URL_SAFE_NO_PAD.encode(digest(&SHA256, secret.as_bytes()))
}
