//! Certificates that are issued here: by a cluster's authorities, and by the one that a first router
//! is tried with.

use std::fmt;

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, PublicKeyData, SerialNumber, SubjectPublicKeyInfo,
};
use time::{Duration, OffsetDateTime};
use x509_parser::certificate::X509Certificate;
use x509_parser::prelude::FromDer as _;
use zeroize::Zeroizing;

use crate::pem;

/// How long authorities last.
const AUTHORITY: Duration = Duration::days(3650);
/// How long everything else lasts.
const LEAF: Duration = Duration::days(365);
/// Clocks of those who check may be behind ours.
const BEFORE: Duration = Duration::minutes(5);

/// A certificate and its key, both PEM.
pub struct Pair {
    /// The certificate.
    pub certificate: String,
    /// Its key. Wiped when it is dropped.
    pub key: Zeroizing<String>,
}

/// Never the key.
impl fmt::Debug for Pair {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pair").finish_non_exhaustive()
    }
}

/// What a certificate is for.
#[derive(Clone, Copy, Debug)]
pub struct Subject<'a> {
    /// Who it is.
    pub common_name: &'a str,
    /// The group it belongs to.
    pub organization: Option<&'a str>,
    /// Host names and addresses.
    pub names: &'a [String],
    /// What TLS may use it for.
    pub usages: &'a [ExtendedKeyUsagePurpose],
}

/// An authority that can sign.
pub struct Signer {
    issuer: Issuer<'static, KeyPair>,
    ends: OffsetDateTime,
}

/// Never its key.
impl fmt::Debug for Signer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Signer").finish_non_exhaustive()
    }
}

/// Makes an authority that can sign leaves and no further authority (a path length of 0).
///
/// # Errors
/// The system gives no random numbers.
pub fn authority(
    organization: &str,
    common_name: &str,
    now: OffsetDateTime,
) -> Result<Pair, rcgen::Error> {
    self_signed(organization, common_name, 0, now)
}

/// Makes one that can also sign authorities for leaves: [`Signer::issue_authority`].
///
/// # Errors
/// The system gives no random numbers.
pub fn root(
    organization: &str,
    common_name: &str,
    now: OffsetDateTime,
) -> Result<Pair, rcgen::Error> {
    self_signed(organization, common_name, 1, now)
}

fn self_signed(
    organization: &str,
    common_name: &str,
    path_length: u8,
    now: OffsetDateTime,
) -> Result<Pair, rcgen::Error> {
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    let mut params = params(now, now + AUTHORITY)?;
    params
        .distinguished_name
        .push(DnType::OrganizationName, organization);
    may_sign(&mut params, common_name, path_length);
    Ok(Pair {
        certificate: params.self_signed(&key)?.pem(),
        key: Zeroizing::new(key.serialize_pem()),
    })
}

pub(crate) fn may_sign(params: &mut CertificateParams, common_name: &str, path_length: u8) {
    params
        .distinguished_name
        .push(DnType::CommonName, common_name);
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(path_length));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
}

impl Signer {
    /// An authority that can sign now: the first of a file, with whichever key is its own.
    ///
    /// # Errors
    /// Why it cannot, to be read behind the name of the certificate's file.
    pub fn read(certificate: &str, key: &str, now: OffsetDateTime) -> Result<Self, String> {
        let keys = pem::text_blocks(key);
        let keys = keys.iter().filter_map(|it| KeyPair::from_pem(it).ok());
        let mut keys = keys.peekable();
        keys.peek().ok_or("has an unreadable private key")?;
        let found = pem::certificates(certificate.as_bytes()).unwrap_or_default();
        let parsed = found
            .first()
            .and_then(|der| X509Certificate::from_der(der).ok());
        let (_, parsed) = parsed.ok_or("is not a certificate")?;
        let validity = parsed.validity();
        let (begins, ends) = (
            validity.not_before.to_datetime(),
            validity.not_after.to_datetime(),
        );
        // While an authority is replaced there are two.
        let key = keys.find(|it| it.subject_public_key_info() == parsed.public_key().raw);
        let key = key.ok_or("does not match its private key")?;
        if !parsed.is_ca() {
            return Err("is not a CA certificate".to_owned());
        }
        if now < begins {
            return Err(format!(
                "is not valid before {begins}: check this machine's clock"
            ));
        }
        if now >= ends {
            return Err(format!("expired on {}", ends.date()));
        }
        let issuer =
            Issuer::from_ca_cert_pem(certificate, key).map_err(|error| error.to_string())?;
        Ok(Self { issuer, ends })
    }

