//! Which certificates serve a name that several pairs list, and in which order.
//!
//! A name stays with the pairs that hold it. Another pair joins them only if clients that accept
//! them will accept it too; otherwise it is in conflict and comes last. A handshake takes the first
//! certificate of the list that is valid at that moment, so the order does not depend on the time.

use std::cell::{OnceCell, RefCell};
use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;

use certificates::CertificateProblem;
use certificates::pem::system_authorities;
use hashbrown::HashMap;
use rustls::RootCertStore;
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::UnixTime;
use rustls::server::ParsedCertificate;

use super::acme_names::{AcmeNames, pair_name};
use super::certificate::ServedCertificate;
use super::error::{Warning, WarningKind};

type Certificate = Arc<ServedCertificate>;

pub(super) type ByName<'a> = HashMap<&'a str, Vec<&'a Certificate>, foldhash::fast::RandomState>;

/// What was served before this load. Names are spelled as in a certificate: `a.test`, `*.a.test`.
pub(super) trait History {
    /// Whether a pair listed a name and was not in conflict over it.
    fn held(&self, pair: &str, name: &str) -> bool;

    /// The certificates that served a name, preferred first.
    fn served(&self, name: &str) -> &[Certificate];
}

/// A pair lists a name that another pair or ACME holds.
pub(super) struct Conflict<'a> {
    pub(super) name: String,
    pub(super) challenger: &'a Certificate,
    pub(super) problem: CertificateProblem,
}

/// The certificates of each name, preferred first.
#[derive(Default)]
pub(super) struct Choices<'a> {
    /// Includes the wildcard's certificates, for clients that cannot use the name's own.
    pub(super) exact: ByName<'a>,
    /// By what follows `*.`.
    pub(super) wildcards: ByName<'a>,
    pub(super) conflicts: Vec<Conflict<'a>>,
    pub(super) warnings: Vec<Warning>,
}

/// What the choice depends on besides the certificates.
pub(super) struct Facts<'a> {
    pub(super) history: &'a dyn History,
    pub(super) acme: &'a AcmeNames,
    /// Whether a certificate has a chain to one of the system's CAs.
    pub(super) is_trusted: &'a dyn Fn(&ServedCertificate) -> bool,
    pub(super) now: i64,
}

impl<'a> Choices<'a> {
    pub(super) fn of(
        certificates: impl Iterator<Item = &'a Certificate>,
        facts: &Facts<'_>,
    ) -> Self {
        let (mut exact, mut wildcards) = (ByName::default(), ByName::default());
        let mut choices = Self::default();
        for certificate in certificates {
            for name in certificate.exact() {
                if !choices.leave_to_acme(name, certificate, facts) {
                    exact.entry(name).or_default().push(certificate);
                }
            }
            for parent in certificate.wildcards() {
                if !choices.leave_to_acme(&format!("*.{parent}"), certificate, facts) {
                    wildcards.entry(parent).or_default().push(certificate);
                }
            }
        }
        for (parent, own) in &mut wildcards {
            *own = choices.order(&format!("*.{parent}"), own, &[], facts);
        }
        for (name, own) in &mut exact {
            let covering = wildcards.get(parent_of(name));
            *own = choices.order(name, own, covering.map_or(&[], Vec::as_slice), facts);
        }
        choices.conflicts.sort_by(|a, b| a.name.cmp(&b.name));
        choices.warnings.sort_by_cached_key(ToString::to_string);
        Self {
            exact,
            wildcards,
            ..choices
        }
    }

    /// Records a conflict, and returns true, if ACME owns a name that `challenger` lists.
    fn leave_to_acme(
        &mut self,
        name: &str,
        challenger: &'a Certificate,
        facts: &Facts<'_>,
    ) -> bool {
        let owner = facts.acme.conflict(name, challenger, facts);
        self.conflicts.extend(owner.map(|owner| Conflict {
            name: name.to_owned(),
            challenger,
            problem: CertificateProblem::NameOwnedByAcme {
                name: name.to_owned(),
                owner: owner.to_owned(),
                pair: pair_name(name),
            },
        }));
        owner.is_some()
    }

