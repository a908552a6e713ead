//! One refresh token for all sessions of a person, for a provider at which each login revokes the previous one.
//!
//! The record holds the grant of the newest login, encrypted with HPKE (RFC 9180) for each session. A session's private key is
//! encrypted with its token, so a copy of the store opens nothing, and a login can give its grant to sessions whose tokens the
//! broker does not have. At most one request uses the refresh token at a time, and its result never overwrites a later login.
//! A login replaces the record only with a grant that the provider did not reject after the record was read, so the order in
//! which two logins arrive does not matter.

use std::collections::BTreeMap;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use rustls::crypto::aws_lc_rs::hpke::DH_KEM_X25519_HKDF_SHA256_AES_256 as SUITE;
use rustls::crypto::hpke::{EncapsulatedSecret, Hpke as _, HpkePublicKey};
use serde::{Deserialize, Serialize};
use store::{LeaseId, Range};

use super::LoginError;
use super::oidc::{self, Grant, Provider};
use super::recheck::{self, POLL};
use super::token::Token;
use crate::model::clock::{self, Millis};
use crate::shared::Broker;
use crate::storage::database::{decode, keys};

/// How long a login may take to store its grant after the provider has revoked the previous one.
const LOGIN_GRACE: Duration = Duration::from_secs(5);

/// The record of one person.
#[derive(Serialize, Deserialize)]
pub(super) struct SharedGrant {
    /// The grant's key for each session that existed at the newest login, by [`SessionKey::recipient`].
    keys: BTreeMap<String, SealedKey>,
    /// An encrypted [`Grant`].
    grant: String,
    /// Since when a request is using the refresh token.
    rechecking: Option<Millis>,
    /// Whether the provider was unavailable for the last request. Those that waited for it share that result.
    #[serde(default)]
    was_unavailable: bool,
}

/// An HPKE message, in Base64.
#[derive(Serialize, Deserialize)]
struct SealedKey {
    encapsulated: String,
    ciphertext: String,
}

/// The key pair with which one session reads its person's [`SharedGrant`].
#[derive(Serialize, Deserialize)]
pub(super) struct SessionKey {
    /// The public key, in Base64.
    pub(super) recipient: String,
    /// Encrypted with the session's token.
    private: String,
}

impl SessionKey {
    pub(super) fn generate(token: &Token) -> Self {
        let pair = SUITE.generate_key_pair();
        let (public, private) = pair.expect("the system has randomness");
        Self {
            recipient: URL_SAFE_NO_PAD.encode(public.0),
            private: token.encrypt(private.secret_bytes().to_vec()),
        }
    }

    /// Returns the shared grant if the person has no session left. This key's own session has ended.
    pub(super) async fn grant_if_last(
        &self,
        broker: &Broker,
        token: &Token,
    ) -> Result<Option<Grant>, LoginError> {
        // The grant is read first: a login adds its session before it replaces the grant.
        let mut transaction = broker.transaction();
        let shared: Option<SharedGrant> = transaction.get(&keys::shared_grant(&token.user)).await?;
        let others = transaction
            .read(Range::prefix(&keys::session(&token.user, "")))
            .await?;
        let shared = shared.filter(|_| others.is_empty());
        Ok(shared.and_then(|it| it.open(self, token)).map(|it| it.0))
    }

    /// Returns the provider's current groups of the person, and stores the renewed grant.
    ///
    /// # Errors
    /// If the store fails, or this session cannot read the grant. The provider's errors are in the inner result.
    pub(super) async fn refresh(
        &self,
        broker: &Broker,
        provider: &Provider,
        token: &Token,
    ) -> Result<Result<Vec<String>, oidc::Error>, LoginError> {
        let key = keys::shared_grant(&token.user);
        let mut has_waited = false;
        loop {
            let mut transaction = broker.transaction();
            let entry = transaction.entry(&key).await?;
            let entry = entry.ok_or(LoginError::NoSession)?;
            let mut shared: SharedGrant = decode(&entry)?;
            let now = clock::now();
            if recheck::is_running(shared.rechecking, now) {
                has_waited = true;
                tokio::time::sleep(POLL).await;
                continue;
            }
            if has_waited && shared.rechecking.is_none() && shared.was_unavailable {
                return Ok(Err(oidc::Error::Unavailable));
            }
            let (mut grant, cipher) = shared.open(self, token).ok_or(LoginError::NoSession)?;
            shared.rechecking = Some(now);
            transaction.put(key.clone(), &shared, entry.lease);
            let Some(claimed) = transaction.commit().await? else {
                continue;
            };
            let groups = provider.refresh(&mut grant).await;

            let mut transaction = broker.transaction();
            let current = transaction.entry(&key).await?;
            // Otherwise a login has replaced the grant, and the provider may have rejected ours for that reason.
            if current.is_some_and(|it| it.modified == claimed) {
                shared.grant = grant.encrypt(&cipher);
                shared.rechecking = None;
                shared.was_unavailable = matches!(groups, Err(oidc::Error::Unavailable));
                transaction.put(key.clone(), &shared, entry.lease);
                if transaction.commit().await?.is_none() {
                    continue;
                }
                let is_rejected = matches!(groups, Err(oidc::Error::Rejected(_)));
                if !is_rejected || !is_replaced_soon(broker, &key, entry.lease).await? {
                    return Ok(groups);
                }
            }
        }
    }
}

