//! Finds pairs of certificates and keys in a directory, as people and their tools lay them out.
//!
//! | who | where |
//! |---|---|
//! | people | `NAME.crt` or `.cer`, `.pem` and `NAME.key`; `NAME.crt.pem` and `NAME.key.pem` |
//! | HAProxy | `NAME.pem` with both in it; `NAME.pem` and `NAME.pem.key` |
//! | Kubernetes | `NAME/tls.crt` and `NAME/tls.key` |
//! | certbot | `NAME/fullchain.pem` and `NAME/privkey.pem`, below `live`, or numbered below `archive` |
//! | acme.sh | `NAME/fullchain.cer` and `NAME/NAME.key` |
//! | Caddy | `NAME/NAME.crt` and `NAME/NAME.key` |
//!
//! In folders nothing else counts: whoever parks old pairs in one does not mean them to be served.
//! What is passed over is named.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

use certificates::pem::{PemProblem, read_chain};
use daemon::files::{Ignored, is_nobodys};

use certificates::{CertificateError, CertificateProblem};

/// Folders in folders that are looked into: certbot's `live/NAME` is two deep, Caddy's three.
const DEPTH: usize = 3;

/// A chain and, if it is there, its key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct PairFiles {
    /// The name without ending, or that of the folder.
    pub(super) name: String,
    pub(super) chain: PathBuf,
    pub(super) key: Option<PathBuf>,
}

/// What makes no pair.
#[derive(Debug)]
pub(super) struct Half {
    /// What the pair would be called.
    pub(super) name: String,
    pub(super) error: CertificateError,
    /// Whether it is wrong in any case. If not, it is so only if there was a pair before.
    pub(super) is_certain: bool,
}

/// What there is in a directory.
#[derive(Debug, Default)]
pub(super) struct Found {
    /// In the order of their names.
    pub(super) pairs: Vec<PairFiles>,
    pub(super) halves: Vec<Half>,
    pub(super) ignored: Vec<Ignored>,
    /// Every folder that was looked into, but for the directory itself.
    pub(super) folders: Vec<PathBuf>,
}

/// Finds the pairs of a directory.
///
/// # Errors
/// When the directory cannot be read.
pub(super) fn pairs(directory: &Path) -> Result<Found, CertificateError> {
    let mut found = Found::default();
    let entries = Entries::read(directory).map_err(|error| CertificateError {
        file: directory.into(),
        problem: PemProblem::Unreadable(error).into(),
    })?;
    let folders = entries.folders.clone();
    entries.pairs(None, &mut found);
    look_into(&folders, 1, &mut found);
    name_apart(directory, &mut found.pairs);
    found.pairs.sort_by(|a, b| a.name.cmp(&b.name));
    found.ignored.sort_by(|a, b| a.path.cmp(&b.path));
    Ok(found)
}

fn look_into(folders: &[PathBuf], depth: usize, found: &mut Found) {
    let has_live = folders.iter().any(|it| it.ends_with("live"));
    for folder in folders {
        if has_live && is_certbots_own(folder) {
            continue;
        }
        found.folders.push(folder.clone());
        let name = name_of(folder);
        let entries = match Entries::read(folder) {
            Ok(entries) => entries,
            Err(error) => {
                found.halves.push(Half {
                    name,
                    error: CertificateError {
                        file: folder.clone(),
                        problem: PemProblem::Unreadable(error).into(),
                    },
                    is_certain: false,
                });
                continue;
            }
        };
        let (before, folders) = (found.pairs.len(), entries.folders.clone());
        entries.pairs(Some(&name), found);
        // Beside a pair are copies of it, if anything.
        if found.pairs.len() == before && depth < DEPTH {
            look_into(&folders, depth + 1, found);
        }
    }
}

/// Whether a sibling of `live` holds certbot's old certificates, accounts or requests. A directory
/// with such a name that holds a pair itself is somebody else's.
fn is_certbots_own(folder: &Path) -> bool {
    const NAMES: [&str; 6] = [
        "archive",
        "accounts",
        "csr",
        "keys",
        "renewal",
        "renewal-hooks",
    ];
    let name = name_of(folder);
    if !NAMES.contains(&name.as_str()) {
        return false;
    }
    let mut found = Found::default();
    if let Ok(entries) = Entries::read(folder) {
        entries.pairs(Some(&name), &mut found);
    }
    found.pairs.is_empty()
}

