//! The cluster that this host belongs to.

use std::fs;

use anyhow::Result;
use certificates::pem;
use x509_parser::prelude::{FromDer as _, X509Certificate};

use super::tree::Tree;
use crate::component::{Authority, Shared};
use crate::identity::{self, Identity};
use crate::layout;

/// `None`: it belongs to no cluster.
pub(crate) fn read(tree: &Tree) -> Result<Option<Identity>> {
    let stored = fs::read(tree.at(&identity::path())?).unwrap_or_default();
    if let Ok(stored) = serde_json::from_slice(&stored) {
        return Ok(Some(stored));
    }
    // A host that was set up before identities were stored has its cluster's name in the CA certificate.
    let ca = tree.at(layout::shared(Shared::AuthorityCertificate(
        Authority::Cluster,
    )))?;
    let name = cluster_name(&fs::read(ca).unwrap_or_default());
    Ok(name.map(|name| Identity {
        name,
        ..Identity::default()
    }))
}

/// Refuses to act for a cluster other than the host's own.
pub(crate) fn check(tree: &Tree, cluster: &Identity) -> Result<()> {
    read(tree)?.map_or(Ok(()), |found| cluster.owns(&found))
}

/// Other installers' CAs have no organization.
fn cluster_name(ca: &[u8]) -> Option<String> {
    let certificates = pem::certificates(ca).ok()?;
    let (_, ca) = X509Certificate::from_der(certificates.first()?).ok()?;
    let name = ca.subject().iter_organization().next()?;
    name.as_str().ok().map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;
    use rcgen::{CertificateParams, DnType, KeyPair};

    #[test]
    fn a_host_is_known_by_its_stored_identity_or_else_by_its_ca() {
        let root = tempfile::tempdir().unwrap();
        let tree = Tree::new(root.path());
        let write = |path: &str, text: &str| {
            let place = tree.at(path).unwrap();
            fs::create_dir_all(place.parent().unwrap()).unwrap();
            fs::write(place, text).unwrap();
        };
        let cluster = |name: &str, digit: &str| Identity {
            name: name.to_owned(),
            zone: String::new(),
            id: digit.repeat(32),
        };
        let accepted = || {
            [
                cluster("acme", "1"),
                cluster("acme", "2"),
                cluster("globex", "1"),
            ]
            .map(|it| check(&tree, &it).is_ok())
        };
        assert_eq!(accepted(), [true; 3]);
        let ca = Shared::AuthorityCertificate(Authority::Cluster);
        let mut params = CertificateParams::default();
        params
            .distinguished_name
            .push(DnType::OrganizationName, "acme");
        let certificate = params.self_signed(&KeyPair::generate().unwrap()).unwrap();
        write(layout::shared(ca), &certificate.pem());
        assert_eq!(accepted(), [true, true, false]);
        write(&identity::path(), "{ damaged");
        assert_eq!(accepted(), [true, true, false]);
        write(
            &identity::path(),
            &serde_json::to_string(&cluster("acme", "1")).unwrap(),
        );
        assert_eq!(accepted(), [true, false, false]);
    }
}
