//! The cluster that this host belongs to, and the broker that it obeys.

use std::fs;

use anyhow::{Result, ensure};
use certificates::pem;
use x509_parser::prelude::{FromDer as _, X509Certificate};

use super::files;
use super::tree::Tree;
use crate::component::{Authority, Shared};
use crate::identity::{self, Identity};
use crate::layout;
use crate::protocol::{NewFile, Source};

const GENERATION: &str = "/var/lib/gatehouse/generation";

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

/// A host whose data disk is not mounted would pass for a new one, and a master would then get new keys.
pub(crate) fn require_data_disk(tree: &Tree) -> Result<()> {
    if tree.at(layout::DATA_DISK_MARKER)?.exists() {
        let unit = layout::DATA_DISK_UNIT;
        ensure!(
            super::run::system(&["systemctl", "start", unit], 150).is_ok(),
            "its data disk cannot be mounted: see `journalctl --unit {unit}` there"
        );
    }
    Ok(())
}

/// Refuses to act for a cluster other than the host's own.
pub(crate) fn check(tree: &Tree, cluster: &Identity) -> Result<()> {
    read(tree)?.map_or(Ok(()), |found| cluster.owns(&found))
}

/// Refuses a broker that a later one has replaced. The caller must hold the lock.
pub(crate) fn follow(tree: &Tree, generation: u64) -> Result<()> {
    let stored = fs::read_to_string(tree.at(GENERATION)?).unwrap_or_default();
    let highest = stored.trim().parse().unwrap_or(0);
    ensure!(
        generation >= highest,
        "the host obeys a broker of generation {highest}, which has replaced this one of generation {generation}: stop this broker"
    );
    if generation > highest && read(tree)?.is_some() {
        let source = Source::Text(format!("{generation}\n"));
        files::write(
            tree,
            &[NewFile {
                path: GENERATION.to_owned(),
                mode: 0o644,
                owner: None,
                source,
            }],
        )?;
    }
    Ok(())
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
        let certificate = params
            .self_signed(&KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap())
            .unwrap();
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

    #[test]
    fn a_clusters_host_rejects_a_replaced_broker() {
        let root = tempfile::tempdir().unwrap();
        let tree = Tree::new(root.path());
        let obeyed = |generations: [u64; 4]| generations.map(|it| follow(&tree, it).is_ok());
        assert_eq!(obeyed([0, 5, 0, 4]), [true; 4]);
        let owner = tree.at(&identity::path()).unwrap();
        fs::create_dir_all(owner.parent().unwrap()).unwrap();
        fs::write(owner, serde_json::to_string(&Identity::default()).unwrap()).unwrap();
        assert_eq!(obeyed([0, 5, 4, 5]), [true, true, false, true]);
    }
}
