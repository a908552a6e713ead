//! Finds out whether a backup's secrets were replaced after it was taken. A restore must not make those valid again.

use agent::edge::Task;
use agent::layout;
use anyhow::Result;

use crate::host::environment::CancelToken;
use crate::host::site::Site;
use crate::model::plan::View;
use crate::model::plan::action::PlatformBackup;
use crate::model::untrusted;
use crate::platform::backup::Header;
use crate::platform::backup::offsite::Repository;
use crate::platform::model::broker::CONFIG;
use crate::platform::model::{PROVISIONER, Source};
use crate::platform::phases::{PUBLIC_KEY, adoption, pool};

/// What shows that the secrets are outdated, as a clause. `None` is no proof that they are current.
pub(super) fn evidence(
    site: &Site<'_>,
    view: &View<'_>,
    source: &Source,
    backup: &PlatformBackup,
    header: &Header,
) -> Result<Option<&'static str>> {
    if has_later_rotation(backup, header, &site.environment.cancel)? {
        return Ok(Some("a later backup has newer ones"));
    }
    if source.spec.pool.is_none() {
        let is_newer = source.release.is_current() && has_later_order(site, view, header)?;
        return Ok(is_newer.then_some("a cluster's order was sealed with newer ones"));
    }
    let Some(broker) = view
        .masters()
        .find(|seen| seen.facts.answer(PUBLIC_KEY).is_some())
    else {
        return Ok(None);
    };
    let mut logins = pool::logins(&source.spec);
    logins.retain(|_, login| login.identities.is_empty());
    let broker = &broker.host.name;
    let accepting = pool::run_on_hosts(site, broker, &logins, "true".to_owned())?;
    logins.retain(|name, _| !accepting.contains_key(name));
    let rejecting = site.perform(broker, Task::TryLogins(logins))?;
    // A tenant can make its own workers reject the key, and a host that missed the rotation still accepts it.
    let is_revoked = rejecting.lines().count() > accepting.len();
    Ok(is_revoked.then_some("most of the pool's hosts reject its SSH key"))
}

/// Whether a master at the provider has an order from after a later rotation. The host that asks needs the broker's files.
fn has_later_order(site: &Site<'_>, view: &View<'_>, header: &Header) -> Result<bool> {
    let Some(broker) = view.masters().find(|seen| {
        let files = &seen.facts.files;
        files.contains_key(CONFIG) && !files.contains_key(&layout::unfinished("broker"))
    }) else {
        return Ok(false);
    };
    let line = [PROVISIONER, "fleet", "store", "secrets-serial"];
    let output = site.run_for(&broker.host.name, &line, "", adoption::READ_SECONDS);
    site.environment.cancel.check()?;
    // The provider may lack the verb, or need a corrected file that only this run can bring.
    match output.and_then(|text| Ok(text.trim().parse::<u64>()?)) {
        Ok(serial) => Ok(serial > header.record.secrets_serial),
        Err(error) => {
            site.environment.notice(&format!(
                "warning: the provider's clusters cannot be asked whether the backup's secrets have been replaced: if they have, interrupt this, and add --rotate ({})",
                untrusted::line(&format!("{error:#}"))
            ));
            Ok(false)
        }
    }
}

/// Whether the repository of a scheduled backup has one with newer secrets.
pub(super) fn has_later_rotation(
    backup: &PlatformBackup,
    header: &Header,
    cancel: &CancelToken,
) -> Result<bool> {
    let PlatformBackup::Offsite(place, _) = backup else {
        return Ok(false);
    };
    let backups = Repository::open(place, cancel)?.backups()?;
    let own = Some(header.record.secrets_serial);
    Ok(backups.iter().any(|other| other.secrets_serial > own))
}
