//! Renews an edge host's certificates on that host, from a timer.

use std::fs;
use std::io::Write as _;
use std::os::unix::fs::{MetadataExt as _, fchown};
use std::path::Path;
use std::time::SystemTime;

use agent::component::Shared;
use agent::layout;
use anyhow::{Context as _, Result};
use config::cluster::Host;
use x509_parser::pem::parse_x509_pem;

use crate::model::pki::{Keyring, RENEWED_BEFORE};
use crate::platform;

/// Returns the paths of the certificates that were due.
pub(crate) fn renew(host: &Host) -> Result<Vec<String>> {
    let read = |it| {
        Ok((
            it,
            fs::read_to_string(layout::shared(it)).context(layout::shared(it))?,
        ))
    };
    let keyring = Keyring::read(&Shared::ALL.map(read).into_iter().collect::<Result<_>>()?)?;
    let (now, mut renewed) = (
        daemon::timestamp::unix_millis(SystemTime::now()) / 1000,
        Vec::new(),
    );
    for mut certificate in platform::model::certificates(host) {
        let [key, path] = ["key", "crt"].map(|it| format!("{}.{it}", certificate.stem));
        if let Ok(pem) = fs::read(&path)
            && is_current(&pem, now) != Some(true)
        {
            // It names an etcd user, and only `apply` knows which users exist.
            certificate.common_name = common_name(&pem).unwrap_or(certificate.common_name);
            let pair = keyring.issue(&certificate)?;
            // If this is interrupted, the certificate is still due.
            replace(key.as_ref(), &pair.key)
                .and_then(|()| replace(path.as_ref(), &pair.certificate))
                .with_context(|| path.clone())?;
            renewed.push(path);
        }
    }
    Ok(renewed)
}

/// One from the future was issued while the clock was wrong.
fn is_current(pem: &[u8], now: i64) -> Option<bool> {
    let validity = parse_x509_pem(pem)
        .ok()?
        .1
        .parse_x509()
        .ok()?
        .validity()
        .clone();
    Some(
        (validity.not_before.timestamp()..validity.not_after.timestamp() - RENEWED_BEFORE)
            .contains(&now),
    )
}

fn common_name(pem: &[u8]) -> Option<String> {
    let (_, pem) = parse_x509_pem(pem).ok()?;
    let certificate = pem.parse_x509().ok()?;
    let name = certificate.subject().iter_common_name().next()?;
    name.as_str().ok().map(str::to_owned)
}

/// Keeps the file's owner and mode.
fn replace(path: &Path, text: &str) -> Result<()> {
    let (old, mut new) = (
        fs::metadata(path)?,
        tempfile::NamedTempFile::new_in(path.parent().unwrap_or(path))?,
    );
    new.write_all(text.as_bytes())?;
    fchown(&new, Some(old.uid()), Some(old.gid()))?;
    new.as_file().set_permissions(old.permissions())?;
    new.as_file().sync_all()?;
    Ok(new.persist(path).map(drop)?)
}
