//! What one component lacks on one host.

use std::collections::BTreeMap;
use std::path::Path;

use agent::component::{Authority, Certificate, Component, Content, File, Shared};
use agent::facts::{CertificateFact, Facts, FileFact};
use agent::layout;
use agent::sha256;

use crate::model::pki;

/// What is known beyond the host itself.
#[derive(Clone, Debug, Default)]
pub(crate) struct Known {
    /// Items of the bundle: SHA-256 by name.
    pub items: BTreeMap<String, String>,
    /// Key material that masters share: SHA-256 of what the first complete master has. Empty before there is one.
    pub shared: BTreeMap<Shared, String>,
    /// Seconds since 1970.
    pub now: i64,
    /// Certificates and tokens that were issued before this time are renewed, however long they remain valid.
    pub renew_before: Option<i64>,
}

impl Known {
    /// Whether something that expires at this time is renewed early.
    #[must_use]
    pub(crate) fn renews_early(&self, expires: i64) -> bool {
        self.renew_before
            .is_some_and(|it| expires < it + pki::LIFETIME)
    }
}

/// What has to be done about one component on one host.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Change {
    /// Files to put in place.
    pub write: Vec<File>,
    /// Paths of files that are no longer needed.
    pub remove: Vec<String>,
    /// Programs that are replaced: the path of each, and the item in the store that it has led to so far.
    pub replaced: Vec<(String, String)>,
    /// Certificates to make.
    pub issue: Vec<Certificate>,
    /// Whether its unit has to be started anew.
    pub restart: bool,
    /// Whether nothing of it was there before.
    pub installs: bool,
    /// Whether an earlier change was left unfinished.
    pub resumes: bool,
    /// The host's other components that have loaded a file which this change replaces. They are marked as unfinished before
    /// the file is written, because afterwards its content no longer shows that they must restart.
    pub outdates: Vec<&'static str>,
    /// Why, a sentence for each.
    pub reasons: Vec<String>,
}

/// `None`: the component is as it should be.
#[must_use]
pub(crate) fn of(component: &Component, facts: &Facts, known: &Known) -> Option<Change> {
    let mut change = Change::default();
    let mut found = false;
    for file in &component.files {
        let fact = facts.files.get(&file.path);
        found |= fact.is_some();
        if let Some(reason) = wrong(file, fact, known) {
            change.reasons.push(reason);
            change.restart |= !file.live;
            change.write.push(file.clone());
            if let Some(FileFact::Link(old)) = fact
                && layout::is_item(old)
            {
                change.replaced.push((file.path.clone(), old.clone()));
            }
        }
    }
    for path in obsolete(component, facts) {
        change.reasons.push(format!("{path} is no longer needed"));
        change.remove.push(path.clone());
    }
    for certificate in &component.certificates {
        let fact = facts.certificates.get(&certificate.stem);
        let ca_expires = facts
            .authorities
            .get(&certificate.authority)
            .and_then(|it| it.first());
        // No certificate outlives its CA, so a new one would expire just as soon.
        let is_capped = fact.is_some_and(|it| Some(&it.not_after) == ca_expires);
        let due = pki::due(fact, certificate, if is_capped { 0 } else { known.now })
            .or_else(|| replaced(certificate.authority, facts, known))
            .or_else(|| {
                let is_early = fact.is_some_and(|it| known.renews_early(it.not_after))
                    || certificate.is_long_lived && known.renew_before.is_some();
                // The component restarts anyway.
                (is_early || !change.replaced.is_empty()).then(|| "is renewed early".to_owned())
            });
        if let Some(reason) = due {
            change
                .reasons
                .push(format!("{}.crt {reason}", certificate.stem));
            change.restart = true;
            change.issue.push(certificate.clone());
        }
    }
    for &(name, wanted) in component.sysctls {
        if let Some(value) = facts.sysctls.get(name).filter(|it| *it != wanted) {
            change
                .reasons
                .push(format!("the sysctl {name} is {value}, not {wanted}"));
            change.restart = true;
        }
    }
    if facts
        .files
        .contains_key(&layout::unfinished(component.name))
    {
        change
            .reasons
            .push("an earlier change was not finished".to_owned());
        change.resumes = true;
        change.restart = true;
    }
    if let Some(unit) = component.unit {
        let state = facts.units.get(unit);
        let active = facts.is_active(unit);
        if found && !active && change.reasons.is_empty() {
            let state = state.map_or("unknown", |it| it.state.as_str());
            change.reasons.push(format!("{unit} is {state}"));
            change.restart = true;
        } else if active && state.is_some_and(|it| !it.enabled) {
            change.reasons.push(format!("{unit} is not enabled"));
        }
    }
    if change.reasons.is_empty() {
        return None;
    }
    if !found {
        change.installs = true;
        change.reasons = vec!["it is not installed".to_owned()];
    }
    Some(change)
}

