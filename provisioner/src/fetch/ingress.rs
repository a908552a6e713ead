//! Finds the newest release of F5's ingress controller whose template Gatehouse can patch.

use std::collections::BTreeMap;

use anyhow::Result;
use config::cluster::Version;

use super::{Downloads, Lock, image, newest};
use crate::model::bundle::template_fault;
use crate::model::stack::components;
use crate::model::stack::official::{self, Architecture, Place};

const NAME: &str = "nginx-ingress";

/// Lowers the controller's version in `versions` until its template can be used, and returns a warning for each release that it
/// passes over. A version that `--with` names stays, and so does the chosen one if no other can be used.
pub(super) async fn fall_back(
    downloads: &Downloads,
    lock: &Lock,
    versions: &mut BTreeMap<String, String>,
) -> Result<Vec<String>> {
    let chosen = versions
        .get(NAME)
        .filter(|_| !lock.overrides.contains_key(NAME));
    let mut candidate = chosen.and_then(|it| Version::parse(it).ok());
    let mut warnings = Vec::new();
    while let Some(version) = candidate {
        let Some(fault) = fault_of(downloads, version, lock.architecture).await? else {
            versions.insert(NAME.to_owned(), version.to_string());
            return Ok(warnings);
        };
        warnings.push(format!(
            "{NAME} {version} cannot be used, so the bundle gets an older release without its fixes: {fault}; look for a newer Gatehouse release"
        ));
        candidate = preceding(downloads, version, lock.architecture).await?;
    }
    Ok(Vec::new())
}

async fn fault_of(
    downloads: &Downloads,
    version: Version,
    architecture: Architecture,
) -> Result<Option<String>> {
    let versions = BTreeMap::from([(NAME.to_owned(), version.to_string())]);
    for release in official::releases(&versions, architecture) {
        if let Place::Image(reference) = &release.place {
            let (path, _) = image::save(downloads, reference, architecture, None).await?;
            return Ok(template_fault(&path));
        }
    }
    Ok(None)
}

/// The release before `version`. The search ends at the oldest version that has run in a cluster.
async fn preceding(
    downloads: &Downloads,
    mut version: Version,
    architecture: Architecture,
) -> Result<Option<Version>> {
    let tested = components::named(NAME)
        .into_iter()
        .flat_map(|it| it.also_tested.iter().chain(&it.tested));
    let Some(tested) = tested.filter_map(|it| Version::parse(it).ok()).min() else {
        return Ok(None);
    };
    while version > tested {
        version = match (version.minor.checked_sub(1), version.patch.checked_sub(1)) {
            (_, Some(patch)) => Version { patch, ..version },
            (Some(minor), None) => {
                let first = Version {
                    minor,
                    patch: 0,
                    ..version
                };
                newest::patch(downloads, NAME, first.max(tested), architecture).await?
            }
            (None, None) => break,
        };
        if newest::exists(downloads, NAME, version, architecture).await? {
            return Ok(Some(version));
        }
    }
    Ok(None)
}
