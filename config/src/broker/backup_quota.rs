//! `backups.total_quota`, whose default depends on both `broker.yaml` and `plans.yaml`.
//!
//! The broker deletes backups that exceed this quota. The default therefore has room for everything that the other quotas grant
//! to a tenant's running clusters, and only a value that the operator has written can take that room away.

use serde_json::json;

use super::{Backups, BrokerConfig, PlansFile, ServicePlan};
use crate::cluster::VolumeBackups;
use crate::error::InvalidValue;
use crate::net::format_size;
use crate::reader;

impl BrokerConfig {
    /// Completes the defaults that depend on the plans file.
    #[must_use]
    pub fn with_plans(mut self, plans: &PlansFile) -> Self {
        self.backups.volume_quota_bytes = largest_volume_quota(plans);
        self
    }

    /// The space, in bytes, for a tenant's backup files and volume data together.
    #[must_use]
    pub fn total_backup_quota_of(&self, tenant: &str) -> u64 {
        let backups = &self.backups;
        backups.total_quota_bytes.unwrap_or_else(|| {
            // A tenant that may order no more clusters keeps those that it has, and their backups.
            let clusters = self
                .quota_of(tenant)
                .clusters
                .max(self.quota.clusters)
                .max(1);
            let volumes = backups.volume_quota_bytes.saturating_mul(clusters as u64);
            volumes
                .saturating_add(backups.quota_bytes)
                .max(10 * backups.quota_bytes)
        })
    }
}

impl Backups {
    /// The warning for a `total_quota` that is lower than one of the quotas that it includes.
    #[must_use]
    pub fn quota_warning(&self, plans: &PlansFile) -> Option<InvalidValue> {
        let total = self.total_quota_bytes?;
        let volumes = (
            largest_volume_quota(plans),
            "a plan's `volume_backups.quota`",
        );
        let (largest, field) = volumes.max((self.quota_bytes, "`backups.quota`"));
        (total < largest).then(|| {
            let message = format!(
                "`backups.total_quota` is {}, but {field} is {}, so backups are deleted or refused before they reach that size",
                format_size(&total),
                format_size(&largest)
            );
            InvalidValue::new(message).help("raise or remove `backups.total_quota`, or lower the other quota")
        })
    }
}

fn largest_volume_quota(plans: &PlansFile) -> u64 {
    let quota_of = |plan: &ServicePlan| {
        let section = [&plan.cluster, &plans.cluster]
            .into_iter()
            .find_map(|template| template.get("volume_backups"));
        // The parser of the plans file reports an invalid section.
        let section = reader::read_json::<VolumeBackups>(section.unwrap_or(&json!({})));
        section.ok().map(|section| section.quota)
    };
    plans.plans.iter().filter_map(quota_of).max().unwrap_or(0)
}
