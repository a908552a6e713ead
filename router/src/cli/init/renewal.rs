//! Renews the certificates that the local CA has signed.
//!
//! A certificate keeps its key, so one rename replaces it, and a running router never finds half of a pair.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, SystemTime};

use anyhow::{Context as _, anyhow};
use certificates::issue::{Signer, Subject};
use certificates::pem;
use config::router::RouterConfig;
use daemon::files;
use daemon::timestamp::signed_unix_seconds;
use rcgen::{ExtendedKeyUsagePurpose, SubjectPublicKeyInfo};
use x509_parser::parse_x509_certificate;
use x509_parser::prelude::{GeneralName, X509Certificate};

use super::certificates::{beside, read};
use super::{Made, write_public};

/// A third of a certificate's year.
const RENEWED_BEFORE_SECONDS: i64 = 365 * 24 * 60 * 60 / 3;
/// A check reads only the certificates, and a short interval notices a clock that has jumped.
const INTERVAL: Duration = Duration::from_secs(30);

/// Renews now and from then on, in a running router whose user may read the CA's key. Otherwise the package's timer does it as root.
pub(in crate::cli) fn start(configuration: &Path) {
    let key = File::open(beside(configuration).with_extension("key"));
    if key.is_err_and(|error| error.kind() == ErrorKind::PermissionDenied) {
        return;
    }
    let (configuration, mut last_error) = (configuration.to_owned(), None);
    let mut check = move || {
        let mut made = Vec::new();
        let result = renew(&configuration, SystemTime::now(), &mut made);
        for Made { file, .. } in made {
            tracing::info!(file = %file.display(), "renewed a certificate of the local CA");
        }
        let error = result.err().map(|error| format!("{error:#}"));
        if error.is_some() && error != last_error {
            tracing::warn!(error, "cannot renew the certificates of the local CA");
        }
        last_error = error;
    };
    check();
    let started = thread::Builder::new()
        .name("local-ca".to_owned())
        .spawn(move || {
            loop {
                thread::sleep(INTERVAL);
                check();
            }
        });
    if let Err(error) = started {
        tracing::warn!(%error, "cannot renew the certificates of the local CA");
    }
}

/// Renews what is due. It does nothing if the configuration has no local CA, or if the CA's key was moved to another machine.
pub(super) fn renew(
    configuration: &Path,
    now: SystemTime,
    made: &mut Vec<Made>,
) -> anyhow::Result<()> {
    let ca_file = beside(configuration);
    let key_file = ca_file.with_extension("key");
    if !ca_file.exists() || !key_file.exists() {
        return Ok(());
    }
    // The timer and a running router may both be here.
    let lock = File::open(&ca_file).and_then(|file| file.lock().map(|()| file));
    let _lock = lock.with_context(|| format!("cannot lock {}", ca_file.display()))?;
    let ca_text = read(&ca_file)?;
    let cas = pem::parse_chain(ca_text.as_bytes());
    let cas = cas.with_context(|| ca_file.display().to_string())?;
    let (_, ca) = parse_x509_certificate(&cas[0])?;
    for file in candidates(configuration)? {
        let chain = pem::read_chain(&file).and_then(|text| pem::parse_chain(&text));
        let chain = chain.unwrap_or_default();
        let Some(Ok((_, old))) = chain.first().map(|der| parse_x509_certificate(der)) else {
            continue;
        };
        let names = names(&old);
        if names.is_empty() || !is_due(&old, &ca, signed_unix_seconds(now)) {
            continue;
        }
        let subject = Subject {
            common_name: &names[0],
            organization: None,
            names: &names,
            usages: &[ExtendedKeyUsagePurpose::ServerAuth],
        };
        let new = Signer::read(&ca_text, &read(&key_file)?, now.into())
            .map_err(|reason| anyhow!("{} {reason}", ca_file.display()))?
            .sign(
                &subject,
                &SubjectPublicKeyInfo::from_der(old.public_key().raw)?,
                now.into(),
            )?;
        write_public(&file, &(new + &ca_text))?;
        let note = format!("certificate for {}", names.join(", "));
        made.push(Made::new(&file, note));
    }
    Ok(())
}

/// The files to which `router init` writes certificates.
fn candidates(configuration: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let router = files::parse(configuration, RouterConfig::parse)
        .map_err(|errors| anyhow!("{}", errors.report().trim_end()))?;
    let directory = router.certificates.map(|it| fs::read_dir(it.directory));
    let entries = directory.into_iter().flatten().flatten().flatten();
    let mut found = Vec::from_iter(entries.map(|entry| entry.path()));
    found.retain(|file| file.extension().is_some_and(|it| it == "crt"));
    found.sort();
    let api = router.registry.and_then(|registry| registry.api);
    found.extend(api.map(|api| api.certificate));
    Ok(found)
}

/// The signature decides whose certificate it is: anyone can copy the CA's name.
fn is_due(certificate: &X509Certificate<'_>, ca: &X509Certificate<'_>, now: i64) -> bool {
    let expiry = certificate.validity().not_after.timestamp();
    expiry - now <= RENEWED_BEFORE_SECONDS
        // No certificate outlives its CA, so a new one would expire just as soon.
        && expiry < ca.validity().not_after.timestamp()
        && certificate.verify_signature(Some(ca.public_key())).is_ok()
}

fn names(certificate: &X509Certificate<'_>) -> Vec<String> {
    let extension = certificate.subject_alternative_name().ok().flatten();
    let names = extension.iter().flat_map(|it| &it.value.general_names);
    let text = |name: &GeneralName<'_>| match *name {
        GeneralName::DNSName(name) => Some(name.to_owned()),
        GeneralName::IPAddress(bytes) => {
            let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
            let v6 = <[u8; 16]>::try_from(bytes).map(IpAddr::from);
            v4.or(v6).ok().map(|address| address.to_string())
        }
        _ => None,
    };
    names.filter_map(text).collect()
}