    /// Orders the certificates that list a name (`own`) and those that cover it with a wildcard.
    fn order(
        &mut self,
        name: &str,
        own: &[&'a Certificate],
        covering: &[&'a Certificate],
        facts: &Facts<'_>,
    ) -> Vec<&'a Certificate> {
        if own.len() + covering.len() == 1 {
            return own.to_vec();
        }
        let (mut admitted, mut last) = (Vec::new(), Vec::new());
        for &certificate in own {
            match facts.conflict(name, certificate, own, covering) {
                None => admitted.push(certificate),
                Some(conflict) => {
                    last.push(certificate);
                    self.conflicts.push(conflict);
                }
            }
        }
        facts.rank(name, &mut admitted);
        self.warnings.extend(superseded(name, &admitted, facts.now));
        let mut order: Vec<&Certificate> = Vec::new();
        for &certificate in admitted.iter().chain(covering).chain(&last) {
            let is_as_good = |earlier: &&Certificate| {
                earlier.kind() == certificate.kind() && earlier.outlives(certificate)
            };
            if !order.iter().any(is_as_good) {
                order.push(certificate);
            }
        }
        order
    }
}

impl Facts<'_> {
    /// The conflict that keeps `challenger`, one of `own`, from serving a name.
    fn conflict<'a>(
        &self,
        name: &str,
        challenger: &'a Certificate,
        own: &[&'a Certificate],
        covering: &[&'a Certificate],
    ) -> Option<Conflict<'a>> {
        let is_peer =
            |it: &&Certificate| Arc::ptr_eq(it, challenger) || it.has_same_issuer(challenger);
        if own.iter().chain(covering).all(is_peer) {
            return None;
        }
        // Naming a pair after a host is how an operator takes the host out of a wildcard.
        let covering = match is_named_after(challenger.pair(), name) {
            true => &[],
            false => covering,
        };
        let wildcard = format!("*.{}", parent_of(name));
        let listed = own.iter().map(|&it| (it, name));
        let rivals = listed
            .chain(covering.iter().map(|&it| (it, wildcard.as_str())))
            .filter(|(it, _)| !Arc::ptr_eq(it, challenger) && self.now <= it.not_after());
        let holders = rivals
            .clone()
            .filter(|(it, name)| self.history.held(it.pair(), name));
        let (holder, held_as) = match holders.clone().next() {
            Some(_) if holders.clone().any(|(it, _)| is_peer(&it)) => return None,
            Some(holder) => holder,
            // Nobody holds the name yet. Only a self-signed certificate is known to be worse.
            None if challenger.is_self_signed() => rivals
                .clone()
                .find(|(it, _)| !it.is_self_signed() && it.is_valid_at(self.now))?,
            None => return None,
        };
        let may_serve = self.history.held(challenger.pair(), name) || (self.is_trusted)(challenger);
        let (name, holder) = (name.to_owned(), holder.file().into());
        (!may_serve).then(|| Conflict {
            name: name.clone(),
            challenger,
            problem: match held_as == name {
                true => CertificateProblem::NameTaken { name, holder },
                false => CertificateProblem::NameUnderWildcard { name, holder },
            },
        })
    }

    /// Sorts by who issued them, then by kind of key; within a kind, the pair that serves the name
    /// and its renewals come first, then the one that expires last.
    fn rank(&self, name: &str, certificates: &mut [&Certificate]) {
        let [first, others @ ..] = &*certificates else {
            return;
        };
        let one_issuer = others.iter().all(|it| it.has_same_issuer(first));
        let served = self.history.served(name);
        certificates.sort_by_cached_key(|&it| {
            let is_trusted = !one_issuer && (self.is_trusted)(it);
            let serving = served.iter().find(|serving| serving.kind() == it.kind());
            let continues = serving.is_some_and(|serving| {
                serving.pair() == it.pair() || serving.names().eq(it.names())
            });
            let within_kind = (continues, it.not_after(), it.pair());
            (
                !is_trusted,
                it.is_self_signed(),
                it.kind(),
                Reverse(within_kind),
            )
        });
    }
}

/// A warning for each certificate that comes after a valid one with the same kind of key.
fn superseded(name: &str, ranked: &[&Certificate], now: i64) -> Vec<Warning> {
    let warning = |(at, loser): (usize, &&Certificate)| {
        let winner = ranked[..at]
            .iter()
            .find(|it| it.kind() == loser.kind() && it.is_valid_at(now))?;
        let kind = WarningKind::Superseded {
            name: name.to_owned(),
            winner: winner.file().into(),
        };
        let file = loser.file().into();
        Some(Warning { file, kind })
    };
    ranked.iter().enumerate().filter_map(warning).collect()
}

pub(super) fn parent_of(name: &str) -> &str {
    name.split_once('.').map_or("", |(_, parent)| parent)
}

/// ACME clients add suffixes: `a.test-0001`, `a.test_ecc`.
pub(super) fn is_named_after(pair: &str, host: &str) -> bool {
    pair.strip_prefix(host)
        .is_some_and(|rest| !rest.starts_with(char::is_alphanumeric))
}

/// Verifies chains against the system's CAs, which are read on first use.
pub(super) struct SystemTrust<'a> {
    provider: &'a CryptoProvider,
    roots: OnceCell<RootCertStore>,
    verdicts: RefCell<HashMap<[u8; 32], bool, foldhash::fast::RandomState>>,
}

impl<'a> SystemTrust<'a> {
    pub(super) fn new(provider: &'a CryptoProvider) -> Self {
        Self {
            provider,
            roots: OnceCell::new(),
            verdicts: RefCell::default(),
        }
    }

    /// Whether the chain verifies now, or at the nearest moment at which the certificate is valid.
    pub(super) fn trusts(&self, certificate: &ServedCertificate, now: i64) -> bool {
        let verify = || {
            let load = || system_authorities().unwrap_or_else(|_| RootCertStore::empty());
            let (leaf, intermediates) = certificate.key().cert.split_first()?;
            let at = now
                .max(certificate.not_before())
                .min(certificate.not_after());
            verify_server_cert_signed_by_trust_anchor(
                &ParsedCertificate::try_from(leaf).ok()?,
                self.roots.get_or_init(load),
                intermediates,
                UnixTime::since_unix_epoch(Duration::from_secs(at.try_into().ok()?)),
                self.provider.signature_verification_algorithms.all,
            )
            .ok()
        };
        let mut verdicts = self.verdicts.borrow_mut();
        let verdict = verdicts.entry(*certificate.digest());
        *verdict.or_insert_with(|| verify().is_some())
    }
}
