//! From `platform.yaml` to a view of the edge hosts.

pub(crate) mod state;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::time::SystemTime;

use agent::facts::Facts;
use agent::sha256;
use anyhow::{Context as _, Result, ensure};
use config::broker::parse_settings;
use config::cluster::ClusterSpec;
use config::platform::PlatformSpec;
use linking::capability::Capability;

use super::survey::{Wanted, facts};
use super::{planner, preflight};
use crate::host::inventory;
use crate::host::site::Site;
use crate::model::bundle::{Bundle, MANIFEST};
use crate::model::error::Error;
use crate::model::input::read_as;
use crate::model::pki;
use crate::model::plan::{Action, Plan, View};
use crate::model::problem::{Code, Problem};
use crate::model::render::platform::{
    BROKER_ADMIN, BROKER_PORT, BUNDLES, Platform, REGISTRY_PORT, ROUTER_ADMIN, Record, Source,
};
use crate::model::stack::Stack;
use crate::phases;

/// As deep as certbot's directories. It also ends a loop of links.
const MAX_DEPTH: usize = 2;

static NO_IMAGES: BTreeMap<String, String> = BTreeMap::new();

/// `platform.yaml`, and everything that it names.
pub struct WantedPlatform {
    pub(crate) source: Arc<Source>,
    /// That of the last release, which the edge hosts run.
    pub(crate) bundle: Bundle,
    stack: Stack,
}

/// What the edge hosts have reported.
pub(crate) struct Found {
    facts: BTreeMap<String, Facts>,
    now_ms: i64,
}

impl WantedPlatform {
    /// Reads the files that `spec` names, and the bundles' manifests.
    ///
    /// # Errors
    /// The first file that cannot be used.
    pub fn new(spec: PlatformSpec) -> Result<Self, Error> {
        Self::read(spec).map_err(Error::invalid)
    }

    fn read(spec: PlatformSpec) -> Result<Self> {
        let (mut files, mut bundles, catalog) = (BTreeMap::new(), Vec::new(), &spec.catalog.value);
        spec.uploads()
            .try_for_each(|it| read_upload(&it.from, &it.to, 0, &mut files))?;
        for release in &catalog.releases {
            Wanted::check_bundle(&ClusterSpec {
                version: release.kubernetes,
                bundle: Some(release.bundle.clone()),
                ..parse_settings(&catalog.cluster)?
            })?;
            bundles.push(format!(
                "{BUNDLES}/{:.16}",
                sha256::of(Bundle::open(&release.bundle)?.manifest())
            ));
        }
        let path = &catalog.latest().bundle;
        let bundle = Bundle::open(path)?;
        ensure!(
            bundle.item("provisioner").is_some()
                && !bundle.binary_lacks("provisioner", Capability::Platform),
            "the Gatehouse binaries in {} are too old for edge hosts: create a new bundle",
            path.display()
        );
        let versions = bundle
            .items()
            .iter()
            .filter(|it| it.name.starts_with("etcd"))
            .map(|it| (it.name.clone(), it.version.clone()));
        let mut stack = Stack::choose(&spec.edge, &versions.collect())
            .map_err(|it| anyhow::anyhow!(it.join("\n")))?;
        stack.supports_edge_role = !bundle.binary_lacks("nodeguard", Capability::EdgeRole);
        let router_ca = spec
            .broker
            .value
            .router_ca
            .as_deref()
            .map(pki::read_ca)
            .transpose()?
            .unwrap_or_default();
        Ok(Self {
            source: Arc::new(Source {
                spec,
                files,
                bundles,
                router_ca,
            }),
            bundle,
            stack,
        })
    }

    /// The parsed file.
    #[must_use]
    pub fn spec(&self) -> &PlatformSpec {
        &self.source.spec
    }

    /// Inspects the connected hosts, and runs these further queries there.
    pub(crate) fn look(
        &self,
        site: &Site<'_>,
        more: &BTreeMap<String, Vec<String>>,
    ) -> Result<Found> {
        let connected = site.masters().filter(|it| site.host(it).is_ok());
        let blank = Found {
            facts: connected
                .map(|it| (it.to_owned(), Facts::default()))
                .collect(),
            now_ms: 0,
        };
        let mut view = self.view(site, &blank)?;
        let mut queries = BTreeMap::new();
        for seen in view.hosts.clone() {
            // Each host is asked as if it had every component.
            view.platform = Some(Platform {
                source: Arc::clone(&self.source),
                record: Record::default(),
                has_etcd: true,
                broker: seen.host.clone(),
                routers: BTreeMap::new(),
            });
            let mut query = planner::query(&view.context(&seen), &view.known.items);
            query.ports = vec![
                80,
                443,
                config::ports::ETCD_CLIENT,
                config::ports::ETCD_PEER,
                REGISTRY_PORT,
                BROKER_PORT,
                ROUTER_ADMIN.port(),
                BROKER_ADMIN.port(),
            ];
            query.files.extend(
                self.source
                    .bundles
                    .iter()
                    .map(|it| format!("{it}/{MANIFEST}")),
            );
            query.commands.extend(phases::platform::queries());
            query.commands.extend(more.clone());
            query
                .commands
                .extend(preflight::binaries::query(&self.bundle.linkage()));
            queries.insert(seen.host.name.clone(), query);
        }
        let now_ms = daemon::timestamp::unix_millis(SystemTime::now());
        Ok(Found {
            facts: facts::ask(site, &queries)?,
            now_ms,
        })
    }

    /// A view without its [`View::platform`], which [`state`] decides.
    pub(crate) fn view<'a>(&'a self, site: &Site<'_>, found: &'a Found) -> Result<View<'a>> {
        let items = self
            .bundle
            .items()
            .iter()
            .map(|it| (it.name.clone(), it.sha256.clone()))
            .collect();
        let mut view = View::new(
            &self.spec().edge,
            &self.stack,
            &NO_IMAGES,
            &found.facts,
            items,
            found.now_ms / 1000,
        );
        view.target.clone_from(&site.environment.target);
        view.identity.clone_from(&site.identity);
        // No tenant is root on an edge host, so their list of hosts can be trusted.
        view.inventory = [
            inventory::read(&site.environment.state.inventory(&site.identity))?,
            view.leaving.clone(),
        ]
        .concat();
        Ok(view)
    }

    /// The preflight checks.
    pub(crate) fn problems(
        &self,
        site: &Site<'_>,
        view: &View<'_>,
        found: &Found,
        plan: &Plan,
    ) -> Vec<Problem> {
        let mut problems = preflight::problems(view, found.now_ms);
        problems.extend(preflight::members::problems(view));
        problems.extend(preflight::host_problems(view, plan, &|item| {
            self.bundle.item(item).map_or(0, |it| it.bytes)
        }));
        problems.extend(preflight::binaries::problems(
            view,
            plan,
            self.bundle.items(),
            &self.bundle.linkage(),
        ));
        if plan
            .steps
            .iter()
            .any(|it| matches!(it.action, Action::Send(_)))
        {
            let damages = self
                .bundle
                .verify_those(|_| true, &site.environment.state.checked());
            problems.extend(
                damages
                    .iter()
                    .map(|it| Code::Bundle.at("the bundle", true, it.to_string())),
            );
        }
        problems
    }
}

fn read_upload(
    from: &Path,
    to: &str,
    depth: usize,
    files: &mut BTreeMap<String, String>,
) -> Result<()> {
    if !from.is_dir() {
        // Windows' line ends and byte-order mark would break a script or an SSH key.
        let text = read_as(from, |text, _| {
            Ok(text.trim_start_matches('\u{feff}').replace("\r\n", "\n"))
        })?;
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
