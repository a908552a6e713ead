//! The CAs and keys that the masters share.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use agent::component::Shared;
use agent::layout;
use agent::protocol::{Answer, Request};
use anyhow::{Context as _, Result, bail};

use super::{Site, held};
use crate::model::pki::{Keyring, KeyringError};
use crate::model::plan::View;

/// The cluster's keys, read from a master on first use.
///
/// It is constructed only from what the hosts reported, so it generates keys only for a cluster that was seen to have none.
pub(crate) struct KeyStore {
    masters_have_keys: bool,
    keyring: Mutex<Option<Arc<Keyring>>>,
}

impl KeyStore {
    /// The keys of the cluster in this view.
    #[must_use]
    pub(crate) fn of(view: &View<'_>) -> Self {
        Self {
            masters_have_keys: !view.known.shared.is_empty(),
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
        let keyring = Arc::new(match self.masters_have_keys {
            true => read(site)?,
            false => Keyring::make(&site.spec.name)?,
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

fn read(site: &Site<'_>) -> Result<Keyring> {
    'masters: for master in site.masters() {
        let mut parts: BTreeMap<Shared, String> = BTreeMap::new();
        for shared in Shared::ALL {
            let path = layout::shared(shared).to_owned();
            match site.call(master, Request::Read(path)) {
                Ok(Answer::Text(text)) => drop(parts.insert(shared, text)),
                _ => continue 'masters,
            }
        }
        return Keyring::read(&parts)
            .with_context(|| format!("the cluster's CAs and keys on {master} are invalid"));
    }
    bail!("cannot read the CAs and keys from the masters")
}
