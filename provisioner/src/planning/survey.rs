//! Looks at everything that a plan is made from: the files here, the hosts, the registry.

mod default_backup;
mod domains;
pub(crate) mod enrolment;
mod facts;
mod retry;
pub(crate) mod sick_workers;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::SystemTime;

use agent::call::Call;
use agent::facts::{Facts, Query};
use agent::identity::Identity;
use agent::isolation::Isolation;
use agent::release::GatehouseRelease;
use anyhow::{Context as _, Result, bail};
use config::cluster::{ClusterSpec, IngressController};
use config::guard::InboundMode;
use serde_json::Value;
pub(crate) use sick_workers::Assessment;

use self::default_backup::GeneratedKey;
pub(crate) use self::default_backup::Manager;
use crate::host::environment::{Environment, Event};
use crate::host::inventory;
use crate::host::site::Site;
use crate::model::bundle::ensure_installable;
use crate::model::bundle::{Bundle, Checked, Linkage};
use crate::model::error::Error;
use crate::model::input::read_as;
use crate::model::pki;
use crate::model::plan::{Action, ClusterPart, Plan, Step, View, ViewPart, isolation, view};
use crate::model::problem::{Code, Owner, Problem};
use crate::model::render::backup::RECIPIENTS;
use crate::model::render::{self, CgroupDriver, Context, Peer, Texts};
use crate::model::stack::{self, Stack};
use crate::model::state;
use crate::model::state::Record;
use crate::model::state::domains::Domain;
use crate::model::state::mutual_tls::{Decision, Routers};
use crate::model::state::registry::Held;
use crate::model::target::Target;
use crate::phases::{addons, guard, ingress, network_policy, pod_security};
use crate::planning::planner;
use crate::planning::preflight;
use crate::platform::model::PlatformPart;
use crate::platform::model::Source;
use crate::volumes;

/// What a cluster or the platform should be, and what it is made of.
pub struct Wanted {
    /// `cluster.yaml`, or the edge hosts of `platform.yaml`.
    pub spec: ClusterSpec,
    /// Everything that is installed.
    pub bundle: Bundle,
    /// The versions, and how they are configured.
    pub stack: Stack,
    texts: Texts,
    pub(crate) items: BTreeMap<String, String>,
    pub(crate) images: BTreeMap<String, String>,
    pub(crate) linkage: BTreeMap<String, Linkage>,
    peers: Vec<Peer>,
    /// The hosts of an earlier `cluster.yaml` that the operator has named.
    previous: Vec<Record>,
    /// The key of the default backups, if this machine has none.
    generated_key: Option<GeneratedKey>,
    /// The rest of `platform.yaml`.
    pub(crate) platform: Option<Arc<Source>>,
}

/// What is.
pub(crate) struct Found {
    pub domains: Vec<Domain>,
    /// The findings that only a cluster has, or only the platform.
    pub part: ViewPart,
    target: Target,
    stack: Stack,
    facts: BTreeMap<String, Facts>,
    identity: Identity,
    inventory: Vec<Record>,
    now_ms: i64,
    checked: Checked,
    /// The masters' recipients, which take the place of a generated key.
    recipients: Option<String>,
}

impl Wanted {
    /// Reads `cluster.yaml` and the bundle's manifest; `bundle` counts before the one that the file names. A file without `backup`
    /// gets the default backups only if their key, `NAME.backup.pub` or `NAME.backup.key`, is beside it: the library generates none.
    ///
    /// # Errors
    /// Everything that is wrong with the file; a bundle that cannot be read, lacks something, or holds versions that do
    /// not go together.
    pub fn read(file: &Path, bundle: Option<&Path>) -> Result<Self, Error> {
        Self::read_for(Manager::Library, file, bundle)
    }

    /// As [`Wanted::read`], with that manager's default for `backup`.
    pub(crate) fn read_for(
        manager: Manager,
        file: &Path,
        bundle: Option<&Path>,
    ) -> Result<Self, Error> {
        let text = read_as(file, |text, _| Ok(text.to_owned())).map_err(Error::invalid)?;
        Self::parse_for(manager, &text, file, bundle)
    }

    /// As [`Wanted::read`], from the text of `cluster.yaml`. `file` need not exist: errors name it, and relative paths are
    /// resolved against its directory.
    ///
    /// # Errors
    /// As [`Wanted::read`].
    pub fn parse(text: &str, file: &Path, bundle: Option<&Path>) -> Result<Self, Error> {
        Self::parse_for(Manager::Library, text, file, bundle)
    }

