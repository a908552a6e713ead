//! The last check before a host is taken out of the cluster.

use std::time::Duration;

use agent::facts::Query;
use anyhow::Result;
use config::roles::Role;

use crate::host::environment::Removal;
use crate::host::site::{self, Site};
use crate::model::state::{self, ClusterState, Seen};
use crate::volumes::model::placement::Transfer;

/// How long busy masters may take to report. After that the facts are passed on as unknown.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Reads the facts about a host that leaves, and passes them to the caller's gate, if it has one.
///
/// # Errors
/// The host must stay.
pub(crate) fn confirm(site: &Site<'_>, role: Role, host: &str) -> Result<()> {
    confirm_except(site, role, host, &[])
}

/// As [`confirm`], when these volumes get a copy elsewhere. The gate learns which of those are older than their data.
pub(crate) fn confirm_except(
    site: &Site<'_>,
    role: Role,
    host: &str,
    transfers: &[Transfer],
) -> Result<()> {
    let Some(gate) = &site.environment.confirm_removal else {
        return Ok(());
    };
    let mut removal = Removal {
        host,
        is_up: None,
        claims: None,
        rollbacks: transfers.iter().filter_map(Transfer::rollback).collect(),
    };
    site.poll(
        host,
        "the masters to report its state and its volumes",
        TIMEOUT,
    )
    .until(|| {
        let cluster = read(site);
        removal.is_up = cluster.is_up(role, host);
        removal.claims = cluster.bound_claims(role, host);
        Ok(removal.is_up.is_some() && removal.claims.is_some())
    })?;
    if let Some(claims) = &mut removal.claims {
        claims.retain(|it| {
            transfers
                .iter()
                .all(|transfer| transfer.volume.claim() != *it)
        });
    }
    gate(&removal)
}

fn read(site: &Site<'_>) -> ClusterState {
    let query = Query {
        commands: state::removal_queries(),
        ..Query::default()
    };
    let masters = &site.spec.masters;
    let facts = site::all(masters, |it| {
        site.facts(&it.name, query.clone()).unwrap_or_default()
    });
    let seen = masters.iter().zip(&facts).map(|(host, facts)| Seen {
        role: Role::Master,
        host,
        facts,
    });
    ClusterState::parse(&Vec::from_iter(seen))
}
