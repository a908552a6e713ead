//! Directories that components use: occupied, linked or closed to them.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use agent::component::Component;

use super::{Host, data_paths, texts};

/// Settings by which systemd creates a directory for a unit. They fail on a symbolic link (systemd/systemd#25097).
const MANAGED: [(&str, &str); 4] = [
    ("StateDirectory=", "/var/lib"),
    ("LogsDirectory=", "/var/log"),
    ("CacheDirectory=", "/var/cache"),
    ("RuntimeDirectory=", "/run"),
];

pub(super) fn check(host: &Host<'_>, wrong: &mut impl FnMut(bool, String)) {
    let places = &host.seen.facts.setup.places;
    let mut found: BTreeMap<String, bool> = BTreeMap::new();
    let mut add = |fatal: bool, what: String| *found.entry(what).or_default() |= fatal;
    let mut targets: BTreeMap<&str, &str> = BTreeMap::new();
    for component in &host.components {
        let name = component.name;
        for path in data_paths(component).filter(|_| host.changes(name)) {
            let Some(place) = places.get(path) else {
                continue;
            };
            match (&place.foreign, &place.link) {
                (Some(foreign), Some(target)) if foreign == path => add(
                    true,
                    format!(
                        "{path} is a link to {target}, which is not a directory: create it, or \
                         remove the link"
                    ),
                ),
                (Some(foreign), _) => add(
                    true,
                    format!(
                        "{name} needs exclusive use of {path}, and a reset would delete the \
                         existing {foreign}: stop the software that created it, and move it away"
                    ),
                ),
                (None, Some(target)) if host.installs(name) => {
                    if let Some(other) = targets.insert(target, path).filter(|it| *it != path) {
                        let fix = "use a separate directory for each";
                        add(
                            true,
                            format!("{other} and {path} are both links to {target}: {fix}"),
                        );
                    }
                }
                (None, _) => {}
            }
        }
        for path in managed(component) {
            if places.get(&path).is_some_and(|it| it.link.is_some()) {
                add(
                    host.starts(name),
                    format!(
                        "{path} is a symbolic link, so systemd cannot start {name}: use a bind \
                         mount instead"
                    ),
                );
            }
        }
        for path in entered(component) {
            let owner = places.get(&path).and_then(|it| it.private_to);
            if owner.is_some_and(|it| it != 0 || has_setting(component, "DynamicUser=yes")) {
                add(
                    host.starts(name),
                    format!(
                        "{name} runs without privileges and cannot enter {path}: `chmod o+x {path}`"
                    ),
                );
            }
        }
    }
    for (what, fatal) in found {
        wrong(fatal, what);
    }
}

/// Directories that systemd creates for a component.
pub(super) fn managed(component: &Component) -> Vec<String> {
    // For such a unit it makes links itself.
    if has_setting(component, "DynamicUser=yes") {
        return Vec::new();
    }
    let lines = texts(component).flat_map(|(_, text)| text.lines());
    lines
        .filter_map(|line| {
            MANAGED
                .iter()
                .find_map(|(key, base)| Some((base, line.strip_prefix(key)?)))
        })
        .flat_map(|(base, names)| {
            names
                .split_whitespace()
                .map(move |it| format!("{base}/{it}"))
        })
        .collect()
}

/// Directories that a component without privileges has to enter: those above what its command line names, and above what the
/// files on that line name.
pub(super) fn entered(component: &Component) -> BTreeSet<String> {
    if !has_setting(component, "DynamicUser=yes")
        && !has_setting(component, "CapabilityBoundingSet=")
    {
        return BTreeSet::new();
    }
    let joined: String = texts(component)
        .map(|(_, it)| it.replace("\\\n", " "))
        .collect();
    let commands = joined.lines().filter(|it| it.starts_with("ExecStart="));
    let mut named: Vec<&str> = commands.flat_map(paths).collect();
    let configs: Vec<_> = texts(component)
        .filter(|(path, _)| named.contains(path))
        .collect();
    named.extend(configs.into_iter().flat_map(|(_, text)| paths(text)));
    let above = named
        .into_iter()
        .flat_map(|it| Path::new(it).ancestors().skip(1));
    let above = above.filter_map(Path::to_str).filter(|it| *it != "/");
    above.map(str::to_owned).collect()
}

fn paths(text: &str) -> impl Iterator<Item = &str> {
    let words = text.split([' ', '\n', '=', '"']);
    words.filter(|it| it.starts_with("/etc/") || it.starts_with("/opt/"))
}

fn has_setting(component: &Component, setting: &str) -> bool {
    texts(component).any(|(_, text)| text.lines().any(|it| it == setting))
}
