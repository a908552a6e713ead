//! Which certificates of clients are revoked.
//!
//! webpki looks into one list for each certificate: the first that has its issuer's name. Authorities have several all
//! the same, by a renewal with a new key, a list for each part of their certificates, or a file that only ever grows.
//! Here a certificate is revoked as soon as any list that its issuer's key has signed names it, whatever part the list
//! is for. What cannot be asked like this is refused when it is loaded.

use std::collections::HashSet;
use std::sync::{Arc, OnceLock};

use certificates::pem::Authorities;
use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, SignatureScheme};
use webpki::{Cert, EndEntityCert, KeyUsage, VerifiedPath, spki_for_anchor};
use x509_parser::prelude::{
    CertificateRevocationList, FromDer as _, ParsedExtension, SubjectPublicKeyInfo,
};

/// Why a list is not taken.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("list {at}: {reason}")]
pub(super) struct UselessList {
    /// Which, counted from 1.
    at: usize,
    reason: &'static str,
}

/// Lets in whom `signed` lets in, except for those that a list names.
#[derive(Debug)]
pub(super) struct Unrevoked {
    signed: Arc<dyn ClientCertVerifier>,
    authorities: Authorities,
    provider: Arc<CryptoProvider>,
    lists: Vec<List>,
}

/// Without zeros in front.
type Serials = HashSet<Box<[u8]>>;

/// One revocation list.
#[derive(Debug)]
struct List {
    der: CertificateRevocationListDer<'static>,
    /// DER, without its tag.
    issuer: Box<[u8]>,
    serials: Serials,
    /// The key that is known to have signed it. Lists are long, and a signature is checked over all of one.
    signer: OnceLock<Box<[u8]>>,
}

impl Unrevoked {
    /// `signed` says who has a certificate of these authorities.
    ///
    /// # Errors
    /// A list that would never be asked.
    pub(super) fn new(
        signed: Arc<dyn ClientCertVerifier>,
        authorities: Authorities,
        provider: Arc<CryptoProvider>,
        lists: Vec<CertificateRevocationListDer<'static>>,
    ) -> Result<Self, UselessList> {
        let lists = lists.into_iter().enumerate().map(|(index, der)| {
            let at = index + 1;
            let list = List::read(der).map_err(|reason| UselessList { at, reason })?;
            let named = authorities.roots().roots.iter();
            let mut named = named
                .filter(|anchor| *anchor.subject == *list.issuer)
                .peekable();
            // An authority in between is known by what clients show.
            if named.peek().is_some() && !named.any(|it| list.is_signed_by(&spki_for_anchor(it))) {
                let reason =
                    "names a CA in client_ca as its issuer, but was signed with a different key";
                return Err(UselessList { at, reason });
            }
            Ok(list)
        });
        let lists = lists.collect::<Result<_, _>>()?;
        Ok(Self {
            signed,
            authorities,
            provider,
            lists,
        })
    }

    /// Passes a chain of which no certificate is revoked.
    fn check(&self, path: &VerifiedPath<'_>) -> Result<(), webpki::Error> {
        let mut certificate: &Cert<'_> = path.end_entity();
        for issuer in path.intermediate_certificates() {
            self.check_one(certificate, &issuer.subject_public_key_info())?;
            certificate = issuer;
        }
        self.check_one(certificate, &spki_for_anchor(path.anchor()))
    }

    fn check_one(&self, certificate: &Cert<'_>, issuer_key: &[u8]) -> Result<(), webpki::Error> {
        let serial = without_zeros(certificate.serial());
        let is_revoked = self.lists.iter().any(|list| {
            *list.issuer == *certificate.issuer()
                && list.serials.contains(serial)
                && list.is_signed_by(issuer_key)
        });
        match is_revoked {
            true => Err(webpki::Error::CertRevoked),
            false => Ok(()),
        }
    }
}

impl List {
    fn read(der: CertificateRevocationListDer<'static>) -> Result<Self, &'static str> {
        let (issuer, serials) = Self::parse(&der)?;
        Ok(Self {
            issuer,
            serials,
            signer: OnceLock::new(),
            der,
        })
    }

    /// Who issued a list, and what stands in it.
    fn parse(der: &[u8]) -> Result<(Box<[u8]>, Serials), &'static str> {
        let (_, list) = CertificateRevocationList::from_der(der)
            .map_err(|_| "is corrupt or not a revocation list")?;
        for extension in list.extensions() {
            match extension.parsed_extension() {
                ParsedExtension::IssuingDistributionPoint(part) if part.indirect_crl => {
                    return Err(
                        "is an indirect list, with certificates of other issuers, which is not \
                         supported",
                    );
                }
                ParsedExtension::IssuingDistributionPoint(part)
                    if part.only_contains_attribute_certs =>
                {
                    return Err("covers only attribute certificates, which clients do not present");
                }
                ParsedExtension::IssuingDistributionPoint(_) => {}
                // RFC 5280, section 5.2.4: 2.5.29.27.
                _ if extension.oid.as_bytes() == [0x55, 0x1d, 0x1b] => {
                    return Err(
                        "is a delta list, with only the changes to another list: use the \
                         complete list",
                    );
                }
                // RFC 5280, section 5.2: such a list must not be used.
                ParsedExtension::UnsupportedExtension { .. }
                | ParsedExtension::ParseError { .. }
                    if extension.critical =>
                {
                    return Err("has an unsupported critical extension");
                }
                _ => {}
            }
        }
        let serials = list
            .iter_revoked_certificates()
            .map(|revoked| without_zeros(revoked.raw_serial()).into())
            .collect();
        let issuer = content(list.issuer().as_raw()).ok_or("has no issuer")?;
        Ok((issuer.into(), serials))
    }

