//! The third-party components of a cluster, from `components.json`: their versions, sources, end of life and known faults.

use std::collections::BTreeMap;
use std::sync::LazyLock;
use std::time::{Duration, SystemTime};

use config::cluster::Version;
use serde::Deserialize;

use super::{at, numbers};

/// One upstream project.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Component {
    /// Its name in a bundle.
    pub name: String,
    /// An SPDX expression.
    pub licence: String,
    /// The oldest patch that a new bundle gets.
    pub default: String,
    /// What replaces `default` before a minor version of Kubernetes.
    #[serde(default)]
    before_kubernetes: BTreeMap<u16, String>,
    #[serde(default)]
    pub download: Inclusion,
    /// The newest version that has run in a cluster. `None`: only a test double has.
    pub tested: Option<String>,
    /// The newest patches of older minor versions that have run.
    #[serde(default)]
    pub also_tested: Vec<String>,
    /// Whether its project patches only its newest minor version.
    #[serde(default)]
    pub is_abandoned_with_next_minor: bool,
    /// The cells of the support matrix.
    #[serde(default, rename = "automated")]
    _automated: String,
    #[serde(default, rename = "manual")]
    _manual: String,
    /// The last day of support, by minor version. An older one that is not listed has ended by the first of them.
    #[serde(default)]
    end_of_life: BTreeMap<String, String>,
    #[serde(default)]
    faults: Vec<Fault>,
    pub artifacts: Vec<Artifact>,
}

/// When a new bundle has a component.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Inclusion {
    #[default]
    Always,
    /// Unless it is left out.
    Optional,
    /// Only if it is named.
    OnRequest,
}

/// A range of versions with a known fault.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Fault {
    from: Option<Version>,
    /// The first version without it. `None`: no fix is released.
    before: Option<Version>,
    /// No cluster is installed from it.
    #[serde(default)]
    pub is_rejected: bool,
    /// It can break a cluster, so a plan warns too.
    #[serde(default)]
    pub is_disruptive: bool,
    reason: String,
    advice: String,
}

/// Some of a component's items, and their source.
#[derive(Debug, Deserialize)]
pub(crate) struct Artifact {
    pub items: Vec<String>,
    #[serde(flatten)]
    pub source: Source,
}

/// `{version}`, `{arch}` and `{item}` are filled in.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Source {
    /// One file for each item if `{item}` is in the address, else one for all.
    Files {
        address: String,
        sums: String,
        /// The file's SHA-256 by version, where `sums` is a rate-limited API. It is asked only for other versions.
        #[serde(default)]
        sha256: BTreeMap<String, String>,
    },
    Image(String),
    ProgramOfImage(String),
}

#[derive(Deserialize)]
struct File {
    /// The day on which the defaults, dates and faults were last compared with their projects'.
    checked: String,
    components: Vec<Component>,
}

static FILE: LazyLock<File> = LazyLock::new(|| {
    let file: File =
        serde_json::from_str(include_str!("../../../components.json")).expect("the tests parse it");
    #[cfg(test)]
    let file = tests::with_example(file);
    file
});

pub(crate) fn all() -> &'static [Component] {
    &FILE.components
}

/// A warning if this list is too old to know the current releases and faults.
pub(crate) fn outdated_list(now: SystemTime) -> Option<String> {
    const MAX_AGE: Duration = Duration::from_secs(90 * 86_400);
    let checked = &FILE.checked;
    (*checked < daemon::timestamp::date(now - MAX_AGE)).then(|| {
        format!("this provisioner knows the releases and faults of {checked}, which is more than 90 days ago: upgrade Gatehouse")
    })
}

pub(crate) fn named(name: &str) -> Option<&'static Component> {
    all().iter().find(|it| it.name == name)
}

/// The Kubernetes version of a new cluster file.
pub(crate) fn default_kubernetes() -> Version {
    let default = named("kubernetes").and_then(|it| numbers(&it.default));
    default.expect("the tests read it")
}

/// The components among a bundle's items, with their versions. `versions` is by item, since a bundle may name components freely.
pub(crate) fn among(
    versions: &BTreeMap<String, String>,
) -> impl Iterator<Item = (&'static Component, &String)> {
    all()
        .iter()
        .filter_map(|it| Some((it, versions.get(it.items().next()?)?)))
}

impl Component {
    pub(crate) fn items(&self) -> impl Iterator<Item = &str> {
        self.artifacts
            .iter()
            .flat_map(|it| &it.items)
            .map(String::as_str)
    }

    pub(crate) fn default_for(&self, kubernetes_minor: u16) -> &str {
        let older = self
            .before_kubernetes
            .range(kubernetes_minor.saturating_add(1)..)
            .next();
        older.map_or(&self.default, |(_, version)| version)
    }

    /// The known faults of a version, each with its message.
    pub(crate) fn faults(&self, version: &str) -> Vec<(&Fault, String)> {
        let Some(found) = numbers(version) else {
            return Vec::new();
        };
        let applies = |it: &&Fault| {
            it.from.is_none_or(|from| from <= found) && it.before.is_none_or(|fixed| found < fixed)
        };
        let describe = |it: &Fault| format!("{} {version} {}: {}", self.name, it.reason, it.advice);
        self.faults
            .iter()
            .filter(applies)
            .map(|it| (it, describe(it)))
            .collect()
    }

