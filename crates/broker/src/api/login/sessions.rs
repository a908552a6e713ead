//! Sessions in the store, where every broker finds them.

use std::sync::Arc;
use std::time::Duration;

use oauth2::RedirectUrl;
use serde::{Deserialize, Serialize};
use store::{LeaseId, Range};
use tenant_api::{CodeLogin, Role};

use super::oidc::{self, Identity, Provider};
use super::recheck::{self, POLL};
use super::shared_grant::{SessionKey, SharedGrant};
use super::token::Token;
use super::{GroupCheck, LoginError, Logins, Roles, User, UserKind};
use crate::model::clock::{self, Millis};
use crate::shared::Broker;
use crate::storage::database::{DatabaseError, decode, keys};

const LIFETIME: Duration = Duration::from_secs(7 * 86_400);
/// Of one user. A further login ends the oldest.
pub(super) const MAX_SESSIONS: usize = 200;
/// How far another broker's clock may be ahead.
const CLOCK_TOLERANCE: Millis = 5_000;

#[derive(Serialize, Deserialize)]
pub(super) struct Session {
    name: String,
    pub(super) expires: Millis,
    proof: Proof,
    /// Sessions from 0.2.0 have none.
    pub(super) origin: Option<Origin>,
}

/// When and from where a user has logged in.
#[derive(Clone, Serialize, Deserialize)]
pub(in crate::api) struct Origin {
    pub(in crate::api) time: Millis,
    pub(in crate::api) address: std::net::IpAddr,
    pub(in crate::api) user_agent: Option<String>,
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
    grant: StoredGrant,
    /// When the provider last confirmed the groups.
    checked: Millis,
    /// Since when a request is asking it again. Providers revoke a refresh token that is used twice.
    rechecking: Option<Millis>,
}

/// Where a session has its [`oidc::Grant`].
#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum StoredGrant {
    /// Encrypted with the session's token.
    Own(String),
    /// In the person's [`SharedGrant`].
    Shared(SessionKey),
}

impl Session {
    fn recipient(&self) -> Option<String> {
        let Proof::Oidc(person) = &self.proof else {
            return None;
        };
        match &person.grant {
            StoredGrant::Own(_) => None,
            StoredGrant::Shared(key) => Some(key.recipient.clone()),
        }
    }
}

impl Logins {
    /// Starts a session for an account whose password is verified. Returns its token.
    pub(in crate::api) async fn start_for_account(
        &self,
        broker: &Broker,
        name: &str,
        origin: Origin,
    ) -> Result<(String, User), LoginError> {
        let (_, password) = self
            .accounts
            .with_password(name)
            .ok_or(LoginError::NoSession)?;
        let token = Token::generate(&format!("account {name}"));
        let proof = Proof::Password(token.fingerprint(password.as_ref()));
        let session = Session {
            name: name.to_owned(),
            expires: clock::after(clock::now(), LIFETIME),
            proof,
            origin: Some(origin),
        };
        let (user, _) = self.start(broker, &token, &session).await?;
        Ok((token.text(), user))
    }

    /// Redeems an authorization code, and starts a session for the person. Returns its token.
    pub(in crate::api) async fn start_with_code(
        self: &Arc<Self>,
        broker: &Arc<Broker>,
        redirect: RedirectUrl,
        login: CodeLogin,
        origin: Origin,
    ) -> Result<(String, User), LoginError> {
        let logins = Arc::clone(self);
        let broker = Arc::clone(broker);
        let renewal = async move {
            let provider = logins.provider.as_ref().ok_or(LoginError::NoSession)?;
            let identity = provider
                .log_in(redirect, login.code, login.code_verifier)
                .await?;
            logins
                .start_for_person(&broker, provider, identity, origin)
                .await
        };
        self.renewals.permit_login().await.run(renewal).await
    }

