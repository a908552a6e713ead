//! Builds the entries that handshakes use, from the certificates chosen for each name.

use std::sync::Arc;

use hashbrown::HashMap;
use rustls::ServerConfig;

use super::{CertificateStore, Names};
use crate::tls::certificate::ServedCertificate;
use crate::tls::choice::ByName;
use crate::tls::entry::CertEntry;

/// Makes each entry once, however many names it serves, and takes unchanged ones from before.
pub(super) struct Assembly<'a> {
    pub(super) template: ServerConfig,
    /// Only if its policy is the same.
    pub(super) previous: Option<&'a CertificateStore>,
    /// By the addresses of the certificates, which all live as long as this.
    pub(super) entries: HashMap<Vec<usize>, Arc<CertEntry>, foldhash::fast::RandomState>,
}

impl Assembly<'_> {
    pub(super) fn names(
        &mut self,
        choices: ByName<'_>,
        names_of: impl Fn(&CertificateStore) -> &Names,
    ) -> Names {
        let mut names = Names::with_capacity_and_hasher(choices.len(), Default::default());
        for (name, certificates) in choices {
            let before = self
                .previous
                .and_then(|previous| names_of(previous).get(name));
            names.insert(name.into(), self.entry(&certificates, before));
        }
        names
    }

    fn entry(
        &mut self,
        certificates: &[&Arc<ServedCertificate>],
        before: Option<&Arc<CertEntry>>,
    ) -> Arc<CertEntry> {
        let key: Vec<usize> = certificates
            .iter()
            .map(|it| Arc::as_ptr(it) as usize)
            .collect();
        let Self {
            template, entries, ..
        } = self;
        if let Some(known) = entries.get(&key) {
            return Arc::clone(known);
        }
        let entry = match (before, certificates) {
            (Some(before), _) if is_made_of(before, certificates) => Arc::clone(before),
            (_, [one]) => Arc::new(CertEntry::of_one(template, one)),
            _ => {
                let each = certificates.iter().map(|one| self.entry(&[one], None));
                Arc::new(CertEntry::of_several(each.collect()))
            }
        };
        self.entries.insert(key, Arc::clone(&entry));
        entry
    }

    /// The entry of the default certificate's own first name, so that its sibling with another kind
    /// of key serves those who need it; alone, if that name is served by other certificates.
    pub(super) fn default_entry(
        &mut self,
        certificate: &Arc<ServedCertificate>,
        exact: &Names,
        wildcards: &Names,
    ) -> Arc<CertEntry> {
        let first = |own: &[Box<str>], names: &Names| {
            own.first().and_then(|name| names.get(name)).map(Arc::clone)
        };
        first(certificate.exact(), exact)
            .or_else(|| first(certificate.wildcards(), wildcards))
            .filter(|entry| {
                let is_peer = |it: &Arc<ServedCertificate>| {
                    it.kind() != certificate.kind() || it.names().eq(certificate.names())
                };
                let certificates = entry.certificates();
                let at = certificates
                    .iter()
                    .position(|it| Arc::ptr_eq(it, certificate));
                at.is_some_and(|at| certificates[..at].iter().all(is_peer))
            })
            .unwrap_or_else(|| {
                let before = self.previous.and_then(|previous| previous.default.as_ref());
                self.entry(&[certificate], before)
            })
    }
}

fn is_made_of(entry: &CertEntry, certificates: &[&Arc<ServedCertificate>]) -> bool {
    entry.certificates().len() == certificates.len()
        && entry
            .certificates()
            .iter()
            .zip(certificates)
            .all(|(a, b)| Arc::ptr_eq(a, b))
}