    /// How a version goes beyond those that have run with Gatehouse, if it does. An older patch of a tested version does not.
    pub(crate) fn untested(&self, version: &str) -> Option<String> {
        let name = &self.name;
        let Some(newest) = &self.tested else {
            return Some(format!("{name} {version} (only a test double has run)"));
        };
        let found = numbers(version);
        let is_same_minor = |tested: &&String| {
            numbers(tested)
                .zip(found)
                .is_some_and(|(it, found)| (it.major, it.minor) == (found.major, found.minor))
        };
        let same_minor = self.also_tested.iter().chain([newest]).find(is_same_minor);
        let has_run = version == newest || same_minor.is_some_and(|it| found <= numbers(it));
        (!has_run).then(|| {
            format!(
                "{name} {version} ({} has run)",
                same_minor.unwrap_or(newest)
            )
        })
    }

    /// Why a version should be replaced, on the day `today` (`2026-12-31`).
    pub(crate) fn advisory(&self, version: &str, today: &str) -> Option<String> {
        if let Some(date) = self.end_of_life(version).filter(|it| *it < today) {
            return Some(format!(
                "{} {version} has had no security fixes since {date} at the latest: use a supported release",
                self.name
            ));
        }
        self.faults(version)
            .into_iter()
            .next()
            .map(|(_, message)| message)
    }

    fn end_of_life(&self, version: &str) -> Option<&str> {
        let found = numbers(version)?;
        let minor = at(found.major, found.minor, 0);
        let dates = self
            .end_of_life
            .iter()
            .filter_map(|(it, date)| Some((numbers(it)?, date.as_str())));
        dates
            .filter(|(it, _)| *it >= minor)
            .min()
            .map(|(_, date)| date)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// The entry of `render::addons::example`.
    pub(super) fn with_example(mut file: File) -> File {
        let example = json!({
            "name": "example", "licence": "Apache-2.0", "default": "1.0.0", "download": "optional",
            "artifacts": [{"items": ["images/example.tar"], "image": "registry.example.org/example:v{version}"}],
        });
        file.components
            .push(serde_json::from_value(example).unwrap());
        file
    }

    fn advisory(name: &str, version: &str, today: &str) -> Option<String> {
        named(name).unwrap().advisory(version, today)
    }

    #[test]
    fn a_release_expires_on_the_day_after_its_end_of_life() {
        assert_eq!(advisory("kubernetes", "1.36.8", "2027-06-28"), None);
        assert!(
            advisory("kubernetes", "v1.36.8", "2027-06-29")
                .unwrap()
                .contains("since 2027-06-28")
        );
        assert!(advisory("kubernetes", "1.20.3", "2026-12-31").is_some());
        assert_eq!(advisory("kubernetes", "1.99.0", "2099-01-01"), None);
        // Long-term support outlasts the next minor version.
        assert_eq!(advisory("containerd", "2.0.7", "2026-12-31"), None);
        assert!(advisory("containerd", "2.1.9+ds1", "2026-12-31").is_some());
    }

    #[test]
    fn a_fault_covers_exactly_its_range() {
        for (version, is_faulty) in [
            ("2.3.0", true),
            ("2.3.4", true),
            ("2.3.5", false),
            ("2.4.0", false),
            ("main", false),
        ] {
            assert_eq!(
                advisory("containerd", version, "2026-12-31").is_some(),
                is_faulty,
                "{version}"
            );
        }
    }

    #[test]
    fn the_minor_version_of_every_default_that_a_bundle_gets_unasked_has_run() {
        // pause is a few lines that sleep, and exists only as an image. Only F5's newest minor version gets security fixes.
        let unasked = all().iter().filter(|it| {
            it.download != Inclusion::OnRequest
                && !["pause", "example", "nginx-ingress"].contains(&&*it.name)
        });
        assert_eq!(
            Vec::from_iter(unasked.filter_map(|it| {
                it.untested(&format!("{}.0", it.default.rsplit_once('.').unwrap().0))
            })),
            [""; 0]
        );
    }

    #[test]
    fn a_later_patch_and_another_minor_version_are_untested() {
        let untested = |version| named("kubernetes").unwrap().untested(version);
        assert_eq!(untested("1.34.1"), None);
        assert_eq!(
            untested("1.34.4").unwrap(),
            "kubernetes 1.34.4 (1.34.3 has run)"
        );
        assert!(
            untested("1.35.0").is_some()
                && untested("1.99.0").is_some()
                && untested("main").is_some()
        );
    }

    #[test]
    fn the_list_is_outdated_after_90_days() {
        let day = |number: u64| SystemTime::UNIX_EPOCH + Duration::from_secs(number * 86_400);
        let checked = (20_000..40_000)
            .find(|it| daemon::timestamp::date(day(*it)) == FILE.checked)
            .unwrap();
        assert_eq!(outdated_list(day(checked + 90)), None);
        assert!(outdated_list(day(checked + 91)).is_some());
    }

    #[test]
    fn no_default_has_a_fault_whose_fix_is_released_and_every_date_is_one() {
        for component in all() {
            for minor in [32, 34, 37] {
                assert!(
                    component
                        .faults(component.default_for(minor))
                        .iter()
                        .all(|it| it.0.before.is_none()),
                    "{}",
                    component.name
                );
            }
            for (minor, date) in &component.end_of_life {
                assert!(
                    numbers(minor).is_some()
                        && date.len() == 10
                        && tenant_api::parse_point_time(date).is_ok(),
                    "{minor} {date}"
                );
            }
        }
        assert_eq!(default_kubernetes().major, 1);
    }
}