    async fn start_for_person(
        &self,
        broker: &Broker,
        provider: &Provider,
        identity: Identity,
        origin: Origin,
    ) -> Result<(String, User), LoginError> {
        let token = Token::generate(&format!(
            "user {} {}",
            identity.issuer, identity.grant.subject
        ));
        let person = self.person(&identity, &token);
        self.note_groups(broker, &token.user, &identity.name, &person.groups)
            .await?;
        if person.groups.is_empty() {
            tracing::info!(
                user = identity.name,
                claims = identity.claims,
                "refusing a login: the person is in no group that has access"
            );
            return Err(LoginError::NoAccount {
                name: identity.name.clone(),
                claims: identity.claims.clone(),
            });
        }
        let is_shared = matches!(person.grant, StoredGrant::Shared(_));
        let lifetime = identity.lifetime.map_or(LIFETIME, |it| it.min(LIFETIME));
        let session = Session {
            name: identity.name.clone(),
            expires: clock::after(clock::now(), lifetime),
            proof: Proof::Oidc(person),
            origin: Some(origin),
        };
        let (user, lease) = self.start(broker, &token, &session).await?;
        if is_shared && let Err(error) = share(broker, provider, &token.user, identity.grant).await
        {
            end(broker, Some(lease)).await?;
            return Err(error);
        }
        Ok((token.text(), user))
    }

    /// Stores a session.
    async fn start(
        &self,
        broker: &Broker,
        token: &Token,
        session: &Session,
    ) -> Result<(User, LeaseId), LoginError> {
        let user = self.user(session, token).ok_or(LoginError::NoSession)?;
        let own = Range::prefix(&keys::session(&token.user, ""));
        let mut earlier = broker.transaction().read(own).await?;
        earlier.sort_by_key(|it| std::cmp::Reverse(it.created));
        for entry in earlier.iter().skip(MAX_SESSIONS - 1) {
            end(broker, entry.lease).await?;
        }
        let lease = new_lease(broker).await?;
        let mut transaction = broker.transaction();
        transaction.put(token.key(), session, Some(lease));
        transaction.commit().await?;
        Ok((user, lease))
    }

    /// The holder of a session's token.
    pub(in crate::api) async fn resume(
        self: &Arc<Self>,
        broker: &Arc<Broker>,
        token: &str,
        check: GroupCheck,
    ) -> Result<User, LoginError> {
        let token = Token::parse(token).ok_or(LoginError::NoSession)?;
        // The value of `Person::checked` while this request waited for another one's recheck.
        let mut awaited = None;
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
            let is_current = (person.checked.saturating_sub(CLOCK_TOLERANCE)..until).contains(&now);
            if is_current || check == GroupCheck::Stored {
                return Ok(user);
            }
            if recheck::is_running(person.rechecking, now) {
                awaited = Some(person.checked);
                tokio::time::sleep(POLL).await;
                continue;
            }
            if person.rechecking.is_none() && awaited == Some(person.checked) {
                // That recheck has failed. If each waiting request tried again, the last would wait for all of them.
                return Err(oidc::Error::Unavailable.into());
            }
            let permit = self.renewals.permit_recheck().await;
            person.rechecking = Some(now);
            transaction.put(token.key(), &session, entry.lease);
            if transaction.commit().await?.is_none() {
                continue;
            }
            let (logins, broker) = (Arc::clone(self), Arc::clone(broker));
            let recheck =
                async move { logins.recheck(&broker, &token, session, entry.lease).await };
            return permit.run(recheck).await;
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
        let result = match &mut person.grant {
            StoredGrant::Own(stored) => {
                let grant = oidc::Grant::decrypt(stored, token);
                let mut grant = grant.ok_or(LoginError::NoSession)?;
                let result = provider.refresh(&mut grant).await;
                *stored = grant.encrypt(token);
                result
            }
            StoredGrant::Shared(key) => key.refresh(broker, provider, token).await?,
        };
        person.rechecking = None;
        match &result {
            Ok(groups) => (person.groups, person.checked) = (self.relevant(groups), clock::now()),
            Err(oidc::Error::Rejected(_)) => person.groups.clear(),
            Err(oidc::Error::Unavailable) => tracing::warn!(
                user = session.name,
                "suspending a session: the OIDC provider did not confirm the groups"
            ),
        }
        // An ended session says nothing about the person's groups.
        if result
            .as_ref()
            .err()
            .is_none_or(oidc::Error::is_disabled_user)
        {
            self.note_groups(broker, &token.user, &session.name, &person.groups)
                .await?;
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
        let provider = self.provider.as_ref();
        let grant = if provider.is_some_and(|it| it.config.share_refresh_token) {
            StoredGrant::Shared(SessionKey::generate(token))
        } else {
            StoredGrant::Own(identity.grant.encrypt(token))
        };
        Person {
            issuer: identity.issuer.clone(),
            groups: self.relevant(&identity.groups),
            grant,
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
                vec![(
                    Arc::clone(account),
                    Arc::new(Roles::single(Role::Admin, None)),
                )]
            }
            Proof::Oidc(person) => {
                (self.provider.as_ref()?.config.issuer == person.issuer).then_some(())?;
                self.accounts_of(&person.groups)
            }
        };
        let kind = match &session.proof {
            Proof::Password(_) => UserKind::Account,
            Proof::Oidc(_) => UserKind::Person,
        };
        (!accounts.is_empty()).then(|| User {
            id: token.user.clone(),
            name: session.name.clone(),
            kind,
            accounts,
            started: session.origin.as_ref().map_or(0, |it| it.time),
            expires: session.expires,
            key: token.key(),
        })
    }
}