    /// As [`Wanted::parse`], with that manager's default for `backup`.
    pub(crate) fn parse_for(
        manager: Manager,
        text: &str,
        file: &Path,
        bundle: Option<&Path>,
    ) -> Result<Self, Error> {
        let spec = ClusterSpec::parse(text, file)
            .map_err(|errors| Error::Invalid(errors.report().trim_end().to_owned()))?;
        render::addons::check_switches(&spec)
            .map_err(|it| Error::Invalid(format!("{}: {it}", file.display())))?;
        Self::new(manager, spec, text.to_owned(), file, bundle).map_err(Error::invalid)
    }

    /// Checks the spec's bundle, whether or not its other files can be read, and returns its release.
    pub(crate) fn check_bundle(spec: &ClusterSpec) -> Result<GatehouseRelease> {
        Ok(Self::with_texts(spec.clone(), Texts::default(), None)?
            .stack
            .release)
    }

    fn new(
        manager: Manager,
        mut spec: ClusterSpec,
        cluster: String,
        file: &Path,
        bundle: Option<&Path>,
    ) -> Result<Self> {
        let (recipients, generated_key) = default_backup::complete(&mut spec, file, manager)?;
        let pull_ca = spec.image_pulls.ca.as_deref().map(pki::read_ca);
        let texts = Texts {
            cluster,
            recipients,
            pull_ca: pull_ca.transpose()?.unwrap_or_default(),
        };
        let mut wanted = Self::with_texts(spec, texts, bundle)?;
        let is_current = wanted.stack.release.is_current();
        wanted.stack.copies_backups =
            wanted.spec.backup.is_some() && manager != Manager::Broker && is_current;
        wanted.generated_key = generated_key;
        if !is_current
            && let Ok(Value::Object(mut fields)) = serde_json::from_str(&wanted.texts.cluster)
            && fields.remove("brokers").is_some()
        {
            // The masters' provisioner reads the file that a broker has written, and would reject the field.
            wanted.texts.cluster = format!("{:#}\n", Value::Object(fields));
        }
        Ok(wanted)
    }

    /// Saves the key of the default backups, if it is new and this view's plan gives it to the masters.
    pub(crate) fn save_backup_key(
        &self,
        view: &View<'_>,
        environment: &Environment<'_>,
    ) -> Result<()> {
        let key = self.generated_key.as_ref();
        key.map_or(Ok(()), |key| {
            key.save_if_used(&view.texts.recipients, environment)
        })
    }

    fn with_texts(spec: ClusterSpec, texts: Texts, bundle: Option<&Path>) -> Result<Self> {
        let place = bundle.map(Path::to_owned).or(spec.bundle.clone()).context(
            "no bundle is specified: use --bundle, or set `bundle:` in the cluster file \
             (`provisioner bundle create --help` explains how to create one)",
        )?;
        let bundle = Bundle::open(&place)?;
        let versions = bundle.items().iter();
        let versions = versions.map(|item| (item.name.clone(), item.version.clone()));
        let mut stack = Stack::choose(&spec, &versions.collect()).map_err(|reasons| {
            if Stack::choose(&spec, &BTreeMap::new()).err().as_ref() == Some(&reasons) {
                // The cause is in the cluster file, and no other bundle would help.
                return anyhow::anyhow!(reasons.join("\n"));
            }
            let place = place.display();
            anyhow::anyhow!(
                "{place} cannot be used for this cluster:\n  {}",
                reasons.join("\n  ")
            )
        })?;
        let images = bundle.items().iter().filter(|it| !it.is_program());
        stack.image_digests = images
            .map(|it| (it.name.clone(), it.sha256.clone()))
            .collect();
        stack.release = bundle.release();
        stack.supports_load_balancers = stack.agent() == agent::binary::NAME;
        let wanted = Self {
            texts,
            images: bundle.images(),
            ..Self::of(spec, bundle, stack)
        };
        let missing = wanted.missing_items(&wanted.stack);
        // An unsupported bundle is never installed, but catalogs and backups still name it.
        if !missing.is_empty() && wanted.stack.release != GatehouseRelease::Unsupported {
            bail!(
                "{} lacks {}",
                place.display(),
                wanted.bundle.describe_missing(&missing)
            );
        }
        Ok(wanted)
    }

    pub(crate) fn of(spec: ClusterSpec, bundle: Bundle, stack: Stack) -> Self {
        let items = bundle.items().iter();
        Self {
            items: items
                .map(|it| (it.name.clone(), it.sha256.clone()))
                .collect(),
            peers: render::peers(&spec),
            linkage: bundle.linkage(),
            images: BTreeMap::new(),
            texts: Texts::default(),
            previous: Vec::new(),
            generated_key: None,
            platform: None,
            spec,
            bundle,
            stack,
        }
    }

