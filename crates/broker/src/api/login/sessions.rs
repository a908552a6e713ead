//! Sessions in the store, where every broker finds them.

use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use store::{LeaseId, Range};
use tenant_api::Role;

use super::oidc::{self, Identity};
use super::token::Token;
use super::{LoginError, Logins, User};
use crate::model::clock::{self, Millis};
use crate::shared::Broker;
use crate::storage::database::{DatabaseError, decode, keys};

const LIFETIME: Duration = Duration::from_secs(7 * 86_400);
/// Of one user. A further login ends the oldest.
const MAX_SESSIONS: usize = 200;
/// Outlasts the requests of one recheck.
const RECHECK_TIMEOUT: Millis = 40_000;
/// How far another broker's clock may be ahead.
const CLOCK_TOLERANCE: Millis = 5_000;
const POLL: Duration = Duration::from_millis(100);

#[derive(Serialize, Deserialize)]
struct Session {
    name: String,
    expires: Millis,
    proof: Proof,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Proof {
    /// The fingerprint of the password of the account [`Session::name`].
    Password(String),
    Oidc(Person),
}

#[derive(Serialize, Deserialize)]
struct Person {
    issuer: String,
    groups: Vec<String>,
    /// An [`oidc::Grant`], encrypted with the session's token.
    grant: String,
    /// When the provider last confirmed the groups.
    checked: Millis,
    /// Since when a request is asking it again. Providers revoke a refresh token that is used twice.
    rechecking: Option<Millis>,
}

impl Logins {
    /// Starts a session for an account whose password is verified. Returns its token.
    pub(in crate::api) async fn start_for_account(
        &self,
        broker: &Broker,
        name: &str,
    ) -> Result<(String, User), LoginError> {
        let (_, password) = self
            .accounts
            .with_password(name)
            .ok_or(LoginError::NoSession)?;
        let token = Token::generate(&format!("account {name}"));
        let proof = Proof::Password(token.fingerprint(password.as_ref()));
        self.start(broker, &token, name, proof, LIFETIME).await
    }

    /// The same for a person whom the provider has identified.
    pub(in crate::api) async fn start_for_person(
        &self,
        broker: &Broker,
        identity: &Identity,
    ) -> Result<(String, User), LoginError> {
        let token = Token::generate(&format!(
            "user {} {}",
            identity.issuer, identity.grant.subject
        ));
        let person = self.person(identity, &token);
        if person.groups.is_empty() {
            return Err(LoginError::NoAccount(identity.name.clone()));
        }
        let lifetime = identity.lifetime.map_or(LIFETIME, |it| it.min(LIFETIME));
        self.start(
            broker,
            &token,
            &identity.name,
            Proof::Oidc(person),
            lifetime,
        )
        .await
    }

    async fn start(
        &self,
        broker: &Broker,
        token: &Token,
        name: &str,
        proof: Proof,
        lifetime: Duration,
    ) -> Result<(String, User), LoginError> {
        let session = Session {
            name: name.to_owned(),
            expires: clock::after(clock::now(), lifetime),
            proof,
        };
        let user = self.user(&session, token).ok_or(LoginError::NoSession)?;
        let own = Range::prefix(&keys::session(&token.user, ""));
        let mut earlier = broker.transaction().read(own).await?;
        earlier.sort_by_key(|it| std::cmp::Reverse(it.created));
        for entry in earlier.iter().skip(MAX_SESSIONS - 1) {
            end(broker, entry.lease).await?;
        }
        let lease = broker
            .store
            .grant(LIFETIME)
            .await
            .map_err(DatabaseError::from)?;
        let mut transaction = broker.transaction();
        transaction.put(token.key(), &session, Some(lease));
        transaction.commit().await?;
        Ok((token.text(), user))
    }

