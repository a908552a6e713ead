//! The other brokers' copies of one cluster's backups, as the source of repairs.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;

use anyhow::Result;

use super::connection::Call;
use super::environment::{Environment, PeerConnection as _};
use super::roster::Roster;
use crate::storage::manifest::{self, Manifest};
use crate::storage::mirror::{self, Version};
use crate::storage::replicas::ReplicaPaths;

/// The brokers that have responded.
pub(super) struct Peers<'a, E: Environment> {
    pub cluster: &'a str,
    /// In the order of the manifests. A connection that has failed is not used again.
    connections: Vec<Option<E::Connection>>,
    pub manifests: Vec<Manifest>,
}

impl<'a, E: Environment> Peers<'a, E> {
    /// Asks every running broker for its manifest. One that is out of sync may still have the files that are needed.
    pub(super) async fn connect(broker: &E, cluster: &'a str) -> Result<Self> {
        let roster = Roster::read(&mut broker.transaction()).await?;
        let mut peers = Self {
            cluster,
            connections: Vec::new(),
            manifests: Vec::new(),
        };
        for (member, lease) in roster.members.values() {
            if !member.has_manifests || *lease == broker.view().lease() {
                continue;
            }
            let ask = async {
                let mut connection = broker.connect(member)?;
                let call = Call::Manifest(cluster.to_owned());
                let manifest: Manifest = connection.request(&call).await?;
                check_paths(&manifest)?;
                anyhow::Ok((connection, manifest))
            };
            match ask.await {
                Ok((connection, manifest)) => {
                    peers.connections.push(Some(connection));
                    peers.manifests.push(manifest);
                }
                Err(error) => tracing::warn!(
                    broker = member.name,
                    cluster,
                    error = format!("{error:#}"),
                    "cannot ask a broker for its backups"
                ),
            }
        }
        Ok(peers)
    }

    /// Downloads a file with this checksum to the staging directory. `None` if no broker has sent it intact.
    pub(super) async fn stage(
        &mut self,
        paths: &ReplicaPaths,
        path: &Path,
        sha256: &str,
    ) -> io::Result<Option<Version>> {
        for (slot, manifest) in self.connections.iter_mut().zip(&self.manifests) {
            let Some(connection) = slot.as_mut().filter(|_| manifest.has(path, sha256)) else {
                continue;
            };
            let file = paths.prepare_download(path)?;
            if let Err(error) = connection.download(self.cluster, path, &file).await {
                tracing::warn!(file = %file.display(), %error, "cannot download a backup");
                *slot = None;
            } else if let Some(version) = manifest::verified(&file, sha256) {
                return Ok(Some(version));
            }
        }
        Ok(None)
    }

    /// Whether all downloads from this broker have ended without an error.
    pub(super) fn is_connected(&self, index: usize) -> bool {
        self.connections[index].is_some()
    }

    /// How many brokers have this file.
    pub(super) fn count(&self, path: &Path, sha256: &str) -> usize {
        let holders = self.manifests.iter().filter(|it| it.has(path, sha256));
        holders.count()
    }
}

/// Fails unless every path of another broker's manifest stays in the cluster's directory.
pub(super) fn check_paths(manifest: &Manifest) -> io::Result<()> {
    match manifest.files.keys().all(|path| mirror::is_relative(path)) {
        true => Ok(()),
        false => Err(io::Error::other(
            "the manifest has a path outside its directory",
        )),
    }
}

/// The repositories of `other` that were created separately under a name that `own` also has. Their files must not be mixed,
/// because each has its own encryption key.
pub(super) fn foreign_repositories<'a>(own: &Manifest, other: &'a Manifest) -> BTreeSet<&'a Path> {
    fn repository_of(key: &Path) -> Option<&Path> {
        key.parent().filter(|it| it.ends_with("keys"))?.parent()
    }
    let has_other_key = |repository: &&Path| {
        let own_keys = own.files.keys();
        let mut own_keys = own_keys
            .filter(|key| repository_of(key) == Some(*repository))
            .peekable();
        own_keys.peek().is_some() && own_keys.all(|key| !other.files.contains_key(key))
    };
    let repositories = other.files.keys().filter_map(|key| repository_of(key));
    repositories.filter(has_other_key).collect()
}
