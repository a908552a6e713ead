//! From `platform.yaml` to a view of the edge hosts.

pub(crate) mod deny_list;
pub(crate) mod edits;
pub(crate) mod pending;
pub(crate) mod review;
pub(crate) mod rotation;
pub(crate) mod secrets;
#[cfg(test)]
mod simulation;
pub(crate) mod state;
#[cfg(test)]
pub(crate) mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::sync::Arc;

use agent::call::Call;
use agent::facts::Facts;
use agent::release::GatehouseRelease;
use agent::sha256;
use anyhow::{Context as _, Result, ensure};
use config::broker::parse_settings;
use config::cluster::ClusterSpec;
use config::platform::PlatformSpec;

use crate::host::site::Site;
use crate::model::bundle::{Bundle, MANIFEST};
use crate::model::error::Error;
use crate::model::input::read_as;
use crate::model::pki;
use crate::model::plan::{View, ViewPart};
use crate::model::recipients;
use crate::model::stack::Stack;
use crate::planning::survey::{Found, Wanted};
use crate::planning::{planner, preflight};
use crate::platform::model::{BUNDLES, Platform, ROUTER_UNIT, Record, Source};

/// As deep as certbot's directories. It also ends a loop of links.
const MAX_DEPTH: usize = 2;

impl Wanted {
    /// Reads the files that `spec` names, and the bundles' manifests.
    ///
    /// # Errors
    /// The first file that cannot be used.
    pub fn platform(spec: PlatformSpec) -> Result<Self, Error> {
        Self::read_platform(spec).map_err(Error::invalid)
    }

    fn read_platform(spec: PlatformSpec) -> Result<Self> {
        let (mut files, mut bundles, catalog) = (BTreeMap::new(), Vec::new(), &spec.catalog.value);
        let mut bundle_files = BTreeMap::new();
        let mut locate = |bundle: &Bundle| {
            let directory = format!("{BUNDLES}/{:.16}", sha256::of(bundle.manifest()));
            let paths = bundle
                .items()
                .iter()
                .map(|it| format!("{directory}/{}", it.name));
            bundle_files.insert(directory.clone(), paths.collect());
            directory
        };
        spec.uploads()
            .try_for_each(|it| read_upload(&it.from, &it.to, 0, &mut files))?;
        check_recipients(&spec)?;
        let deny_list = deny_list::read(&spec)?;
        let mut unsupported_releases = BTreeSet::new();
        for release in &catalog.releases {
            Wanted::check_bundle(&ClusterSpec {
                version: release.kubernetes,
                bundle: Some(release.bundle.clone()),
                ..parse_settings(&catalog.cluster)?
            })?;
            let bundle = Bundle::open(&release.bundle)?;
            if bundle.release() == GatehouseRelease::Unsupported {
                unsupported_releases.insert(release.version);
            }
            bundles.push(locate(&bundle));
        }
        let path = &spec.bundle;
        let bundle = Bundle::open(path)?;
        let own_bundle = locate(&bundle);
        ensure!(
            bundle.item("provisioner").is_some(),
            "{} lacks provisioner, which edge hosts need: create a new bundle",
            path.display()
        );
        let versions = bundle
            .items()
            .iter()
            .filter(|it| it.name.starts_with("etcd"))
            .map(|it| (it.name.clone(), it.version.clone()));
        let mut stack = Stack::choose(&spec.edge, &versions.collect())
            .map_err(|it| anyhow::anyhow!(it.join("\n")))?;
        stack.release = bundle.release();
        let release = stack.release;
        if let Some(ca) = spec.acme.as_ref().and_then(|acme| acme.value.ca.as_ref()) {
            pki::read_ca(ca).context("acme.ca")?;
        }
        let router_ca = spec
            .broker
            .value
            .router_ca
            .as_deref()
            .map(pki::read_ca)
            .transpose()?
            .unwrap_or_default();
        ensure!(
            release.is_current()
                || spec
                    .broker
                    .value
                    .maintenance
                    .window
                    .is_none_or(|it| it.window().is_some()),
            "the broker in {} is too old for the window `never`, and schedules no updates: create a new bundle, or remove the setting",
            path.display()
        );
        if let Some(backups) = &spec.backups {
            ensure!(
                bundle.item("restic").is_some(),
                "{} lacks restic, which `backups` needs: create a new bundle",
                path.display()
            );
            crate::platform::backup::offsite::check(&backups.value)?;
        }
        let mut wanted = Self::of(spec.edge.clone(), bundle, stack);
        wanted.platform = Some(Arc::new(Source {
            spec,
            files,
            bundles,
            own_bundle,
            bundle_files,
            router_ca,
            deny_list,
            release,
            unsupported_releases,
        }));
        Ok(wanted)
    }

