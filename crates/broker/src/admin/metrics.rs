//! The broker's Prometheus metrics.

use std::collections::BTreeMap;
use std::time::Duration;

use daemon::prometheus::{Kind, Page};

use crate::fleet::{Condition, FleetUpgrade, FleetUpgradeState, Summary, Totals};
use crate::model::record::Phase;

/// What the metrics are made from.
#[derive(Default)]
pub struct Numbers<'a> {
    pub(super) store_connected: bool,
    pub(super) is_paused: bool,
    pub(super) is_outage: bool,
    pub(super) problems: usize,
    pub(super) totals: Totals,
    pub(super) clusters: &'a [Summary],
    pub(super) upgrade: Option<&'a FleetUpgrade>,
    pub(super) backup_interval: Duration,
    pub(super) lanes: Vec<LaneLoad>,
    pub(super) tasks: BTreeMap<(&'static str, &'static str), u64>,
    pub(super) responses: BTreeMap<u16, u64>,
}

pub(super) struct LaneLoad {
    pub(super) name: String,
    pub(super) queued: usize,
    pub(super) running: usize,
}

impl Numbers<'_> {
    /// The text exposition.
    #[must_use]
    pub fn render(&self) -> String {
        let mut page = Page::default();
        self.process(&mut page);
        self.fleet(&mut page);
        self.each_cluster(&mut page);
        page.finish()
    }

    fn process(&self, page: &mut Page) {
        page.family(
            "gatehouse_broker_build_info",
            Kind::Gauge,
            "Always 1, with the version as a label.",
        );
        page.sample(&[("version", env!("CARGO_PKG_VERSION"))], 1);
        page.gauge(
            "gatehouse_broker_store_connected",
            "1 if the broker follows its store, can write to it and holds a lease. Otherwise it starts no task.",
            self.store_connected.into(),
        );
        page.family(
            "gatehouse_broker_tasks_queued",
            Kind::Gauge,
            "Tasks that are due and wait for a thread, by lane.",
        );
        for lane in &self.lanes {
            page.sample(&[("lane", &lane.name)], lane.queued as u64);
        }
        page.family(
            "gatehouse_broker_tasks_running",
            Kind::Gauge,
            "Tasks that this broker is running, by lane.",
        );
        for lane in &self.lanes {
            page.sample(&[("lane", &lane.name)], lane.running as u64);
        }
        page.family(
            "gatehouse_broker_tasks_total",
            Kind::Counter,
            "Finished attempts, by task and result.",
        );
        for (&(task, result), count) in &self.tasks {
            page.sample(&[("task", task), ("result", result)], *count);
        }
        page.family(
            "gatehouse_broker_api_responses_total",
            Kind::Counter,
            "Responses of the Open Service Broker API, by status code.",
        );
        for (code, count) in &self.responses {
            page.sample(&[("code", &code.to_string())], *count);
        }
    }

    fn fleet(&self, page: &mut Page) {
        page.gauge(
            "gatehouse_broker_problems",
            "Problems that belong to no single cluster, such as a failed rollout of settings.",
            self.problems as u64,
        );
        page.gauge(
            "gatehouse_broker_paused",
            "1 while automatic changes are paused for the whole fleet.",
            self.is_paused.into(),
        );
        page.gauge(
            "gatehouse_broker_circuit_breaker_open",
            "1 while replacements wait because hosts of many clusters have failed together.",
            self.is_outage.into(),
        );
        page.family(
            "gatehouse_broker_clusters",
            Kind::Gauge,
            "Clusters by state: healthy, unhealthy or unchecked while they run, otherwise creating, failed, deleting or deleted.",
        );
        for state in Summary::STATES {
            let count = self.totals.states.get(state).copied().unwrap_or(0);
            page.sample(&[("state", state)], count as u64);
        }
        page.gauge(
            "gatehouse_broker_clusters_needing_attention",
            "Clusters that are unhealthy, or whose operation, upgrade or maintenance has failed.",
            self.totals.need_attention as u64,
        );
        page.gauge(
            "gatehouse_broker_clusters_outdated",
            "Running clusters that lack the latest release.",
            self.totals.outdated as u64,
        );
        page.gauge(
            "gatehouse_broker_hosts",
            "Hosts that are acquired from the provider.",
            self.totals.hosts as u64,
        );
        page.gauge(
            "gatehouse_broker_backup_interval_seconds",
            "The setting backups.every; 0 if periodic backups are disabled.",
            self.backup_interval.as_secs(),
        );
        page.family(
            "gatehouse_broker_fleet_upgrade_state",
            Kind::Gauge,
            "1 for the state of the latest fleet upgrade: running, stopped, cancelled or done.",
        );
        for (name, state) in [
            ("running", FleetUpgradeState::Running),
            ("stopped", FleetUpgradeState::Stopped),
            ("cancelled", FleetUpgradeState::Cancelled),
            ("done", FleetUpgradeState::Done),
        ] {
            let is_current = self.upgrade.is_some_and(|it| it.state == state);
            page.sample(&[("state", name)], is_current.into());
        }
    }

    fn each_cluster(&self, page: &mut Page) {
        let mut gauge = |name, help, value: fn(&Summary) -> Option<u64>| {
            page.family(name, Kind::Gauge, help);
            for cluster in self.clusters.iter().filter(|it| it.phase == Phase::Running) {
                if let Some(value) = value(cluster) {
                    let labels = [("cluster", &*cluster.name), ("tenant", &*cluster.tenant)];
                    page.sample(&labels, value);
                }
            }
        };
        gauge(
            "gatehouse_broker_cluster_healthy",
            "1 if a running cluster passed its last health check and the next is not overdue, by cluster and tenant.",
            |it| Some((it.health == Some(Condition::Healthy)).into()),
        );
        gauge(
            "gatehouse_broker_cluster_last_backup_timestamp_seconds",
            "When a running cluster's newest verified backup was taken; 0 if it has none.",
            |it| Some(it.last_backup.unwrap_or(0)),
        );
        gauge(
            "gatehouse_broker_cluster_last_data_loss_timestamp_seconds",
            "When volumes of a running cluster were last deleted with a host; absent if never.",
            |it| it.last_loss,
        );
        gauge(
            "gatehouse_broker_cluster_certificate_days",
            "Days until a running cluster's first certificate expires, as of its last health check; 0 if it has expired.",
            |it| Some(it.certificate_days?.try_into().unwrap_or(0)),
        );
    }
}