    /// Issues an authority for leaves, which lasts as long as a leaf. Only a [`root`] can.
    ///
    /// # Errors
    /// The system gives no random numbers.
    pub fn issue_authority(
        &self,
        common_name: &str,
        now: OffsetDateTime,
    ) -> Result<Pair, rcgen::Error> {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
        let mut params = params(now, self.ends.min(now + LEAF))?;
        params.use_authority_key_identifier_extension = true;
        may_sign(&mut params, common_name, 0);
        Ok(Pair {
            certificate: params.signed_by(&key, &self.issuer)?.pem(),
            key: Zeroizing::new(key.serialize_pem()),
        })
    }

    /// Issues a certificate, with a key that is made for it. It does not outlive its authority.
    ///
    /// # Errors
    /// A name is none.
    pub fn issue(&self, subject: &Subject<'_>, now: OffsetDateTime) -> Result<Pair, rcgen::Error> {
        self.issue_until(subject, now, self.ends.min(now + LEAF))
    }

    /// Issues a certificate that expires with its CA, for a holder that cannot renew it.
    ///
    /// # Errors
    /// If a name is invalid.
    pub fn issue_long_lived(
        &self,
        subject: &Subject<'_>,
        now: OffsetDateTime,
    ) -> Result<Pair, rcgen::Error> {
        self.issue_until(subject, now, self.ends)
    }

    /// Issues a certificate for a public key whose private key stays with its holder. It does not outlive its CA.
    ///
    /// # Errors
    /// If a name is invalid.
    pub fn sign(
        &self,
        subject: &Subject<'_>,
        public_key: &SubjectPublicKeyInfo,
        now: OffsetDateTime,
    ) -> Result<String, rcgen::Error> {
        self.sign_until(subject, public_key, now, self.ends.min(now + LEAF))
    }

    fn issue_until(
        &self,
        subject: &Subject<'_>,
        now: OffsetDateTime,
        expiry: OffsetDateTime,
    ) -> Result<Pair, rcgen::Error> {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
        Ok(Pair {
            certificate: self.sign_until(subject, &key, now, expiry)?,
            key: Zeroizing::new(key.serialize_pem()),
        })
    }

    fn sign_until(
        &self,
        subject: &Subject<'_>,
        key: &impl PublicKeyData,
        now: OffsetDateTime,
        expiry: OffsetDateTime,
    ) -> Result<String, rcgen::Error> {
        let mut params = params(now, expiry)?;
        if let Some(organization) = subject.organization {
            params
                .distinguished_name
                .push(DnType::OrganizationName, organization);
        }
        params
            .distinguished_name
            .push(DnType::CommonName, subject.common_name);
        params.subject_alt_names = CertificateParams::new(subject.names)?.subject_alt_names;
        // Not a mere absence: with it comes the certificate's own key identifier.
        params.is_ca = IsCa::ExplicitNoCa;
        params.use_authority_key_identifier_extension = true;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = subject.usages.to_vec();
        Ok(params.signed_by(key, &self.issuer)?.pem())
    }
}

pub(crate) fn params(
    now: OffsetDateTime,
    end: OffsetDateTime,
) -> Result<CertificateParams, rcgen::Error> {
    let mut params = CertificateParams::new(Vec::new())?;
    params.distinguished_name = DistinguishedName::new();
    params.not_before = now - BEFORE;
    params.not_after = end;
    params.serial_number = Some(serial_number()?);
    Ok(params)
}

/// Random, positive and at most 20 bytes long (RFC 5280, section 4.1.2.2).
fn serial_number() -> Result<SerialNumber, rcgen::Error> {
    let mut bytes = [0; 16];
    random(&mut bytes)?;
    bytes[0] = bytes[0] & 0x7f | 0x40;
    Ok(SerialNumber::from_slice(&bytes))
}

/// Fills a secret or a number that nobody may guess.
///
/// # Errors
/// The system gives no random numbers.
pub fn random(bytes: &mut [u8]) -> Result<(), rcgen::Error> {
    aws_lc_rs::rand::fill(bytes).map_err(|_| rcgen::Error::RingUnspecified)
}
