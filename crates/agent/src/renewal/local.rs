//! Replaces this host's certificates, and restarts the components that use them.
//!
//! A component's new certificates go into a journal first, which is deleted once the component is ready with them. A renewal that
//! was interrupted is therefore completed by the next one.

use std::collections::BTreeMap;
use std::fs;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, ensure};
use certificates::pem;
use rcgen::KeyPair;
use rustls::sign::CertifiedKey;
use zeroize::Zeroizing;

use super::schedule::{Urgency, Validity};
use super::settings::Consumer;
use crate::component::{Certificate, Shared};
use crate::host::lock::Lock;
use crate::host::tree::{Nature, Tree, remove_file};
use crate::host::{run, unit, wait};
use crate::layout;
use crate::protocol::{HolderKind, Peer};

/// The directory of the journals.
pub const JOURNALS: &str = "/var/lib/gatehouse-renewal";

const READY_TIMEOUT: Duration = Duration::from_secs(180);
const COMMAND_SECONDS: u64 = 60;

/// Public keys or certificates in PEM, by stem.
pub(super) type ByStem = BTreeMap<String, String>;

/// The highest urgency among these components.
pub(super) fn urgency(tree: &Tree, consumers: &[Consumer], now: i64) -> Urgency {
    if consumers.iter().any(|it| has_journal(tree, &it.name)) {
        return Urgency::Urgent;
    }
    let certificates = consumers.iter().flat_map(|it| &it.certificates);
    let all = certificates.map(|it| urgency_of(tree, it, now));
    all.max().unwrap_or(Urgency::NotDue)
}

/// Only `apply` installs a certificate that is missing.
fn urgency_of(tree: &Tree, certificate: &Certificate, now: i64) -> Urgency {
    let validity = |path: &str| Validity::of_pem(&fs::read(tree.at(path).ok()?).ok()?);
    let ca = layout::shared(Shared::AuthorityCertificate(certificate.authority));
    let both = validity(&format!("{}.crt", certificate.stem)).zip(validity(ca));
    both.map_or(Urgency::NotDue, |(own, ca)| own.urgency(ca, now))
}

/// Renews the certificates that are due, each with a new key. `sign` turns public keys into certificates.
pub(super) fn renew(
    tree: &Tree,
    consumers: &[Consumer],
    now: i64,
    sign: impl FnOnce(&ByStem) -> Result<ByStem>,
) -> Result<()> {
    let lock = lock(tree)?;
    repair(tree, consumers)?;
    let (mut keys, mut public_keys) = (BTreeMap::new(), ByStem::new());
    for certificate in consumers.iter().flat_map(|it| &it.certificates) {
        if urgency_of(tree, certificate, now) != Urgency::NotDue {
            let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
            public_keys.insert(certificate.stem.clone(), key.public_key_pem());
            keys.insert(&certificate.stem, Zeroizing::new(key.serialize_pem()));
        }
    }
    let signed = sign(&public_keys)?;
    let mut errors = Vec::new();
    for consumer in consumers {
        lock.check()?;
        let mut new = ByStem::new();
        for stem in consumer.certificates.iter().map(|it| &it.stem) {
            match (keys.get(stem), signed.get(stem)) {
                (Some(key), Some(certificate)) if is_pair(certificate, key.as_bytes()) => {
                    new.insert(stem.clone(), certificate.clone());
                }
                (Some(_), _) => errors.push(format!("the master has not issued {stem}.crt")),
                (None, _) => {}
            }
        }
        if !new.is_empty() {
            write_journal(tree, &consumer.name, &new)?;
        }
        for (stem, certificate) in &new {
            write(tree, &format!("{stem}.key"), &keys[stem], 0o600)?;
            write(tree, &format!("{stem}.crt"), certificate, 0o644)?;
            tracing::info!(file = format!("{stem}.crt"), "renewed a certificate");
        }
        if has_journal(tree, &consumer.name) {
            match reload(tree, consumer) {
                Ok(()) => remove_journal(tree, &consumer.name)?,
                Err(error) => errors.push(format!("{error:#}")),
            }
        }
    }
    ensure!(errors.is_empty(), "{}", errors.join("; "));
    Ok(())
}

/// Takes the lock that the provisioner holds while it changes the host.
pub(super) fn lock(tree: &Tree) -> Result<Lock> {
    let (holder, command) = ("the host itself", "renew-certificates");
    Lock::take(
        tree,
        holder.to_owned(),
        HolderKind::Operator,
        command.to_owned(),
        false,
        Peer::local(),
        |_| {},
    )
}

/// Writes each certificate whose key an interrupted renewal has already replaced.
pub(super) fn repair(tree: &Tree, consumers: &[Consumer]) -> Result<()> {
    for consumer in consumers {
        let text = fs::read(tree.at(&journal(&consumer.name))?).unwrap_or_default();
        for (stem, certificate) in serde_json::from_slice::<ByStem>(&text).unwrap_or_default() {
            let key = fs::read(tree.at(&format!("{stem}.key"))?).unwrap_or_default();
            if is_pair(&certificate, &Zeroizing::new(key)) {
                write(tree, &format!("{stem}.crt"), &certificate, 0o644)?;
            }
        }
    }
    Ok(())
}

fn reload(tree: &Tree, consumer: &Consumer) -> Result<()> {
    for command in &consumer.commands {
        let line = Vec::from_iter(command.iter().map(String::as_str));
        run::system(&line, COMMAND_SECONDS).map_err(anyhow::Error::msg)?;
    }
    let Some(name) = &consumer.unit else {
        return Ok(());
    };
    // A unit that was stopped on purpose, as on a fenced worker, stays stopped.
    let state = unit::systemctl(&["show", "--property=ActiveState", "--value", name])?;
    if state.trim() == "inactive" {
        return Ok(());
    }
    unit::systemctl(&["restart", name]).with_context(|| format!("cannot restart {name}"))?;
    let Some(probe) = &consumer.ready else {
        return Ok(());
    };
    wait::wait(tree, name, probe, None, READY_TIMEOUT, |_| true).map_err(|it| anyhow!(it.error))
}

fn is_pair(certificate: &str, key: &[u8]) -> bool {
    let provider = rustls::crypto::aws_lc_rs::default_provider();
    let chain = pem::parse_chain(certificate.as_bytes()).ok();
    chain
        .zip(pem::parse_key(key).ok())
        .is_some_and(|(chain, key)| CertifiedKey::from_der(chain, key, &provider).is_ok())
}

fn write(tree: &Tree, path: &str, text: &str, mode: u32) -> Result<()> {
    tree.write(path, text.as_bytes(), Nature { mode, owner: None })
}

fn journal(name: &str) -> String {
    format!("{JOURNALS}/{name}")
}

pub(super) fn has_journal(tree: &Tree, name: &str) -> bool {
    tree.at(&journal(name)).is_ok_and(|path| path.exists())
}

pub(super) fn write_journal(tree: &Tree, name: &str, certificates: &ByStem) -> Result<()> {
    let text = serde_json::to_string(certificates)?;
    write(tree, &journal(name), &text, 0o600)
}

pub(super) fn remove_journal(tree: &Tree, name: &str) -> Result<()> {
    Ok(remove_file(&tree.at(&journal(name))?)?)
}
