//! Certificates that ACME provided, by name. `acme_names` says when a file takes precedence.

use std::path::Path;
use std::sync::Arc;

use certificates::CertificateError;
use config::route::HostMatch;
use hashbrown::HashMap;
use rustls::crypto::aws_lc_rs;

use super::certificate::PairSource;
use super::store::unix_time;
use super::{CertEntry, CertificateStore, ServedCertificate, TlsPolicy};
use crate::wire::host::NormalizedHost;

type Entries = HashMap<Box<str>, Arc<CertEntry>, foldhash::fast::RandomState>;

/// One certificate for each name or wildcard.
#[derive(Default)]
pub struct AutomaticCertificates {
    policy: TlsPolicy,
    exact: Entries,
    /// By what follows `*.`.
    wildcards: Entries,
}

impl AutomaticCertificates {
    /// Parses the certificate of `name`, which is kept in `file`.
    ///
    /// # Errors
    /// The chain or the key is invalid, or the certificate does not list the name.
    pub fn parse(
        name: &str,
        file: &Path,
        chain: &[u8],
        key: &[u8],
    ) -> Result<Arc<ServedCertificate>, String> {
        let source = PairSource {
            pair: name,
            chain_file: file,
            chain,
            key_file: file,
            key,
        };
        let first = |errors: Vec<CertificateError>| errors[0].problem.to_string();
        let certificate =
            ServedCertificate::parse(&source, &aws_lc_rs::default_provider()).map_err(first)?;
        match certificate.lists(name) {
            true => Ok(Arc::new(certificate)),
            false => Err(format!("the certificate does not list {name}")),
        }
    }

    /// These certificates, with the TLS policy and the session tickets of `files`. Unchanged entries
    /// are shared with `self`.
    pub fn replaced<'a>(
        &self,
        certificates: impl IntoIterator<Item = &'a Arc<ServedCertificate>>,
        files: &CertificateStore,
    ) -> Self {
        let template = files.template();
        let mut new = Self {
            policy: files.policy(),
            ..Self::default()
        };
        for certificate in certificates {
            let (name, before, after) = match certificate.pair().strip_prefix("*.") {
                Some(parent) => (parent, &self.wildcards, &mut new.wildcards),
                None => (certificate.pair(), &self.exact, &mut new.exact),
            };
            let unchanged = before.get(name).filter(|entry| {
                self.policy == new.policy && Arc::ptr_eq(&entry.certificates()[0], certificate)
            });
            let entry = match unchanged {
                Some(entry) => Arc::clone(entry),
                None => Arc::new(CertEntry::of_one(&template, certificate)),
            };
            after.insert(name.into(), entry);
        }
        new
    }

    /// The same certificates after a reload, which may have changed the TLS policy.
    pub fn after_reload(self: &Arc<Self>, files: &CertificateStore) -> Arc<Self> {
        match self.policy == files.policy() {
            true => Arc::clone(self),
            false => Arc::new(self.replaced(self.iter(), files)),
        }
    }

    /// The certificate of the name itself or of its wildcard, whichever expires later: the other one
    /// may no longer be renewed.
    pub fn select(&self, host: &NormalizedHost) -> Option<&Arc<CertEntry>> {
        let parent = std::str::from_utf8(host.parent()).ok()?;
        match (self.exact.get(host.as_str()), self.wildcards.get(parent)) {
            (Some(exact), Some(wildcard)) if not_after(exact) < not_after(wildcard) => {
                Some(wildcard)
            }
            (exact, wildcard) => exact.or(wildcard),
        }
    }

    /// Whether an unexpired certificate covers a host rule.
    pub fn covers(&self, rule: &HostMatch) -> bool {
        let (exact, text) = match rule {
            HostMatch::Exact(name) => (self.exact.get(name.as_str()), name.as_str()),
            HostMatch::Suffix(suffix) => (None, suffix.as_str()),
            HostMatch::Port(_) => return false,
        };
        let parent = text.split_once('.').map_or("", |(_, parent)| parent);
        let mut entries = exact.into_iter().chain(self.wildcards.get(parent));
        entries.any(|entry| not_after(entry) >= unix_time())
    }

    /// The certificate that was issued for a name or wildcard.
    pub fn get(&self, name: &str) -> Option<&Arc<ServedCertificate>> {
        let entry = match name.strip_prefix("*.") {
            Some(parent) => self.wildcards.get(parent),
            None => self.exact.get(name),
        };
        entry?.certificates().first()
    }

    /// Every certificate, in no order.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<ServedCertificate>> {
        let entries = self.exact.values().chain(self.wildcards.values());
        entries.flat_map(|entry| entry.certificates())
    }
}

fn not_after(entry: &CertEntry) -> i64 {
    entry.certificates()[0].not_after()
}
