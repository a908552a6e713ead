//! The platform's part of a [`View`](crate::model::plan::View).

use std::any::Any;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use agent::component::Component;
use config::cluster::Host;
use config::guard::DenyList;
use config::platform::PlatformSpec;
use serde_json::Value;

use super::{AppliedFile, Platform};
use crate::model::plan::action::PlatformBackup;
use crate::model::plan::{FieldChange, ViewPart};
use crate::model::problem::Problem;
use crate::model::render::{Context, EdgeHosts};

/// The inputs that only the plan of the platform's edge hosts has.
#[derive(Clone, Debug)]
pub(crate) struct PlatformPart {
    pub platform: Platform,
    pub run: PlatformRun,
}

/// What the operator and the running broker add to `platform.yaml` for one run.
#[derive(Clone, Default)]
pub(crate) struct PlatformRun {
    /// The backup from which lost data is restored.
    pub backup: Option<PlatformBackup>,
    /// The backup's CAs, by path.
    pub keys: BTreeMap<String, String>,
    /// Clusters that need not admit a new router.
    pub skip: Vec<String>,
    /// The text that tells the hosts of this run before its first step.
    pub marker: String,
    /// When the backup was taken, in seconds since 1970.
    pub backup_time: u64,
    /// The IDs of the orders that count although only a retired key proves them; `None` if the operator has not decided.
    pub trusted_orders: Option<Vec<String>>,
    /// Leased hosts of the pool that are up, and reject the broker.
    pub locked_out: BTreeSet<String>,
    /// Clean hosts of the pool that were enrolled, but reject the broker.
    pub reinstalled: Vec<String>,
    /// The host whose broker runs the tasks.
    pub leader: Option<String>,
    /// The hosts that this run leaves out.
    pub without: BTreeSet<String>,
    /// The fields in which the file differs from the one that was applied last.
    pub changes: Vec<FieldChange>,
    /// The errors and warnings about those changes.
    pub problems: Vec<Problem>,
    /// The record's `fields` and `edits` once the file is applied.
    pub applied: Option<AppliedFile>,
}

impl PlatformPart {
    pub(crate) fn of(edge: &dyn EdgeHosts) -> &Self {
        let edge: &dyn Any = edge;
        edge.downcast_ref()
            .expect("no other type implements EdgeHosts")
    }
}

impl EdgeHosts for PlatformPart {
    fn spec(&self) -> &PlatformSpec {
        &self.platform.source.spec
    }

    fn components(
        &self,
        context: &Context<'_>,
        is_wanted: &dyn Fn(&str) -> bool,
    ) -> Vec<Component> {
        self.platform.components(context, is_wanted)
    }

    fn exposed(&self, host: &Host) -> Vec<Value> {
        self.platform.exposed(host)
    }

    fn deny_list(&self, host: &Host) -> Option<&DenyList> {
        self.platform.deny_list(host)
    }
}

impl ViewPart {
    pub(crate) fn platform(&self) -> Option<&Platform> {
        Some(&PlatformPart::of(self.edge()?).platform)
    }
}

impl From<PlatformPart> for ViewPart {
    fn from(part: PlatformPart) -> Self {
        Self::Platform(Arc::new(part))
    }
}

impl From<Platform> for ViewPart {
    fn from(platform: Platform) -> Self {
        let run = PlatformRun::default();
        PlatformPart { platform, run }.into()
    }
}

/// The fields are left out, because they include private keys.
impl fmt::Debug for PlatformRun {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PlatformRun").finish_non_exhaustive()
    }
}
