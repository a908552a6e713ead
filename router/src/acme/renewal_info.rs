//! Asks the CA when to renew (ARI, RFC 9773).
//!
//! instant-acme's own call rejects a response without `Retry-After`.

use std::time::SystemTime;

use anyhow::Context as _;
use certificates::pem::parse_chain;
use instant_acme::CertificateIdentifier;
use registry::acme::{Change, Records};
use registry_client::jitter::fraction;
use serde::Deserialize;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use super::client::{Client, retry_after};
use super::context::{Context, now};
use super::error::AcmeError;
use super::timing::{Advice, advise};
use super::wanted::Wanted;

/// Updates a certificate's renewal time, unless another router has just done so.
///
/// # Errors
/// The CA's directory or the store is unreachable.
pub(super) async fn check(
    context: &Context,
    wanted: &Wanted,
    read: &Records,
    client: &Client,
) -> Result<(), AcmeError> {
    let (name, ledger) = (&*wanted.name, context.ledger()?);
    let mut record = read.name(name);
    let certificate = record.certificate.as_mut();
    let Some(certificate) = certificate.filter(|it| (it.check_at..it.renew_at).contains(&now()))
    else {
        return Ok(());
    };
    let directory = client.directory().await.map_err(AcmeError::other)?;
    let advice = match directory.renewal_info.zip(identifier(&certificate.chain)) {
        None => Advice::Unsupported,
        Some((base, id)) => {
            let url = format!("{}/{id}", base.trim_end_matches('/'));
            fetch(client, &url).await.unwrap_or_else(|error| {
                let error = AcmeError::other(error).line();
                tracing::warn!(name, error, "cannot get ACME renewal information");
                Advice::Unavailable
            })
        }
    };
    advise(certificate, advice, now(), fraction());
    ledger.write(read, &[Change::Name(name, record)]).await?;
    Ok(())
}

/// How the CA identifies the first certificate of a chain (RFC 9773, section 4.1).
pub(super) fn identifier(chain: &str) -> Option<CertificateIdentifier<'static>> {
    let chain = parse_chain(chain.as_bytes()).ok()?;
    let identifier = CertificateIdentifier::try_from(chain.first()?).ok()?;
    Some(identifier.into_owned())
}

async fn fetch(client: &Client, url: &str) -> anyhow::Result<Advice> {
    let response = client.get(url).await?;
    Ok(Advice::Window {
        window: window(response.body()).context("the response has no valid suggestedWindow")?,
        retry_after: retry_after(response.headers(), SystemTime::now()),
    })
}

/// The suggested window, in Unix seconds.
pub(super) fn window(body: &[u8]) -> Option<(u64, u64)> {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Info {
        suggested_window: Window,
    }
    #[derive(Deserialize)]
    struct Window {
        start: String,
        end: String,
    }
    let window = serde_json::from_slice::<Info>(body).ok()?.suggested_window;
    let seconds = |text: &str| {
        let time = OffsetDateTime::parse(text, &Rfc3339).ok()?;
        u64::try_from(time.unix_timestamp()).ok()
    };
    Some((seconds(&window.start)?, seconds(&window.end)?))
}
