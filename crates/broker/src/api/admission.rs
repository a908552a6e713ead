//! Admits authenticated requests within their account's share of the API.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use crate::decisions::api_shares::{ApiShares, Demand, Excess};

/// Every bucket has a token again after this time.
pub(super) const RETRY_AFTER_SECONDS: u64 = 1;

/// The shares of both APIs.
#[derive(Default)]
pub(super) struct Admission(Mutex<ApiShares>);

/// A request in flight. It ends when this is dropped, also if the client disconnects.
pub(super) struct InFlight<'a> {
    admission: &'a Admission,
    account: String,
}

impl Admission {
    /// Waits for the request's turn.
    pub(super) async fn admit(&self, demand: Demand<'_>) -> Result<InFlight<'_>, Excess> {
        let delay = self.lock().admit(demand, Instant::now())?;
        let in_flight = InFlight {
            admission: self,
            account: demand.account.to_owned(),
        };
        if !delay.is_zero() {
            tokio::time::sleep(delay).await;
        }
        if demand.is_change {
            self.lock().admit_change(demand, Instant::now())?;
        }
        Ok(in_flight)
    }

    fn lock(&self) -> MutexGuard<'_, ApiShares> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        self.admission.lock().finish(&self.account);
    }
}