    /// For a spec whose bundles have only their manifests, and so do not show their release.
    pub(crate) fn set_release(&mut self, release: GatehouseRelease) {
        self.stack.release = release;
        if let Some(source) = self.platform.as_mut().and_then(Arc::get_mut) {
            source.release = release;
        }
    }

    /// For the operations that only the platform has.
    pub(crate) fn source(&self) -> Result<&Arc<Source>> {
        self.platform
            .as_ref()
            .context("this operation needs a platform file")
    }

    /// Inspects the connected hosts, and runs these further queries there.
    pub(crate) fn look_at_platform(
        &self,
        site: &Site<'_>,
        more: &BTreeMap<String, Call>,
    ) -> Result<Found> {
        let names = self.spec.hosts().map(|it| it.1.name.as_str());
        let connected = names.filter(|it| site.host(it).is_ok());
        let blank = connected
            .map(|it| (it.to_owned(), Facts::default()))
            .collect();
        let source = self.source()?;
        let mut view = View::new(
            &self.spec,
            &self.stack,
            &self.images,
            &blank,
            self.items.clone(),
            0,
        );
        let mut more = more.clone();
        for (directory, paths) in &source.bundle_files {
            let line = [&["ls".to_owned()], &paths[..]].concat();
            more.insert(directory.clone(), Call::Command(line));
        }
        let mut queries = BTreeMap::new();
        for seen in view.hosts.clone() {
            // Each host is asked as if it had every component.
            view.part = ViewPart::from(Platform {
                source: Arc::clone(source),
                record: Record::with_every_file(&source.spec),
                has_etcd: true,
                broker: seen.host.clone(),
                routers: BTreeMap::new(),
                leaving_brokers: [].into(),
            });
            let mut query = planner::query(&view.context(&seen), &view.known.items);
            query.ports = source.spec.required_ports(seen.host);
            query.files.extend(
                source
                    .bundle_files
                    .keys()
                    .map(|it| format!("{it}/{MANIFEST}")),
            );
            // Edge hosts have no API server.
            query
                .commands
                .retain(|_, call| !matches!(call, Call::Get(_) | Call::List(_)));
            if seen.role.is_master() {
                query.commands.extend(super::phases::queries());
            }
            if !query.units.iter().any(|it| it == ROUTER_UNIT) {
                query.units.push(ROUTER_UNIT.to_owned());
            }
            query.commands.extend(more.clone());
            query
                .commands
                .extend(preflight::binaries::query(&self.linkage));
            queries.insert(seen.host.name.clone(), query);
        }
        let mut found = self.ask(site, &queries)?;
        let view = self.view(&found);
        let record = state::recorded(&view)?.unwrap_or_default();
        found.part = ViewPart::from(state::platform(&view, source, record));
        Ok(found)
    }
}

/// Checks each `backup.recipients` of the catalog, before the edge hosts get a copy that their broker would reject.
fn check_recipients(spec: &PlatformSpec) -> Result<()> {
    let catalog = &spec.catalog;
    let plans = catalog.fields["plans"].as_array().into_iter().flatten();
    for section in plans.chain([&catalog.fields]) {
        let copy = &section["cluster"]["backup"]["recipients"];
        if let Some(upload) = catalog.uploads.iter().find(|upload| *copy == upload.to) {
            recipients::read(&upload.from).context("backup.recipients")?;
        }
    }
    Ok(())
}

fn read_upload(
    from: &Path,
    to: &str,
    depth: usize,
    files: &mut BTreeMap<String, String>,
) -> Result<()> {
    if !from.is_dir() {
        // Windows' line ends would break a script or an SSH key.
        let text = read_as(from, |text, _| Ok(text.replace("\r\n", "\n")))?;
        files.insert(to.to_owned(), text);
    } else if depth < MAX_DEPTH {
        for entry in fs::read_dir(from).with_context(|| from.display().to_string())? {
            let entry = entry?;
            read_upload(
                &entry.path(),
                &format!("{to}/{}", entry.file_name().display()),
                depth + 1,
                files,
            )?;
        }
    }
    Ok(())
}
