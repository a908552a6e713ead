//! Loads a broker's files, and runs it until a signal.

mod absences;
mod upkeep;
mod workers;

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow};
use config::broker::{BrokerConfig, PlansFile};
use config::router::RegistryStore;
use daemon::{files, notify};
use rustls::ServerConfig;
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};

use crate::admin::Admin;
use crate::api::login::Logins;
use crate::api::{self, listener};
use crate::decisions::orders::{self, Order};
use crate::decisions::slots;
use crate::driver::{self, Driver};
use crate::model::record::Host;
use crate::replication;
use crate::shared::{Broker, off_api_thread};
use crate::state::auditor::Auditor;
use crate::state::{last_known, storage};
use crate::storage::key::Key;

/// A broker whose files have been read and checked.
pub struct Service {
    /// `broker.yaml`, with absolute paths.
    pub config: BrokerConfig,
    /// The plans file.
    pub plans: PlansFile,
    /// `backups.key`.
    pub key: Key,
    logins: Logins,
    tls: Arc<ServerConfig>,
}

/// Reads `broker.yaml`. Its paths become absolute, because records keep some of them.
///
/// # Errors
/// Everything that is wrong with it.
pub fn read_config(file: &Path) -> Result<BrokerConfig> {
    files::parse(&std::path::absolute(file)?, BrokerConfig::parse)
        .map_err(|errors| anyhow!(errors.report()))
}

impl Service {
    /// Reads `broker.yaml` and the files that it names.
    ///
    /// # Errors
    /// The first file that cannot be used.
    pub fn load(file: &Path) -> Result<Self> {
        let config = read_config(file)?;
        config
            .plans
            .to_str()
            .context("the path of the plans file is not UTF-8")?;
        let plans = files::parse(&config.plans, PlansFile::parse)
            .map_err(|errors| anyhow!(errors.report()))?;
        let config = config.with_plans(&plans);
        Ok(Self {
            plans,
            key: Key::load(&config.backups.key)?,
            logins: Logins::load(&config)?,
            tls: listener::load_tls(&config)?,
            config,
        })
    }

    /// Checks that every plan can be created from the latest release, and returns an example cluster of each.
    ///
    /// # Errors
    /// The first plan that cannot, or an invalid file for the connection to etcd.
    pub fn check(&self, driver: &dyn Driver) -> Result<Vec<driver::Target>> {
        replication::check(&self.config)?;
        if let RegistryStore::Etcd(etcd) = &self.config.store {
            // It does not connect before the first request.
            store::etcd::Etcd::open(etcd).context("store.etcd")?;
        }
        let mut examples = Vec::new();
        for plan in &self.plans.plans {
            let order = Order {
                plan_id: plan.id.clone(),
                ..Order::default()
            };
            let mut cluster = orders::create(&order, "example".to_owned(), &self.plans, 0)?;
            let shape = cluster.shape.clone();
            slots::grow(&mut cluster, &shape, None);
            for (slot, number) in cluster.slots.iter_mut().zip(1..) {
                slot.host = Some(Host::at([192, 0, 2, number].into()));
            }
            let target = driver::target(
                &cluster,
                &shape,
                &cluster.release,
                &self.plans.cluster,
                &[],
                &self.config,
            );
            driver.validate(&target).with_context(|| {
                format!("{}: the plan {}", self.config.plans.display(), plan.name)
            })?;
            examples.push(target);
        }
        Ok(examples)
    }

    /// Serves until SIGTERM or SIGINT, then cancels the running tasks and waits for them. A second signal ends the wait.
    ///
    /// # Errors
    /// If the store, a directory or an address cannot be used, or the store fails its audit.
    pub fn run(self, driver: Box<dyn Driver>) -> Result<()> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        let result = runtime.block_on(self.serve(driver));
        runtime.shutdown_background();
        result
    }

    async fn serve(mut self, driver: Box<dyn Driver>) -> Result<()> {
        let (mut terminate, mut interrupt) = (
            signal(SignalKind::terminate())?,
            signal(SignalKind::interrupt())?,
        );
        let mut signalled = async || {
            tokio::select! {
                _ = terminate.recv() => {}
                _ = interrupt.recv() => {}
            }
        };
        let config = Arc::new(self.config);
        let _lock = storage::lock(&config.state)?;
        storage::ensure_migrated(&config)?;
        let store = storage::open(&config).await?;
        let (auditor, records) = Auditor::start(&config, &store).await?;
        let auditor = Arc::new(auditor);
        self.logins.recognize_marketplaces(&records);
        let api = TcpListener::bind(config.listen)
            .await
            .with_context(|| format!("cannot listen on {}", config.listen))?;
        let mut admin = Admin::bind(&config)?;
        let broker = Arc::new(Broker::new(
            Arc::clone(&config),
            self.plans,
            self.key,
            driver,
            store,
        ));
        replication::start(&broker, &auditor)?;
        admin.start_page(&broker)?;
        let threads = workers::start(&broker).context("cannot start the worker threads")?;
        let logins = Arc::new(self.logins);
        let renewals = logins.renewals.clone();
        let routes = api::routes(&broker, &auditor, Arc::clone(&logins))
            .context("cannot start the audit log")?;
        tracing::info!(address = %api.local_addr()?, "serving the Open Service Broker API");
        notify::notify(notify::READY);
        let (own, own_auditor) = (Arc::clone(&broker), Arc::clone(&auditor));
        let audits = off_api_thread(async move || own_auditor.watch(&own).await);
        let own = Arc::clone(&broker);
        let ticks = off_api_thread(async move || workers::tick(&own).await);
        let own = Arc::clone(&broker);
        let last_known = off_api_thread(async move || last_known::keep(&own).await);
        let stop = async {
            tokio::select! {
                () = signalled() => {}
                () = audits => {}
            }
            notify::notify(notify::STOPPING);
            tracing::info!("stopping after the running steps");
            broker.view.stop();
            let joined =
                tokio::task::spawn_blocking(|| threads.into_iter().for_each(|it| drop(it.join())));
            let finished = async {
                let _ = joined.await;
                renewals.finish().await
            };
            tokio::select! {
                no_renewals = finished => Some(no_renewals),
                () = signalled() => None,
            }
        };
        let _no_renewals = tokio::select! {
            no_renewals = stop => no_renewals,
            never = upkeep::keep(&broker, &auditor, records) => match never {},
            never = last_known => match never {},
            never = logins.revoke_for_departures(&broker) => match never {},
            never = ticks => match never {},
            never = admin.serve(&broker) => match never {},
            never = listener::serve(api, self.tls, &config, routes) => match never {},
        };
        if let Some(lease) = broker.view.lease() {
            // Otherwise it expires.
            let _ = tokio::time::timeout(Duration::from_secs(2), broker.store.revoke(lease)).await;
        }
        auditor.record_change(&broker.store).await;
        auditor.verdict()
    }
}
