//! All certificates of the edge, by server name.

mod assembly;
mod notes;
mod read;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::SystemTime;

use certificates::{CertificateError, CertificateProblem};
use config::route::HostMatch;
use daemon::timestamp::signed_unix_seconds;
use hashbrown::HashMap;
use rustls::ServerConfig;

use super::acme_names::AcmeNames;
use super::certificate::{ServedCertificate, names_in};
use super::chain;
use super::choice::{Choices, Facts, History, SystemTrust};
use super::directory::{self, Half, PairFiles};
use super::entry::CertEntry;
use super::error::{CertificateErrors, Warning, WarningKind};
use super::policy::{Foundation, TlsPolicy};
use super::tickets::SharedTickets;
use crate::wire::host::NormalizedHost;
use assembly::Assembly;
pub use notes::{LoadNotes, ReadPair, RefusedPair};
use read::{Loaded, load_pairs, revive};

/// Every certificate of a directory, by the server names they are valid for.
pub struct CertificateStore {
    foundation: Foundation,
    policy: TlsPolicy,
    /// By name of the pair.
    certificates: BTreeMap<Box<str>, Arc<ServedCertificate>>,
    exact: Names,
    /// By what follows `*.`.
    wildcards: Names,
    default: Option<Arc<CertEntry>>,
    /// Pairs, each with a name that it lists and another pair holds.
    conflicts: BTreeSet<(Box<str>, Box<str>)>,
    /// Exact names by what follows their first dot; made at the first question.
    beneath: OnceLock<HashMap<Box<str>, Vec<Box<str>>, foldhash::fast::RandomState>>,
}

type Names = HashMap<Box<str>, Arc<CertEntry>, foldhash::fast::RandomState>;

/// Chain and key of a pair that were good when another process read them, by the pair's name.
pub type Earlier<'a> = &'a dyn Fn(&str) -> Option<(Vec<u8>, Vec<u8>)>;

/// What a first load may rest on.
pub struct First<'a> {
    /// The keys of session tickets, if the whole edge has the same.
    pub tickets: Option<SharedTickets>,
    /// Pairs that were good before this process began.
    pub earlier: Earlier<'a>,
}

impl CertificateStore {
    /// Loads every pair of a directory (see [`super::directory`]).
    ///
    /// A pair that is broken does not concern the others: what was last good of it, in `previous`,
    /// stays. What did not change is taken from there as well, the keys that encrypt session tickets
    /// included. Blocks while it reads; uses a thread per core when there is much to parse.
    ///
    /// # Errors
    /// The directory cannot be read, or has no such default and never had. An expired certificate is a
    /// warning.
    pub fn load(
        directory: &Path,
        default: Option<&str>,
        policy: &TlsPolicy,
        previous: Option<&Self>,
        acme: &AcmeNames,
    ) -> Result<(Self, LoadNotes), CertificateErrors> {
        let foundation = match previous {
            Some(previous) => previous.foundation.clone(),
            None => own_foundation(directory)?,
        };
        let earlier = |_: &str| None;
        Self::load_upon(
            foundation, directory, default, policy, previous, &earlier, acme,
        )
    }

    /// The same for the first load of a process. Later ones take the handle of the tickets from their
    /// `previous`.
    ///
    /// # Errors
    /// As [`CertificateStore::load`].
    pub fn load_first(
        directory: &Path,
        default: Option<&str>,
        policy: &TlsPolicy,
        first: First<'_>,
        acme: &AcmeNames,
    ) -> Result<(Self, LoadNotes), CertificateErrors> {
        let foundation = match first.tickets {
            Some(tickets) => Foundation::sharing(tickets),
            None => own_foundation(directory)?,
        };
        Self::load_upon(
            foundation,
            directory,
            default,
            policy,
            None,
            first.earlier,
            acme,
        )
    }

