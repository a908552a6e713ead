//! Renews Linkerd's issuer and the certificates of its webhooks, which last a year too. `linkerd install` writes them all anew.

use std::collections::BTreeMap;
use std::time::SystemTime;

use anyhow::{Context as _, Result, anyhow, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use certificates::issue::Signer;
use serde::Deserialize;
use zeroize::Zeroizing;

use super::local;
use super::schedule::{Urgency, Validity};
use crate::host::run;
use crate::host::tree::{Nature, Tree, remove_file};
use crate::layout;
use crate::protocol::Command;

/// Linkerd's own namespace.
pub const NAMESPACE: &str = "linkerd";
/// The Secret in `kube-system` with the trust anchors, as `anchors.crt` and `anchors.key`.
pub const ANCHORS: &str = "gatehouse-mesh";
/// Linkerd's Secret with the issuer.
pub const ISSUER: &str = "linkerd-identity-issuer";
/// The issuer's common name.
pub const ISSUER_NAME: &str = "identity.linkerd.cluster.local";
/// The flags of `linkerd install` that name the anchors' certificates, the issuer's certificate and its key.
pub const CREDENTIAL_FLAGS: [&str; 3] = [
    "identity-trust-anchors-file",
    "identity-issuer-certificate-file",
    "identity-issuer-key-file",
];

const JOURNAL: &str = "linkerd";
const COMMAND_SECONDS: u64 = 300;

#[derive(Default, Deserialize)]
struct Secret {
    #[serde(default)]
    data: BTreeMap<String, String>,
}

impl Secret {
    /// A Secret that does not exist is empty.
    fn read(kubectl: &[String], namespace: &str, name: &str) -> Result<Self> {
        let get = ["get", "secret", name, "--ignore-not-found", "--output=json"];
        let text = output(kubectl, &[&get[..], &["-n", namespace]].concat(), "")?;
        if text.trim().is_empty() {
            return Ok(Self::default());
        }
        // The parser's error could quote a key.
        serde_json::from_str(&text).map_err(|_| anyhow!("the Secret {name} is invalid"))
    }

    fn text(&self, key: &str) -> Zeroizing<String> {
        let bytes = self.data.get(key).and_then(|it| STANDARD.decode(it).ok());
        Zeroizing::new(String::from_utf8(bytes.unwrap_or_default()).unwrap_or_default())
    }
}

/// Only `apply` installs a Linkerd that is missing.
pub(super) fn urgency(tree: &Tree, kubectl: &[String], now: i64) -> Result<Urgency> {
    let validity = |namespace, name, key| -> Result<_> {
        let certificate = Secret::read(kubectl, namespace, name)?.text(key);
        Ok(Validity::of_pem(certificate.as_bytes()))
    };
    let issuer = validity(NAMESPACE, ISSUER, "crt.pem")?;
    let anchor = validity("kube-system", ANCHORS, "anchors.crt")?;
    Ok(match issuer.zip(anchor) {
        None => Urgency::NotDue,
        // The issuer may be new while a webhook's certificate is not.
        Some(_) if local::has_journal(tree, JOURNAL) => Urgency::Urgent,
        Some((issuer, anchor)) => issuer.urgency(anchor, now),
    })
}

/// Applies Linkerd's control plane again, with the same settings and a new issuer.
pub(super) fn renew(tree: &Tree, kubectl: &[String], settings: &[String]) -> Result<()> {
    let _lock = local::lock(tree)?;
    let (anchors, now) = (
        Secret::read(kubectl, "kube-system", ANCHORS)?,
        SystemTime::now().into(),
    );
    let trusted = anchors.text("anchors.crt");
    let issuer = Signer::read(&trusted, &anchors.text("anchors.key"), now)
        .map_err(|reason| anyhow!("Linkerd's trust anchor {reason}"))?
        .issue_authority(ISSUER_NAME, now)?;
    let mut line = vec![layout::program("linkerd"), "install".to_owned()];
    line.push("--ignore-cluster".to_owned());
    // This directory is in memory.
    let paths = CREDENTIAL_FLAGS.map(|flag| format!("{}/{flag}", layout::RUNTIME));
    let texts: [&str; 3] = [&trusted, &issuer.certificate, &issuer.key];
    for ((flag, path), text) in CREDENTIAL_FLAGS.iter().zip(&paths).zip(texts) {
        let (mode, owner) = (0o600, None);
        tree.write(path, text.as_bytes(), Nature { mode, owner })?;
        line.push(format!("--{flag}={path}"));
    }
    line.extend_from_slice(settings);
    let objects = output(&line, &[], "");
    for path in &paths {
        remove_file(&tree.at(path)?)?;
    }
    let objects = objects?;
    local::write_journal(tree, JOURNAL, &BTreeMap::new())?;
    let apply = ["apply", "--server-side", "--force-conflicts", "-f", "-"];
    output(kubectl, &apply, &objects)?;
    tracing::info!("renewed Linkerd's certificates");
    local::remove_journal(tree, JOURNAL)
}

/// An error never has the standard output, which may hold keys.
fn output(program: &[String], arguments: &[&str], input: &str) -> Result<Zeroizing<String>> {
    let mut line = program.to_vec();
    line.extend(arguments.iter().map(|&it| it.to_owned()));
    let command = Command {
        line,
        input: input.to_owned(),
        seconds: COMMAND_SECONDS,
        ..Command::default()
    };
    let name = program.first().context("a command has no program")?;
    let fact = run::run(&command, || false);
    ensure!(fact.status == Some(0), "{name}: {}", fact.stderr.trim());
    Ok(Zeroizing::new(fact.stdout))
}
