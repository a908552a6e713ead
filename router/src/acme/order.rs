//! One order at the CA, from the new order to the certificate (RFC 8555, section 7.4).
//!
//! Each step follows from the status that the CA reports, so an order can be resumed at any point.

use std::time::{Duration, Instant};

use config::router::ChallengeKind;
use instant_acme::{
    Account, AuthorizationStatus, CertificateIdentifier, ChallengeStatus, ChallengeType,
    Identifier, NewOrder, Order, OrderStatus,
};
use rcgen::{CertificateParams, DistinguishedName, KeyPair};
use registry::acme::Challenge;

use super::client::Client;
use super::error::AcmeError;
use super::fault::Fault;

/// How long one attempt polls. After that the order gives up its slot, and is resumed later.
const POLLING: Duration = Duration::from_secs(60);
const FIRST_POLL: Duration = Duration::from_millis(250);

/// Makes the response to a challenge available to the CA.
pub(super) trait Solver {
    /// Returns when every router answers the challenge.
    async fn answer(&mut self, challenge: Challenge) -> Result<(), AcmeError>;
    /// Returns when the TXT record has this value.
    async fn publish(&mut self, value: String) -> Result<(), AcmeError>;
}

/// What to order.
pub(super) struct Request<'a> {
    pub(super) name: &'a str,
    /// The first one that the CA offers is used.
    pub(super) challenges: Vec<ChallengeKind>,
    /// The certificate that this one replaces (RFC 9773, section 5).
    pub(super) replaces: Option<CertificateIdentifier<'static>>,
}

/// Takes an order from its current status to the certificate for `key`. Both are in PEM.
pub(super) async fn complete(
    client: &Client,
    order: &mut Order,
    request: &Request<'_>,
    key: &str,
    solver: &mut impl Solver,
) -> Result<String, AcmeError> {
    if order.state().status == OrderStatus::Pending {
        authorize(client, order, request, solver).await?;
    }
    let (begun, mut interval, mut is_finalized) = (Instant::now(), FIRST_POLL, false);
    loop {
        match order.state().status {
            OrderStatus::Invalid => return Err(why_invalid(order).await?),
            OrderStatus::Valid => {
                if let Some(chain) = order.certificate().await? {
                    return Ok(chain);
                }
            }
            OrderStatus::Ready if !is_finalized => {
                let csr = signing_request(request.name, key).map_err(AcmeError::other)?;
                order.finalize_csr(&csr).await?;
                (interval, is_finalized) = (FIRST_POLL, true);
                continue;
            }
            OrderStatus::Pending | OrderStatus::Ready | OrderStatus::Processing => {}
        }
        let wait = interval.max(Duration::from_secs(client.last().retry_after.unwrap_or(0)));
        if wait > POLLING.saturating_sub(begun.elapsed()) {
            let error = "the CA is still processing the order".to_owned();
            return Err(AcmeError::Known(Fault::Unfinished, error));
        }
        tokio::time::sleep(wait).await;
        interval = interval.mul_f64(1.3);
        order.refresh().await?;
    }
}

pub(super) async fn create(
    client: &Client,
    account: &Account,
    request: &Request<'_>,
) -> Result<Order, AcmeError> {
    let names = [Identifier::Dns(request.name.to_owned())];
    if let Some(replaced) = &request.replaces {
        let new = NewOrder::new(&names).replaces(replaced.clone());
        match account.new_order(&new).await.map_err(AcmeError::from) {
            // An interrupted order may have replaced it already, or another account ordered it.
            Err(error)
                if !error.is("rateLimited")
                    && matches!(client.last().status, Some(..429 | 500)) =>
            {
                tracing::debug!(error = error.line(), "ordering without `replaces`");
            }
            result => return result,
        }
    }
    Ok(account.new_order(&NewOrder::new(&names)).await?)
}

async fn authorize(
    client: &Client,
    order: &mut Order,
    request: &Request<'_>,
    solver: &mut impl Solver,
) -> Result<(), AcmeError> {
    let mut authorizations = order.authorizations();
    while let Some(authorization) = authorizations.next().await {
        let mut authorization = authorization?;
        if authorization.status != AuthorizationStatus::Pending {
            continue;
        }
        let offered = |kind: &&ChallengeKind| {
            let mut challenges = authorization.challenges.iter();
            challenges.any(|it| it.r#type == challenge_type(**kind))
        };
        let started = |kind: &&ChallengeKind| {
            let mut challenges = authorization.challenges.iter();
            challenges.any(|it| {
                it.r#type == challenge_type(**kind) && it.status != ChallengeStatus::Pending
            })
        };
        let started = request.challenges.iter().find(started);
        let kind = started.or_else(|| request.challenges.iter().find(offered));
        let kind = *kind.ok_or_else(|| {
            AcmeError::Known(
                Fault::Name,
                "the CA offers none of `acme.challenges` for this name".to_owned(),
            )
        })?;
        let mut challenge = authorization
            .challenge(challenge_type(kind))
            .expect("the CA offers it");
        let proof = challenge.key_authorization();
        let text = proof.as_str().to_owned();
        match kind {
            ChallengeKind::Http01 => solver.answer(Challenge::Http(text)).await?,
            ChallengeKind::TlsAlpn01 => solver.answer(Challenge::TlsAlpn(text)).await?,
            ChallengeKind::Dns01 if started.is_some() => {}
            ChallengeKind::Dns01 => solver.publish(proof.dns_value()).await?,
        }
        if started.is_some() {
            continue;
        }
        tracing::info!(
            name = request.name,
            challenge = kind.name(),
            "validating a name"
        );
        match challenge.set_ready().await {
            // The request succeeded, and the CA has validated at once.
            Err(instant_acme::Error::Api(problem)) if client.last().status == Some(200) => {
                return Err(invalid(problem.into()));
            }
            result => result?,
        }
    }
    Ok(())
}

/// Why validation failed. The order itself usually says only that it did.
async fn why_invalid(order: &mut Order) -> Result<AcmeError, AcmeError> {
    let (mut problem, mut fault) = (order.state().error.clone(), Fault::OrderLost);
    match order.authorizations().next().await {
        Some(Ok(authorization)) => {
            let mut challenges = authorization.challenges.iter();
            problem = challenges.find_map(|it| it.error.clone()).or(problem);
            if authorization.status == AuthorizationStatus::Invalid {
                fault = Fault::Name;
            }
        }
        Some(Err(error)) if problem.is_none() => return Err(error.into()),
        _ => {}
    }
    Ok(match problem {
        Some(problem) => invalid(problem.into()),
        None => AcmeError::Known(fault, "the CA marked the order invalid".to_owned()),
    })
}

fn invalid(cause: AcmeError) -> AcmeError {
    match cause.is("serverInternal") || cause.is("rateLimited") {
        true => cause.blame(Fault::OrderLost),
        false => cause.blame(Fault::Name),
    }
}

fn challenge_type(kind: ChallengeKind) -> ChallengeType {
    match kind {
        ChallengeKind::Http01 => ChallengeType::Http01,
        ChallengeKind::TlsAlpn01 => ChallengeType::TlsAlpn01,
        ChallengeKind::Dns01 => ChallengeType::Dns01,
    }
}

/// The request in DER, for a key in PEM.
fn signing_request(name: &str, key: &str) -> Result<Vec<u8>, rcgen::Error> {
    let mut params = CertificateParams::new([name.to_owned()])?;
    params.distinguished_name = DistinguishedName::new();
    let key = KeyPair::from_pem(key)?;
    let request = params.serialize_request(&key)?;
    Ok(request.der().to_vec())
}