/// Pairs in folders of one name, or called like a pair beside the folder, get the way to them as
/// their names.
fn name_apart(directory: &Path, pairs: &mut [PairFiles]) {
    // A new pair deeper in the tree must not take the name, and so the history, of another.
    pairs.sort_by_key(|pair| pair.chain.components().count());
    let mut names = BTreeSet::new();
    for pair in pairs {
        if !names.insert(pair.name.clone()) {
            let way = pair.chain.strip_prefix(directory).unwrap_or(&pair.chain);
            pair.name = way.to_string_lossy().into_owned();
            names.insert(pair.name.clone());
        }
    }
}

/// What stands in one folder, but for what is nobody's.
struct Entries {
    folder: PathBuf,
    files: BTreeMap<String, PathBuf>,
    folders: Vec<PathBuf>,
}

/// What a file is by its name.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Part {
    Chain,
    Key,
    /// Either, or both: its content tells.
    Pem,
}

impl Entries {
    fn read(folder: &Path) -> io::Result<Self> {
        let mut entries = Self {
            folder: folder.to_owned(),
            files: BTreeMap::new(),
            folders: Vec::new(),
        };
        for entry in std::fs::read_dir(folder)? {
            let path = entry?.path();
            if is_nobodys(&path) {
                continue;
            }
            let name = name_of(&path);
            if part(&name).is_none() && path.is_dir() {
                entries.folders.push(path);
            } else {
                entries.files.insert(name, path);
            }
        }
        entries.folders.sort();
        Ok(entries)
    }

    /// Finds the pairs; `folder` is the name of the folder, if it is not the directory itself.
    fn pairs(mut self, folder: Option<&str>, found: &mut Found) {
        let name = folder.unwrap_or("fullchain").to_owned();
        self.certbot(&name, found);
        self.numbered(&name, found);
        self.acme_sh(&name, found);
        for (stem, parts) in self.by_stem() {
            match folder {
                None => stem_pair(&self.folder, stem, parts, found),
                Some(folder) => folder_pair(folder, &stem, parts, found),
            }
        }
        if folder.is_none() {
            let why = "its name is not a certificate or key file name";
            found.ignored.extend(self.files.into_values().map(|path| {
                let why = why.to_owned();
                Ignored { path, why }
            }));
        }
    }

    fn take(&mut self, names: &[&str]) -> Option<PathBuf> {
        names.iter().find_map(|name| self.files.remove(*name))
    }

    fn drop(&mut self, names: &[&str]) {
        for name in names {
            self.files.remove(*name);
        }
    }

    /// `fullchain.pem` and `privkey.pem`, beside which stand `cert.pem` and `chain.pem`.
    fn certbot(&mut self, name: &str, found: &mut Found) {
        let key = self.take(&["privkey.pem"]);
        let names: &[_] = match key {
            Some(_) => &["fullchain.pem", "cert.pem"],
            None => &["fullchain.pem"],
        };
        let chain = self.take(names);
        let half = |file: &Path, problem| Half {
            name: name.to_owned(),
            error: CertificateError {
                file: file.to_owned(),
                problem,
            },
            is_certain: false,
        };
        match (chain, key) {
            (None, None) => return,
            (Some(chain), Some(key)) => found.pairs.push(PairFiles {
                name: name.to_owned(),
                chain,
                key: Some(key),
            }),
            (Some(chain), None) => {
                let missing = self.folder.join("privkey.pem");
                found
                    .halves
                    .push(half(&chain, CertificateProblem::NoKey(missing)));
            }
            (None, Some(key)) => {
                let missing = self.folder.join("fullchain.pem");
                found
                    .halves
                    .push(half(&key, CertificateProblem::NoChain(missing)));
            }
        }
        self.drop(&["cert.pem", "chain.pem"]);
    }

