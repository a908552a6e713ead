//! The pool's hooks, and the reinstallation of a host for its `reimage` hook.
//!
//! Only the harness can boot a host. So the hook leaves a request, as it would with an installation server, and waits. The
//! harness serves requests only inside [`Platform::until`] and [`Platform::while_reimaging`].

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::{BROKER_SSH_KEY, Platform};
use crate::cluster::provisioned::PATIENCE;
use crate::hosts::real_host::RealHost;
use crate::interrupt;

/// The hooks keep their files in the pool's state directory, which the broker's sandbox lets them write to.
const HOOK_FILES: &str = "/var/lib/gatehouse/pool";

/// It prints the host's new key.
const REIMAGE_HOOK: &str = r#"set -e
: >"$1/$GATEHOUSE_HOST.reimage"
until [ -e "$1/$GATEHOUSE_HOST.reimaged" ]; do sleep 0.5; done
cat "$1/$GATEHOUSE_HOST.reimaged"
rm "$1/$GATEHOUSE_HOST.reimaged"
"#;

/// Each poll starts a process, which takes CPU time from the clusters.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// A host that the pool has had reinstalled.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reimaged {
    /// Its name in the pool.
    pub host: String,
    /// Whether it was on and held nothing of a cluster any more.
    pub was_reset: bool,
}

impl Platform {
    pub(super) fn add_pool_hooks(&mut self) -> Result<()> {
        self.site.write("reimage.sh", REIMAGE_HOOK)?;
        *self.field("pool.reimage.command") = json!(["sh", "./reimage.sh", HOOK_FILES]);
        // A test host cannot grow, so this hook only records its calls.
        let record = format!("echo $GATEHOUSE_HOST $GATEHOUSE_SIZE >>{HOOK_FILES}/resized");
        *self.field("pool.resize.command") = json!(["sh", "-c", record]);
        Ok(())
    }

    /// Returns the calls of the `resize` hook since the last use of this function, as lines of `HOST SIZE`.
    ///
    /// # Errors
    /// If the edge host is off.
    pub fn take_resizes(&self) -> Result<String> {
        self.on_edge(&format!(
            "cd {HOOK_FILES}; touch resized; cat resized; rm resized"
        ))
    }

    /// Runs `provisioner pool` on the edge host, and returns its standard output.
    ///
    /// # Errors
    /// If the command fails.
    pub fn pool(&self, arguments: &[&str]) -> Result<String> {
        let pool = [
            "/usr/local/bin/provisioner",
            "pool",
            "--file=/etc/gatehouse/pool.yaml",
        ];
        self.front().succeed(&[&pool, arguments].concat())
    }

    /// Returns the names of the hosts that `provisioner pool status` shows as leased to a cluster.
    ///
    /// # Errors
    /// If the command fails, or a host is neither leased nor free.
    pub fn leased(&self, cluster: &str) -> Result<Vec<String>> {
        let status = self.pool(&["status", "--json"])?;
        let mut leased = Vec::new();
        for host in serde_json::from_str::<Vec<Value>>(&status)? {
            let is_in_order = host["state"] == "leased" || host["state"] == "free";
            ensure!(is_in_order, "a host is neither leased nor free: {host}");
            if host["cluster"] == cluster {
                leased.push(host["host"].as_str().context("no name")?.to_owned());
            }
        }
        Ok(leased)
    }

    /// Calls `probe` until it returns a value, and reimages hosts meanwhile.
    ///
    /// # Errors
    /// The probe's; or on timeout or interruption.
    pub fn until<T>(
        &mut self,
        what: &str,
        mut probe: impl FnMut(&Self) -> Result<Option<T>>,
    ) -> Result<T> {
        let began = Instant::now();
        loop {
            self.serve_reimage_hooks()?;
            if let Some(value) = probe(self)? {
                return Ok(value);
            }
            interrupt::check()?;
            ensure!(began.elapsed() < PATIENCE, "timed out waiting for {what}");
            thread::sleep(POLL_INTERVAL);
        }
    }

    /// Runs an action that has its own timeout, and reimages hosts meanwhile.
    ///
    /// # Errors
    /// The action's; or if a host cannot be reinstalled.
    ///
    /// # Panics
    /// With the action.
    pub fn while_reimaging<T: Send>(
        &mut self,
        action: impl FnOnce() -> Result<T> + Send,
    ) -> Result<T> {
        thread::scope(|scope| {
            let running = scope.spawn(action);
            while !running.is_finished() {
                self.serve_reimage_hooks()?;
                thread::sleep(POLL_INTERVAL);
            }
            running
                .join()
                .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        })
    }

    fn serve_reimage_hooks(&mut self) -> Result<()> {
        let requests = self.on_edge(&format!(
            r"find {HOOK_FILES} -name '*.reimage' -printf '%f\n' -delete 2>/dev/null || :"
        ))?;
        for host in requests
            .lines()
            .filter_map(|it| it.strip_suffix(".reimage"))
        {
            let look = "! ls -d /etc/kubernetes /opt/gatehouse/bin 2>/dev/null | grep -q .";
            let was_reset = self.site.host(host).succeed(&["sh", "-c", look]).is_ok();
            self.reinstall(host)?;
            let key = format!("{}\n", self.site.host(host).host_key());
            let response = format!("{HOOK_FILES}/{host}.reimaged");
            self.front().write(&response, key.as_bytes(), 0o644)?;
            self.reimaged.push(Reimaged {
                host: host.to_owned(),
                was_reset,
            });
        }
        Ok(())
    }

    /// Cuts a host's power.
    ///
    /// # Errors
    /// If its processes cannot be killed.
    pub fn power_off(&mut self, name: &str) -> Result<()> {
        let host = self.site.host_mut(name);
        if host.is_on() {
            host.kill()?;
        }
        Ok(())
    }

    /// Boots a host that is off, with its disk as it was.
    ///
    /// # Errors
    /// If it does not boot.
    pub fn power_on(&mut self, name: &str) -> Result<()> {
        self.site.host_mut(name).boot().map(drop)
    }

    /// Reinstalls a free host as an operator would, and gives the pool its new key.
    ///
    /// # Errors
    /// If it does not boot, or is leased.
    pub fn reimage_by_hand(&mut self, name: &str) -> Result<()> {
        self.reinstall(name)?;
        let key = self.site.host(name).host_key();
        self.pool(&["mark-clean", name, "--host-key", key])
            .map(drop)
    }

    /// Discards a host's disk, and boots it at the same address with an empty one and a new SSH host key.
    fn reinstall(&mut self, name: &str) -> Result<()> {
        self.power_off(name)?;
        let index = self.index(name)?;
        let place = self.site.hosts.remove(index).host().clone();
        let mut host = RealHost::new(&self.site.root, place)?;
        host.add_node_volumes()?;
        host.boot()?;
        let broker_key = self.on_edge(&format!("cat {BROKER_SSH_KEY}.pub"))?;
        let authorize = host.tool(&["sh", "-c", "cat >>/root/.ssh/authorized_keys"])?;
        authorize.input(broker_key).succeed()?;
        self.site.take_in(host)
    }

    fn index(&self, name: &str) -> Result<usize> {
        let index = self.site.hosts.iter().position(|it| it.host().name == name);
        index.with_context(|| format!("there is no host {name}"))
    }
}