    /// The store of a router without a certificate directory. `tickets` are those of the first load.
    ///
    /// # Errors
    /// The system provides no random numbers.
    pub fn empty(
        policy: &TlsPolicy,
        previous: Option<&Self>,
        tickets: Option<SharedTickets>,
    ) -> Result<(Self, LoadNotes), CertificateErrors> {
        let foundation = match (previous, tickets) {
            (Some(previous), _) => previous.foundation.clone(),
            (None, Some(tickets)) => Foundation::sharing(tickets),
            (None, None) => own_foundation(Path::new(""))?,
        };
        let store = Self {
            foundation,
            policy: *policy,
            certificates: BTreeMap::new(),
            exact: Names::default(),
            wildcards: Names::default(),
            default: None,
            conflicts: BTreeSet::new(),
            beneath: OnceLock::new(),
        };
        Ok((store, LoadNotes::default()))
    }

    fn load_upon(
        foundation: Foundation,
        directory: &Path,
        default: Option<&str>,
        policy: &TlsPolicy,
        previous: Option<&Self>,
        earlier: Earlier<'_>,
        acme: &AcmeNames,
    ) -> Result<(Self, LoadNotes), CertificateErrors> {
        let found = directory::pairs(directory).map_err(|error| CertificateErrors(vec![error]))?;
        let mut notes = LoadNotes {
            folders: found.folders,
            ..LoadNotes::default()
        };
        notes
            .warnings
            .extend(found.ignored.into_iter().map(|it| Warning {
                file: it.path,
                kind: WarningKind::NotRead(it.why),
            }));
        let last_good = |pair: &PairFiles| match previous {
            Some(previous) => previous.certificates.get(pair.name.as_str()).cloned(),
            None => revive(pair, earlier(&pair.name)?, &foundation),
        };
        let mut certificates = BTreeMap::new();
        let refuse = |pair: &PairFiles, errors, notes: &mut LoadNotes| {
            let good = last_good(pair);
            notes.refused.push(RefusedPair {
                name: pair.name.clone(),
                errors,
                stays: good.is_some(),
                partly: false,
            });
            good
        };
        let loaded = load_pairs(&found.pairs, &foundation, previous);
        for (pair, loaded) in found.pairs.iter().zip(loaded) {
            let certificate = match loaded {
                Ok(Loaded::Certificate(certificate)) => {
                    notes.read.extend(pair.key.iter().map(|key| ReadPair {
                        name: pair.name.clone(),
                        chain: pair.chain.clone(),
                        key: key.clone(),
                        digest: *certificate.digest(),
                    }));
                    Some(certificate)
                }
                Ok(Loaded::Nothing(warning)) => {
                    notes.warnings.push(warning);
                    None
                }
                Err(errors) => refuse(pair, errors, &mut notes),
            };
            certificates.extend(certificate.map(|it| (Box::from(&*pair.name), it)));
        }
        for Half {
            name,
            error,
            is_certain,
        } in found.halves
        {
            let pair = PairFiles {
                name,
                chain: error.file.clone(),
                key: None,
            };
            if certificates.contains_key(pair.name.as_str()) {
                continue;
            }
            if !is_certain && last_good(&pair).is_none() {
                notes.warnings.push(Warning {
                    file: error.file,
                    kind: WarningKind::NotRead(error.problem.to_string()),
                });
                continue;
            }
            let good = refuse(&pair, vec![error], &mut notes);
            certificates.extend(good.map(|it| (Box::from(&*pair.name), it)));
        }
        if let Some(default) = default
            && !certificates.contains_key(default)
            && !notes.refused.iter().any(|pair| pair.name == default)
        {
            let pair = PairFiles {
                name: default.to_owned(),
                chain: directory.join(default).with_added_extension("crt"),
                key: None,
            };
            let error = CertificateError {
                file: directory.into(),
                problem: CertificateProblem::NoDefault(default.into()),
            };
            match refuse(&pair, vec![error], &mut notes) {
                Some(good) => drop(certificates.insert(default.into(), good)),
                // It never was there: the mistake is in what names it.
                None => return Err(notes.into_errors()),
            }
        }
        let recorded = Recorded {
            earlier,
            names: RefCell::default(),
        };
        let history: &dyn History = previous.map_or(&recorded, |previous| previous);
        let store = Self::of(
            certificates,
            foundation,
            default,
            policy,
            previous,
            (history, acme),
            &mut notes,
        );
        notes.refused.sort_by(|a, b| a.name.cmp(&b.name));
        Ok((store, notes))
    }

