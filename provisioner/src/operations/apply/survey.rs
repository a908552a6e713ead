//! The first step of a round, which gathers everything that the assessment needs from the hosts.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, bail};

use super::Reconciler;
use super::stage::{Rotation, StageProgress};
use crate::host::environment::Proposal;
use crate::host::site::{KeyStore, Site};
use crate::model::error::Error;
use crate::model::pki::rotation;
use crate::model::plan::{View, isolation};
use crate::model::target::Remedy;
use crate::phases::etcd::{self, defragment::Defragmentation};
use crate::planning::survey::Found;

/// The state of the hosts and of the connections to them at the start of a round.
pub(super) struct RoundSurvey<'a> {
    pub view: View<'a>,
    /// The hosts that the stage skips so far, with the reasons.
    pub skipped: BTreeMap<String, String>,
    /// The hosts that still get their peer lists if they are skipped.
    pub responsive: BTreeSet<String>,
}

impl<'a> Reconciler<'a> {
    /// Builds the round's view, and makes the changes that must precede a plan: it defragments etcd, deletes revoked credentials
    /// and starts the requested rotation. Returns `None` after a defragmentation, which outdates the facts.
    pub(super) fn survey<'round>(
        &mut self,
        found: &'round Found,
        stage: &mut StageProgress,
    ) -> Result<Option<(RoundSurvey<'round>, KeyStore)>, Error>
    where
        'a: 'round,
    {
        let site = &self.site;
        let options = &self.options;
        let mut view = options.departures.view(self.wanted, found);
        options.platform.prepare(&mut view, site)?;
        if let Some(cluster) = view.part.cluster_mut() {
            cluster.accepts_response_changes = options.accept_response_changes;
        }
        view.skip(|host| site.is_skipped(host));
        if options.is_unattended
            && stage.defragmentation.is_none()
            && let Some(due) = Defragmentation::due(&view)
        {
            site.environment.propose(&Proposal::Defragment)?;
            let result = due.run(site, |text| site.environment.notice(text));
            stage.defragmentation = Some(result.map(drop));
            return Ok(None);
        }
        // A round that starts a stopped etcd ends there, so no API server has accepted the revoked credentials yet.
        if let Some(purge) = self.purge
            && view.cluster.etcd.members().is_some()
        {
            purge.run(site)?;
            self.purge = None;
        }
        let keys = KeyStore::of(&view);
        // The rounds that start etcd or switch WireGuard would not distribute the new keys.
        if !etcd::is_asleep(&view) && !isolation::is_between_stages(&view) {
            if let Some(stage) = view.part.platform().and_then(|it| it.record.ca_stage()) {
                rotate_keys(Rotation::Authorities(stage.into()), site, &keys, &mut view)?;
            }
            let requested = std::mem::take(&mut stage.pending_rotation);
            if matches!(requested, Rotation::Certificates) {
                stage.renew_before = Some(view.known.now);
            }
            rotate_keys(requested, site, &keys, &mut view)?;
        }
        view.known.renew_before = view.known.renew_before.max(stage.renew_before);
        let survey = RoundSurvey {
            view,
            skipped: site.skipped(),
            responsive: site.responsive_hosts(),
        };
        Ok(Some((survey, keys)))
    }
}

/// Changes the masters' shared keys, and puts the new digests into the view, so that the plan distributes them.
fn rotate_keys(
    requested: Rotation,
    site: &Site<'_>,
    keys: &KeyStore,
    view: &mut View<'_>,
) -> Result<()> {
    if !matches!(requested, Rotation::Nothing) && view.known.shared.is_empty() {
        bail!(
            "no {} has the {}'s CAs and keys: {} first",
            view.target.master(),
            view.target.noun(),
            site.advise(Remedy::Apply)
        );
    }
    let name = &site.spec.name;
    match requested {
        Rotation::Nothing | Rotation::Certificates => {}
        Rotation::Authorities(step) => {
            view.known.shared =
                keys.change(site, |keyring| rotation::authorities(keyring, step, name))?;
        }
        Rotation::ServiceAccounts(step) => {
            view.known.shared =
                keys.change(site, |keyring| rotation::service_accounts(keyring, step))?;
        }
        Rotation::Encryption(step) => {
            view.known.shared = keys.change(site, |keyring| rotation::encryption(keyring, step))?;
        }
    }
    Ok(())
}
