//! An authority of one's own, and what it signs. Nobody trusts it who was not told to.

use std::collections::BTreeSet;
use std::fs;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use anyhow::Context as _;
use certificates::issue::{self, Pair, Signer, Subject};
use certificates::pem;
use config::net::HostName;
use config::route::HostMatch;
use config::router::RegistryApi;
use daemon::timestamp::from_unix_seconds;
use rcgen::ExtendedKeyUsagePurpose;
use registrar::load::HOSTNAME;
use time::OffsetDateTime;
use x509_parser::prelude::{FromDer as _, X509Certificate};

use super::{Made, parent_folder, write_own, write_owners, write_public};
use crate::control::build::Built;

/// What certificates that are made here say of their authority. Only these are ever replaced.
const AUTHORITY: &str = "router init";

/// How long before its end a certificate is renewed.
const RENEWAL: Duration = Duration::from_secs(30 * 24 * 3600);

/// The authority beside a configuration, which is made when it is first needed.
pub(super) struct LocalAuthority {
    certificate: PathBuf,
    now: SystemTime,
    signer: Option<Signer>,
}

/// Where the authority of a configuration stands.
pub(super) fn beside(configuration: &Path) -> PathBuf {
    configuration.with_file_name("authority.crt")
}

impl LocalAuthority {
    pub(super) fn beside(configuration: &Path, now: SystemTime) -> Self {
        Self {
            certificate: beside(configuration),
            now,
            signer: None,
        }
    }

    /// Makes a certificate for each route of a file that has none, and for one more name; renews those from here that end soon.
    pub(super) fn cover(
        &mut self,
        built: &Built,
        host: Option<&HostMatch>,
        made: &mut Vec<Made>,
    ) -> anyhow::Result<()> {
        let Some(files) = &built.router.certificates else {
            return Ok(());
        };
        let certificates = &built.snapshot.certificates;
        for served in certificates.iter() {
            let end = from_unix_seconds(served.not_after());
            if end < self.now + RENEWAL && is_ours(served.file()) {
                let names: Vec<String> = served.names().collect();
                self.issue(served.file(), &names, made)?;
            }
        }
        let routes = built
            .snapshot
            .routes
            .iter()
            .filter(|it| it.needs_certificate());
        let hosts = routes.map(|it| &it.host).chain(host);
        // A file would keep ACME from ordering.
        let acme = built.router.acme.as_ref();
        let hosts = hosts.filter(|it| !acme.is_some_and(|acme| acme.provides_for(it)));
        let uncovered = hosts.filter(|it| !certificates.covers_some(it));
        let names: BTreeSet<String> = uncovered.map(name_for).collect();
        for name in names {
            let file = format!("{}.crt", name.replace('*', "wildcard"));
            let file = files.directory.join(file);
            anyhow::ensure!(
                !file.exists() || is_ours(&file),
                "{}: cannot create the certificate for {name}: the file exists and is not from \
                 `router init`; move it away",
                file.display()
            );
            self.issue(&file, &[name], made)?;
        }
        Ok(())
    }

    /// Makes the certificate of the registry's API where there is none.
    pub(super) fn serve_registry(
        &mut self,
        api: &RegistryApi,
        made: &mut Vec<Made>,
    ) -> anyhow::Result<()> {
        match (api.certificate.exists(), api.key.exists()) {
            (true, true) => return Ok(()),
            (false, false) => {}
            _ => anyhow::bail!(
                "only one of {} and {} exists: restore the other, or remove it to get a new pair",
                api.certificate.display(),
                api.key.display()
            ),
        }
        parent_folder(&api.certificate)?;
        parent_folder(&api.key)?;
        let loopback = [Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()];
        let listens = api.addresses.iter().map(|address| address.ip());
        let addresses: BTreeSet<IpAddr> = listens
            .filter(|it| !it.is_unspecified())
            .chain(loopback)
            .collect();
        let host = fs::read_to_string(HOSTNAME).unwrap_or_default();
        let host = HostName::parse(host.trim()).ok();
        let names: Vec<String> = std::iter::once("localhost".to_owned())
            .chain(host.map(|it| it.to_string()))
            .chain(addresses.iter().map(IpAddr::to_string))
            .collect();
        self.write(&api.certificate, &api.key, &names, made)
    }

    fn issue(&mut self, file: &Path, names: &[String], made: &mut Vec<Made>) -> anyhow::Result<()> {
        self.write(file, &file.with_extension("key"), names, made)
    }

    fn write(
        &mut self,
        certificate: &Path,
        key: &Path,
        names: &[String],
        made: &mut Vec<Made>,
    ) -> anyhow::Result<()> {
        let now = OffsetDateTime::from(self.now);
        let subject = Subject {
            common_name: &names[0],
            organization: None,
            names,
            usages: &[ExtendedKeyUsagePurpose::ServerAuth],
        };
        let pair = self.signer(made)?.issue(&subject, now);
        let pair =
            pair.with_context(|| format!("cannot issue a certificate for {}", names.join(", ")))?;
        write_owners(key, &pair.key)?;
        // Whoever is shown a chain may want to see where it ends.
        let authority = read(&self.certificate)?;
        write_public(certificate, &(pair.certificate + &authority))?;
        let note = format!("certificate for {}", names.join(", "));
        made.push(Made::new(certificate, note));
        Ok(())
    }

    fn signer(&mut self, made: &mut Vec<Made>) -> anyhow::Result<&Signer> {
        if self.signer.is_none() {
            let now = OffsetDateTime::from(self.now);
            let (file, key) = (&self.certificate, self.certificate.with_extension("key"));
            if !file.exists() && !key.exists() {
                let Pair {
                    certificate,
                    key: secret,
                } = issue::authority("Gatehouse", AUTHORITY, now)?;
                write_own(&key, &secret)?;
                write_public(file, &certificate)?;
                let note = "local CA certificate, for clients to trust";
                made.push(Made::new(file, note));
            }
            let signer = Signer::read(&read(file)?, &read(&key)?, now);
            let failed = |reason| anyhow::anyhow!("{} {reason}", file.display());
            self.signer = Some(signer.map_err(failed)?);
        }
        self.signer.as_ref().context("the local CA is not loaded")
    }
}

/// What a certificate has to name for a rule: a star in it stands for a whole label.
fn name_for(rule: &HostMatch) -> String {
    match rule {
        HostMatch::Exact(_) | HostMatch::Port(_) => rule.to_string(),
        HostMatch::Suffix(suffix) => {
            let parent = suffix.split_once('.').map_or("", |(_, parent)| parent);
            format!("*.{parent}")
        }
    }
}

/// The text of a PEM file, which must be a regular file of a bounded size.
pub(super) fn read(file: &Path) -> anyhow::Result<String> {
    let bytes = pem::read_chain(file)
        .map_err(|problem| anyhow::anyhow!("{}: {problem}", file.display()))?;
    String::from_utf8(bytes).with_context(|| format!("cannot read {}", file.display()))
}

fn is_ours(file: &Path) -> bool {
    let chain = pem::read_chain(file)
        .ok()
        .and_then(|it| pem::certificates(&it).ok());
    let first = chain.as_ref().and_then(|it| it.first());
    let first = first.and_then(|der| X509Certificate::from_der(der).ok());
    first.is_some_and(|(_, it)| {
        let mut names = it.issuer().iter_common_name();
        names.any(|name| name.as_str().is_ok_and(|name| name == AUTHORITY))
    })
}
