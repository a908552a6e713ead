//! Turns the operator's request for new secrets into pending work in the platform's record.
//!
//! A run's first write to a host is its [marker](super::pending::RunMarker), which has the request. The first steps of the plan
//! then write the record. Every later step follows from the record, and removes its part from the record when it is done. Any
//! `apply` therefore finishes a rotation that has touched a host.

use std::collections::BTreeSet;

use anyhow::Result;
use serde::{Deserialize, Serialize};

use super::secrets::{self, Secret};
use crate::model::plan::View;
use crate::platform::model::{CaStage, Record, Source};
use crate::platform::phases::stored_secrets_serials;

/// The secrets that one command replaces.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct RotationRequest {
    pub secrets: BTreeSet<Secret>,
    /// The accounts that get a new password, unless `secrets` gives all of them one.
    pub new_passwords: Vec<String>,
    /// Whether the accounts that get a new password lose their service bindings.
    pub revokes_bindings: bool,
    /// Whether a host is left out of a change of who may log in. It must then be disabled as if it had missed new secrets.
    pub changes_access: bool,
}

/// Every secret that Gatehouse can replace on this platform. A provider's hosts have an SSH key that only the operator installs.
pub(crate) fn all_secrets(source: &Source) -> BTreeSet<Secret> {
    let all = <Secret as clap::ValueEnum>::value_variants()
        .iter()
        .copied();
    all.filter(|secret| *secret != Secret::SshKey || source.spec.pool.is_some())
        .collect()
}

/// Adds the request to the record, and prepares the record for this round's part of the pending work.
pub(crate) fn prepare_round(
    record: &mut Record,
    request: &RotationRequest,
    view: &View<'_>,
    backup_key: impl Fn() -> String,
) -> Result<()> {
    add_request(record, request, backup_key)?;
    record.rotation.is_part_of_restore |=
        record.is_restoring && !record.rotation.ca_stages.is_empty();
    record.secrets_serial = secrets_serial(record, request, view);
    if changes_trusted_cas(record) {
        // Also when a stage is repeated, because some clusters may have got the previous serial before the CAs changed.
        record.rotation.ca_serial += 1;
    }
    Ok(())
}

fn add_request(
    record: &mut Record,
    request: &RotationRequest,
    backup_key: impl Fn() -> String,
) -> Result<()> {
    if request.revokes_bindings {
        let replaces_all = request.secrets.contains(&Secret::Passwords);
        let accounts = record.passwords.keys().cloned();
        let accounts = accounts.filter(|name| replaces_all || request.new_passwords.contains(name));
        record.rotation.accounts_to_unbind.extend(accounts);
        record.rotation.has_tried_unbinding = false;
    }
    if !request.new_passwords.is_empty() {
        record
            .passwords
            .retain(|name, _| !request.new_passwords.contains(name));
        record.locked_password.clear();
    }
    for secret in &request.secrets {
        secrets::replace(record, *secret, &backup_key)?;
    }
    if record.is_restoring && record.store.is_none() {
        // No broker has the backup's token yet, so no router needs to accept it.
        record.rotation.former_tokens.clear();
    }
    Ok(())
}

fn secrets_serial(record: &Record, request: &RotationRequest, view: &View<'_>) -> u64 {
    let current = match record.secrets_serial {
        // A record from a backup may lack the serial that the stores have.
        0 => stored_secrets_serials(view).into_iter().max().unwrap_or(0),
        serial => serial,
    };
    if request.secrets.is_empty() && request.new_passwords.is_empty() && !request.changes_access {
        return current;
    }
    view.known.now.unsigned_abs().max(current + 1)
}

/// Whether the clusters need the route registry's CAs again after this round's keys are distributed.
fn changes_trusted_cas(record: &Record) -> bool {
    let rotation = &record.rotation;
    if record.is_restoring {
        // The clusters may trust CAs that are newer than the backup's.
        return !rotation.ca_stages.is_empty();
    }
    match rotation.ca_stages[..] {
        [] | [CaStage::SignWithNew, ..] => false,
        // The clusters are updated once, after the client CAs have been replaced too.
        [CaStage::RemoveOld] => !rotation.is_client_ca_pending,
        _ => true,
    }
}
