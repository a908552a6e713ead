//! The new process's side of an upgrade. The channel to the old process is its standard input.

use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::os::fd::AsFd as _;
use std::path::Path;
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use config::router::RouterConfig;
use registry::shared::RouteRegistry;

use super::super::listeners::Listeners;
use super::channel::{Channel, Message, Used};
use super::draining::Draining;
use super::usage::Inherited;
use super::{command, served_files};
use crate::control::{Control, Outcome};
use crate::listen::Neighbours;
use crate::observe::access_log::recent;

/// How long the old process may take for one step.
const STEP_TIMEOUT: Duration = Duration::from_secs(60);
/// How long the store may take to answer before the cached routes are used.
const STORE_TIMEOUT: Duration = Duration::from_secs(3);
/// The same without cached routes, when a large store takes long to list.
const ROUTES_TIMEOUT: Duration = Duration::from_secs(40);

/// Starts the successor and returns. Once this process has exited, the successor is a child of init or systemd and no
/// longer a descendant of the old router.
///
/// # Errors
/// The binary cannot be run.
pub fn launch_successor() -> anyhow::Result<()> {
    let spawned = command("successor").spawn();
    spawned.map(drop).context("cannot start the new process")
}

/// Waits for the store's current routes: the cached ones may be some seconds older than those of the old process.
pub(in crate::start) fn wait_for_routes(registry: &RouteRegistry) -> anyhow::Result<()> {
    let started = Instant::now();
    let timeout = || match registry.knows_routes() {
        true => STORE_TIMEOUT,
        false => ROUTES_TIMEOUT,
    };
    while !registry.is_reachable() && started.elapsed() < timeout() {
        std::thread::sleep(Duration::from_millis(5));
    }
    ensure!(
        registry.knows_routes(),
        "the registry's store has not answered and there are no cached routes: try again when it is reachable"
    );
    Ok(())
}

/// The process that this one replaces.
pub(in crate::start) struct Predecessor {
    channel: Mutex<Channel>,
    served: BTreeSet<String>,
    pub(in crate::start) draining: Draining,
    usage: OnceLock<Vec<Used>>,
    inherited: Mutex<Inherited>,
}

impl Predecessor {
    /// Connects to it and receives its listening sockets.
    pub(in crate::start) fn connect(neighbours: Neighbours) -> anyhow::Result<(Self, Listeners)> {
        let stream = io::stdin().as_fd().try_clone_to_owned()?;
        let mut channel = Channel::new(stream.into(), STEP_TIMEOUT)?;
        channel.send(&Message::Hello {
            pid: std::process::id(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            takes_udp: true,
            takes_recent_requests: true,
        })?;
        let listeners = Listeners::new(neighbours, channel.receive_sockets()?)?;
        let Message::Offer {
            served,
            draining,
            udp_owners,
            has_recent_requests,
        } = channel.receive()?
        else {
            bail!("unexpected message");
        };
        if !udp_owners.is_empty() {
            let sockets = channel.receive_sockets()?.into_iter().zip(udp_owners);
            listeners.udp.inherit(sockets.collect())?;
        }
        if has_recent_requests && let Some(socket) = channel.receive_sockets()?.pop() {
            recent::take_over(socket)?;
        }
        let channel = Mutex::new(channel);
        Ok((
            Self {
                channel,
                served,
                draining,
                usage: OnceLock::new(),
                inherited: Mutex::default(),
            },
            listeners,
        ))
    }

    /// Does what can fail without disturbing the old process, then waits until that has closed the embedded store.
    pub(in crate::start) fn prepare(
        &self,
        control: &Control,
        config: &RouterConfig,
        listeners: &Listeners,
    ) -> anyhow::Result<()> {
        self.check_files(control)?;
        if let Some(section) = &config.registry {
            registry::check::check(section)?;
        }
        let api = config.registry.iter().filter_map(|it| it.api.as_ref());
        let tcp = config.tcp_addresses();
        let addresses = config
            .http
            .addresses
            .iter()
            .chain(&config.https.addresses)
            .chain(&config.postgres)
            .chain(&tcp);
        for &address in addresses.chain(api.flat_map(|it| &it.addresses)) {
            (listeners.shared(address, 1))
                .with_context(|| format!("cannot listen on {address}"))?;
        }
        let mut channel = self.channel();
        channel.send(&Message::Prepared)?;
        let released = channel.receive().context("the old process is gone")?;
        let Message::Released { usage } = released else {
            bail!("unexpected {released:?}");
        };
        self.usage.get_or_init(|| usage);
        Ok(())
    }

    /// Continues the counts of its limits. Call it when all routes are known, before the first request.
    pub(in crate::start) fn inherit_usage(&self, control: &Control) {
        if let Some(usage) = self.usage.get() {
            *self.inherited() = Inherited::new(usage, &control.published().load_full());
        }
    }

    /// Fails if this process would stop serving a route file or certificate that the old one serves.
    fn check_files(&self, control: &Control) -> anyhow::Result<()> {
        let Outcome::Loaded(report) = control.status().outcome else {
            return Ok(());
        };
        let served = served_files(control);
        let lost = self.served.difference(&served).map(Path::new);
        for file in lost.filter(|it| it.exists()) {
            // A certificate may be rejected for its key, which is another file in the same directory.
            let rejected = report
                .refused
                .iter()
                .filter(|it| !it.stays && it.file.parent() == file.parent());
            if let Some(cause) = rejected.max_by_key(|it| it.file.file_stem() == file.file_stem()) {
                let (file, error) = (file.display(), &cause.errors.errors()[0]);
                bail!(
                    "{file} is rejected and has no usable last good version: fix or remove it: {error}"
                );
            }
        }
        Ok(())
    }

    /// Reports that this process serves, and waits until it is the main process.
    pub(in crate::start) fn replace(&self) {
        let mut channel = self.channel();
        let done = channel.send(&Message::Ready);
        // An old process that gives up kills this one. If it has crashed instead, this one is all that serves.
        if let Err(error) = done.and_then(|()| channel.receive()) {
            tracing::warn!(%error, "the old process did not confirm the upgrade");
        }
        std::mem::take(&mut *self.inherited()).follow(&channel);
        // Until now the old process could detect this one's exit by the end of the channel.
        if let Ok(null) = File::open("/dev/null") {
            let _ = nix::unistd::dup2_stdin(null);
        }
    }

    /// Tells the old process why this one exits.
    pub(in crate::start) fn report(&self, reason: String) {
        let _ = self.channel().send(&Message::Failed { reason });
    }

    fn inherited(&self) -> MutexGuard<'_, Inherited> {
        self.inherited
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    fn channel(&self) -> MutexGuard<'_, Channel> {
        self.channel.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