/// The value of [`Change::outdates`]. `components` returns all components of the host.
pub(crate) fn outdated_components(
    component: &Component,
    change: &Change,
    facts: &Facts,
    components: impl FnOnce() -> Vec<Component>,
) -> Vec<&'static str> {
    // Only keys and binaries belong to several components.
    let replaced = Vec::from_iter(change.write.iter().filter(|file| {
        !matches!(file.content, Content::Text(_)) && facts.files.contains_key(&file.path)
    }));
    if replaced.is_empty() {
        return Vec::new();
    }
    let has_loaded_one = |other: &Component| {
        // A component's commands may be what makes it load a live file.
        let mut loaded = other
            .files
            .iter()
            .filter(|file| !file.live || !other.commands.is_empty());
        loaded.any(|file| replaced.iter().any(|new| new.path == file.path))
    };
    components()
        .into_iter()
        .filter(|other| other.name != component.name)
        .filter(|other| other.unit.is_some_and(|unit| facts.is_active(unit)))
        .filter(has_loaded_one)
        .map(|other| other.name)
        .collect()
}

fn obsolete<'a>(component: &'a Component, facts: &'a Facts) -> impl Iterator<Item = &'a String> {
    facts.receipt.iter().filter(|path| {
        let is_inside = |directory| Path::new(path).starts_with(directory);
        component.prunes.is_some_and(is_inside)
            && !component.files.iter().any(|it| it.path == **path)
    })
}

/// What a host says once a change was made. Key material that does not exist yet stays unknown.
pub(crate) fn make(component: &Component, change: &Change, known: &Known, facts: &mut Facts) {
    for file in &change.write {
        let regular = |sha256| FileFact::File {
            sha256,
            mode: file.mode,
            owner: file.owner.unwrap_or("root").to_owned(),
        };
        let fact = match &file.content {
            Content::Text(text) => regular(sha256::of(text)),
            Content::Item(item) => match known.items.get(item) {
                Some(sha256) => FileFact::Link(layout::item(sha256)),
                None => continue,
            },
            Content::Shared(shared) => {
                regular(known.shared.get(shared).cloned().unwrap_or_default())
            }
        };
        facts.files.insert(file.path.clone(), fact);
    }
    facts.receipt.retain(|it| !change.remove.contains(it));
    for certificate in &change.issue {
        let fact = CertificateFact {
            signed_by: Some(certificate.authority),
            common_name: certificate.common_name.clone(),
            organization: certificate.organization.clone(),
            names: certificate.names.clone(),
            server: certificate.server,
            not_after: known.now + pki::LIFETIME,
        };
        facts.certificates.insert(certificate.stem.clone(), fact);
    }
    for &(name, value) in component.sysctls {
        facts.sysctls.insert(name.to_owned(), value.to_owned());
    }
    for name in &change.outdates {
        let marker = FileFact::File {
            sha256: sha256::of(""),
            mode: 0o644,
            owner: "root".to_owned(),
        };
        facts.files.insert(layout::unfinished(name), marker);
    }
    facts.files.remove(&layout::unfinished(component.name));
    if let Some(unit) = component.unit {
        let fact = facts.units.entry(unit.to_owned()).or_default();
        "active".clone_into(&mut fact.state);
        fact.enabled = true;
    }
}

/// Why certificates of an authority are due that look right. A host judges them by the authority that it has, and where
/// this is not the cluster's, it gets the cluster's now.
fn replaced(authority: Authority, facts: &Facts, known: &Known) -> Option<String> {
    let shared = Shared::AuthorityCertificate(authority);
    let FileFact::File { sha256, .. } = facts.files.get(layout::shared(shared))? else {
        return None;
    };
    let is_same = sha256 == known.shared.get(&shared)?;
    (!is_same).then(|| "is signed by a CA that is being rotated".to_owned())
}

/// What is wrong with a file, in words.
fn wrong(file: &File, fact: Option<&FileFact>, known: &Known) -> Option<String> {
    let path = &file.path;
    let Some(fact) = fact else {
        return Some(format!("{path} is missing"));
    };
    let wanted = match &file.content {
        Content::Item(item) => {
            let target = known.items.get(item).map(|sha256| layout::item(sha256))?;
            let right = matches!(fact, FileFact::Link(found) if *found == target);
            return (!right).then(|| format!("{path} is a different version"));
        }
        Content::Text(text) => sha256::of(text),
        Content::Shared(shared) => match known.shared.get(shared) {
            Some(sha256) => sha256.clone(),
            None => return Some(format!("{path} will be generated")),
        },
    };
    let FileFact::File {
        sha256,
        mode,
        owner,
    } = fact
    else {
        return Some(format!("{path} is not a regular file"));
    };
    let owned = file.owner.unwrap_or("root");
    if *sha256 != wanted {
        Some(format!("{path} differs"))
    } else if *mode != file.mode {
        Some(format!("{path} has mode {mode:o}, not {:o}", file.mode))
    } else if owner != owned {
        Some(format!("{path} is owned by {owner}, not {owned}"))
    } else {
        None
    }
}