    /// The holder of a token. A person's groups are at most `oidc.recheck_after` old.
    pub(in crate::api) async fn resume(
        self: &Arc<Self>,
        broker: &Arc<Broker>,
        token: &str,
    ) -> Result<User, LoginError> {
        let token = Token::parse(token).ok_or(LoginError::NoSession)?;
        loop {
            let (mut transaction, now) = (broker.transaction(), clock::now());
            let entry = transaction
                .entry(&token.key())
                .await?
                .ok_or(LoginError::NoSession)?;
            let mut session: Session = decode(&entry)?;
            let user = self.user(&session, &token).filter(|it| now < it.expires);
            let Some(user) = user else {
                end(broker, entry.lease).await?;
                return Err(LoginError::NoSession);
            };
            let (Proof::Oidc(person), Some(provider)) = (&mut session.proof, &self.provider) else {
                return Ok(user);
            };
            let until = clock::after(person.checked, provider.config.recheck_after);
            if (person.checked.saturating_sub(CLOCK_TOLERANCE)..until).contains(&now) {
                return Ok(user);
            }
            if person
                .rechecking
                .is_some_and(|it| it.abs_diff(now) < RECHECK_TIMEOUT)
            {
                tokio::time::sleep(POLL).await;
                continue;
            }
            person.rechecking = Some(now);
            transaction.put(token.key(), &session, entry.lease);
            if transaction.commit().await?.is_none() {
                continue;
            }
            let (logins, broker) = (Arc::clone(self), Arc::clone(broker));
            // In a task of its own: if the client hangs up, the new refresh token must still be stored.
            let recheck =
                tokio::spawn(
                    async move { logins.recheck(&broker, &token, session, entry.lease).await },
                );
            return recheck.await.unwrap_or(Err(LoginError::NoSession));
        }
    }

    /// Asks the provider again. While that is down, the session is neither usable nor ended.
    async fn recheck(
        &self,
        broker: &Broker,
        token: &Token,
        mut session: Session,
        lease: Option<LeaseId>,
    ) -> Result<User, LoginError> {
        let (Proof::Oidc(person), Some(provider)) = (&mut session.proof, &self.provider) else {
            return Err(LoginError::NoSession);
        };
        let grant = token
            .decrypt(&person.grant)
            .and_then(|it| serde_json::from_slice(&it).ok());
        let mut grant = grant.ok_or(LoginError::NoSession)?;
        let result = provider.refresh(&mut grant).await;
        (person.grant, person.rechecking) = (encrypted(&grant, token), None);
        match &result {
            Ok(groups) => (person.groups, person.checked) = (self.relevant(groups), clock::now()),
            Err(oidc::Error::Rejected(_)) => person.groups.clear(),
            Err(oidc::Error::Unavailable) => {}
        }
        let Some(user) = self.user(&session, token) else {
            tracing::info!(
                user = session.name,
                cause = result.err().map(|it| it.to_string()),
                "ending a session: the OIDC provider no longer grants access"
            );
            end(broker, lease).await?;
            return Err(LoginError::NoSession);
        };
        let mut transaction = broker.transaction();
        // After a logout, the lease is gone and this fails.
        transaction.put(token.key(), &session, lease);
        transaction.commit().await?;
        result?;
        Ok(user)
    }

    fn person(&self, identity: &Identity, token: &Token) -> Person {
        Person {
            issuer: identity.issuer.clone(),
            groups: self.relevant(&identity.groups),
            grant: encrypted(&identity.grant, token),
            checked: clock::now(),
            rechecking: None,
        }
    }

    /// `None` if the broker's settings give the session no account.
    fn user(&self, session: &Session, token: &Token) -> Option<User> {
        let accounts = match &session.proof {
            Proof::Password(fingerprint) => {
                let (account, password) = self.accounts.with_password(&session.name)?;
                (*fingerprint == token.fingerprint(password.as_ref())).then_some(())?;
                vec![(Arc::clone(account), Role::Admin)]
            }
            Proof::Oidc(person) => {
                (self.provider.as_ref()?.config.issuer == person.issuer).then_some(())?;
                self.accounts_of(&person.groups)
            }
        };
        (!accounts.is_empty()).then(|| User {
            id: token.user.clone(),
            name: session.name.clone(),
            is_person: matches!(session.proof, Proof::Oidc(_)),
            accounts,
            expires: session.expires,
            key: token.key(),
        })
    }
}

impl User {
    pub(in crate::api) async fn log_out(&self, broker: &Broker) -> Result<(), DatabaseError> {
        let entry = broker.transaction().entry(&self.key).await?;
        end(broker, entry.and_then(|it| it.lease)).await
    }
}

fn encrypted(grant: &oidc::Grant, token: &Token) -> String {
    token.encrypt(serde_json::to_vec(grant).expect("it has only text"))
}

/// A session's record goes with its lease.
async fn end(broker: &Broker, lease: Option<LeaseId>) -> Result<(), DatabaseError> {
    match lease {
        Some(lease) => Ok(broker.store.revoke(lease).await?),
        None => Ok(()),
    }
}