    /// certbot's archive: the newest of which both are there, unless there is a pair without number.
    fn numbered(&mut self, name: &str, found: &mut Found) {
        // dehydrated writes a hyphen before it.
        let number = |file: &str, start: &str| -> Option<u64> {
            let number = file.strip_prefix(start)?.strip_suffix(".pem")?;
            number.strip_prefix('-').unwrap_or(number).parse().ok()
        };
        let mut old = BTreeMap::new();
        self.files.retain(|file, path| {
            let parts = ["fullchain", "privkey", "cert", "chain"];
            let known = parts
                .into_iter()
                .find_map(|part| number(file, part).map(|number| (number, part)));
            if let Some(known) = known {
                old.insert(known, path.clone());
            }
            known.is_none()
        });
        let both = |number| {
            Some((
                old.get(&(number, "fullchain"))?,
                old.get(&(number, "privkey"))?,
            ))
        };
        let newest = old.keys().rev().find_map(|(number, _)| both(*number));
        if let Some((chain, key)) = newest
            && !found
                .pairs
                .iter()
                .any(|pair| pair.chain.parent() == chain.parent())
        {
            found.pairs.push(PairFiles {
                name: name.to_owned(),
                chain: chain.clone(),
                key: Some(key.clone()),
            });
        }
    }

    /// `fullchain.cer` and the one key beside it; `HOST.cer` holds the leaf alone.
    fn acme_sh(&mut self, name: &str, found: &mut Found) {
        if !self.files.contains_key("fullchain.cer") {
            return;
        }
        let alone = |host: &str| !self.files.contains_key(&format!("{host}.crt"));
        let keys = self.files.keys();
        let keys = keys.filter(|it| it.strip_suffix(".key").is_some_and(alone));
        let keys: Vec<String> = keys.cloned().collect();
        let [key] = &keys[..] else { return };
        let host = key.trim_end_matches(".key");
        let chain = self.take(&["fullchain.cer"]);
        let key = self.take(&[key]);
        if let Some(chain) = chain {
            found.pairs.push(PairFiles {
                name: name.to_owned(),
                chain,
                key,
            });
        }
        for beside in [".cer", ".conf", ".csr", ".csr.conf"] {
            self.files.remove(&format!("{host}{beside}"));
        }
        self.drop(&["ca.cer"]);
    }

    /// What is left of certificates and keys, those of one name together, the usual endings first.
    fn by_stem(&mut self) -> BTreeMap<String, BTreeMap<Part, Vec<PathBuf>>> {
        let mut stems: BTreeMap<String, Vec<(Part, usize, PathBuf)>> = BTreeMap::new();
        self.files.retain(|name, path| match part(name) {
            None => true,
            Some((stem, part, rank)) => {
                let parts = stems.entry(stem.to_owned()).or_default();
                parts.push((part, rank, path.clone()));
                false
            }
        });
        let sorted = |mut parts: Vec<(Part, usize, PathBuf)>| {
            parts.sort();
            let mut by_part: BTreeMap<Part, Vec<PathBuf>> = BTreeMap::new();
            for (part, _, path) in parts {
                by_part.entry(part).or_default().push(path);
            }
            by_part
        };
        stems
            .into_iter()
            .map(|(stem, parts)| (stem, sorted(parts)))
            .collect()
    }
}

/// The pair of a name in the directory itself.
fn stem_pair(
    folder: &Path,
    name: String,
    mut parts: BTreeMap<Part, Vec<PathBuf>>,
    found: &mut Found,
) {
    let mut first = |part: Part| {
        let files = parts.get_mut(&part)?;
        (!files.is_empty()).then(|| files.remove(0))
    };
    let (mut chain, mut key) = (first(Part::Chain), first(Part::Key));
    if chain.is_none() || key.is_none() {
        // One file may be what the other lacks, or both.
        if let Some(pem) = first(Part::Pem) {
            let holds = Holds::of(&pem);
            match (&chain, &key) {
                (None, None) if holds.certificate && holds.key => {
                    (chain, key) = (Some(pem.clone()), Some(pem));
                }
                (None, Some(_)) => chain = Some(pem),
                (Some(_), None) if holds.key => key = Some(pem),
                _ => {
                    let why = if holds.key {
                        "it contains a private key, but there is no certificate with the same \
                         name"
                            .to_owned()
                    } else {
                        let key = folder.join(format!("{name}.key"));
                        format!("its private key {} is missing", key.display())
                    };
                    found.ignored.push(Ignored { path: pem, why });
                }
            }
        }
    }
    let served = chain.as_ref().or(key.as_ref()).cloned();
    match (chain, key) {
        (Some(chain), key) if key.is_some() || is(&chain, "crt") => {
            found.pairs.push(PairFiles { name, chain, key });
        }
        (Some(chain), _) => {
            let why = "its private key is missing".to_owned();
            found.ignored.push(Ignored { path: chain, why });
        }
        (None, Some(key)) => found.halves.push(Half {
            name,
            error: CertificateError {
                problem: CertificateProblem::NoChain(key.with_extension("crt")),
                file: key,
            },
            is_certain: true,
        }),
        (None, None) => {}
    }
    if let Some(served) = served {
        found
            .ignored
            .extend(parts.into_values().flatten().map(|path| {
                let why = format!("{} is used instead", served.display());
                Ignored { path, why }
            }));
    }
}

