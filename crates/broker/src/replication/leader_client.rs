//! A follower's connection to the leader, which accepts only listings that were made during that leader's term.
//!
//! A leader that was paused keeps responding until it notices that its lease has ended. Its listings lack its successor's backups,
//! so a follower that trusted them would miss those backups, or delete its copies of them.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;

use anyhow::Result;
use serde::de::DeserializeOwned;
use store::LeaseId;

use super::connection::{Call, Refresh};
use super::environment::{Environment, PeerConnection as _};
use super::roster::{Member, is_current_term};
use crate::storage::manifest::Manifest;
use crate::storage::mirror::Listing;

pub(super) struct LeaderClient<'a, E: Environment> {
    broker: &'a E,
    connection: E::Connection,
    term: LeaseId,
    pub has_manifests: bool,
}

/// A leader, and the lease with which it was elected.
#[derive(Clone, Copy)]
pub(super) struct LeaderTerm<'a> {
    pub member: &'a Member,
    pub lease: LeaseId,
}

impl LeaderTerm<'_> {
    pub(super) fn connect<E: Environment>(self, broker: &E) -> Result<LeaderClient<'_, E>> {
        Ok(LeaderClient {
            broker,
            connection: broker.connect(self.member)?,
            term: self.lease,
            has_manifests: self.member.has_manifests,
        })
    }
}

impl<E: Environment> LeaderClient<'_, E> {
    /// The clusters that have a directory on the leader.
    pub(super) async fn clusters(&mut self) -> io::Result<BTreeSet<String>> {
        self.request_listing(&Call::Clusters).await
    }

    /// `None` if the cluster is purged.
    pub(super) async fn refresh(
        &mut self,
        cluster: &str,
        request: &Refresh,
    ) -> io::Result<Option<Manifest>> {
        self.request_listing(&Call::Refresh(cluster.to_owned(), request.clone()))
            .await
    }

    pub(super) async fn list(&mut self, cluster: &str) -> io::Result<Listing> {
        self.request_listing(&Call::List(cluster.to_owned())).await
    }

    /// Creates `to` as a copy of a file. Does nothing if that file is gone.
    pub(super) async fn download(
        &mut self,
        cluster: &str,
        path: &Path,
        to: &Path,
    ) -> io::Result<()> {
        self.connection.download(cluster, path, to).await
    }

    /// Fails unless the store says that the leader's term still lasts.
    pub(super) async fn confirm_term(&self) -> io::Result<()> {
        let is_current = is_current_term(&mut self.broker.transaction(), self.term)
            .await
            .map_err(io::Error::other)?;
        if !is_current {
            return Err(io::Error::other("that broker is no longer the leader"));
        }
        Ok(())
    }

    async fn request_listing<T: DeserializeOwned>(&mut self, call: &Call) -> io::Result<T> {
        let listing = self.connection.request(call).await?;
        self.confirm_term().await?;
        Ok(listing)
    }
}
