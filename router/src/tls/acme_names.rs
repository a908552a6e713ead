//! The names that ACME owns, and which certificate files may take them. Pure.
//!
//! A file that serves a name also stops its renewal, so the rule between files (`choice`) applies
//! here too: clients that accept the owner's certificate must accept the new one.

use std::collections::BTreeMap;
use std::sync::Arc;

use config::route::HostMatch;

use super::ServedCertificate;
use super::choice::{Facts, is_named_after, parent_of};

/// The automatic certificates, and `acme.dns.names`.
#[derive(Default)]
pub struct AcmeNames {
    /// By parent domain, then by name or wildcard. `None`: listed, but not issued yet.
    domains: BTreeMap<String, BTreeMap<String, Option<Arc<ServedCertificate>>>>,
}

impl AcmeNames {
    /// The names of these certificates, and the `listed` ones.
    pub fn new(issued: Vec<Arc<ServedCertificate>>, listed: &[HostMatch]) -> Self {
        let listed = listed.iter().map(|it| (it.to_string(), None));
        let issued = issued
            .into_iter()
            .map(|it| (it.pair().to_owned(), Some(it)));
        let mut names = Self::default();
        for (name, certificate) in listed.chain(issued) {
            let domain = names.domains.entry(parent_of(&name).to_owned());
            domain.or_default().insert(name, certificate);
        }
        names
    }

    /// The ACME name that keeps a file from serving `name`, which the file lists.
    pub(super) fn conflict(
        &self,
        name: &str,
        file: &ServedCertificate,
        facts: &Facts<'_>,
    ) -> Option<&str> {
        let domain = self.domains.get(parent_of(name))?;
        if is_named_after(file.pair(), &pair_name(name)) {
            return None;
        }
        let held = || facts.history.held(file.pair(), name);
        let may_replace = |issued: Option<&ServedCertificate>| match issued {
            None => !file.is_self_signed() || held(),
            Some(issued) if issued.not_after() < facts.now => true,
            // Even if it held the name: a new router reads its files before the store.
            Some(_) if file.is_self_signed() => false,
            Some(issued) => {
                let is_accepted = || file.has_same_issuer(issued) || (facts.is_trusted)(file);
                held() || (file.is_valid_at(facts.now) && is_accepted())
            }
        };
        let overlaps = |own: &str| own == name || own.starts_with('*') || name.starts_with('*');
        let mut owners = domain.iter();
        let owner = owners.find(|(own, issued)| overlaps(own) && !may_replace(issued.as_deref()));
        owner.map(|(own, _)| own.as_str())
    }
}

/// What an operator calls a pair to give it a name or wildcard.
pub(super) fn pair_name(name: &str) -> String {
    name.replace('*', "_")
}
