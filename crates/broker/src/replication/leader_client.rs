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

use super::connection::Call;
use super::environment::{Environment, PeerConnection as _};
use super::roster::{Member, is_current_term};
use crate::storage::mirror::{Listing, Source};

pub(super) struct LeaderClient<'a, E: Environment> {
    broker: &'a E,
    connection: E::Connection,
    term: LeaseId,
}

/// A leader, and the lease with which it was elected.
#[derive(Clone, Copy)]
pub(super) struct LeaderTerm<'a> {
    pub member: &'a Member,
    pub lease: LeaseId,
}

/// One cluster's directory on the leader.
pub(super) struct ClusterDirectory<'a, 'b, E: Environment> {
    pub client: &'a mut LeaderClient<'b, E>,
    pub cluster: &'a str,
}

impl LeaderTerm<'_> {
    pub(super) fn connect<E: Environment>(self, broker: &E) -> Result<LeaderClient<'_, E>> {
        Ok(LeaderClient {
            broker,
            connection: broker.connect(self.member)?,
            term: self.lease,
        })
    }
}

impl<E: Environment> LeaderClient<'_, E> {
    /// The clusters that have a directory on the leader.
    pub(super) async fn clusters(&mut self) -> io::Result<BTreeSet<String>> {
        self.request_listing(&Call::Clusters).await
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

impl<E: Environment> Source for ClusterDirectory<'_, '_, E> {
    async fn list(&mut self) -> io::Result<Listing> {
        self.client
            .request_listing(&Call::List(self.cluster.to_owned()))
            .await
    }

    async fn fetch(&mut self, path: &Path, to: &Path) -> io::Result<()> {
        self.client
            .connection
            .download(self.cluster, path, to)
            .await
    }
}
