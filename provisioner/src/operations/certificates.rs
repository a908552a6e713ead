//! Renewal of certificates, and rotation of the CAs and of the keys for secrets and for service accounts.
//!
//! A rotation has stages, and each begins when all hosts have finished the one before.

use agent::component::Shared;
use agent::layout;
use anyhow::Result;

use super::apply::{ApplyOptions, Reconciler, Rotation, report_unfinished_run};
use crate::host::environment::{Environment, Proposal};
use crate::host::site::{KeyStore, Site};
use crate::installers::rotate_cas;
use crate::model::error::Error;
use crate::model::pki::rotation::{self, Step};
use crate::model::plan::{Seen, View};
use crate::model::render;
use crate::model::target::Remedy;
use crate::phases::{addons, authorities};
use crate::planning::survey::Wanted;

/// Renews every certificate, each with a new key. Like every operation here, it also applies whatever else is pending.
///
/// # Errors
/// As [`apply`](fn@super::apply).
pub fn renew(wanted: &Wanted, environment: &Environment<'_>) -> Result<(), Error> {
    let mut reconciler = Reconciler::connect(wanted, ApplyOptions::default(), environment)?;
    match reconciler.run(Rotation::Certificates) {
        Ok(_) => Ok(()),
        // `apply` renews only the certificates that expire soon.
        Err(error) => Err(error.followed_by(&format!(
            "Some certificates may still have their old keys: {} again.",
            environment.target.advise(Remedy::Run("certs renew"))
        ))),
    }
}

/// Makes the cluster trust new CAs as well as the old ones. Pods that use the API must restart before [`finish_ca_rotation`].
///
/// # Errors
/// As [`apply`](fn@super::apply), but no worker is skipped.
pub fn start_ca_rotation(wanted: &Wanted, environment: &Environment<'_>) -> Result<(), Error> {
    let mut reconciler = Reconciler::connect(wanted, ApplyOptions::default(), environment)?;
    reconciler.run(Rotation::Authorities(Step::Trust))?;
    inspected(wanted, &reconciler.site, |site, view| {
        rotate_cas(site, view, Step::Trust)?;
        addons::restart(site, &render::manifests(view.spec, view.stack, view.images))
    })
}

/// Signs with the new CAs, and removes the old ones.
///
/// # Errors
/// As [`start_ca_rotation`]; [`Error::Invalid`] if no rotation is in progress.
pub fn finish_ca_rotation(wanted: &Wanted, environment: &Environment<'_>) -> Result<(), Error> {
    let mut site = Site::connect(&wanted.spec, Some(&wanted.bundle), environment)?;
    site.lock_skipping_workers("apply", false)?;
    if !inspected(wanted, &site, |_, view| Ok(is_replacing(view)))? {
        let start = site.advise(Remedy::Run("certs rotate-ca"));
        return Err(Error::Invalid(format!(
            "no CA rotation is in progress: {start} first"
        )));
    }
    environment.propose(&Proposal::FinishCaRotation)?;
    report_unfinished_run(wanted, environment);
    let mut reconciler = Reconciler::new(wanted, ApplyOptions::default(), site);
    reconciler.run(Rotation::Authorities(Step::Use))?;
    reconciler.run(Rotation::Authorities(Step::Forget))?;
    inspected(wanted, &reconciler.site, |site, view| {
        authorities::forget_published(site)?;
        rotate_cas(site, view, Step::Use)
    })
}

/// Replaces the key that encrypts secrets in etcd, and re-encrypts them.
///
/// # Errors
/// As [`apply`](fn@super::apply), but skipped workers are only reported in a notice.
pub fn rotate_encryption(wanted: &Wanted, environment: &Environment<'_>) -> Result<(), Error> {
    let mut reconciler = Reconciler::connect(wanted, ApplyOptions::default(), environment)?;
    reconciler.run(Rotation::Encryption(Step::Trust))?;
    reconciler.run(Rotation::Encryption(Step::Use))?;
    inspected(wanted, &reconciler.site, |site, view| {
        authorities::encrypt_anew(site, &KeyStore::of(view))
    })?;
    reconciler.run(Rotation::Encryption(Step::Forget)).map(drop)
}

/// Signs service account tokens with a new key. The old one stays valid until [`finish_service_account_rotation`].
///
/// # Errors
/// As [`rotate_encryption`].
pub fn start_service_account_rotation(
    wanted: &Wanted,
    environment: &Environment<'_>,
) -> Result<(), Error> {
    let mut reconciler = Reconciler::connect(wanted, ApplyOptions::default(), environment)?;
    reconciler.run(Rotation::ServiceAccounts(Step::Trust))?;
    reconciler.run(Rotation::ServiceAccounts(Step::Use))?;
    inspected(wanted, &reconciler.site, |site, view| {
        addons::restart(site, &render::manifests(view.spec, view.stack, view.images))
    })
}

/// Rejects all tokens that the old key has signed.
///
/// # Errors
/// As [`rotate_encryption`]; [`Error::Invalid`] unless the new key signs.
pub fn finish_service_account_rotation(
    wanted: &Wanted,
    environment: &Environment<'_>,
) -> Result<(), Error> {
    let mut reconciler = Reconciler::connect(wanted, ApplyOptions::default(), environment)?;
    let is_due = inspected(wanted, &reconciler.site, |site, view| {
        let keyring = KeyStore::of(view).keyring(site)?;
        let public = layout::shared(Shared::ServiceAccountPublic);
        let is_same = |it: &Seen<'_>| {
            it.facts.answer(public) == Some(keyring.text(Shared::ServiceAccountPublic))
        };
        let after = rotation::service_accounts(&keyring, Step::Forget)?;
        let key = Shared::ServiceAccountKey;
        Ok(after.text(key) != keyring.text(key) || !view.masters().all(is_same))
    })?;
    if !is_due {
        let start = reconciler
            .site
            .advise(Remedy::Run("certs rotate-service-account-key"));
        return Err(Error::Invalid(format!(
            "no new service account key signs tokens: {start} first"
        )));
    }
    reconciler
        .run(Rotation::ServiceAccounts(Step::Forget))
        .map(drop)
}

/// Inspects the hosts, and runs `action` with what they report.
fn inspected<T>(
    wanted: &Wanted,
    site: &Site<'_>,
    action: impl FnOnce(&Site<'_>, &View<'_>) -> Result<T>,
) -> Result<T, Error> {
    let found = wanted.look(site)?;
    let view = wanted.view(&found);
    Ok(action(site, &view)?)
}

/// Whether a master trusts two authorities where it needs one.
fn is_replacing(view: &View<'_>) -> bool {
    let mut authorities = view.masters().flat_map(|it| it.facts.authorities.values());
    authorities.any(|ends| ends.len() > 1)
}
