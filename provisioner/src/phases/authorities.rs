//! Authorities, the key of service accounts and the key that encrypts secrets: made once, the same on every master, and
//! nowhere else but there.

use agent::component::{Component, Content, File, Shared};
use agent::layout;
use anyhow::{Result, bail};

use super::Phase;
use crate::host::site::{KeyStore, Site};
use crate::model::kube;
use crate::model::pki::rotation::encryption_keys;
use crate::model::plan::{Plan, View};
use crate::model::render;
use crate::model::render::etcd::etcdctl;

/// How long it may take to write all secrets of a cluster.
const WRITING_SECONDS: u64 = 3600;

/// Writes every secret once more, so that it is encrypted by the key that is first now. Their text does not leave the master.
///
/// # Errors
/// One is still encrypted by an older key.
pub(crate) fn encrypt_anew(site: &Site<'_>, keys: &KeyStore) -> Result<()> {
    // What etcd does not tell counts as left: the old key would be forgotten else.
    const COUNT: &str = r#"key=$1; shift; { "$@" || printf '\nk8s:enc:unread:v1:unread:\n'; } | grep --text --only-matching '^k8s:enc:[^:]*:v1:[^:]*:' | grep --count --invert-match ":$key:$" || :"#;
    let master = site.kube().master()?;
    let keys = encryption_keys(&*keys.keyring(site)?)?;
    site.say(&master, "re-encrypting all secrets");
    // Whoever changes or deletes one meanwhile has done so with the new key. What is left is counted.
    let written = site.kube().on(&master).rewrite_secrets(WRITING_SECONDS);
    let values = etcdctl(&[
        "get",
        "--prefix",
        "/registry/secrets/",
        "--print-value-only",
    ]);
    let mut count = vec!["sh", "-c", COUNT, "sh", &keys[0]];
    count.extend(values.iter().map(String::as_str));
    let left = site.run_for(&master, &count, "", WRITING_SECONDS)?;
    match left.trim() {
        "0" => Ok(()),
        left => {
            let reason = written
                .err()
                .map(|it| format!(": {it:#}"))
                .unwrap_or_default();
            bail!(
                "{left} secrets are still encrypted with an older key, so that key is \
                 kept{reason}"
            )
        }
    }
}

/// Makes extension API servers distrust replaced CAs. API servers add CAs to this ConfigMap and remove only expired ones; they
/// create it again at once.
///
/// # Errors
/// If no API server answers.
pub(crate) fn forget_published(site: &Site<'_>) -> Result<()> {
    let published = kube::names("configmaps")
        .namespace("kube-system")
        .name("extension-apiserver-authentication");
    site.kube().delete(&published).map(drop)
}

pub(crate) fn plan(phase: Phase, view: &View<'_>, plan: &mut Plan) {
    for seen in view.masters() {
        plan.component(phase, view, seen, component());
    }
}

/// The key material as a component without a unit.
pub(crate) fn component() -> Component {
    let files = Shared::ALL.iter().map(|shared| File {
        path: layout::shared(*shared).to_owned(),
        mode: shared.mode(),
        owner: None,
        content: Content::Shared(*shared),
        live: false,
    });
    Component {
        files: files.collect(),
        ..render::empty("authorities")
    }
}
