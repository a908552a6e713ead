//! Whether a server is the one that a file of authorities stands for.
//!
//! Many servers have a certificate that nobody else signed, and people name that very certificate as `ca`. It is then
//! a pin, as it is for curl: exactly this certificate is trusted, and its time, purpose and names count as ever.
//! webpki knows no such thing; it would refuse the certificate as an authority that plays a server.

use std::sync::Arc;

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_name;
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, DigitallySignedStruct, SignatureScheme};
use x509_parser::prelude::{FromDer as _, GeneralName, X509Certificate};

use crate::pem::Authorities;
use crate::signature::{verify_tls12_signature, verify_tls13_signature};

/// Trusts what these authorities signed, and each of their certificates itself.
///
/// # Errors
/// rustls takes none of them.
pub fn verifier(
    authorities: &Authorities,
    provider: &Arc<CryptoProvider>,
) -> Result<Arc<dyn ServerCertVerifier>, String> {
    let roots = Arc::new(authorities.roots().clone());
    let signed = WebPkiServerVerifier::builder_with_provider(roots, Arc::clone(provider))
        .build()
        .map_err(|error| error.to_string())?;
    Ok(Arc::new(Trusted {
        pins: authorities.certificates().to_vec(),
        signed: Some(signed),
        algorithms: provider.signature_verification_algorithms,
    }))
}

/// Accepts any certificate whose key the server holds.
#[must_use]
pub fn insecure_verifier(provider: &CryptoProvider) -> Arc<dyn ServerCertVerifier> {
    Arc::new(Trusted {
        pins: Vec::new(),
        signed: None,
        algorithms: provider.signature_verification_algorithms,
    })
}