    /// `key` is a SubjectPublicKeyInfo.
    fn is_signed_by(&self, key: &[u8]) -> bool {
        if let Some(signer) = self.signer.get() {
            return **signer == *key;
        }
        let (Ok((_, list)), Ok((_, parsed))) = (
            CertificateRevocationList::from_der(&self.der),
            SubjectPublicKeyInfo::from_der(key),
        ) else {
            return false;
        };
        let is_signer = list.verify_signature(&parsed).is_ok();
        if is_signer {
            self.signer.get_or_init(|| key.into());
        }
        is_signer
    }
}

/// Both sides of a comparison may have one in front, or not.
fn without_zeros(serial: &[u8]) -> &[u8] {
    let zeros = serial.iter().take_while(|&&byte| byte == 0).count();
    &serial[zeros..]
}

/// What stands in a value of DER, behind tag and length.
fn content(value: &[u8]) -> Option<&[u8]> {
    match *value.get(1)? {
        0..=0x7f => value.get(2..),
        length => value.get(2 + usize::from(length & 0x7f)..),
    }
}

impl ClientCertVerifier for Unrevoked {
    fn offer_client_auth(&self) -> bool {
        self.signed.offer_client_auth()
    }

    fn client_auth_mandatory(&self) -> bool {
        self.signed.client_auth_mandatory()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.signed.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        let verified = self
            .signed
            .verify_client_cert(certificate, intermediates, now)?;
        // Once more, since rustls does not tell by which way a chain leads to an authority; there may be several, and
        // one without a revoked certificate is enough.
        let certificate =
            EndEntityCert::try_from(certificate).map_err(|_| CertificateError::BadEncoding)?;
        certificate
            .verify_for_usage(
                self.provider.signature_verification_algorithms.all,
                &self.authorities.roots().roots,
                intermediates,
                now,
                KeyUsage::client_auth(),
                None,
                Some(&|path| self.check(path)),
            )
            .map_err(|_| CertificateError::Revoked)?;
        Ok(verified)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.signed
            .verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.signed
            .verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.signed.supported_verify_schemes()
    }
}

#[cfg(test)]
mod tests {
    use certificates::pem::authorities;
    use rcgen::{
        BasicConstraints, CertificateParams, CertificateRevocationListParams, CrlDistributionPoint,
        CrlIssuingDistributionPoint, CrlScope, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer,
        KeyIdMethod, KeyPair, RevokedCertParams, SerialNumber, date_time_ymd,
    };
    use rustls::server::WebPkiClientVerifier;

    use super::*;

    struct Ca {
        issuer: Issuer<'static, KeyPair>,
        pem: String,
        der: CertificateDer<'static>,
    }

    impl Ca {
        fn new(name: &str, above: Option<&Self>) -> Self {
            let mut params = CertificateParams::new(Vec::new()).unwrap();
            params.distinguished_name.push(DnType::CommonName, name);
            params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
            params.serial_number = Some(SerialNumber::from(77));
            let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
            let certificate = match above {
                None => params.self_signed(&key),
                Some(above) => params.signed_by(&key, &above.issuer),
            };
            let certificate = certificate.unwrap();
            Self {
                pem: certificate.pem(),
                der: certificate.der().clone(),
                issuer: Issuer::new(params, key),
            }
        }

        /// A client's, which says where its list can be had.
        fn client(&self, serial: u64) -> CertificateDer<'static> {
            let mut params = CertificateParams::new(Vec::new()).unwrap();
            params.serial_number = Some(SerialNumber::from(serial));
            params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
            let uris = vec!["http://ca.test/all.crl".to_owned()];
            params.crl_distribution_points = vec![CrlDistributionPoint { uris }];
            let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
            params.signed_by(&key, &self.issuer).unwrap().der().clone()
        }

