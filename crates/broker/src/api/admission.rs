//! Admits authenticated requests within their account's share of the API, and gives each its entry in the audit log.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use axum::http::StatusCode;
use axum::http::header::RETRY_AFTER;
use axum::response::{IntoResponse as _, Response};

use super::audit_log::{AuditLog, Entry};
use super::response::error;
use crate::decisions::api_shares::{ApiShares, Demand, Excess};

/// Every bucket has a token again after this time.
const RETRY_AFTER_SECONDS: u64 = 2;

/// What both APIs charge an account's requests to.
pub(super) struct Accounting {
    shares: Mutex<ApiShares>,
    pub(super) audit_log: AuditLog,
}

/// A request in flight. It ends when this is dropped, also if the client disconnects or the request times out.
struct InFlight<'a> {
    accounting: &'a Accounting,
    demand: Demand<'a>,
    /// The request and its user, while it may take effect and has no entry yet.
    unlogged: Option<(&'a Entry, &'a str)>,
}

impl Accounting {
    pub(super) fn new(audit_log: AuditLog) -> Self {
        Self {
            shares: Mutex::default(),
            audit_log,
        }
    }

    /// Runs `handler` when it is the request's turn, or refuses the request. `who` names its user in the audit log.
    pub(super) async fn serve(
        &self,
        demand: Demand<'_>,
        entry: &Entry,
        who: &str,
        handler: impl Future<Output = Response>,
    ) -> Response {
        let result = self.run(demand, entry, who, handler).await;
        let is_refused = !matches!(&result, Ok(response) if !response.status().is_client_error());
        let response = result.unwrap_or_else(refusal);
        match is_refused {
            true => entry.refused(
                who,
                Some(demand.account),
                response.status(),
                &self.audit_log,
            ),
            false => entry.served(who, response.status(), &self.audit_log),
        }
        response
    }

    async fn run(
        &self,
        demand: Demand<'_>,
        entry: &Entry,
        who: &str,
        handler: impl Future<Output = Response>,
    ) -> Result<Response, Excess> {
        let delay = self.shares().admit(demand, Instant::now())?;
        let mut in_flight = InFlight {
            accounting: self,
            demand,
            unlogged: None,
        };
        if !delay.is_zero() {
            tokio::time::sleep(delay).await;
        }
        if demand.is_change {
            self.shares().admit_change(demand, Instant::now())?;
        }
        in_flight.unlogged = Some((entry, who));
        let response = handler.await;
        in_flight.unlogged = None;
        if demand.is_change && response.status().is_client_error() {
            self.shares().refund_change(demand);
        }
        Ok(response)
    }

    fn shares(&self) -> MutexGuard<'_, ApiShares> {
        self.shares.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn refusal(excess: Excess) -> Response {
    let description = format!(
        "too many {}: try again in {RETRY_AFTER_SECONDS} s",
        excess.subject()
    );
    (
        [(RETRY_AFTER, RETRY_AFTER_SECONDS.to_string())],
        error(StatusCode::TOO_MANY_REQUESTS, &description),
    )
        .into_response()
}

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        self.accounting.shares().finish(self.demand, Instant::now());
        if let Some((entry, who)) = self.unlogged {
            entry.interrupted(who, &self.accounting.audit_log);
        }
    }
}
