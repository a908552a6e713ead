//! The CAs and keys that the masters share.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use agent::component::Shared;
use agent::protocol::{Answer, Request};
use agent::{layout, sha256};
use anyhow::{Context as _, Result};

use super::{Site, held};
use crate::model::pki::{Keyring, KeyringError};
use crate::model::plan::View;

/// The cluster's keys, read from a master on first use.
///
/// It is constructed only from what the hosts reported, so it generates keys only for a cluster that was seen to have none.
pub(crate) struct KeyStore {
    /// Those of the keys that count. Empty if no master has any.
    sums: BTreeMap<Shared, String>,
    keyring: Mutex<Option<Arc<Keyring>>>,
}

impl KeyStore {
    /// The keys of the cluster in this view.
    #[must_use]
    pub(crate) fn of(view: &View<'_>) -> Self {
        Self {
            sums: view.known.shared.clone(),
            keyring: Mutex::default(),
        }
    }

    /// The cluster's key material: what the first master has that has all of it, or made now where no master has any.
    ///
    /// # Errors
    /// If what masters have is damaged.
    pub(crate) fn keyring(&self, site: &Site<'_>) -> Result<Arc<Keyring>> {
        let mut kept = held(&self.keyring);
        if let Some(keyring) = &*kept {
            return Ok(Arc::clone(keyring));
        }
        let keyring = Arc::new(match self.sums.is_empty() {
            true => Keyring::make(&site.spec.name)?,
            false => read(site, &self.sums)?,
        });
        *kept = Some(Arc::clone(&keyring));
        Ok(keyring)
    }

    /// Has masters share something else from now on; gives the sums by which plans tell.
    ///
    /// # Errors
    /// As [`KeyStore::keyring`], and what `change` says.
    pub(crate) fn change(
        &self,
        site: &Site<'_>,
        change: impl FnOnce(&Keyring) -> Result<Keyring, KeyringError>,
    ) -> Result<BTreeMap<Shared, String>> {
        let keyring = Arc::new(change(&*self.keyring(site)?)?);
        let sums = keyring.sums();
        *held(&self.keyring) = Some(keyring);
        Ok(sums)
    }
}

/// A master that has missed a rotation has other keys, which are used only if no master has those with these sums.
fn read(site: &Site<'_>, sums: &BTreeMap<Shared, String>) -> Result<Keyring> {
    let parts_on = |master: &str| {
        let read =
            |shared| match site.call(master, Request::Read(layout::shared(shared).to_owned())) {
                Ok(Answer::Text(text)) => Some((shared, text)),
                _ => None,
            };
        Shared::ALL
            .into_iter()
            .map(read)
            .collect::<Option<BTreeMap<_, _>>>()
    };
    let mut chosen = None;
    for (master, parts) in site.masters().filter_map(|it| Some((it, parts_on(it)?))) {
        if parts
            .iter()
            .all(|(shared, text)| sums.get(shared) == Some(&sha256::of(text)))
        {
            chosen = Some((master, parts));
            break;
        }
        chosen.get_or_insert((master, parts));
    }
    let (master, parts) = chosen.context("cannot read the CAs and keys from the masters")?;
    Keyring::read(&parts)
        .with_context(|| format!("the cluster's CAs and keys on {master} are invalid"))
}
