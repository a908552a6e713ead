//! Deletes the credentials that a restore must not bring back.
//!
//! They are deleted from etcd itself, so that no API server has to run and no webhook can object.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context as _, Result};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::Deserialize;

use super::Revoked;
use super::accounts::{BINDING_PREFIX, LABEL, NAMESPACE};
use super::ledger::Ledger;
use crate::host::site::Site;
use crate::model::untrusted;

/// What decides which restored credentials stay.
pub(crate) struct Purge<'a> {
    /// The caller's verdict on the names that it manages.
    pub revoked: Option<&'a Revoked>,
    /// `None` if etcd has kept its own data, which has no revoked credential.
    pub ledger: Option<Ledger>,
}

/// The output of `etcdctl get -w json`. Keys and values are in Base64.
#[derive(Deserialize)]
struct Range {
    #[serde(default)]
    kvs: Vec<Entry>,
}

#[derive(Deserialize)]
struct Entry {
    key: String,
    #[serde(default)]
    value: String,
}

impl Purge<'_> {
    /// Runs it, once etcd has a quorum.
    pub(crate) fn run(&self, site: &Site<'_>) -> Result<()> {
        let master = site.masters().next().context("there is no master")?;
        let etcd = site.etcd(master);
        // A cancelled restore has brought the credentials back too.
        let wait = site
            .poll(master, "an etcd quorum", Duration::from_secs(60))
            .ignoring_cancellation();
        wait.retry(|| etcd.run(&["get", "health"]))??;
        let accounts = format!("/registry/serviceaccounts/{NAMESPACE}/");
        let listed = etcd.run(&["get", "--prefix", &accounts, "-w", "json"])?;
        let listed: Range =
            serde_json::from_str(&listed).context("cannot parse the credentials in etcd")?;
        let mut names = BTreeSet::new();
        for Entry { key, value } in listed.kvs {
            let key = String::from_utf8(STANDARD.decode(key)?)?;
            let name = key.strip_prefix(&accounts).unwrap_or_default();
            if !self.keeps(name, &String::from_utf8_lossy(&STANDARD.decode(value)?)) {
                names.insert(name.to_owned());
            }
        }
        // The accounts go last, so that a repeated run still finds their role bindings.
        for directory in ["/registry/clusterrolebindings/", "/registry/rolebindings/"] {
            let keys = etcd.run(&["get", "--prefix", "--keys-only", directory])?;
            for key in keys.lines().filter(|it| it.starts_with(directory)) {
                let name = key.rsplit('/').next();
                let name = name.and_then(|it| it.strip_prefix(BINDING_PREFIX));
                if name.is_some_and(|it| names.contains(it)) {
                    etcd.run(&["del", key])?;
                }
            }
        }
        for name in &names {
            etcd.run(&["del", &format!("{accounts}{name}")])?;
        }
        if !names.is_empty() {
            site.environment.notice(&format!(
                "These credentials of the backup were revoked since, or are not known to be valid, so they were left out: {}",
                untrusted::line(&Vec::from_iter(names).join(", "))
            ));
        }
        Ok(())
    }

    /// Whether a ServiceAccount of the credentials' namespace stays. `object` is its stored form, which has its UID and its labels
    /// as text in each of Kubernetes' encodings. Pure.
    fn keeps(&self, name: &str, object: &str) -> bool {
        let is_among = |uids: &BTreeSet<String>| uids.iter().any(|it| object.contains(it));
        let ledger = self.ledger.as_ref();
        match self.revoked.filter(|it| name.starts_with(it.prefix)) {
            _ if ledger.is_some_and(|it| is_among(&it.revoked)) => false,
            Some(revoked) => revoked.except.iter().any(|it| it == name),
            None if !object.contains(LABEL) => true,
            None => ledger.is_none_or(|it| is_among(&it.valid)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restored_credential_stays_only_if_it_is_known_to_be_valid() {
        let set = |uids: &[&str]| uids.iter().map(ToString::to_string).collect();
        let revoked = Revoked {
            prefix: "binding-",
            except: vec!["binding-a".to_owned()],
        };
        let mut purge = Purge {
            revoked: Some(&revoked),
            ledger: Some(Ledger {
                valid: set(&["uid-1", "uid-2"]),
                revoked: set(&["uid-2"]),
            }),
        };
        let object = |uid: &str| format!("k8s\0 {uid} gatehouse/credential");
        for (name, uid, stays) in [
            ("jane", "uid-1", true),
            ("jane", "uid-2", false),
            ("jane", "uid-3", false),
            ("binding-a", "uid-3", true),
            ("binding-a", "uid-2", false),
            ("binding-b", "uid-1", false),
        ] {
            assert_eq!(purge.keeps(name, &object(uid)), stays, "{name} {uid}");
        }
        assert!(purge.keeps("default", "k8s\0 uid-4"));
        purge.ledger = None;
        assert!(purge.keeps("jane", &object("uid-3")));
        assert!(!purge.keeps("binding-b", &object("uid-3")));
    }
}
