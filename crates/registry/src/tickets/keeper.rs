//! Commits new secrets when it is time.

use std::sync::Arc;
use std::time::Duration;

use registry_client::jitter::{Pauses, fraction};
use tokio::sync::Notify;

use super::{SLACK, TicketState, plan};
use crate::keys::{self, STORE_FORMAT, TICKET_FRESH, TICKET_SECRETS};
use crate::record::{TicketSecrets, is_newer};
use crate::shared::RouteRegistry;
use crate::store::{Committed, Listing, Range, Store, StoreError};

/// After a rotation that failed.
const PAUSES: Pauses = Pauses::new(Duration::from_millis(500), Duration::from_secs(30));
/// Routers see the lease end at the same moment. Each waits for a random part of this, so that most
/// find the work done.
const MANNERS: Duration = Duration::from_secs(1);

/// Says that the secrets in the store are no longer young.
#[derive(Clone, Debug)]
pub struct Due(Arc<Notify>);

/// Rotates the secrets when it is told that they are no longer young.
pub struct Rotation {
    due: Arc<Notify>,
    period: Duration,
}

/// How one attempt at a rotation ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rotated {
    /// There was nothing to do.
    Young,
    /// This router did it; this epoch encrypts now.
    Here(u64),
    /// Another router was first.
    Elsewhere,
}

/// Why secrets were not rotated.
#[derive(Debug, thiserror::Error)]
pub enum RotationError {
    /// The store did not do it, or not for certain.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// What is there was not written by this version, and is not to be replaced by it.
    #[error("the ticket secrets in the store cannot be read: {0}")]
    Unreadable(String),
    /// The system hands out no random numbers.
    #[error("cannot get random bytes from the operating system")]
    Random,
}

/// Two ends of the same work: whoever follows the store has one, the other runs as a task. `period` is how
/// long each secret encrypts.
#[must_use]
pub fn rotation(period: Duration) -> (Due, Rotation) {
    let due = Arc::new(Notify::new());
    (Due(Arc::clone(&due)), Rotation { due, period })
}

impl Due {
    /// It is time to look.
    pub fn tell(&self) {
        self.0.notify_one();
    }
}

impl Rotation {
    /// Looks once at the start, and then whenever it is due, until the runtime ends. Nothing
    /// is written while the store is not followed: it may be another one than it should be.
    pub async fn run(self, registry: &RouteRegistry) {
        loop {
            registry.wait_until_reachable().await;
            self.rotate_until_done(registry).await;
            self.due.notified().await;
            tokio::time::sleep(MANNERS.mul_f64(fraction())).await;
        }
    }

    async fn rotate_until_done(&self, registry: &RouteRegistry) {
        let mut pauses = PAUSES;
        loop {
            match rotate(&registry.store, self.period).await {
                Ok(Rotated::Here(epoch)) => {
                    return tracing::info!(epoch, "session ticket secrets rotated");
                }
                Ok(Rotated::Young | Rotated::Elsewhere) => return,
                Err(error) => {
                    // The follower tells of a store that is out of reach.
                    match &error {
                        RotationError::Store(StoreError::Unavailable(_)) => {
                            tracing::debug!(%error, "cannot rotate the session ticket secrets");
                        }
                        _ => tracing::error!(%error, "cannot rotate the session ticket secrets"),
                    }
                    tokio::time::sleep(pauses.next(fraction())).await;
                    registry.wait_until_reachable().await;
                }
            }
        }
    }
}

/// Replaces the secrets if they are no longer young.
///
/// # Errors
/// If the store does not answer in time, among others. Whether the commit was made is then unknown,
/// so its lease is left to end by itself: without it new secrets would not count as young.
pub async fn rotate(store: &Store, period: Duration) -> Result<Rotated, RotationError> {
    let keys = [TICKET_FRESH, TICKET_SECRETS, STORE_FORMAT].map(Range::key);
    let state = TicketState::read(&store.read(&keys).await?)?;
    if state.is_young() {
        return Ok(Rotated::Young);
    }
    let mut random = [[0; 32]; 2];
    for secret in &mut random {
        aws_lc_rs::rand::fill(secret).map_err(|_| RotationError::Random)?;
    }
    let lease = store.grant(period + SLACK).await?;
    let Some((secrets, commit)) = plan(&state, lease, random) else {
        return Ok(Rotated::Young);
    };
    match store.commit(&commit).await? {
        Committed::Done(_) => {
            let current = secrets.current().map_or(0, |current| current.epoch);
            Ok(Rotated::Here(current))
        }
        Committed::Conflict => {
            // It ends by itself as well.
            let _ = store.revoke(lease).await;
            Ok(Rotated::Elsewhere)
        }
    }
}

impl TicketState {
    /// What a listing says about tickets.
    fn read(listing: &Listing) -> Result<Self, RotationError> {
        let entry = |key| listing.entries.iter().find(|entry| entry.key == key);
        let format = entry(STORE_FORMAT);
        if format.is_some_and(|it| !keys::knows_format(&it.value)) {
            let reason = "a newer version manages this store";
            return Err(RotationError::Unreadable(reason.to_owned()));
        }
        let secrets = match entry(TICKET_SECRETS) {
            None => None,
            Some(entry) => {
                let unreadable = RotationError::Unreadable;
                if is_newer(&entry.value) {
                    return Err(unreadable("a newer version wrote them".to_owned()));
                }
                let secrets: TicketSecrets = serde_json::from_slice(&entry.value)
                    // The error of the JSON would quote a secret.
                    .map_err(|error| unreadable(format!("{:?} error in JSON", error.classify())))?;
                secrets
                    .check()
                    .map_err(|error| unreadable(error.to_string()))?;
                Some(secrets)
            }
        };
        Ok(Self {
            secrets,
            fresh: entry(TICKET_FRESH).is_some(),
            revision: listing.revision,
        })
    }
}
