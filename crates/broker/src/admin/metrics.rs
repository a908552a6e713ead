//! The broker's Prometheus metrics.

use std::collections::BTreeMap;
use std::time::Duration;

use daemon::prometheus::Page;
use daemon::write_metrics;

use crate::fleet::{Condition, FleetUpgrade, FleetUpgradeState, Summary, Totals};
use crate::model::infrastructure::Infrastructure;
use crate::model::record::Phase;
use crate::storage::disk::BackupDisk;

/// What the metrics are made from.
#[derive(Default)]
pub struct Numbers<'a> {
    pub(super) store_connected: bool,
    pub(super) is_paused: bool,
    pub(super) is_outage: bool,
    pub(super) problems: usize,
    pub(super) totals: Totals,
    pub(super) infrastructure: Infrastructure,
    pub(super) clusters: &'a [Summary],
    pub(super) upgrade: Option<&'a FleetUpgrade>,
    pub(super) backup_disk: Option<BackupDisk>,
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
        let running = || self.clusters.iter().filter(|it| it.phase == Phase::Running);
        let upgrade_states = [
            ("running", FleetUpgradeState::Running),
            ("stopped", FleetUpgradeState::Stopped),
            ("cancelled", FleetUpgradeState::Cancelled),
            ("done", FleetUpgradeState::Done),
        ];
        let Infrastructure {
            brokers,
            routers,
            pool,
            offsite_backup,
        } = &self.infrastructure;
        let pool = pool.iter().flat_map(|it| {
            [
                ("free", it.free),
                ("leased", it.leased),
                ("unavailable", it.unavailable),
            ]
        });
        write_metrics! { page,
            /// Always 1, with the version as a label.
            gatehouse_broker_build_info{version: env!("CARGO_PKG_VERSION")} = 1;
            /// 1 if the broker follows its store, can write to it and holds a lease. Otherwise it starts no task.
            gatehouse_broker_store_connected = self.store_connected;
            /// Tasks that are due and wait for a thread, by lane.
            gatehouse_broker_tasks_queued{lane: lane.name} = lane.queued, for lane in &self.lanes;
            /// Tasks that this broker is running, by lane.
            gatehouse_broker_tasks_running{lane: lane.name} = lane.running, for lane in &self.lanes;
            /// Finished attempts, by task and result.
            gatehouse_broker_tasks_total{task: task, result: result} = *count, for ((task, result), count) in &self.tasks;
            /// Responses of the Open Service Broker API, by status code.
            gatehouse_broker_api_responses_total{code: code} = *count, for (code, count) in &self.responses;
            /// Problems that belong to no single cluster, such as a failed rollout of settings.
            gatehouse_broker_problems = self.problems;
            /// 1 while automatic changes are paused for the whole fleet.
            gatehouse_broker_paused = self.is_paused;
            /// 1 while replacements wait because hosts of many clusters have failed together.
            gatehouse_broker_circuit_breaker_open = self.is_outage;
            /// Clusters by state: healthy, unhealthy or unchecked while they run, otherwise creating, failed, deleting or
            /// deleted.
            gatehouse_broker_clusters{state: state} = *self.totals.states.get(state).unwrap_or(&0), for state in Summary::STATES;
            /// Clusters that are unhealthy, or whose operation, upgrade or maintenance has failed.
            gatehouse_broker_clusters_needing_attention = self.totals.need_attention;
            /// Running clusters that lack the latest release.
            gatehouse_broker_clusters_outdated = self.totals.outdated;
            /// Running clusters with a component version that is out of support or has a known fault.
            gatehouse_broker_clusters_with_advisory{component: it.component, version: it.version} = it.clusters, for it in &self.totals.advisories;
            /// Hosts that are acquired from the provider.
            gatehouse_broker_hosts = self.totals.hosts;
            /// Hosts of the built-in pool, by state: free, leased or unavailable.
            gatehouse_broker_pool_hosts{state: state} = count, for (state, count) in pool;
            /// 1 if a router's route registry responds and has its store, by its address.
            gatehouse_broker_router_up{address: it.address} = it.up, for it in routers;
            /// With replication: 1 if a running broker has every backup, and so can take over.
            gatehouse_broker_replica_in_sync{broker: it.name} = it.in_sync, for it in brokers;
            /// With replication: 1 for the broker that runs the tasks.
            gatehouse_broker_replica_leader{broker: it.name} = it.leader, for it in brokers;
            /// The time of the platform's newest verified backup on other storage; 0 if it has none.
            gatehouse_broker_offsite_backup_timestamp_seconds = it.taken.unwrap_or(0), for it in offsite_backup.iter();
            /// The age up to which that backup counts as recent.
            gatehouse_broker_offsite_backup_max_age_seconds = it.max_age(), for it in offsite_backup.iter();
            /// The size of the file system that holds `backups.directory`.
            gatehouse_broker_backup_disk_size_bytes = it.total_bytes, for it in self.backup_disk.iter();
            /// The space that new backups may take on that file system: what is free above its reserve, or 0 if it cannot be written.
            gatehouse_broker_backup_disk_available_bytes = it.room_bytes(), for it in self.backup_disk.iter();
            /// The setting backups.every; 0 if periodic backups are disabled.
            gatehouse_broker_backup_interval_seconds = self.backup_interval.as_secs();
            /// 1 for the state of the latest fleet upgrade: running, stopped, cancelled or done.
            gatehouse_broker_fleet_upgrade_state{state: name} = self.upgrade.is_some_and(|it| it.state == state),
                for (name, state) in upgrade_states;
            /// 1 if a running cluster passed its last health check, the next is not overdue, and its volumes' backups work, by cluster and tenant.
            gatehouse_broker_cluster_healthy{cluster: it.name, tenant: it.tenant} = it.health == Some(Condition::Healthy),
                for it in running();
            /// The time up to which a running cluster and each of its volumes have a verified backup; 0 if it has none.
            gatehouse_broker_cluster_last_backup_timestamp_seconds{cluster: it.name, tenant: it.tenant} = it.last_backup.unwrap_or(0),
                for it in running();
            /// The time up to which each volume of a running cluster has a verified backup; absent if it has no volumes.
            gatehouse_broker_cluster_last_volume_backup_timestamp_seconds{cluster: it.name, tenant: it.tenant} = time,
                for (it, time) in running().filter_map(|it| Some((it, it.last_volume_backup?)));
            /// The size of a cluster's backups with the data of their volumes, which counts against `backups.total_quota`.
            gatehouse_broker_cluster_backup_bytes{cluster: it.name, tenant: it.tenant} = it.charged_backup_bytes, for it in self.clusters;
            /// When volumes of a running cluster were last deleted with a host; absent if never.
            gatehouse_broker_cluster_last_data_loss_timestamp_seconds{cluster: it.name, tenant: it.tenant} = time,
                for (it, time) in running().filter_map(|it| Some((it, it.last_loss?)));
            /// Days until a running cluster's first certificate expires, as of its last health check; 0 if it has expired.
            gatehouse_broker_cluster_certificate_days{cluster: it.name, tenant: it.tenant} = days,
                for (it, days) in running().filter_map(|it| Some((it, it.certificate_days?)));
        }
        page.finish()
    }
}
