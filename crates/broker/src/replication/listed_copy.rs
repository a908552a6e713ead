//! Follows a leader of 0.3.0, which has listings in place of manifests.
//!
//! A listing does not tell a lost file from a deleted one, so the copy only grows. It is left without a manifest, and the next
//! leader merges it.

use std::io;
use std::path::Path;

use anyhow::Result;

use super::environment::Environment;
use super::leader_client::LeaderClient;
use crate::storage::backups;
use crate::storage::manifest::{self, Entry, FileKind, RecordedBackups};
use crate::storage::mirror::{self, Listing, Source, Version};
use crate::storage::replicas::ReplicaLock;

pub(super) async fn copy<E: Environment>(
    broker: &E,
    client: &mut LeaderClient<'_, E>,
    lock: &ReplicaLock<'_>,
    cluster: &str,
) -> Result<()> {
    let paths = &lock.paths;
    let recorded = async || {
        let recorded = broker.recorded_backups(cluster).await;
        recorded
            .map(Option::unwrap_or_default)
            .map_err(io::Error::other)
    };
    let mut source = GrowingDirectory {
        broker,
        client,
        cluster,
        recorded: recorded().await?,
        own: manifest::list(&paths.root)?,
        listed: Listing::new(),
    };
    backups::remove_file(&paths.manifest)?;
    let kept = async || Ok(recorded().await?.into_keys().collect());
    mirror::copy(&mut source, &paths.root, &paths.staging, kept).await?;
    Ok(lock.seal()?)
}

/// The leader's directory, with the files that this broker must keep.
struct GrowingDirectory<'a, 'b, E: Environment> {
    broker: &'a E,
    client: &'a mut LeaderClient<'b, E>,
    cluster: &'a str,
    recorded: RecordedBackups,
    own: Listing,
    listed: Listing,
}

impl<E: Environment> Source for GrowingDirectory<'_, '_, E> {
    async fn list(&mut self) -> io::Result<Listing> {
        let mut listing = self.client.list(self.cluster).await?;
        listing.retain(|path, _| FileKind::of(path) != FileKind::Transient);
        for (path, version) in &self.own {
            let is_kept = match FileKind::of(path) {
                _ if version.bytes == 0 => false,
                // The cluster's record decides about the others.
                FileKind::Backup => listing.contains_key(path),
                FileKind::Mutable => !listing.contains_key(path),
                _ => true,
            };
            if is_kept {
                listing.insert(path.clone(), *version);
            }
        }
        self.listed.clone_from(&listing);
        Ok(listing)
    }

    async fn fetch(&mut self, path: &Path, to: &Path) -> io::Result<()> {
        let listed: Version = self.listed[path];
        self.broker.disk().check_room_for_copy(listed.bytes)?;
        self.client.download(self.cluster, path, to).await?;
        if Entry::read(to, path, listed, &self.recorded).is_some_and(|entry| entry.is_lost) {
            backups::remove_file(to)?;
            return Err(io::Error::other(format!(
                "{} is damaged on the leader: upgrade that broker, which then repairs it",
                path.display()
            )));
        }
        Ok(())
    }
}