        /// A list of a part of its certificates, if there is one.
        fn revokes(
            &self,
            serials: &[u64],
            part: Option<CrlScope>,
        ) -> CertificateRevocationListDer<'static> {
            let revoked = serials.iter().map(|&serial| RevokedCertParams {
                serial_number: SerialNumber::from(serial),
                revocation_time: date_time_ymd(2020, 1, 1),
                reason_code: None,
                invalidity_date: None,
            });
            let list = CertificateRevocationListParams {
                this_update: date_time_ymd(2020, 1, 1),
                next_update: date_time_ymd(2020, 2, 1),
                crl_number: SerialNumber::from(1),
                issuing_distribution_point: part.map(|scope| CrlIssuingDistributionPoint {
                    distribution_point: CrlDistributionPoint {
                        uris: vec!["http://ca.test/part.crl".to_owned()],
                    },
                    scope: Some(scope),
                }),
                revoked_certs: revoked.collect(),
                key_identifier_method: KeyIdMethod::Sha256,
            };
            list.signed_by(&self.issuer).unwrap().into()
        }
    }

    fn verifier(
        trusted: &[&Ca],
        lists: Vec<CertificateRevocationListDer<'static>>,
    ) -> Result<Unrevoked, UselessList> {
        let pem: String = trusted.iter().map(|ca| ca.pem.as_str()).collect();
        let authorities = authorities(pem.as_bytes()).unwrap();
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let roots = Arc::new(authorities.roots().clone());
        let signed = WebPkiClientVerifier::builder_with_provider(roots, Arc::clone(&provider));
        Unrevoked::new(signed.build().unwrap(), authorities, provider, lists)
    }

    fn lets_in(verifier: &Unrevoked, chain: &[CertificateDer<'_>]) -> bool {
        match verifier.verify_client_cert(&chain[0], &chain[1..], UnixTime::now()) {
            Ok(_) => true,
            Err(error) => {
                assert_eq!(error, CertificateError::Revoked.into());
                false
            }
        }
    }

    #[test]
    fn every_list_of_an_issuer_counts_whatever_part_it_is_for() {
        let (one, two) = (Ca::new("one", None), Ca::new("two", None));
        let user = Some(CrlScope::UserCertsOnly);
        let lists = vec![
            one.revokes(&[], None),
            one.revokes(&[200], None),
            two.revokes(&[5], None),
            one.revokes(&[3], user),
            one.revokes(&[4], Some(CrlScope::CaCertsOnly)),
        ];
        let verifier = verifier(&[&one, &two], lists).unwrap();
        for (ca, serial, expected) in [
            (&one, 200, false),
            (&one, 3, false),
            (&one, 4, false),
            (&one, 5, true),
            (&two, 5, false),
            (&two, 200, true),
        ] {
            assert_eq!(
                lets_in(&verifier, &[ca.client(serial)]),
                expected,
                "{serial}"
            );
        }
    }

    #[test]
    fn two_authorities_of_one_name_revoke_their_own() {
        let (old, new) = (Ca::new("same", None), Ca::new("same", None));
        for trusted in [[&old, &new], [&new, &old]] {
            let lists = vec![old.revokes(&[1], None), new.revokes(&[2], None)];
            let verifier = verifier(&trusted, lists).unwrap();
            for (ca, serial, expected) in [
                (&old, 1, false),
                (&old, 2, true),
                (&new, 1, true),
                (&new, 2, false),
            ] {
                assert_eq!(
                    lets_in(&verifier, &[ca.client(serial)]),
                    expected,
                    "{serial}"
                );
            }
        }
    }

    #[test]
    fn an_authority_in_between_can_revoke_and_be_revoked() {
        let root = Ca::new("root", None);
        let between = Ca::new("between", Some(&root));
        let chain = [between.client(1), between.der.clone()];
        let other = [between.client(2), between.der.clone()];
        let by_itself = verifier(&[&root], vec![between.revokes(&[1], None)]).unwrap();
        assert!(!lets_in(&by_itself, &chain) && lets_in(&by_itself, &other));
        let as_a_whole = verifier(&[&root], vec![root.revokes(&[77], None)]).unwrap();
        assert!(!lets_in(&as_a_whole, &chain) && !lets_in(&as_a_whole, &other));
    }

    #[test]
    fn a_list_that_would_never_be_asked_is_refused() {
        let (old, new) = (Ca::new("same", None), Ca::new("same", None));
        let lists = vec![new.revokes(&[], None), old.revokes(&[1], None)];
        let error = verifier(&[&new], lists).unwrap_err().to_string();
        assert!(
            error.starts_with("list 2: ") && error.contains("a different key"),
            "{error}"
        );
        let broken = CertificateRevocationListDer::from(vec![0x30, 0]);
        let error = verifier(&[&new], vec![broken]).unwrap_err().to_string();
        assert!(error.contains("corrupt"), "{error}");
        // Others' authorities may stand between ours and a client.
        verifier(&[&new], vec![Ca::new("other", None).revokes(&[1], None)]).unwrap();
    }
}