    /// Also knows the hosts of an earlier spec, so that those that were removed since can be drained and reset.
    ///
    /// # Errors
    /// If that spec is another cluster's.
    pub fn with_previous(mut self, earlier: &ClusterSpec) -> Result<Self, Error> {
        if earlier.name != self.spec.name {
            return Err(Error::Invalid(format!(
                "the previous spec describes the cluster {}, not {}",
                earlier.name, self.spec.name
            )));
        }
        self.previous.extend(Record::all(earlier));
        Ok(self)
    }

    /// What the bundle lacks for this stack.
    fn missing_items(&self, stack: &Stack) -> Vec<String> {
        let mut missing: Vec<String> = Vec::new();
        for (role, host) in self.spec.hosts() {
            let context = self.context(stack, role, host);
            let components = render::components(&context);
            let names = view::wanted_items(&components).filter(|it| !self.items.contains_key(*it));
            missing.extend(names.map(str::to_owned));
        }
        missing.sort();
        missing.dedup();
        missing
    }

    fn context<'a>(
        &'a self,
        stack: &'a Stack,
        role: config::roles::Role,
        host: &'a config::cluster::Host,
    ) -> Context<'a> {
        Context {
            spec: &self.spec,
            stack,
            texts: &self.texts,
            images: &self.images,
            peers: &self.peers,
            old_vxlan_port: None,
            platform: None,
            // Whether the cluster has WireGuard is yet to be seen, so hosts are asked as if it had.
            isolation: Isolation::settled(InboundMode::Enforce, !self.spec.workers.is_empty()),
            ssh: render::SshServer::default(),
            name_servers: &[],
            kubelet_config: None,
            role,
            host,
            // The host is yet to be asked, and neither items nor questions depend on it.
            cgroup_driver: CgroupDriver::default(),
            reserved: Some(host.size),
        }
    }

    /// The stack of a cluster in which this ingress controller gets the requests.
    pub(crate) fn stack_of(&self, current: Option<IngressController>) -> Stack {
        let controllers = stack::ingress::choose(&self.spec, &self.stack.versions, current);
        Stack {
            ingress: controllers,
            ..self.stack.clone()
        }
    }

    /// Asks all hosts that are connected, and the registry. A worker that does not answer is [skipped](Site::skipped).
    ///
    /// # Errors
    /// If a master or the registry does not answer.
    pub(crate) fn look(&self, site: &Site<'_>) -> Result<Found> {
        if self.platform.is_some() {
            return self.look_at_platform(site, &BTreeMap::new());
        }
        // Which of them the cluster has is asked at the same time.
        let any = Stack {
            ingress: stack::ingress::ALL.to_vec(),
            network_policy: self.spec.components.nodeguard,
            load_balancers: self.stack.supports_load_balancers && site.edge.is_some(),
            ..self.stack.clone()
        };
        let libraries = preflight::binaries::query(&self.linkage);
        let queries = self
            .spec
            .hosts()
            .filter(|(_, host)| site.host(&host.name).is_ok() && site.is_usable(&host.name))
            .map(|(role, host)| {
                let mut query = planner::query(&self.context(&any, role, host), &self.items);
                query.ports = preflight::ports(role);
                query.commands.extend(libraries.clone());
                if role.is_master() && self.generated_key.is_some() {
                    query
                        .commands
                        .insert(RECIPIENTS.to_owned(), Call::File(RECIPIENTS.to_owned()));
                }
                (host.name.clone(), query)
            })
            .collect();
        let registry = match &site.edge {
            Some(edge) if self.spec.components.registrar => Some(Held::of(edge, &self.spec.name)?),
            _ => None,
        };
        let mut found = self.ask(site, &queries)?;
        // A worker could add a response that it was not asked for.
        let masters = self
            .spec
            .masters
            .iter()
            .filter_map(|it| found.facts.get(&it.name));
        found.recipients =
            default_backup::installed_recipients(masters).filter(|_| self.generated_key.is_some());
        let facts = &found.facts;
        let current = facts.values().find_map(state::addons::current_of);
        let mut stack = self.stack_of(current.or_else(|| ingress::installed(facts)));
        let mutual_tls = Decision::new(&self.spec, facts, Routers::ask(site));
        stack.mutual_tls.clone_from(&mutual_tls.now);
        stack.load_balancers = stack.supports_load_balancers
            && !stack.mutual_tls.router_ca.is_empty()
            && registry.as_ref().is_some_and(|it| it.offers_ports);
        stack.network_policy = network_policy::is_wanted(&self.spec, &stack, facts);
        let masters = self
            .spec
            .masters
            .iter()
            .filter_map(|it| facts.get(&it.name));
        stack.keeps_api_servers = pod_security::keeps_api_servers(masters, &self.items);
        let domains = domains::check(site, registry.as_ref(), facts)?;
        stack.domains.extend(
            domains
                .iter()
                .filter(|it| it.problem.is_none())
                .map(|it| it.name.clone()),
        );
        let missing = self.missing_items(&stack);
        if !missing.is_empty() {
            let missing = missing.join(", ");
            bail!("the bundle lacks {missing}, the cluster's current ingress controller");
        }
        found.domains = domains;
        found.stack = stack;
        let mut cluster = ClusterPart {
            registry,
            mutual_tls,
            ..ClusterPart::new(&self.spec)
        };
        cluster.can_resize |= site.environment.resize.is_some();
        cluster.can_enlarge_disks = site.environment.transport.disk_enlarger().is_some();
        let view = self.view(&found);
        if !isolation::removed_routers(&view).is_empty() {
            cluster.router_sources = guard::router_sources(site);
        }
        found.part = cluster.into();
        Ok(found)
    }

    pub(crate) fn ask(&self, site: &Site<'_>, queries: &BTreeMap<String, Query>) -> Result<Found> {
        ensure_installable(self.stack.release)?;
        let environment = site.environment;
        let known = inventory::read(&environment.state.inventory(&site.identity))?;
        Ok(Found {
            now_ms: daemon::timestamp::unix_millis(SystemTime::now()),
            facts: facts::ask(site, queries)?,
            target: environment.target.clone(),
            stack: self.stack.clone(),
            identity: site.identity.clone(),
            inventory: [&self.previous[..], &known].concat(),
            checked: environment.state.checked(),
            domains: Vec::new(),
            recipients: None,
            // The caller derives the real part from the facts.
            part: ClusterPart::default().into(),
        })
    }

    /// What has to be done, and everything that speaks against it.
    #[must_use]
    pub(crate) fn plan(&self, view: &View<'_>, found: &Found) -> (Plan, Vec<Problem>) {
        let plan = planner::plan(view);
        let mut problems = preflight::problems(view, found.now_ms());
        problems.extend(preflight::obstacles(view, &plan));
        problems.extend(preflight::members::problems(view));
        problems.extend(match &view.part {
            ViewPart::Cluster(cluster) => volumes::phases::problems(view, cluster),
            ViewPart::Platform(platform) => PlatformPart::of(&**platform).run.problems.clone(),
        });
        problems.extend(
            found
                .domains
                .iter()
                .filter_map(Domain::message)
                .map(|what| {
                    Code::Domain
                        .at("domains", false, what)
                        .owned_by(Owner::Tenant)
                }),
        );
        let bytes = |item: &str| self.bundle.item(item).map_or(0, |it| it.bytes);
        problems.extend(preflight::host_problems(view, &plan, &bytes));

        problems.extend(preflight::binaries::problems(
            view,
            &plan,
            self.bundle.items(),
            &self.linkage,
        ));
        problems.extend(self.damages(&plan, &found.checked));
        problems.extend(self.unusable_template(&plan));
        (plan, problems)
    }

    /// As [`Wanted::plan`], without the workers that have a fatal problem of their own. `skipped` are the hosts that could not
    /// be asked, with the reasons.
    #[must_use]
    pub(crate) fn assess(
        &self,
        view: &mut View<'_>,
        found: &Found,
        skipped: &BTreeMap<String, String>,
    ) -> Assessment {
        sick_workers::assess(view, skipped, |view| self.plan(view, found))
    }

    /// Tells the caller which problems stop an operation, and which hosts are at fault.
    pub(crate) fn report_blockers(&self, site: &Site<'_>, view: &View<'_>, blockers: &[Problem]) {
        let bytes = |item: &str| self.bundle.item(item).map_or(0, |it| it.bytes);
        let unfit = &preflight::unfit(view, &planner::plan(view), blockers, &bytes);
        site.environment
            .emit(&Event::PreflightFailed { blockers, unfit });
    }

    /// Why F5's template cannot be patched, if the plan needs it: before the first host is changed.
    fn unusable_template(&self, plan: &Plan) -> Option<Problem> {
        let error = plan.steps.iter().find_map(|step| match &step.action {
            Action::Manifest(manifest) => addons::complete(manifest, &self.bundle).err(),
            _ => None,
        })?;
        Some(Code::Bundle.at("the bundle", true, format!("{error:#}")))
    }

    /// What is wrong with the bundle, if anything has to be sent from it: before the first host is changed.
    fn damages(&self, plan: &Plan, checked: &Checked) -> Vec<Problem> {
        let sent = |step: &Step| match &step.action {
            Action::Send(items) => items.clone(),
            _ => Vec::new(),
        };
        let sent: BTreeSet<String> = plan.steps.iter().flat_map(sent).collect();
        if sent.is_empty() {
            return Vec::new();
        }
        // The broker gets the whole bundle.
        let damages = self.bundle.verify_those(
            |it| self.platform.is_some() || sent.contains(&it.name),
            checked,
        );
        damages
            .into_iter()
            .map(|damage| Code::Bundle.at("the bundle", true, damage.to_string()))
            .collect()
    }

    /// Both beside each other.
    #[must_use]
    pub(crate) fn view<'a>(&'a self, found: &'a Found) -> View<'a> {
        let now = found.now_ms / 1000;
        let items = self.items.clone();
        let facts = &found.facts;
        let mut view = View::new(&self.spec, &found.stack, &self.images, facts, items, now);
        view.target.clone_from(&found.target);
        view.part.clone_from(&found.part);
        view.texts.clone_from(&self.texts);
        if let Some(recipients) = &found.recipients {
            view.texts.recipients.clone_from(recipients);
        }
        view.identity.clone_from(&found.identity);
        view.inventory.clone_from(&found.inventory);
        if self.platform.is_some() {
            // No tenant is root on an edge host, so their list of hosts can be trusted.
            view.inventory.extend_from_slice(&view.leaving);
        }
        view
    }
}

