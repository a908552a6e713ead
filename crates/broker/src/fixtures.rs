//! Records for unit tests, made from the example configuration.

use std::path::Path;
use std::sync::LazyLock;

use config::broker::{BrokerConfig, PlansFile, Release};
use config::cluster::Version;

use crate::decisions::orders::{self, Order};
use crate::decisions::rollout;
use crate::decisions::slots;
use crate::model::clock::Millis;
use crate::model::parameters::Parameters;
use crate::model::record::Host;
use crate::model::record::{Cluster, Controls, Health, Phase, Rollout, Settings, Stage, Subject};
use crate::model::situation::{Policy, Situation};

pub(crate) const MINUTE: Millis = 60_000;
pub(crate) const HOUR: Millis = 60 * MINUTE;
/// 2026-12-21, 00:00 UTC.
pub(crate) const MONDAY: Millis = 1_797_811_200_000;

pub(crate) fn config() -> BrokerConfig {
    BrokerConfig::parse(
        include_str!("../../../config/examples/broker.yaml"),
        Path::new("/broker.yaml"),
    )
    .unwrap()
}

/// The example, with a release that is older than those of the tests.
pub(crate) fn plans() -> PlansFile {
    PlansFile::parse(
        &include_str!("../../../config/examples/plans.yaml").replace("1.37.3", "1.34.3"),
        Path::new("/plans.yaml"),
    )
    .unwrap()
}

pub(crate) fn release(version: &str) -> Release {
    let version = Version::parse(version).unwrap();
    Release {
        version,
        kubernetes: version,
        bundle: format!("/{version}.tar").into(),
    }
}

/// A moment at which the clock has always been steady.
pub(crate) fn at(now: Millis) -> Situation<'static> {
    static POLICY: LazyLock<Policy> = LazyLock::new(|| Policy {
        config: config().into(),
        releases: vec![release("1.35.0")],
        unsupported: Vec::new(),
        settings: Settings {
            build: String::new(),
            shared: plans().cluster,
        },
        keys: vec!["key".to_owned()],
        retired_keys: Vec::new(),
    });
    POLICY.at(
        Controls {
            heartbeat: now,
            ..Controls::default()
        },
        now,
    )
}

/// A fleet upgrade to 1.35.0.
pub(crate) fn rollout() -> Rollout {
    rollout::new(Subject::Release, "r".to_owned(), None, &at(MONDAY))
}

pub(crate) fn order() -> Order {
    Order {
        account: "cloud-foundry".to_owned(),
        instance_id: "1".to_owned(),
        tenant: "acme".to_owned(),
        space: "shop".to_owned(),
        plan_id: "clustered".to_owned(),
        parameters: Parameters::default(),
    }
}

/// A healthy cluster with master-1 to master-3, worker-4 and worker-5.
pub(crate) fn running() -> Cluster {
    let mut cluster = orders::create(&order(), "k1".to_owned(), &plans(), MONDAY).unwrap();
    let shape = cluster.shape.clone();
    slots::grow(&mut cluster, &shape, None);
    acquire_all(&mut cluster);
    down(&mut cluster, &[], 0);
    cluster.settings = Some(at(MONDAY).policy.settings.clone());
    cluster.operation.succeed();
    (cluster.phase, cluster.is_installed, cluster.is_settled) = (Phase::Running, true, true);
    cluster
}

fn acquire_all(cluster: &mut Cluster) {
    for (slot, number) in cluster.slots.iter_mut().zip(1..) {
        slot.stage = Stage::Joined;
        slot.host = Some(Host::at([10, 0, 7, number].into()));
    }
}

/// Records a check that found these workers down for this long.
pub(crate) fn down(cluster: &mut Cluster, workers: &[&str], duration: Millis) {
    let since = workers
        .iter()
        .map(|it| ((*it).to_owned(), MONDAY - duration));
    cluster.health = Some(Health {
        checked: MONDAY,
        problems: workers.iter().map(|it| format!("{it} is down")).collect(),
        certificate_days: Some(300),
        down: since.clone().collect(),
        failed: since.collect(),
        ..Health::default()
    });
}
