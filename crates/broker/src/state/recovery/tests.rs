//! Adoption with a real store, and a real pool or a script as the provider.

use age::secrecy::ExposeSecret as _;
use config::pool::PoolFile;
use serde_json::json;
use tempfile::TempDir;

use super::*;
use crate::fixtures;
use crate::storage::key::RETIRED;
use crate::storage::key::tests::load;

/// A broker's files, and a cluster whose hosts are in its pool.
struct Installation {
    config: BrokerConfig,
    key: Key,
    identity: String,
    pool: Option<Pool>,
    /// The cluster's order.
    sealed: String,
    cluster: Cluster,
    _directory: TempDir,
}

impl Installation {
    fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let mut config = fixtures::config();
        config.state = directory.path().join("state");
        let mut cluster = fixtures::running();
        cluster.account.clone_from(&config.accounts[0].name);
        cluster.release.bundle = directory.path().to_owned();
        let mut hosts = Vec::new();
        for (index, slot) in (1..).zip(&mut cluster.slots) {
            let host = slot.host.as_mut().unwrap();
            host.id = format!("h{index}");
            host.address = [10, 0, 0, index].into();
            hosts.push(format!("{{name: {}, address: {}}}", host.id, host.address));
        }
        let text = format!("{{state: pool, hosts: [{}]}}", hosts.join(", "));
        let pool_file = PoolFile::parse(&text, &directory.path().join("pool.yaml")).unwrap();
        let identity = age::pq::Identity::generate().to_string();
        let key = load(&[identity.expose_secret()]).unwrap();
        config.backups.directory = directory.path().join("backups");
        Self {
            config,
            sealed: sealed_order::seal(&key, &cluster, 0, 1000),
            key,
            identity: identity.expose_secret().to_owned(),
            pool: Some(Pool(pool_file)),
            cluster,
            _directory: directory,
        }
    }

    /// Replaces the pool with a provider that lists these nodes and IDs, and gives a new host for any key.
    fn use_provider(&mut self, nodes: &[(&str, &str)]) {
        let listed = nodes
            .iter()
            .map(|(node, id)| json!({"key": self.cluster.key_of(node), "id": id}));
        let listing = json!({"hosts": Vec::from_iter(listed)}).to_string();
        let script = r#"case $1 in list) echo "$0" ;; acquire) echo '{"id": "new", "address": "10.0.0.99"}' ;; *) exit 2 ;; esac"#;
        self.config.provider.command = ["sh", "-c", script, &listing].map(str::to_owned).into();
        self.config.provider.directory = ".".into();
        self.pool = None;
    }

    /// Presents the cluster's order to a store that is current.
    async fn adopt(&self, recovery: &Recovery<'_>) -> AdoptionReport {
        self.adopt_trusting(recovery, &[]).await
    }

    async fn adopt_trusting(&self, recovery: &Recovery<'_>, trusted: &[String]) -> AdoptionReport {
        let master = self.cluster.slots[0].host.as_ref().unwrap();
        let request = AdoptionRequest {
            presented: &[PresentedOrder {
                address: master.address,
                sealed: self.sealed.clone(),
            }],
            backup_time: None,
            trusted,
            key: &self.key,
            plans: &fixtures::plans(),
            pool: self.pool.as_ref(),
        };
        recovery.adopt(&request).await.unwrap()
    }

    /// Records another cluster of the same account.
    async fn record(&self, recovery: &Recovery<'_>, name: &str, instance_id: &str, phase: Phase) {
        let other = Cluster {
            name: name.to_owned(),
            instance_id: instance_id.to_owned(),
            phase,
            ..self.cluster.clone()
        };
        let mut transaction = Transaction::begin(&recovery.store);
        transaction.put_cluster(None, &other);
        transaction.commit().await.unwrap().unwrap();
    }

    async fn name_of(&self, recovery: &Recovery<'_>, instance_id: &str) -> Option<String> {
        let mut transaction = Transaction::begin(&recovery.store);
        let cluster = transaction.instance(&self.cluster.account, instance_id);
        Some(cluster.await.unwrap()?.name)
    }

    fn leased_hosts(&self) -> usize {
        let request = crate::hosts::provider::List {
            cluster: self.cluster.name.clone(),
            only_states: false,
        };
        self.pool
            .as_ref()
            .unwrap()
            .list(&request)
            .unwrap()
            .hosts
            .len()
    }
}

#[tokio::test]
async fn an_unknown_cluster_gets_its_hosts_and_the_id_of_a_deleted_one() {
    let installation = Installation::new();
    let recovery = Recovery::open(&installation.config).await.unwrap();
    installation
        .record(&recovery, "k0", "1", Phase::Deleted)
        .await;
    for _ in 0..2 {
        let report = installation.adopt(&recovery).await;
        assert_eq!(report.refused, [""; 0]);
        assert_eq!(installation.name_of(&recovery, "1").await.unwrap(), "k1");
        assert_eq!(installation.name_of(&recovery, "1.k0").await.unwrap(), "k0");
        assert_eq!(
            installation.leased_hosts(),
            installation.cluster.slots.len()
        );
    }
}

#[tokio::test]
async fn an_adoption_takes_no_id_from_a_running_cluster() {
    let namesake = [("k0", "1", Phase::Running)];
    let holder_of_the_new_id = [("k0", "1", Phase::Deleted), ("k2", "1.k0", Phase::Running)];
    for others in [&namesake[..], &holder_of_the_new_id] {
        let installation = Installation::new();
        let recovery = Recovery::open(&installation.config).await.unwrap();
        for (name, instance_id, phase) in others {
            installation
                .record(&recovery, name, instance_id, *phase)
                .await;
        }
        let report = installation.adopt(&recovery).await;
        assert_eq!(report.refused.len(), 1, "{report:?}");
        assert_eq!(installation.leased_hosts(), 0);
        for (name, instance_id, _) in others {
            assert_eq!(
                installation.name_of(&recovery, instance_id).await.unwrap(),
                *name
            );
        }
    }
}

#[tokio::test]
async fn an_order_of_a_retired_key_is_adopted_only_under_its_id() {
    let mut installation = Installation::new();
    let newest = age::pq::Identity::generate().to_string();
    installation.key = load(&[newest.expose_secret(), RETIRED, &installation.identity]).unwrap();
    let recovery = Recovery::open(&installation.config).await.unwrap();
    let report = installation
        .adopt_trusting(&recovery, &["k1".to_owned()])
        .await;
    assert_eq!(installation.name_of(&recovery, "1").await, None);
    assert_eq!(installation.leased_hosts(), 0);
    let ids = Vec::from_iter(report.unproven.into_iter().map(|order| order.id));
    installation.adopt_trusting(&recovery, &ids).await;
    assert_eq!(installation.name_of(&recovery, "1").await.unwrap(), "k1");
}

#[tokio::test]
async fn a_cluster_of_a_provider_gets_the_hosts_that_exist_if_its_master_is_one() {
    for (master, expected) in [("h1", &["master-1", "worker-9"][..]), ("another", &[])] {
        let mut installation = Installation::new();
        installation.use_provider(&[("master-1", master), ("worker-9", "new")]);
        let recovery = Recovery::open(&installation.config).await.unwrap();
        let report = installation.adopt(&recovery).await;
        let slots = recovery
            .clusters()
            .await
            .unwrap()
            .into_iter()
            .flat_map(|it| it.slots);
        assert_eq!(
            Vec::from_iter(slots.map(|slot| slot.name)),
            expected,
            "{report:?}"
        );
        assert_eq!(report.refused.is_empty(), !expected.is_empty());
    }
}
