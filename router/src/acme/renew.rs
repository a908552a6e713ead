//! Renewal on the operator's request.

use std::sync::Arc;
use std::time::Duration;

use registry::acme::OPERATOR;

use super::context::{Context, now};
use super::outcome::request_renewal;
use super::wanted::Wanted;

const STORE_TIMEOUT: Duration = Duration::from_secs(10);

/// Stores requests for a renewal, which any router then carries out.
#[derive(Clone)]
pub struct Renewals(pub(super) Arc<Context>);

impl Renewals {
    /// Makes the order of a name due now. Returns the last error that concerns it, if any.
    ///
    /// # Errors
    /// The name has no automatic certificate, or the store fails.
    pub async fn request(&self, name: &str) -> Result<Option<String>, String> {
        let status = self.0.metrics.acme.status();
        let find = |name: &str| status.names.iter().find(|it| it.name == name);
        let Some(known) = find(name) else {
            let wildcard = name
                .split_once('.')
                .and_then(|(_, parent)| find(&format!("*.{parent}")));
            let help = match wildcard {
                Some(it) => format!("renew '{}' instead", it.name),
                None => "/acme on the admin listener lists the names that do".to_owned(),
            };
            return Err(format!(
                "it has no automatic certificate of its own; {help}"
            ));
        };
        let wanted = Wanted {
            name: name.to_owned(),
            tenant: known.tenant.as_deref().unwrap_or(OPERATOR).into(),
            owner: None,
            served: None,
        };
        let stored = self.0.edit(&wanted, |it| request_renewal(it, now()));
        let stored = tokio::time::timeout(STORE_TIMEOUT, stored).await;
        let stored =
            stored.map_err(|_| "the store is unreachable or full; see the router's log")?;
        stored.map_err(|error| error.to_string())?;
        tracing::info!(name, "certificate renewal requested");
        Ok(status.error.clone().or_else(|| known.error.clone()))
    }
}
