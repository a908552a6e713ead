//! What the certificates on a host say, and whether their keys fit.

use std::collections::BTreeMap;
use std::fs;
use std::net::IpAddr;
use std::path::Path;

use anyhow::Result;
use certificates::pem;
use rustls::pki_types::CertificateDer;
use rustls::sign::CertifiedKey;
use x509_parser::prelude::*;

use super::super::get::with_ending;
use super::super::tree::Tree;
use crate::component::{Authority, Shared};
use crate::facts::CertificateFact;
use crate::layout;

/// Describes each valid pair of `STEM.crt` and `STEM.key`.
///
/// # Errors
/// If a stem is not a normalized absolute path.
pub fn look(tree: &Tree, stems: &[String]) -> Result<BTreeMap<String, CertificateFact>> {
    let mut authorities = Vec::new();
    for authority in Authority::ALL {
        let path = layout::shared(Shared::AuthorityCertificate(authority));
        if let Some(certificate) = certificate(&tree.at(path)?) {
            authorities.push((authority, certificate));
        }
    }
    let mut facts = BTreeMap::new();
    for stem in stems {
        if let Some(fact) = pair(&tree.at(stem)?).and_then(|it| understand(&it, &authorities)) {
            facts.insert(stem.clone(), fact);
        }
    }
    Ok(facts)
}

/// When the certificates of the authorities end that this host knows.
pub(crate) fn authorities(tree: &Tree) -> Result<BTreeMap<Authority, Vec<i64>>> {
    let mut found = BTreeMap::new();
    for authority in Authority::ALL {
        let place = tree.at(layout::shared(Shared::AuthorityCertificate(authority)))?;
        let text = fs::read(place).unwrap_or_default();
        let ends: Vec<i64> = pem::certificates(&text)
            .unwrap_or_default()
            .iter()
            .filter_map(|it| X509Certificate::from_der(it).ok())
            .map(|(_, it)| it.validity().not_after.timestamp())
            .collect();
        if !ends.is_empty() {
            found.insert(authority, ends);
        }
    }
    Ok(found)
}

fn certificate(place: &Path) -> Option<CertificateDer<'static>> {
    let found = pem::certificates(&fs::read(place).ok()?).ok()?;
    found.into_iter().next()
}

/// The certificate, if its key is there and fits.
fn pair(stem: &Path) -> Option<CertificateDer<'static>> {
    let certificate = certificate(&with_ending(stem, "crt"))?;
    let key = pem::parse_key(&fs::read(with_ending(stem, "key")).ok()?).ok()?;
    let provider = rustls::crypto::aws_lc_rs::default_provider();
    CertifiedKey::from_der(vec![certificate.clone()], key, &provider).ok()?;
    Some(certificate)
}

fn understand(
    certificate: &CertificateDer<'_>,
    authorities: &[(Authority, CertificateDer<'_>)],
) -> Option<CertificateFact> {
    let (_, certificate) = X509Certificate::from_der(certificate).ok()?;
    let subject = certificate.subject();
    let text = |it: &AttributeTypeAndValue<'_>| it.as_str().ok().map(str::to_owned);
    let names = certificate.subject_alternative_name().ok().flatten();
    let mut names: Vec<String> = names
        .iter()
        .flat_map(|it| &it.value.general_names)
        .filter_map(name)
        .collect();
    names.sort_unstable();
    let usage = certificate.extended_key_usage().ok().flatten();
    Some(CertificateFact {
        signed_by: authorities
            .iter()
            .find(|(_, authority)| has_signed(authority, &certificate))
            .map(|(name, _)| *name),
        common_name: subject.iter_common_name().next().and_then(text)?,
        organization: subject.iter_organization().next().and_then(text),
        names,
        server: usage.is_some_and(|it| it.value.server_auth),
        not_after: certificate.validity().not_after.timestamp(),
    })
}

fn name(name: &GeneralName<'_>) -> Option<String> {
    match name {
        GeneralName::DNSName(it) => Some((*it).to_owned()),
        GeneralName::IPAddress(bytes) => {
            let v4 = <[u8; 4]>::try_from(*bytes).map(IpAddr::from);
            let v6 = <[u8; 16]>::try_from(*bytes).map(IpAddr::from);
            v4.or(v6).ok().map(|it| it.to_string())
        }
        _ => None,
    }
}

fn has_signed(authority: &CertificateDer<'_>, certificate: &X509Certificate<'_>) -> bool {
    X509Certificate::from_der(authority).is_ok_and(|(_, authority)| {
        authority.subject() == certificate.issuer()
            && certificate
                .verify_signature(Some(authority.public_key()))
                .is_ok()
    })
}

#[cfg(test)]
mod tests {
    use rcgen::{
        BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    };

    use super::*;

    fn authority() -> (String, Issuer<'static, KeyPair>) {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        // The same name each time, as after a rotation.
        params
            .distinguished_name
            .push(DnType::CommonName, "authority");
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let pem = params.self_signed(&key).unwrap().pem();
        (pem, Issuer::new(params, key))
    }

    #[test]
    fn a_pair_tells_who_signed_it_and_a_foreign_key_is_no_pair() {
        let folder = tempfile::tempdir().unwrap();
        let tree = Tree::new(folder.path());
        let write = |path: &str, text: &str| {
            let place = tree.at(path).unwrap();
            fs::create_dir_all(place.parent().unwrap()).unwrap();
            fs::write(place, text).unwrap();
        };
        let of = |it| layout::shared(Shared::AuthorityCertificate(it));
        let (cluster, _) = authority();
        let (etcd, issuer) = authority();
        write(of(Authority::Cluster), &cluster);
        write(of(Authority::Etcd), &etcd);
        let names = vec!["b.example.org".to_owned(), "10.0.0.7".to_owned()];
        let mut params = CertificateParams::new(names).unwrap();
        params
            .distinguished_name
            .push(DnType::CommonName, "etcd.v1");
        params
            .distinguished_name
            .push(DnType::OrganizationName, "system:masters");
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let own = params.signed_by(&key, &issuer).unwrap();
        write("/pki/etcd.v1.crt", &own.pem());
        write("/pki/etcd.v1.key", &key.serialize_pem());
        write("/pki/other.crt", &own.pem());
        write(
            "/pki/other.key",
            &KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
                .unwrap()
                .serialize_pem(),
        );
        let stems = ["/pki/etcd.v1", "/pki/other", "/pki/none"].map(str::to_owned);
        let facts = look(&tree, &stems).unwrap();
        let wanted = CertificateFact {
            signed_by: Some(Authority::Etcd),
            common_name: "etcd.v1".into(),
            organization: Some("system:masters".into()),
            names: vec!["10.0.0.7".into(), "b.example.org".into()],
            server: true,
            not_after: params.not_after.unix_timestamp(),
        };
        assert_eq!(facts, BTreeMap::from([("/pki/etcd.v1".to_owned(), wanted)]));
    }
}