#[derive(Debug)]
struct Trusted {
    pins: Vec<CertificateDer<'static>>,
    /// `None` only in [`insecure_verifier`].
    signed: Option<Arc<WebPkiServerVerifier>>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for Trusted {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        if self.pins.iter().any(|pin| pin == certificate) {
            check_pinned(certificate, name, now)?;
            return Ok(ServerCertVerified::assertion());
        }
        let Some(signed) = &self.signed else {
            return Ok(ServerCertVerified::assertion());
        };
        signed.verify_server_cert(certificate, intermediates, name, ocsp, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

/// Everything about a trusted certificate but who signed it.
fn check_pinned(
    der: &CertificateDer<'_>,
    name: &ServerName<'_>,
    now: UnixTime,
) -> Result<(), rustls::Error> {
    let (_, certificate) =
        X509Certificate::from_der(der).map_err(|_| CertificateError::BadEncoding)?;
    let validity = certificate.validity();
    let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
    if now < validity.not_before.timestamp() {
        return Err(CertificateError::NotValidYet.into());
    }
    if now > validity.not_after.timestamp() {
        return Err(CertificateError::Expired.into());
    }
    let purposes = certificate
        .extended_key_usage()
        .map_err(|_| CertificateError::BadEncoding)?;
    if purposes.is_some_and(|it| !it.value.server_auth && !it.value.any) {
        return Err(CertificateError::InvalidPurpose.into());
    }
    if common_name_counts(&certificate)? {
        let held = certificate.subject().iter_common_name().last();
        let held = held.and_then(|held| held.as_str().ok());
        return match held.is_some_and(|held| is_named(held, &name.to_str())) {
            true => Ok(()),
            false => Err(CertificateError::NotValidForName.into()),
        };
    }
    verify_server_name(&ParsedCertificate::try_from(der)?, name)
}

/// Only where no alternative name says what the certificate is for, which is how curl has it (RFC 6125, section 6.4.4).
fn common_name_counts(certificate: &X509Certificate<'_>) -> Result<bool, rustls::Error> {
    let names = certificate
        .subject_alternative_name()
        .map_err(|_| CertificateError::BadEncoding)?;
    let is_host = |name: &GeneralName<'_>| {
        matches!(name, GeneralName::DNSName(_) | GeneralName::IPAddress(_))
    };
    Ok(!names.is_some_and(|names| names.value.general_names.iter().any(is_host)))
}

/// A star stands for one whole label, and only beneath a domain of two.
fn is_named(held: &str, name: &str) -> bool {
    if held.eq_ignore_ascii_case(name) {
        return true;
    }
    let (Some(parent), Some((first, rest))) = (held.strip_prefix("*."), name.split_once('.'))
    else {
        return false;
    };
    !first.is_empty()
        && parent.contains('.')
        && name.parse::<std::net::IpAddr>().is_err()
        && parent.eq_ignore_ascii_case(rest)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rcgen::{
        BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, KeyPair,
        date_time_ymd,
    };

    use super::*;
    use crate::pem::authorities;

    /// Signed by itself; an authority unless it is changed, which is what `openssl req -x509` makes.
    fn signed_by_itself(names: &[&str], change: impl FnOnce(&mut CertificateParams)) -> String {
        let names: Vec<String> = names.iter().map(|&name| name.to_owned()).collect();
        let mut params = CertificateParams::new(names).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.not_before = date_time_ymd(2020, 1, 1);
        params.not_after = date_time_ymd(2030, 1, 1);
        change(&mut params);
        params
            .self_signed(&KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap())
            .unwrap()
            .pem()
    }

    fn named(name: &str) -> impl FnOnce(&mut CertificateParams) {
        let name = name.to_owned();
        move |params| params.distinguished_name.push(DnType::CommonName, name)
    }

    /// What becomes of a server that shows the second while the first is trusted, in this year.
    fn verdict(trusted: &str, shown: &str, name: &str, year: u64) -> Result<(), String> {
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let verifier = verifier(&authorities(trusted.as_bytes()).unwrap(), &provider).unwrap();
        let shown = authorities(shown.as_bytes()).unwrap();
        let now = UnixTime::since_unix_epoch(Duration::from_secs((year - 1970) * 31_557_600));
        let name = ServerName::try_from(name.to_owned()).unwrap();
        let certificate = &shown.certificates()[0];
        let verdict = verifier.verify_server_cert(certificate, &[], &name, &[], now);
        verdict.map(drop).map_err(|error| error.to_string())
    }

    #[test]
    fn a_certificate_that_signed_itself_is_trusted_as_a_pin() {
        let pin = signed_by_itself(&["back.internal", "10.0.0.1"], |_| {});
        let leaf = signed_by_itself(&["back.internal"], |params| params.is_ca = IsCa::NoCa);
        let both = format!("{leaf}{pin}");
        for name in ["back.internal", "BACK.internal", "10.0.0.1"] {
            assert_eq!(verdict(&both, &pin, name, 2025), Ok(()), "{name}");
        }
        assert_eq!(verdict(&leaf, &leaf, "back.internal", 2025), Ok(()));
    }

    #[test]
    fn a_pin_stands_for_one_certificate_its_names_time_and_purpose() {
        let pin = signed_by_itself(&["back.internal"], |_| {});
        let other = signed_by_itself(&["back.internal"], |_| {});
        let client = signed_by_itself(&["back.internal"], |params| {
            params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        });
        for (trusted, shown, name, year) in [
            (&pin, &other, "back.internal", 2025),
            (&pin, &pin, "front.internal", 2025),
            (&pin, &pin, "back.internal", 2019),
            (&pin, &pin, "back.internal", 2031),
            (&client, &client, "back.internal", 2025),
        ] {
            let verdict = verdict(trusted, shown, name, year);
            assert!(verdict.is_err(), "{name} {year}");
        }
    }

    #[test]
    fn the_common_name_counts_where_there_is_no_other() {
        let bare = signed_by_itself(&[], named("back.internal"));
        let star = signed_by_itself(&[], named("*.back.internal"));
        let told = signed_by_itself(&["other.internal"], named("back.internal"));
        assert_eq!(verdict(&bare, &bare, "back.internal", 2025), Ok(()));
        assert_eq!(verdict(&star, &star, "a.back.internal", 2025), Ok(()));
        for (pin, name) in [
            (&bare, "a.back.internal"),
            (&star, "back.internal"),
            (&star, "a.b.back.internal"),
            (&told, "back.internal"),
        ] {
            assert!(verdict(pin, pin, name, 2025).is_err(), "{name}");
        }
    }
}