    /// Chooses what each name is answered with.
    fn of(
        certificates: BTreeMap<Box<str>, Arc<ServedCertificate>>,
        foundation: Foundation,
        default: Option<&str>,
        policy: &TlsPolicy,
        previous: Option<&Self>,
        (history, acme): (&dyn History, &AcmeNames),
        notes: &mut LoadNotes,
    ) -> Self {
        let now = unix_time();
        let warnings = &mut notes.warnings;
        warnings.extend(
            certificates
                .values()
                .flat_map(|certificate| certificate.warnings(now)),
        );
        warnings.extend(chain::incomplete(certificates.values()));
        let mut assembly = Assembly {
            template: foundation.template(*policy),
            previous: previous.filter(|previous| previous.policy == *policy),
            entries: HashMap::default(),
        };
        let mut conflicts = BTreeSet::new();
        let (exact, wildcards, default) = {
            let system = SystemTrust::new(&foundation.provider);
            let facts = Facts {
                history,
                acme,
                is_trusted: &|certificate| system.trusts(certificate, now),
                now,
            };
            let choices = Choices::of(certificates.values(), &facts);
            warnings.extend(choices.warnings);
            for conflict in choices.conflicts {
                conflicts.insert((
                    conflict.challenger.pair().into(),
                    conflict.name.as_str().into(),
                ));
                notes.add_conflict(conflict);
            }
            let exact = assembly.names(choices.exact, |store| &store.exact);
            let wildcards = assembly.names(choices.wildcards, |store| &store.wildcards);
            let default = default
                .and_then(|pair| certificates.get(pair))
                .map(|certificate| assembly.default_entry(certificate, &exact, &wildcards));
            (exact, wildcards, default)
        };
        let policy = *policy;
        Self {
            foundation,
            policy,
            certificates,
            exact,
            wildcards,
            default,
            conflicts,
            beneath: OnceLock::new(),
        }
    }

    /// What a client is answered with that asks for a server name: the certificates of that very
    /// name, or of a wildcard, or the default. `None` is a refusal.
    pub fn select(&self, sni: Option<&str>) -> Option<Arc<CertEntry>> {
        self.select_or(sni, |_| None)
    }