/// The pair of a folder: it is called `tls` or as the folder is.
fn folder_pair(
    folder: &str,
    stem: &str,
    mut parts: BTreeMap<Part, Vec<PathBuf>>,
    found: &mut Found,
) {
    if stem == "ca" {
        // Kubernetes puts the authority there.
        return;
    }
    let mut first = |part: Part| parts.get_mut(&part).and_then(|it| it.drain(..).next());
    let (chain, key) = (first(Part::Chain), first(Part::Key));
    if stem == "tls" || stem == folder {
        let problem = match (chain, key) {
            (Some(chain), Some(key)) => {
                return found.pairs.push(PairFiles {
                    name: folder.to_owned(),
                    chain,
                    key: Some(key),
                });
            }
            (Some(file), None) => {
                let problem = CertificateProblem::NoKey(file.with_extension("key"));
                CertificateError { file, problem }
            }
            (None, Some(file)) => {
                let problem = CertificateProblem::NoChain(file.with_extension("crt"));
                CertificateError { file, problem }
            }
            (None, None) => return,
        };
        return found.halves.push(Half {
            name: folder.to_owned(),
            error: problem,
            is_certain: false,
        });
    }
    let why = "a pair in a subdirectory must be named `tls` or after the subdirectory";
    let left = parts.into_values().flatten();
    found
        .ignored
        .extend(chain.into_iter().chain(key).chain(left).map(|path| {
            let why = why.to_owned();
            Ignored { path, why }
        }));
}

/// What a file is by its name: of which pair, which part, and how usual the ending is.
fn part(name: &str) -> Option<(&str, Part, usize)> {
    const ENDINGS: [(&str, Part); 15] = [
        // Longer ones first: `shop.key.pem` is a key.
        (".crt.pem", Part::Chain),
        (".cer.pem", Part::Chain),
        (".cert.pem", Part::Chain),
        (".key.pem", Part::Key),
        (".crt.key", Part::Key),
        (".cer.key", Part::Key),
        (".pem.key", Part::Key),
        (".crt", Part::Chain),
        (".key", Part::Key),
        (".cer", Part::Chain),
        (".cert", Part::Chain),
        (".pem", Part::Pem),
        (".pem.rsa", Part::Pem),
        (".pem.ecdsa", Part::Pem),
        (".pem.ed25519", Part::Pem),
    ];
    let known = ENDINGS.iter().enumerate().find_map(|(at, (ending, part))| {
        let stem = name.strip_suffix(ending)?;
        // The usual ones are as they are; others only where those are missing.
        let rank = if [".crt", ".key"].contains(ending) {
            0
        } else {
            at + 1
        };
        // Each of HAProxy's files with a kind of key at its end is a pair of its own.
        let stem = if at > 11 { name } else { stem };
        Some((stem, *part, rank))
    });
    known.filter(|(stem, ..)| !stem.is_empty())
}

/// What a PEM file holds, at a glance.
struct Holds {
    certificate: bool,
    key: bool,
}

impl Holds {
    fn of(file: &Path) -> Self {
        let text = read_chain(file).unwrap_or_default();
        let has = |words: &[u8]| text.windows(words.len()).any(|it| it == words);
        Self {
            certificate: has(b"BEGIN CERTIFICATE"),
            key: has(b"PRIVATE KEY-----"),
        }
    }
}

fn is(file: &Path, ending: &str) -> bool {
    file.extension().is_some_and(|it| it == ending)
}

fn name_of(path: &Path) -> String {
    let name = path.file_name().unwrap_or_default();
    name.to_string_lossy().into_owned()
}
