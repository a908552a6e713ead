//! The lock in etcd that lets one master at a time restart components.

use std::io::{BufRead as _, BufReader};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};

const NAME: &str = "/gatehouse/renewal";
/// Another master may be renewing a hundred workers.
const TIMEOUT: Duration = Duration::from_mins(50);

/// `etcdctl lock`, which holds the lock for as long as it runs.
pub(super) struct ClusterLock(Child);

impl ClusterLock {
    /// Waits for the lock.
    pub(super) fn take(etcdctl: &[String]) -> Result<Self> {
        let (program, arguments) = etcdctl.split_first().context("etcdctl has no path")?;
        let child = Command::new(program)
            .args(arguments)
            // The lease outlasts its holder, which gives the routers time to find a restarted API server.
            .args(["lock", "--ttl=20", NAME])
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .spawn();
        let mut lock = Self(child.with_context(|| format!("cannot run {program}"))?);
        let mut output = BufReader::new(lock.0.stdout.take().expect("its output is a pipe"));
        let (sender, receiver) = mpsc::channel();
        // It prints its key once it has the lock. The pipe stays open, because it prints more.
        thread::spawn(move || {
            let mut key = String::new();
            let _ = output.read_line(&mut key);
            let _ = sender.send(key);
            std::io::copy(&mut output, &mut std::io::sink())
        });
        ensure!(
            receiver
                .recv_timeout(TIMEOUT)
                .is_ok_and(|key| key.starts_with(NAME)),
            "cannot take the lock {NAME} in etcd: check etcd with `provisioner status`"
        );
        Ok(lock)
    }

    /// etcdctl exits when its lease expires.
    pub(super) fn is_held(&mut self) -> bool {
        matches!(self.0.try_wait(), Ok(None))
    }
}

impl Drop for ClusterLock {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
