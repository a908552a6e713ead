//! Finds a component's newest patch. It asks for the next patch's own files, so it needs no other server than the download does.

use std::collections::BTreeMap;

use anyhow::Result;
use config::cluster::Version;

use super::{Downloads, image, sum_of};
use crate::model::stack::components;
use crate::model::stack::official::{self, Architecture, Place};

/// Projects sometimes skip a number.
const LOOKAHEAD: u16 = 2;
/// Ends the search on a mirror that claims to have everything.
const MAX_STEPS: u16 = 100;

pub(super) async fn patch(
    downloads: &Downloads,
    name: &str,
    oldest: Version,
    architecture: Architecture,
) -> Result<Version> {
    if has_known_sum(name, oldest, architecture) {
        return Ok(oldest);
    }
    let mut newest = oldest;
    for step in 1..=MAX_STEPS {
        let patch = oldest.patch.saturating_add(step);
        if patch > newest.patch.saturating_add(LOOKAHEAD) {
            break;
        }
        let candidate = Version { patch, ..oldest };
        if exists(downloads, name, candidate, architecture).await? {
            newest = candidate;
        }
    }
    Ok(newest)
}

/// Whether the provisioner has a release's checksum. Its other patches can be found only through a rate-limited API.
fn has_known_sum(name: &str, version: Version, architecture: Architecture) -> bool {
    let versions = BTreeMap::from([(name.to_owned(), version.to_string())]);
    let is_known = |place: &Place| matches!(place, Place::Files(files) if files.iter().any(|it| it.sha256.is_some()));
    official::releases(&versions, architecture)
        .iter()
        .any(|it| is_known(&it.place))
}

/// A warning for each version whose project has released the next minor version, and so no longer patches it.
pub(super) async fn abandoned_series(
    downloads: &Downloads,
    versions: &BTreeMap<String, String>,
    architecture: Architecture,
) -> Vec<String> {
    let mut warnings = Vec::new();
    for component in components::all()
        .iter()
        .filter(|it| it.is_abandoned_with_next_minor)
    {
        let name = &component.name;
        let Some(version) = versions.get(name).and_then(|it| Version::parse(it).ok()) else {
            continue;
        };
        let next = Version {
            minor: version.minor.saturating_add(1),
            patch: 0,
            ..version
        };
        match exists(downloads, name, next, architecture).await {
            Ok(false) => {}
            Ok(true) => warnings.push(format!(
                "{name} {version} gets no more patches, because {next} is released: look for a Gatehouse release that supports it"
            )),
            Err(error) => warnings.push(format!("cannot find out whether {name} {version} still gets patches: {error:#}")),
        }
    }
    warnings
}

pub(super) async fn exists(
    downloads: &Downloads,
    name: &str,
    version: Version,
    architecture: Architecture,
) -> Result<bool> {
    let versions = BTreeMap::from([(name.to_owned(), version.to_string())]);
    for release in official::releases(&versions, architecture) {
        let exists = match &release.place {
            Place::Files(files) if downloads.internet().is_none() => {
                files.iter().all(|it| downloads.place(&it.address).exists())
            }
            Place::Files(files) => match files.first() {
                Some(file) => {
                    let sums = downloads.text_if_exists(&file.sums).await?;
                    sums.is_some_and(|it| sum_of(&it, file.name()).is_some())
                }
                None => false,
            },
            Place::Image(reference) | Place::ProgramOfImage(reference) => {
                image::exists(downloads, reference).await?
            }
        };
        if !exists {
            return Ok(false);
        }
    }
    Ok(true)
}
