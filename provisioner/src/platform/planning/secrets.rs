//! Generates the platform's secrets, and starts to replace them.

use std::collections::BTreeSet;

use anyhow::Result;
use broker::storage::key::RETIRED;
use clap::ValueEnum;
use config::platform::PlatformSpec;
use registry_client::hex::to_hex;
use registry_client::token::TokenKind;
use serde::{Deserialize, Serialize};

use crate::host::remote::key;
use crate::platform::model::{CaStage, Record, SshKey};

/// What `provisioner platform rotate` replaces.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Secret {
    /// The passwords of all accounts
    Passwords,
    /// The operator's token for the route registry
    Token,
    /// The CAs of the route registry, the brokers and etcd, with all their certificates, and the routers' client CAs
    Cas,
    /// The broker's key for the pool's hosts
    SshKey,
    /// The key of the clusters' backups and of stored kubeconfigs
    BackupKey,
    /// The key that encrypts the private keys of ACME certificates in the store
    AcmeKey,
}

/// Puts a new secret into a record. The plan distributes it. For the CAs, the record gets only the stages.
pub(crate) fn replace(
    record: &mut Record,
    secret: Secret,
    backup_key: impl FnOnce() -> String,
) -> Result<()> {
    match secret {
        Secret::Passwords => (record.passwords, record.locked_password) = Default::default(),
        Secret::Token => {
            let old = std::mem::replace(&mut record.operator_token, token());
            record.rotation.former_tokens.push(old);
        }
        Secret::Cas => {
            // The CAs of an unfinished rotation may have leaked too, so that one is completed, and another follows it.
            let stages = &mut record.rotation.ca_stages;
            let end = stages.iter().position(|stage| *stage == CaStage::RemoveOld);
            stages.truncate(end.map_or(0, |index| index + 1));
            stages.extend(CaStage::ALL);
            record.rotation.is_client_ca_pending = true;
        }
        Secret::SshKey => record.rotation.next_ssh_key = Some(new_ssh_key()?),
        Secret::BackupKey => {
            let old = record.backup_key.lines().filter(|it| !it.starts_with('#'));
            record.backup_key = format!(
                "{}{RETIRED}\n{}\n",
                backup_key(),
                Vec::from_iter(old).join("\n")
            );
        }
        Secret::AcmeKey => record.rotation.next_acme_key = Some(random::<32>()),
    }
    Ok(())
}

pub(crate) fn new_ssh_key() -> Result<SshKey> {
    let (private, public) = key::generate("gatehouse-broker")?;
    Ok(SshKey { private, public })
}

fn token() -> String {
    format!(
        "{}{}_{}",
        TokenKind::Operator.prefix(),
        random::<8>(),
        random::<32>()
    )
}

/// Generates the secrets that a record lacks, and locks removed accounts. `used`: those that have clusters, if that is known.
pub(crate) fn complete_secrets(
    record: &mut Record,
    spec: &PlatformSpec,
    used: Option<&BTreeSet<&str>>,
    backup_key: impl FnOnce() -> String,
) {
    if record.operator_token.is_empty() {
        record.operator_token = token();
        (record.acme_key, record.backup_key) = (random::<32>(), backup_key());
    }
    let is_listed = |name: &String| spec.accounts.iter().any(|it| it.name == *name);
    let removed = Vec::from_iter(record.passwords.keys().filter(|it| !is_listed(it)).cloned());
    // Only when the broker restarts anyway.
    if let Some(used) = used.filter(|_| !removed.is_empty()) {
        record
            .former_accounts
            .retain(|it| used.contains(it.as_str()));
    }
    record.former_accounts.extend(removed);
    record.former_accounts.retain(|it| !is_listed(it));
    let has_locked = !record.former_accounts.is_empty() || spec.accounts.iter().any(|it| it.locked);
    if has_locked && record.locked_password.is_empty() {
        record.locked_password = random::<24>();
    }
    let password = |name| {
        record
            .passwords
            .get(name)
            .cloned()
            .unwrap_or_else(random::<24>)
    };
    record.passwords = spec
        .accounts
        .iter()
        .map(|it| (it.name.clone(), password(&it.name)))
        .collect();
}

fn random<const BYTES: usize>() -> String {
    let mut bytes = [0; BYTES];
    aws_lc_rs::rand::fill(&mut bytes).expect("AWS-LC aborts if the system has no random numbers");
    to_hex(&bytes)
}
