//! What `apply` would do.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::host::environment::Environment;
use crate::host::site::Site;
use crate::model::error::Error;
use crate::model::plan::{Plan, View};
use crate::model::problem::{Code, Problem};
use crate::phases::etcd::defragment::Defragmentation;
use crate::planning::survey::{Found, Wanted};
use crate::volumes::model::catalog::VolumeBackup;
use crate::volumes::model::placement;

/// The steps that would make the hosts match the spec, and the preflight problems.
#[derive(Clone, Debug)]
pub struct Preview {
    /// The first round of steps.
    pub plan: Plan,
    /// Errors and warnings, including those of workers that would be skipped.
    pub problems: Vec<Problem>,
    /// Whether every host could be inspected.
    pub is_complete: bool,
    /// Whether `apply` would fail with [`Error::Preflight`].
    pub is_blocked: bool,
    /// The reasons for that, other than unreachable hosts.
    pub blockers: Vec<Problem>,
    /// Whether an [unattended](super::ApplyOptions::is_unattended) `apply` would defragment etcd, even if it is blocked.
    pub defragments: bool,
}

/// What happens to hosts that are no longer in the spec. By default they are drained and reset, so they must be reachable.
#[derive(Clone, Debug, Default)]
pub struct Departures {
    /// These are removed from the cluster without a drain or a reset. One that has volumes is asked for them first.
    pub abandon: BTreeSet<String>,
    /// All of them are, and so are the nodes and route registry tokens of hosts that no master lists, as after a restore to new
    /// hosts.
    pub abandon_all: bool,
    /// The volumes of these hosts and of these claims (`NAMESPACE/NAME`) are deleted, not moved.
    pub accept_data_loss: BTreeSet<String>,
    /// The backup from which abandoned workers' volumes are restored.
    pub backup: Option<Arc<VolumeBackup>>,
}

/// Inspects the hosts and plans. Changes nothing and takes no lock.
///
/// # Errors
/// If a master or the route registry cannot be reached.
pub fn plan(
    wanted: &Wanted,
    departures: &Departures,
    environment: &Environment<'_>,
) -> Result<Preview, Error> {
    let site = Site::connect_skipping_workers(&wanted.spec, Some(&wanted.bundle), environment)?;
    let found = departures.look(wanted, &site)?;
    Ok(Preview::of(wanted, &found, departures, &site.skipped()))
}

impl Preview {
    /// `unreachable`: the hosts that were not inspected, with the reasons.
    pub(super) fn of(
        wanted: &Wanted,
        found: &Found,
        departures: &Departures,
        unreachable: &BTreeMap<String, String>,
    ) -> Self {
        // A plan without a master's facts could take its data for missing.
        if wanted
            .spec
            .masters
            .iter()
            .any(|it| unreachable.contains_key(&it.name))
        {
            let problem = |(host, what)| Code::HostUnreachable.at(host, true, what);
            return Self {
                plan: Plan::default(),
                problems: unreachable.clone().into_iter().map(problem).collect(),
                is_complete: false,
                is_blocked: true,
                blockers: Vec::new(),
                defragments: false,
            };
        }
        let mut view = departures.view(wanted, found);
        let assessment = wanted.assess(&mut view, found, unreachable);
        let mut blockers = assessment.blockers();
        blockers.retain(|it| !unreachable.contains_key(&it.host));
        Self {
            blockers,
            defragments: Defragmentation::due(&view).is_some(),
            is_blocked: assessment.is_blocked(),
            is_complete: unreachable.is_empty(),
            plan: assessment.plan,
            problems: assessment.problems,
        }
    }
}

impl Departures {
    /// Inspects the hosts, and the abandoned workers whose volumes are still needed.
    pub(super) fn look(&self, wanted: &Wanted, site: &Site<'_>) -> anyhow::Result<Found> {
        let mut found = wanted.look(site)?;
        // After a restore to new hosts, the old ones may be another cluster's.
        if self.abandon.is_empty() || self.abandon_all {
            return Ok(found);
        }
        let view = self.view(wanted, &found);
        let Some(cluster) = view.part.cluster() else {
            return Ok(found);
        };
        let is_needed = |name: &&String| {
            placement::volumes(&view).any(|it| it.node == **name && !cluster.is_given_up(it))
        };
        let hosts = Vec::from_iter(
            self.abandon
                .iter()
                .filter(is_needed)
                .filter_map(|it| view.leaving_host(it)),
        );
        for host in hosts {
            if let Some(inventory) = site.peek(&host)?
                && let Some(cluster) = found.part.cluster_mut()
            {
                cluster.readable.insert(host.name, inventory);
            }
        }
        Ok(found)
    }

    pub(crate) fn view<'a>(&self, wanted: &'a Wanted, found: &'a Found) -> View<'a> {
        let mut view = wanted.view(found);
        view.abandoned.clone_from(&self.abandon);
        if let Some(cluster) = view.part.cluster_mut() {
            cluster.accepted_losses.clone_from(&self.accept_data_loss);
            cluster.backup.clone_from(&self.backup);
            cluster.deletes_unlisted = self.abandon_all;
        }
        if self.abandon_all {
            view.abandoned
                .extend(view.leaving.iter().map(|it| it.name.clone()));
        }
        view
    }
}
