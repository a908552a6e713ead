//! Add-ons that have their own installer. Each is one [`Installer`] in [`ALL`]; the planner, the preflight checks, the executor, the
//! CA rotation and `status` know them only through that.

mod linkerd;

use std::collections::BTreeMap;

use agent::call::Call;
use anyhow::{Context as _, Result};
use config::cluster::ClusterSpec;
use serde::Serialize;

use crate::host::site::Site;
use crate::model::pki::rotation::Step as Rotation;
use crate::model::plan::action::AddonChange;
use crate::model::plan::{ClusterPart, Phase, Plan, View};
use crate::model::problem::{Problem, messages};
use crate::model::render::addons::Addon;
use crate::model::stack::Stack;

/// The installers of all such add-ons.
pub(crate) const ALL: &[Installer] = &[linkerd::INSTALLER];

/// The code that takes the place of an add-on's manifest.
pub(crate) struct Installer {
    /// Its name, whether it is enabled, and its bundle items.
    pub(crate) addon: Addon,
    /// The phase that its steps belong to.
    pub(crate) phase: Phase,
    /// Plans its installation, or its removal: this also runs while the add-on is disabled.
    pub(crate) plan: fn(Phase, &View<'_>, &ClusterPart, &mut Plan),
    /// The commands whose output it needs from the masters, by name.
    pub(crate) queries: fn() -> BTreeMap<String, Call>,
    /// Its preflight checks.
    pub(crate) preflight: fn(&View<'_>) -> Vec<Problem>,
    /// Runs a step that it planned.
    pub(crate) run: fn(&Site<'_>, &AddonChange) -> Result<()>,
    /// Takes its own CAs through a step of the cluster's CA rotation.
    pub(crate) rotate_ca: fn(&Site<'_>, &View<'_>, Rotation) -> Result<()>,
    /// Checks its health.
    pub(crate) status: fn(&Site<'_>, &View<'_>) -> Report,
}

impl Installer {
    /// Its key in `status --json`, and its name in actions.
    pub(crate) const fn name(&self) -> &'static str {
        self.addon.name
    }
}

/// The health of an add-on.
#[derive(Debug, Serialize)]
pub(crate) struct Report {
    pub(crate) version: String,
    #[serde(serialize_with = "messages")]
    pub(crate) problems: Vec<Problem>,
    /// Days until the certificate expires with which it signs others, if it has one.
    pub(crate) issuer_days: Option<i64>,
}

pub(crate) fn enabled(
    spec: &ClusterSpec,
    stack: &Stack,
) -> impl Iterator<Item = &'static Installer> {
    ALL.iter().filter(|it| it.addon.is_enabled(spec, stack))
}

/// Adds the steps of the add-ons that are installed in this phase.
pub(crate) fn plan(phase: Phase, view: &View<'_>, cluster: &ClusterPart, plan: &mut Plan) {
    for installer in ALL.iter().filter(|installer| installer.phase == phase) {
        (installer.plan)(phase, view, cluster, plan);
    }
}

/// Runs a step of the add-on with this name.
pub(crate) fn run(site: &Site<'_>, name: &str, change: &AddonChange) -> Result<()> {
    let addon = ALL.iter().find(|it| it.name() == name);
    (addon.with_context(|| format!("unknown add-on {name}"))?.run)(site, change)
}

/// Takes the CAs of all enabled add-ons through a step of the rotation.
pub(crate) fn rotate_cas(site: &Site<'_>, view: &View<'_>, step: Rotation) -> Result<()> {
    enabled(view.spec, view.stack).try_for_each(|it| (it.rotate_ca)(site, view, step))
}
