//! One check of one endpoint.

use std::time::Duration;

use config::route::HostMatch;
use daemon::probe;
use registry_client::types::Check;

use super::schedule::Job;
use crate::upstream::Endpoint;
use crate::upstream::connect::{ConnectError, Wanted, connect_to_check};

const USER_AGENT: &str = "gatehouse-check";

/// Why a check failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ProbeError {
    /// There was no connection.
    #[error("cannot connect: {0}")]
    Connect(#[from] ConnectError),
    /// No answer in time.
    #[error("timed out waiting for a response")]
    Timeout,
    /// The HTTP request failed.
    #[error(transparent)]
    Http(#[from] probe::Error),
    /// A mistake of ours.
    #[error("the check was aborted")]
    BrokeOff,
}

/// Connects as a request would, TLS included; with a path, asks for it as well. Takes at most as
/// long as the check allows.
pub(super) async fn probe(job: &Job) -> Result<(), ProbeError> {
    check_once(&job.endpoint, &job.spec.check, &host(&job.spec.host)).await
}

/// The same for any endpoint, with this Host header.
pub(crate) async fn check_once(
    endpoint: &Endpoint,
    check: &Check,
    host: &str,
) -> Result<(), ProbeError> {
    let timeout = patience(check);
    let attempt = async {
        let stream = connect_to_check(endpoint, timeout).await?;
        let Some(path) = &check.path else {
            return Ok(());
        };
        match endpoint.protocol.into() {
            Wanted::Http1 => probe::http1(stream, host, path, USER_AGENT).await?,
            Wanted::Http2 => {
                let scheme = if endpoint.tls.is_some() {
                    "https"
                } else {
                    "http"
                };
                probe::http2(stream, &format!("{scheme}://{host}{path}"), USER_AGENT).await?;
            }
        }
        Ok(())
    };
    tokio::time::timeout(timeout, attempt)
        .await
        .unwrap_or(Err(ProbeError::Timeout))
}

/// How long a check may take. A record may be older than the rule that limits it.
pub(super) fn patience(check: &Check) -> Duration {
    Duration::from_secs(check.timeout.min(Check::LONGEST).into())
}

/// The rule's own name, or for a suffix one that it takes: the star must not be empty, and every
/// rule is a name with one character in its place.
fn host(rule: &HostMatch) -> String {
    match rule {
        HostMatch::Exact(_) | HostMatch::Port(_) => rule.to_string(),
        HostMatch::Suffix(suffix) => format!("x{suffix}"),
    }
}
