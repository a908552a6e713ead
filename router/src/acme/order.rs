//! One order at the CA, from the new order to the certificate (RFC 8555, section 7.4).

use std::time::Duration;

use config::router::ChallengeKind;
use instant_acme::{
    Account, AuthorizationStatus, CertificateIdentifier, ChallengeType, Identifier, NewOrder,
    Order, OrderStatus, RetryPolicy,
};
use rcgen::{CertificateParams, DistinguishedName, KeyPair};
use registry::acme::Challenge;

use super::error::AcmeError;

/// For validation, and again for issuance.
const POLLING: RetryPolicy = RetryPolicy::new()
    .backoff(1.3)
    .timeout(Duration::from_secs(120));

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

/// A chain and its new ECDSA P-256 key, in PEM.
pub(super) struct Issued {
    pub(super) chain: String,
    pub(super) key: String,
}

pub(super) async fn order(
    account: &Account,
    request: &Request<'_>,
    solver: &mut impl Solver,
) -> Result<Issued, AcmeError> {
    let mut order = create(account, request).await?;
    if order.state().status == OrderStatus::Pending {
        authorize(&mut order, request, solver).await?;
        let status = order.poll_ready(&POLLING).await;
        if !matches!(status, Ok(OrderStatus::Ready)) {
            let general = || AcmeError::Other("the CA marked the order invalid".to_owned());
            let cause = challenge_error(account, &order).await;
            return Err(cause.unwrap_or_else(|| status.map_or_else(Into::into, |_| general())));
        }
    }
    let (csr, key) = signing_request(request.name).map_err(AcmeError::other)?;
    order.finalize_csr(&csr).await?;
    let chain = order.poll_certificate(&POLLING).await?;
    Ok(Issued { chain, key })
}

async fn create(account: &Account, request: &Request<'_>) -> Result<Order, AcmeError> {
    let names = [Identifier::Dns(request.name.to_owned())];
    if let Some(replaced) = &request.replaces {
        let new = NewOrder::new(&names).replaces(replaced.clone());
        match account.new_order(&new).await.map_err(AcmeError::from) {
            // An interrupted order may have replaced it already, or another account ordered it.
            Err(error) if !error.is("rateLimited") => {
                tracing::debug!(error = error.line(), "ordering without `replaces`");
            }
            result => return result,
        }
    }
    Ok(account.new_order(&NewOrder::new(&names)).await?)
}

async fn authorize(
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
        let kind = *request.challenges.iter().find(offered).ok_or_else(|| {
            AcmeError::Other("the CA offers none of `acme.challenges` for this name".to_owned())
        })?;
        let mut challenge = authorization
            .challenge(challenge_type(kind))
            .expect("the CA offers it");
        let proof = challenge.key_authorization();
        let text = proof.as_str().to_owned();
        match kind {
            ChallengeKind::Http01 => solver.answer(Challenge::Http(text)).await?,
            ChallengeKind::TlsAlpn01 => solver.answer(Challenge::TlsAlpn(text)).await?,
            ChallengeKind::Dns01 => solver.publish(proof.dns_value()).await?,
        }
        tracing::info!(
            name = request.name,
            challenge = kind.name(),
            "validating a name"
        );
        challenge.set_ready().await?;
    }
    Ok(())
}

/// Why validation failed. The order itself usually says only that it did.
async fn challenge_error(account: &Account, order: &Order) -> Option<AcmeError> {
    let mut order = account.order(order.url().to_owned()).await.ok()?;
    let mut authorizations = order.authorizations();
    let authorization = authorizations.next().await?.ok()?;
    let mut challenges = authorization.challenges.iter();
    challenges.find_map(|it| it.error.clone()).map(Into::into)
}

fn challenge_type(kind: ChallengeKind) -> ChallengeType {
    match kind {
        ChallengeKind::Http01 => ChallengeType::Http01,
        ChallengeKind::TlsAlpn01 => ChallengeType::TlsAlpn01,
        ChallengeKind::Dns01 => ChallengeType::Dns01,
    }
}

/// The request in DER, and its new key in PEM.
fn signing_request(name: &str) -> Result<(Vec<u8>, String), rcgen::Error> {
    let mut params = CertificateParams::new([name.to_owned()])?;
    params.distinguished_name = DistinguishedName::new();
    let key = KeyPair::generate()?;
    let request = params.serialize_request(&key)?;
    Ok((request.der().to_vec(), key.serialize_pem()))
}
