//! Signs the public keys of a host, with a master's CAs.

use std::collections::BTreeMap;
use std::fs;
use std::time::SystemTime;

use anyhow::{Context as _, Result, anyhow};
use certificates::issue::Signer;
use rcgen::SubjectPublicKeyInfo;
use zeroize::Zeroizing;

use crate::component::{Certificate, Shared};
use crate::host::Tree;
use crate::layout;

/// Signs each public key as the allowed certificate of the same stem. Keys and certificates are in PEM.
pub(super) fn sign(
    tree: &Tree,
    allowed: &[Certificate],
    public_keys: &BTreeMap<String, String>,
) -> Result<BTreeMap<String, String>> {
    let now = SystemTime::now().into();
    let read = |path| -> Result<_> {
        let text = fs::read_to_string(tree.at(path)?);
        Ok(Zeroizing::new(
            text.with_context(|| format!("cannot read {path}"))?,
        ))
    };
    let mut signed = BTreeMap::new();
    for (stem, public_key) in public_keys {
        // The master's settings differ from the worker's after an interrupted `apply`. Its other certificates must not expire for that.
        let Some(wanted) = allowed.iter().find(|it| it.stem == *stem) else {
            continue;
        };
        let ca = layout::shared(Shared::AuthorityCertificate(wanted.authority));
        let key = read(layout::shared(Shared::AuthorityKey(wanted.authority)))?;
        let signer =
            Signer::read(&read(ca)?, &key, now).map_err(|reason| anyhow!("{ca} {reason}"))?;
        let certificate = SubjectPublicKeyInfo::from_pem(public_key)
            .and_then(|key| signer.sign(&wanted.subject(), &key, now));
        let certificate = certificate.with_context(|| format!("cannot issue {stem}.crt"))?;
        signed.insert(stem.clone(), certificate);
    }
    Ok(signed)
}
