//! Lets a machine without the bundles inspect a platform, by the manifests that its hosts have.

use std::fs;
use std::path::{Path, PathBuf};

use agent::facts::Query;
use anyhow::{Context as _, Result};
use config::broker::PlansFile;
use config::platform::PlatformSpec;

use super::{NOT_INSTALLED, read_record};
use crate::host::environment::Environment;
use crate::host::site::Site;
use crate::model::bundle::MANIFEST;
use crate::planning::survey::Wanted;
use crate::platform::model::broker::PLANS;

/// The spec with the installed releases, whose manifests are written to `scratch`. It cannot change a host.
pub(crate) fn with_installed_bundles(
    mut spec: PlatformSpec,
    scratch: &Path,
    environment: &Environment<'_>,
) -> Result<Wanted> {
    let edge = spec.edge.clone();
    let site = Site::reach_masters(&edge, environment)?;
    let record = read_record(&site)?;
    let mut hosts = site
        .masters()
        .filter(|it| record.broker.as_deref().is_none_or(|broker| broker == *it));
    let found = hosts.find_map(|it| Some((it, site.run(it, &["cat", PLANS], "").ok()?)));
    let (host, plans) = found.context(NOT_INSTALLED)?;
    let mut releases = PlansFile::parse(&plans, PLANS.as_ref())?.releases;
    for (index, release) in releases.iter_mut().enumerate() {
        let manifest = release.bundle.join(MANIFEST).display().to_string();
        release.bundle = PathBuf::from_iter([scratch, index.to_string().as_ref()]);
        fs::create_dir(&release.bundle)?;
        fs::write(
            release.bundle.join(MANIFEST),
            site.run(host, &["cat", &manifest], "")?,
        )?;
    }
    spec.catalog.value.releases = releases;
    spec.bundle.clone_from(&spec.catalog.value.latest().bundle);
    let facts = site.facts(host, Query::default())?;
    let mut wanted = Wanted::platform(spec)?;
    if let Some(release) = facts.machine.release {
        wanted.set_release(release);
    }
    Ok(wanted)
}
