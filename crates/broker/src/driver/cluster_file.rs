//! Writes a cluster's `cluster.yaml` from its record and the plans file. Pure.

use config::broker::{BrokerConfig, Release, Template};
use config::roles::Role;
use config::topology;
use serde_json::{Value, json};

use super::{DeadWorker, Target};
use crate::model::record::{Cluster, Consent, OperationKind, Shape, Slot, SlotState, Stage};

/// Settings that a running cluster cannot change, as a field and an optional subfield.
const IMMUTABLE: [(&str, Option<&str>); 4] = [
    ("networks", None),
    ("runtime", None),
    ("dns", Some("zone")),
    ("dns", Some("cluster_domain")),
];

/// The network settings that a running cluster can change.
const MUTABLE_NETWORKS: [&str; 2] = ["wireguard", "policies"];

/// Whether running clusters keep their value of a shared setting, such as `networks.pods`.
#[must_use]
pub fn is_immutable(path: &str) -> bool {
    let mut names = path.split('.');
    let (field, subfield) = (names.next(), names.next());
    let is_listed = IMMUTABLE
        .iter()
        .any(|it| Some(it.0) == field && (it.1.is_none() || it.1 == subfield));
    is_listed && subfield.is_none_or(|it| !MUTABLE_NETWORKS.contains(&it))
}

/// The cluster with its active hosts, in `shape` and at `release`.
pub(crate) fn target(
    cluster: &Cluster,
    shape: &Shape,
    release: &Release,
    shared: &Template,
    token_keys: &[String],
    config: &BrokerConfig,
) -> Target {
    let file = |masters: &[&Slot], workers: &[&Slot]| {
        let mut file = Value::Object(settings(shared, &cluster.initial_settings, &shape.settings));
        shape.parameters.settings.apply(&mut file);
        file["name"] = json!(cluster.name);
        file["plan"] = json!(shape.topology);
        file["version"] = json!(release.kubernetes);
        file["bundle"] = json!(release.bundle);
        if !token_keys.is_empty() {
            file["broker_login"] = json!({"keys": token_keys});
        }
        file["masters"] = hosts(masters, shape);
        file["workers"] = hosts(workers, shape);
        format!("{file:#}\n")
    };
    let (mut masters, mut workers): (Vec<_>, Vec<_>) =
        in_file(cluster, shape).partition(|it| it.role.is_master());
    let current = file(&masters, &workers);
    let dead_workers = cluster
        .slots
        .iter()
        .filter(|it| it.state == SlotState::Dead && !it.role.is_master())
        .filter_map(|it| {
            Some(DeadWorker {
                host: it.host.clone()?,
                file: file(&masters, &[it]),
            })
        })
        .collect();
    let leaving = cluster
        .slots
        .iter()
        .filter(|it| it.state == SlotState::Leaving);
    let (old_masters, old_workers): (Vec<_>, Vec<_>) = leaving.partition(|it| it.role.is_master());
    let has_departures = !old_masters.is_empty() || !old_workers.is_empty();
    masters.extend(old_masters);
    if !old_workers.is_empty() {
        workers = old_workers;
    }
    let contacted = cluster
        .slots
        .iter()
        .filter(|it| matches!(it.state, SlotState::Active | SlotState::Leaving));
    let dead = cluster
        .slots
        .iter()
        .filter(|it| it.state == SlotState::Dead);
    let accepted = cluster.slots.iter().flat_map(|it| match &it.consent {
        Some(Consent::Operator) => vec![it.name.clone()],
        Some(Consent::Tenant(claims)) => claims.clone(),
        None => Vec::new(),
    });
    Target {
        name: cluster.name.clone(),
        file: current,
        base: config.plans.clone(),
        previous: has_departures.then(|| file(&masters, &workers)),
        abandon: dead.map(|it| it.name.clone()).collect(),
        dead_workers,
        accepted_losses: accepted.collect(),
        backup: cluster
            .backups
            .first()
            .map(|it| config.backups.directory.join(&cluster.name).join(&it.file)),
        spared: cluster
            .slots
            .iter()
            .filter(|it| it.awaits_consent)
            .map(|it| it.name.clone())
            .collect(),
        is_being_deleted: cluster.operation.kind == OperationKind::Delete
            && cluster.operation.is_in_progress(),
        valid_bindings: None,
        order: None,
        hosts: contacted
            .filter_map(|it| Some((it.name.clone(), it.host.clone()?)))
            .collect(),
    }
}

/// The hosts in the cluster file. A spare for which it has no room waits until the old host has left.
pub(crate) fn in_file<'a>(
    cluster: &'a Cluster,
    shape: &'a Shape,
) -> impl Iterator<Item = &'a Slot> {
    Role::ALL.into_iter().flat_map(move |role| {
        let departing = cluster
            .slots
            .iter()
            .filter(|it| it.role == role && it.is_departing());
        let limit = cluster.host_limit(shape, role);
        let room = limit.saturating_sub(departing.count());
        let members = cluster.members(role).take(limit).enumerate();
        members
            .filter(move |(index, it)| *index < room || it.stage != Stage::Unused)
            .map(|it| it.1)
    })
}

