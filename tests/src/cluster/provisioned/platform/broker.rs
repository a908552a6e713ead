//! The broker's process and its records, as root sees them on the first edge host.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

use super::{Platform, REGISTRY_CA, REGISTRY_TOKEN, TENANTS};
use crate::cluster::provisioned::PATIENCE;
use crate::cluster::wait;
use crate::tool::Output;

const UNIT: &str = "gatehouse-broker.service";
/// While this drop-in exists, systemd neither restarts a killed broker nor ends its children.
const CRASH_DROP_IN: &str = "/run/systemd/system/gatehouse-broker.service.d/crash.conf";
/// The ID of systemd's journal entry for an automatic restart, `SD_MESSAGE_UNIT_RESTART_SCHEDULED`.
const RESTART_SCHEDULED: &str = "5eb03494b6584870a536b337290809b3";

impl Platform {
    /// Kills the broker with SIGKILL. Its children live on, and it stays down until [`Platform::start_broker`].
    ///
    /// # Errors
    /// If the broker is not running.
    pub fn kill_broker(&self) -> Result<()> {
        let settings = b"[Service]\nRestart=no\nKillMode=process\n";
        self.front().write(CRASH_DROP_IN, settings, 0o644)?;
        self.on_edge(&format!(
            "systemctl daemon-reload; systemctl kill --kill-whom=main --signal=KILL {UNIT}"
        ))?;
        wait::until_true("the broker to exit", || {
            self.on_edge(&format!("systemctl is-failed {UNIT}")).is_ok()
        })
    }

    /// Starts a killed broker, and waits until it responds.
    ///
    /// # Errors
    /// If it does not start.
    pub fn start_broker(&self) -> Result<()> {
        self.on_edge(&format!(
            "systemctl start {UNIT}; rm {CRASH_DROP_IN}; systemctl daemon-reload"
        ))?;
        self.wait_for_broker()
    }

    /// Waits until the broker responds through the router.
    ///
    /// # Errors
    /// On timeout.
    pub fn wait_for_broker(&self) -> Result<()> {
        self.tenant(TENANTS[0]).wait_for_broker()
    }

    /// Returns whether systemd has had to restart the broker. A scenario's own kills and restarts do not count.
    pub(super) fn has_broker_crashed(&self) -> Result<bool> {
        Ok(self.automatic_restarts()? > self.expected_restarts)
    }

    /// Runs a step during which the broker cannot start, so that systemd retries it. Those restarts are not crashes.
    ///
    /// # Errors
    /// If the step fails, or the journal cannot be read.
    pub fn while_broker_cannot_start(
        &mut self,
        step: impl FnOnce(&mut Self) -> Result<()>,
    ) -> Result<()> {
        let before = self.automatic_restarts()?;
        step(self)?;
        self.expected_restarts += self.automatic_restarts()?.saturating_sub(before);
        Ok(())
    }

    fn automatic_restarts(&self) -> Result<usize> {
        // The unit's `NRestarts` would forget a crash at the next deliberate restart.
        let entries = self.on_edge(&format!(
            "journalctl --quiet UNIT={UNIT} MESSAGE_ID={RESTART_SCHEDULED}"
        ));
        Ok(entries?.lines().count())
    }

    /// Returns what all runs of the broker have logged.
    #[must_use]
    pub fn broker_log(&self) -> String {
        let journal = format!("journalctl --unit {UNIT} --output cat");
        self.on_edge(&journal).unwrap_or_default()
    }

    /// Runs a shell script on the first edge host, and returns its standard output.
    ///
    /// # Errors
    /// If the script fails.
    pub fn on_edge(&self, script: &str) -> Result<String> {
        self.front().succeed(&["sh", "-ec", script])
    }

    /// Runs `provisioner fleet`, whatever its exit status is.
    ///
    /// # Errors
    /// If it cannot be started, or times out.
    pub fn try_fleet(&self, arguments: &[&str]) -> Result<Output> {
        let fleet = self
            .front()
            .tool(&["/usr/local/bin/provisioner", "fleet"])?;
        fleet.args(arguments).patience(PATIENCE).run()
    }