impl Logins {
    /// Ends the session of this token, and revokes its refresh token unless another session shares that.
    pub(in crate::api) async fn log_out(
        &self,
        broker: &Broker,
        token: &str,
    ) -> Result<(), LoginError> {
        let token = Token::parse(token).ok_or(LoginError::NoSession)?;
        let Some(entry) = broker.transaction().entry(&token.key()).await? else {
            return Ok(());
        };
        end(broker, entry.lease).await?;
        let (Proof::Oidc(person), Some(provider)) =
            (decode::<Session>(&entry)?.proof, &self.provider)
        else {
            return Ok(());
        };
        let grant = match person.grant {
            StoredGrant::Own(stored) => oidc::Grant::decrypt(&stored, &token),
            StoredGrant::Shared(key) => key.grant_if_last(broker, &token).await?,
        };
        if let Some(grant) = grant {
            provider.revoke(grant).await;
        }
        Ok(())
    }
}

/// Replaces a person's [`SharedGrant`]. Its lease is its own, so that it outlasts every session and any logout.
async fn share(
    broker: &Broker,
    provider: &Provider,
    user: &str,
    mut grant: oidc::Grant,
) -> Result<(), LoginError> {
    let key = keys::shared_grant(user);
    let lease = new_lease(broker).await?;
    loop {
        let mut transaction = broker.transaction();
        let previous = transaction.entry(&key).await?;
        // A later login may have overtaken this one, and revoked its grant. If the provider does not say, this one is the best guess.
        if previous.is_some()
            && let Err(error @ oidc::Error::Rejected(_)) = provider.refresh(&mut grant).await
        {
            end(broker, Some(lease)).await?;
            return Err(error.into());
        }
        // The sessions are no condition of the transaction, because each recheck changes one. A login that adds one writes `key` next.
        let prefix = keys::session(user, "");
        let sessions: Vec<Session> = broker.transaction().all(&prefix).await?;
        let recipients = Vec::from_iter(sessions.iter().filter_map(Session::recipient));
        let shared = SharedGrant::seal(&grant, recipients);
        transaction.put(key.clone(), &shared, Some(lease));
        if transaction.commit().await?.is_some() {
            return Ok(end(broker, previous.and_then(|it| it.lease)).await?);
        }
    }
}

async fn new_lease(broker: &Broker) -> Result<LeaseId, DatabaseError> {
    Ok(broker.store.grant(LIFETIME).await?)
}

/// A session's record goes with its lease.
pub(super) async fn end(broker: &Broker, lease: Option<LeaseId>) -> Result<(), DatabaseError> {
    match lease {
        Some(lease) => Ok(broker.store.revoke(lease).await?),
        None => Ok(()),
    }
}