    /// The same, with another source between the files and the default.
    pub fn select_or<'a>(
        &'a self,
        sni: Option<&str>,
        other: impl FnOnce(&NormalizedHost) -> Option<&'a Arc<CertEntry>>,
    ) -> Option<Arc<CertEntry>> {
        sni.and_then(|name| NormalizedHost::parse(name).ok())
            .filter(|host| !host.is_literal())
            .and_then(|host| {
                find(&self.exact, host.as_bytes())
                    .or_else(|| find(&self.wildcards, host.parent()))
                    .or_else(|| other(&host))
            })
            .or(self.default.as_ref())
            .cloned()
    }

    /// Whether some certificate holds names that a rule takes: the name itself, or all that the rule's
    /// star may stand for, or at least one of them.
    pub fn covers_some(&self, rule: &HostMatch) -> bool {
        match rule {
            HostMatch::Port(_) => false,
            HostMatch::Exact(name) => {
                let name = name.as_str();
                let parent = name.split_once('.').map_or("", |(_, parent)| parent);
                self.exact.contains_key(name) || self.wildcards.contains_key(parent)
            }
            HostMatch::Suffix(suffix) => {
                let parent = suffix.split_once('.').map_or("", |(_, parent)| parent);
                self.wildcards.contains_key(parent)
                    || self.beneath(parent).iter().any(|name| rule.matches(name))
            }
        }
    }

    /// Whether one certificate covers every name of a rule.
    pub fn covers_all(&self, rule: &HostMatch) -> bool {
        match rule {
            HostMatch::Exact(_) | HostMatch::Port(_) => self.covers_some(rule),
            HostMatch::Suffix(suffix) => suffix
                .split_once('.')
                .is_some_and(|(_, parent)| self.wildcards.contains_key(parent)),
        }
    }

    /// The exact names with certificates that are one label longer than a name.
    fn beneath(&self, parent: &str) -> &[Box<str>] {
        let beneath = self.beneath.get_or_init(|| {
            let mut beneath: HashMap<Box<str>, Vec<_>, _> = HashMap::default();
            for name in self.exact.keys() {
                if let Some((_, parent)) = name.split_once('.') {
                    beneath.entry(parent.into()).or_default().push(name.clone());
                }
            }
            beneath
        });
        beneath.get(parent).map_or(&[], Vec::as_slice)
    }

    /// Every certificate, in the order of pair names.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = &Arc<ServedCertificate>> {
        self.certificates.values()
    }

    /// Whether the same pairs are in conflict over the same names.
    pub fn has_same_conflicts(&self, other: &Self) -> bool {
        self.conflicts == other.conflicts
    }

    /// Number of certificates.
    pub fn len(&self) -> usize {
        self.certificates.len()
    }

    /// Whether there is no certificate at all.
    pub fn is_empty(&self) -> bool {
        self.certificates.is_empty()
    }

    /// The keys of session tickets, if the whole edge has the same.
    pub fn shared_tickets(&self) -> Option<&SharedTickets> {
        self.foundation.shared_tickets()
    }

    /// The configuration of a handshake, without a certificate.
    pub(super) fn template(&self) -> ServerConfig {
        self.foundation.template(self.policy)
    }

    /// What the handshakes were configured with.
    pub fn policy(&self) -> TlsPolicy {
        self.policy
    }
}

fn find<'a>(names: &'a Names, name: &[u8]) -> Option<&'a Arc<CertEntry>> {
    let name = std::str::from_utf8(name).ok()?;
    names.get(name)
}

fn own_foundation(directory: &Path) -> Result<Foundation, CertificateErrors> {
    Foundation::new().map_err(|error| {
        let problem = CertificateProblem::Crypto(error);
        CertificateErrors(vec![CertificateError {
            file: directory.into(),
            problem,
        }])
    })
}

impl History for CertificateStore {
    fn held(&self, pair: &str, name: &str) -> bool {
        self.certificates.get(pair).is_some_and(|it| it.lists(name))
            && !self.conflicts.contains(&(pair.into(), name.into()))
    }

    fn served(&self, name: &str) -> &[Arc<ServedCertificate>] {
        let entry = match name.strip_prefix("*.") {
            Some(parent) => self.wildcards.get(parent),
            None => self.exact.get(name),
        };
        entry.map_or(&[], |entry| entry.certificates())
    }
}

/// The pairs that an earlier process recorded as good. A pair in conflict is never recorded.
struct Recorded<'a> {
    earlier: Earlier<'a>,
    names: RefCell<BTreeMap<Box<str>, Vec<String>>>,
}

impl History for Recorded<'_> {
    fn held(&self, pair: &str, name: &str) -> bool {
        let read = || names_in(&(self.earlier)(pair)?.0);
        let mut names = self.names.borrow_mut();
        let names = names
            .entry(pair.into())
            .or_insert_with(|| read().unwrap_or_default());
        names.iter().any(|held| held == name)
    }

    fn served(&self, _: &str) -> &[Arc<ServedCertificate>] {
        &[]
    }
}

/// Now, in seconds of Unix time.
pub(super) fn unix_time() -> i64 {
    signed_unix_seconds(SystemTime::now())
}
