//! The running requests for new tokens from the OIDC provider.
//!
//! The provider may revoke the previous refresh token when it issues a new one. A request that has been sent must therefore
//! run until its result is stored, also if the client hangs up or the broker receives SIGTERM.

use std::sync::Arc;

use tokio::sync::{
    OwnedRwLockReadGuard, OwnedRwLockWriteGuard, OwnedSemaphorePermit, RwLock, Semaphore,
};

use super::LoginError;

/// Anyone can send a code, so only this many are redeemed at once.
const MAX_LOGINS: usize = 16;

/// The renewals of one broker.
#[derive(Clone)]
pub(crate) struct Renewals {
    /// Each renewal holds a read lock, and a stopping broker takes the write lock.
    running: Arc<RwLock<()>>,
    logins: Arc<Semaphore>,
}

/// The permission to start one renewal.
pub(super) struct RenewalPermit {
    _running: OwnedRwLockReadGuard<()>,
    _login: Option<OwnedSemaphorePermit>,
}

impl Default for Renewals {
    fn default() -> Self {
        Self {
            running: Arc::default(),
            logins: Arc::new(Semaphore::new(MAX_LOGINS)),
        }
    }
}

impl Renewals {
    /// Does not return once the broker is about to exit.
    pub(super) async fn permit_recheck(&self) -> RenewalPermit {
        RenewalPermit {
            _running: Arc::clone(&self.running).read_owned().await,
            _login: None,
        }
    }

    /// As [`Self::permit_recheck`], but it first waits until fewer than [`MAX_LOGINS`] run.
    pub(super) async fn permit_login(&self) -> RenewalPermit {
        let login = Arc::clone(&self.logins).acquire_owned().await;
        RenewalPermit {
            _running: Arc::clone(&self.running).read_owned().await,
            _login: Some(login.expect("the semaphore is never closed")),
        }
    }

    /// Waits for the running renewals. No other starts while the result is held.
    pub(crate) async fn finish(&self) -> OwnedRwLockWriteGuard<()> {
        if self.running.try_write().is_err() {
            tracing::info!("waiting for the OIDC provider's responses");
        }
        Arc::clone(&self.running).write_owned().await
    }
}

impl RenewalPermit {
    /// Runs a renewal in a task of its own, which continues if the caller is dropped.
    pub(super) async fn run<T: Send + 'static>(
        self,
        renewal: impl Future<Output = Result<T, LoginError>> + Send + 'static,
    ) -> Result<T, LoginError> {
        let task = tokio::spawn(async move {
            let result = renewal.await;
            drop(self);
            result
        });
        task.await.unwrap_or(Err(LoginError::NoSession))
    }
}