    /// Runs `provisioner fleet`, and returns its standard output.
    ///
    /// # Errors
    /// If it fails without output. The exit status of `status` is the fleet's health.
    pub fn fleet(&self, arguments: &[&str]) -> Result<String> {
        let output = self.try_fleet(arguments)?;
        ensure!(
            output.status.success() || !output.stdout.is_empty(),
            "fleet {arguments:?} failed: {}",
            output.stderr
        );
        Ok(output.stdout)
    }

    /// Runs a provisioner command on an ordered cluster, and returns its standard output.
    ///
    /// # Errors
    /// If the command fails.
    pub fn run_on_cluster(&self, cluster: &str, command: &[&str]) -> Result<String> {
        let output = self.try_fleet(&[&["run", cluster], command].concat())?;
        ensure!(
            output.status.success(),
            "{command:?} failed on {cluster}:\n{}{}",
            output.stdout,
            output.stderr
        );
        Ok(output.stdout)
    }

    /// Returns the JSON of `fleet status` for one cluster.
    ///
    /// # Errors
    /// If the broker does not know the cluster.
    pub fn cluster_status(&self, cluster: &str) -> Result<Value> {
        let status = self.fleet(&["status", cluster, "--json"])?;
        Ok(serde_json::from_str(&status)?)
    }

    /// Polls [`Platform::cluster_status`] until it meets a condition, and returns that status.
    ///
    /// # Errors
    /// On timeout, with the last status.
    pub fn wait_for_cluster(
        &mut self,
        cluster: &str,
        is_reached: impl Fn(&Value) -> bool,
    ) -> Result<Value> {
        let mut status = Value::Null;
        let reached = self.until(&format!("a change of {cluster}"), |platform| {
            // The cluster's hosts need the CPU more.
            std::thread::sleep(Duration::from_secs(1));
            status = platform.cluster_status(cluster)?;
            Ok(is_reached(&status).then_some(()))
        });
        reached.with_context(|| format!("{status:#}"))?;
        Ok(status)
    }

    /// Polls `fleet status` until its JSON meets a condition.
    ///
    /// # Errors
    /// On timeout, or as soon as a fleet upgrade has stopped or is blocked.
    pub fn wait_for_fleet(&self, is_done: impl Fn(&Value) -> bool) -> Result<()> {
        let deadline = Instant::now() + PATIENCE;
        loop {
            let fleet: Value = serde_json::from_str(&self.fleet(&["status", "--json"])?)?;
            ensure!(fleet["upgrade"]["blocked"][0].is_null(), "{fleet:#}");
            if is_done(&fleet) {
                return Ok(());
            }
            ensure!(
                fleet["upgrade"]["state"] != "stopped" && Instant::now() < deadline,
                "{fleet:#}"
            );
            std::thread::sleep(Duration::from_secs(2));
        }
    }

    /// Upgrades every cluster to the newest release.
    ///
    /// # Errors
    /// As [`Platform::wait_for_fleet`].
    pub fn upgrade_fleet(&self) -> Result<()> {
        self.fleet(&["upgrade"])?;
        self.wait_for_fleet(|fleet| fleet["upgrade"]["state"] == "done")
    }

    /// Returns the paths of a cluster's backups on the edge host, oldest first. The last may still be unverified.
    ///
    /// # Errors
    /// If the edge host is off.
    pub fn backups(&self, cluster: &str) -> Result<Vec<String>> {
        let listing = self.on_edge(&format!(
            "find /var/lib/gatehouse/backups -maxdepth 2 -path '*/{cluster}/*.backup' | sort"
        ))?;
        Ok(listing.lines().map(str::to_owned).collect())
    }

    /// Returns the collections of the route registry that mention a cluster or a domain.
    ///
    /// # Errors
    /// If the route registry does not respond.
    pub fn registered(&self, name: &str) -> Result<Vec<&'static str>> {
        let mut found = Vec::new();
        for collection in ["zones", "tokens", "instances", "routes", "owners"] {
            let listing = self.on_edge(&format!(
                "sed 's/^/Authorization: Bearer /' {REGISTRY_TOKEN} | curl -fsS --header @- --cacert {REGISTRY_CA} {}/v1/{collection}",
                self.registry_url()
            ))?;
            if listing.contains(name) {
                found.push(collection);
            }
        }
        Ok(found)
    }
}