/// Waits for a login that may have revoked the grant, and has yet to store its own. Each login's record has a new lease.
async fn is_replaced_soon(
    broker: &Broker,
    key: &str,
    lease: Option<LeaseId>,
) -> Result<bool, LoginError> {
    let deadline = tokio::time::Instant::now() + LOGIN_GRACE;
    while tokio::time::Instant::now() < deadline {
        tokio::time::sleep(POLL).await;
        let current = broker.transaction().entry(key).await?;
        if current.is_some_and(|it| it.lease != lease) {
            return Ok(true);
        }
    }
    Ok(false)
}

impl SharedGrant {
    /// Encrypts a grant for the sessions with these values of [`SessionKey::recipient`].
    pub(super) fn seal(grant: &Grant, recipients: Vec<String>) -> Self {
        // A token that opens no session serves as the key.
        let cipher = Token::generate("shared grant");
        let seal_for = |recipient: String| {
            let public = HpkePublicKey(URL_SAFE_NO_PAD.decode(&recipient).ok()?);
            let sealed = SUITE.seal(&[], &[], cipher.text().as_bytes(), &public);
            let (encapsulated, ciphertext) = sealed.ok()?;
            let key = SealedKey {
                encapsulated: URL_SAFE_NO_PAD.encode(encapsulated.0),
                ciphertext: URL_SAFE_NO_PAD.encode(ciphertext),
            };
            Some((recipient, key))
        };
        Self {
            keys: recipients.into_iter().filter_map(seal_for).collect(),
            grant: grant.encrypt(&cipher),
            rechecking: None,
            was_unavailable: false,
        }
    }

    /// Returns the grant, and the key that it is encrypted with.
    fn open(&self, key: &SessionKey, token: &Token) -> Option<(Grant, Token)> {
        let sealed = self.keys.get(&key.recipient)?;
        let encapsulated = EncapsulatedSecret(URL_SAFE_NO_PAD.decode(&sealed.encapsulated).ok()?);
        let ciphertext = URL_SAFE_NO_PAD.decode(&sealed.ciphertext).ok()?;
        let private = token.decrypt(&key.private)?.into();
        let opened = SUITE.open(&encapsulated, &[], &[], &ciphertext, &private);
        let cipher = Token::parse(str::from_utf8(&opened.ok()?).ok()?)?;
        Some((Grant::decrypt(&self.grant, &cipher)?, cipher))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::api::login::sessions::MAX_SESSIONS;

    #[test]
    fn only_a_listed_session_with_its_token_reads_the_grant() {
        let grant = json!({"subject": "ann", "access_token": "access", "refresh_token": "refresh"});
        let tokens = Vec::from_iter((0..=MAX_SESSIONS).map(|_| Token::generate("ann")));
        let keys = Vec::from_iter(tokens.iter().map(SessionKey::generate));
        let listed = keys[..MAX_SESSIONS].iter().map(|it| it.recipient.clone());
        let sealed = serde_json::from_value(grant.clone()).unwrap();
        let shared = SharedGrant::seal(&sealed, listed.collect());
        let open = |key: usize, token: usize| {
            json!(shared.open(&keys[key], &tokens[token]).map(|it| it.0))
        };
        assert_eq!(open(0, 0), grant);
        assert_eq!(open(MAX_SESSIONS - 1, MAX_SESSIONS - 1), grant);
        assert_eq!(open(0, 1), json!(null));
        assert_eq!(open(MAX_SESSIONS, MAX_SESSIONS), json!(null));
    }
}