fn hosts(slots: &[&Slot], shape: &Shape) -> Value {
    let entry = |slot: &&Slot| {
        let host = slot.host.as_ref()?;
        let mut entry = json!({"name": slot.name, "address": host.address, "size": shape.size_of(slot.role), "ssh": host.ssh});
        if let Some(zone) = host.zone.as_deref().and_then(topology::to_label_value) {
            entry["zone"] = json!(zone);
        }
        Some(entry)
    };
    slots.iter().filter_map(entry).collect()
}

fn settings(shared: &Template, initial: &Template, of_plan: &Template) -> Template {
    let mut settings = shared.clone();
    settings.extend(of_plan.clone());
    let keep = |settings: &mut Template, name: &str, value: Option<&Value>| match value {
        Some(value) => settings.insert(name.to_owned(), value.clone()),
        None => settings.remove(name),
    };
    for (field, subfield) in IMMUTABLE {
        match (subfield, settings.get_mut(field)) {
            (Some(name), Some(Value::Object(section))) => keep(
                section,
                name,
                initial.get(field).and_then(|it| it.get(name)),
            ),
            _ => keep(&mut settings, field, initial.get(field)),
        };
    }
    for name in MUTABLE_NETWORKS {
        let value = shared.get("networks").and_then(|it| it.get(name));
        if value.is_some() && !settings.get("networks").is_some_and(Value::is_object) {
            settings.insert("networks".to_owned(), json!({}));
        }
        if let Some(Value::Object(networks)) = settings.get_mut("networks") {
            keep(networks, name, value);
        }
    }
    // A plan that exposes a port must not lift the shared restrictions.
    if let (Some(Value::Object(shared)), Some(Value::Object(own))) =
        (shared.get("firewall"), settings.get_mut("firewall"))
    {
        for (name, value) in shared {
            own.entry(name).or_insert_with(|| value.clone());
        }
    }
    settings
}

#[cfg(test)]
mod tests {
    use config::cluster::ClusterSpec;

    use super::*;
    use crate::fixtures;

    fn parsed(
        cluster: &Cluster,
        shared: &Template,
    ) -> (ClusterSpec, Option<ClusterSpec>, Vec<String>) {
        let target = target(
            cluster,
            &cluster.shape,
            &cluster.release,
            shared,
            &[],
            &fixtures::config(),
        );
        let parse = |text: &str| ClusterSpec::parse(text, &target.base).unwrap();
        (
            parse(&target.file),
            target.previous.as_deref().map(parse),
            target.abandon,
        )
    }

    #[test]
    fn a_new_router_reaches_old_clusters_and_a_new_network_does_not() {
        let mut shared = fixtures::plans().cluster;
        shared.insert(
            "routers".into(),
            json!([{"name": "new", "addresses": ["10.0.0.12"]}]),
        );
        shared.insert("networks".into(), json!({"pods": "10.200.0.0/16"}));
        shared.insert(
            "dns".into(),
            json!({"zone": "new.org", "name_servers": ["10.0.0.53"]}),
        );
        let (spec, ..) = parsed(&fixtures::running(), &shared);
        assert_eq!(spec.routers[0].name, "new");
        assert_eq!(spec.dns.name_servers.len(), 1);
        assert_eq!(spec.networks.pods.to_string(), "10.244.0.0/16");
        assert_eq!(spec.dns.zone.to_string(), "k8s.example.org");
        assert_eq!(spec.volume_backups.quota, 200 << 30);
    }

    #[test]
    fn shared_isolation_settings_reach_old_clusters_and_plans_with_their_own() {
        let (mut shared, mut cluster) = (fixtures::plans().cluster, fixtures::running());
        shared.insert("networks".into(), json!({"wireguard": true}));
        shared.insert("firewall".into(), json!({"ssh_from": ["10.0.0.9"]}));
        let own = json!({"expose": [{"ports": [9100], "from": ["10.0.0.8"]}]});
        cluster.shape.settings.insert("firewall".into(), own);
        let (spec, ..) = parsed(&cluster, &shared);
        assert_eq!(spec.networks.wireguard, Some(true));
        assert!(spec.firewall.ssh_from.is_some() && spec.firewall.expose.len() == 1);
    }

    #[test]
    fn only_leaving_hosts_are_in_the_previous_file_and_released_ones_in_none() {
        let mut cluster = fixtures::running();
        cluster.slots[1].state = SlotState::Releasing;
        cluster.slots[2].state = SlotState::Leaving;
        cluster.slots[3].state = SlotState::Dead;
        let names =
            |spec: &ClusterSpec| spec.hosts().map(|it| it.1.name.clone()).collect::<Vec<_>>();
        let (spec, previous, abandon) = parsed(&cluster, &fixtures::plans().cluster);
        assert_eq!(names(&spec), ["master-1", "worker-5"]);
        assert_eq!(
            names(&previous.unwrap()),
            ["master-1", "master-3", "worker-5"]
        );
        assert_eq!(abandon, ["worker-4"]);
    }

    #[test]
    fn the_provisioner_learns_how_to_reach_a_dead_worker() {
        let (mut cluster, shared) = (fixtures::running(), fixtures::plans().cluster);
        cluster.slots[4].state = SlotState::Dead;
        let (shape, release) = (&cluster.shape, &cluster.release);
        let target = target(&cluster, shape, release, &shared, &[], &fixtures::config());
        let spec = ClusterSpec::parse(&target.dead_workers[0].file, &target.base).unwrap();
        assert_eq!(spec.workers[0].name, cluster.slots[4].name);
        assert_eq!(target.previous, None);
    }
}