impl Found {
    /// The clock here when the hosts were asked.
    #[must_use]
    pub(crate) fn now_ms(&self) -> i64 {
        self.now_ms
    }
}

/// Reads `cluster.yaml`.
///
/// # Errors
/// Everything that is wrong with it, with line and column.
pub(crate) fn read_spec(file: &Path) -> Result<ClusterSpec> {
    read_as(file, ClusterSpec::parse)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_bundle_of_another_version_is_refused_whatever_its_components_are_called() {
        const SINGLE: &str = include_str!("../../../config/examples/cluster-single.yaml");
        let folder = tempfile::tempdir().unwrap();
        let (file, bundle) = (
            folder.path().join("cluster.yaml"),
            folder.path().join("bundle"),
        );
        fs::write(&file, SINGLE).unwrap();
        fs::create_dir(&bundle).unwrap();
        let item = serde_json::json!({
            "name": "kubelet",
            "component": "kubernetes",
            "version": "1.19.7",
            "licence": "Apache-2.0",
            "bytes": 0,
            "sha256": "0".repeat(64),
        });
        let manifest = serde_json::json!({"format": 1, "items": [item]});
        fs::write(bundle.join("bundle.json"), manifest.to_string()).unwrap();
        let refused = Wanted::read(&file, Some(&bundle))
            .err()
            .unwrap()
            .to_string();
        assert!(
            refused.contains("the bundle's kubelet is 1.19.7"),
            "{refused}"
        );
    }

    #[test]
    fn unusable_recipients_are_refused_when_the_files_are_read() {
        use age::secrecy::ExposeSecret as _;

        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("file.yaml");
        fs::write(directory.path().join("dns-hook"), "").unwrap();
        let backup = "backup: {recipients: keys}";
        let cluster =
            include_str!("../../../config/examples/cluster-single.yaml").to_owned() + backup;
        let platform = include_str!("../../../config/examples/platform.yaml").replace(
            "topology: single",
            &format!("topology: single, cluster: {{{backup}}}"),
        );
        let key = age::pq::Identity::generate();
        let public = key.to_public().to_string();
        let both = format!("{public}\n{}", key.to_string().expose_secret());
        for (text, expected) in [
            (
                "ssh-ed25519 AAAA",
                "keys:1: not an age recipient, but an SSH key",
            ),
            (&both, "keys:2: not an age recipient, but a private key"),
            ("# none", "keys contains no recipients"),
            // The missing bundle is the next error.
            (&public, "bundle"),
        ] {
            fs::write(directory.path().join("keys"), text).unwrap();
            let spec = config::platform::PlatformSpec::parse(&platform, &file).unwrap();
            for result in [Wanted::parse(&cluster, &file, None), Wanted::platform(spec)] {
                let error = result.err().unwrap().to_string();
                assert!(
                    error.contains(expected) && !error.contains("AGE-SECRET"),
                    "{error}"
                );
            }
        }
    }
}
