//! Puts a backup on every master. What they have is moved aside; `apply` starts everything afterwards.
//!
//! All masters begin from the same snapshot as a cluster with a new token, so that no member of the old one can meet
//! them. Revisions go on far above those that anybody has seen: controllers and kubelets would else wait for changes
//! that have long happened (etcd's documentation, "Restoring with revision bump").

pub(crate) mod checks;
pub(crate) mod source;
pub(crate) mod subnets;

use std::io::Read;
use std::path::Path;
use std::time::SystemTime;

use agent::component::{Shared, Trace};
use agent::layout;
use agent::protocol::{NewFile, Request, Source};
use agent::sha256;
use anyhow::{Context as _, Result, bail, ensure};
use daemon::timestamp::{rfc3339, since_epoch};

use crate::backup::archive::{self, Backup};
use crate::backup::kept;
use crate::host::site::Site;
use crate::model::render::etcd::{DATA, STATE, peer_url};
use crate::model::render::masters;
use crate::phases::etcd::{data, recovery};
use crate::volumes::model::catalog::parse_time;

/// The new data directory, until it replaces the old one.
const STAGED: &str = "/var/lib/etcd/data.restored";

/// Has the time of the restored objects, until they have been compared with the volumes.
const UNCORRECTED: &str = "/var/lib/gatehouse/restored-objects";

/// How long a master may take to unpack a snapshot.
const UNPACK_SECONDS: u64 = 1800;

/// Reads a backup to its end, and holds it against what it says of itself.
///
/// # Errors
/// It is damaged, or of another cluster than `name`.
pub(crate) fn check(file: &Path, identity: &Path, name: &str) -> Result<Backup> {
    archive::read(file, identity, |backup, snapshot| {
        let manifest = &backup.manifest;
        if manifest.cluster != name {
            bail!(
                "the backup is of the cluster {}, not of {name}",
                manifest.cluster
            );
        }
        if sha256::of_all(snapshot)? != manifest.sha256 {
            bail!("the backup's snapshot is corrupt");
        }
        Ok(backup.clone())
    })
}

/// A restore onto all masters of a site. Each part can be repeated wherever it was cut off.
pub(crate) struct Restore<'a> {
    /// The masters, locked.
    pub site: &'a Site<'a>,
    /// The backup's file.
    pub file: &'a Path,
    /// The key that reads it.
    pub identity: &'a Path,
    /// What [`check`] found in it.
    pub backup: &'a Backup,
    /// The bundle's item that restores snapshots: `etcdctl` or `etcdutl`.
    pub tool: &'a str,
}

impl Restore<'_> {
    /// Builds the new data directory on every master while the cluster still serves. `seen`: the highest revision that a member
    /// reports.
    ///
    /// # Errors
    /// A master lacks space, or cannot unpack the snapshot. The cluster is then unchanged.
    pub(crate) fn stage(&self, seen: Option<i64>) -> Result<()> {
        let now = SystemTime::now();
        let micros = i64::try_from(since_epoch(now).as_micros())?;
        let bump = checks::bump(self.backup.manifest.revision, seen, micros);
        let mut peers = Vec::new();
        for master in self.site.masters() {
            let url = peer_url(self.site.host(master)?.address);
            peers.push(format!("{master}={url}"));
        }
        let flags = [
            format!("--bump-revision={bump}"),
            "--mark-compacted".to_owned(),
            format!("--initial-cluster={}", peers.join(",")),
            format!("--initial-cluster-token={}", rfc3339(now)),
        ];
        self.on_masters(|master| self.prepare(master))?;
        let staged = self.on_masters(|master| self.unpack(master, &flags));
        if staged.is_err() {
            // The first error is the one to report.
            let _ = self.on_masters(|master| self.clear(master));
        }
        staged
    }

    /// Stops the control plane, and puts the staged data and the backup's keys in place. Units stay enabled.
    ///
    /// # Errors
    /// The first thing that fails.
    pub(crate) fn switch(&self) -> Result<()> {
        let site = self.site;
        // The `apply` that follows must not replace the kept snapshot.
        self.on_masters(|master| kept::protect(site, master))?;
        self.halt()?;
        self.on_masters(|master| {
            let keys = Shared::ALL.map(|shared| NewFile {
                path: layout::shared(shared).to_owned(),
                mode: shared.mode(),
                owner: None,
                source: Source::Text(self.backup.keys[&shared].to_string()),
            });
            data::move_aside(site, master)?;
            site.write(master, keys.into())?;
            site.run(master, &["mv", "--no-target-directory", STAGED, DATA], "")
                .map(drop)
        })
    }

    /// Stops the control plane, and makes a surviving master etcd's only member. The backup is not used.
    ///
    /// # Errors
    /// The first thing that fails.
    pub(crate) fn rebuild(&self, survivor: &str) -> Result<()> {
        self.halt()?;
        self.on_masters(|master| match master == survivor {
            true => Ok(()),
            false => data::move_aside(self.site, master),
        })?;
        recovery::rebuild(self.site, survivor)
    }

    /// Records on the masters that their objects are about to be those of the backup.
    pub(crate) fn mark_uncorrected(&self) -> Result<()> {
        self.on_masters(|master| {
            let file = NewFile {
                path: UNCORRECTED.to_owned(),
                mode: 0o644,
                owner: None,
                source: Source::Text(self.backup.manifest.taken.clone()),
            };
            self.site.write(master, vec![file])
        })
    }

    fn halt(&self) -> Result<()> {
        self.on_masters(|master| data::seal(self.site, master))?;
        for unit in layout::MASTER_UNITS {
            self.on_masters(|master| data::halt(self.site, master, unit))?;
        }
        Ok(())
    }

    fn on_masters(&self, action: impl Fn(&str) -> Result<()> + Sync) -> Result<()> {
        let masters: Vec<String> = self.site.masters().map(str::to_owned).collect();
        let named = |master: &str| action(master).with_context(|| master.to_owned());
        self.site.on_all(&masters, named).into_iter().collect()
    }

    /// The tool runs from the store, so that it is the bundle's version and a reinstalled master needs no `apply` first.
    fn tool(&self) -> Result<String> {
        let item = self.site.bundle.and_then(|it| it.item(self.tool));
        let item = item.with_context(|| format!("the bundle lacks {}", self.tool))?;
        Ok(layout::item(&item.sha256))
    }

    fn prepare(&self, master: &str) -> Result<()> {
        let site = self.site;
        let trace = Trace::Folder(STATE.to_owned());
        site.call(master, Request::Leaves(vec![trace]))?;
        self.clear(master)?;
        let needed = checks::needed_bytes(&self.backup.manifest);
        for path in [STATE, layout::STORE] {
            let free = data::free_bytes(site, master, path)?;
            ensure!(
                free >= needed,
                "{path} has {} MiB free, and the restore needs {} MiB: free some space",
                free >> 20,
                needed >> 20
            );
        }
        site.send(master, &[self.tool.to_owned()])?;
        let help = [&self.tool()?, "snapshot", "restore", "--help"];
        ensure!(
            site.run(master, &help, "")?.contains("--bump-revision"),
            "the bundle's etcd cannot bump the revision during a restore: use 3.5.33 or newer"
        );
        Ok(())
    }

    fn unpack(&self, master: &str, flags: &[String]) -> Result<()> {
        let (site, manifest) = (self.site, &self.backup.manifest);
        site.say(master, "restoring the backup");
        // Read for each, so that nothing of it lies here unencrypted.
        archive::read(self.file, self.identity, |_, snapshot: &mut dyn Read| {
            site.put(master, &manifest.sha256, manifest.bytes, snapshot)
        })?;
        let (tool, item) = (self.tool()?, layout::item(&manifest.sha256));
        let url = peer_url(site.host(master)?.address);
        let own = [
            format!("--data-dir={STAGED}"),
            format!("--name={master}"),
            format!("--initial-advertise-peer-urls={url}"),
        ];
        let mut line = vec![&*tool, "snapshot", "restore", &item];
        line.extend(own.iter().chain(flags).map(String::as_str));
        site.run_for(master, &line, "", UNPACK_SECONDS)?;
        site.run(master, &["rm", "-f", &item], "").map(drop)
    }

    fn clear(&self, master: &str) -> Result<()> {
        let item = layout::item(&self.backup.manifest.sha256);
        let line = ["rm", "-rf", "--one-file-system", STAGED, &item];
        self.site.run(master, &line, "").map(drop)
    }
}

/// When the masters' objects were saved, if they come from a backup and have not been compared with the volumes yet.
pub(crate) fn uncorrected_since(site: &Site<'_>) -> Result<Option<u64>> {
    const SCRIPT: &str = r#"[ ! -e "$0" ] || cat "$0""#;
    let mut times = Vec::new();
    for master in site.masters() {
        let text = site.run(master, &["sh", "-c", SCRIPT, UNCORRECTED], "")?;
        times.extend(parse_time(&text));
    }
    Ok(times.into_iter().min())
}

/// Undoes [`Restore::mark_uncorrected`].
pub(crate) fn mark_corrected(site: &Site<'_>) -> Result<()> {
    let remove = Request::Remove(vec![UNCORRECTED.to_owned()]);
    site.masters()
        .try_for_each(|master| site.call(master, remove.clone()).map(drop))
}

/// Stops the workers' balancers to the API servers, which `apply` starts again. Their pods keep running, as in any API outage.
pub(crate) fn disconnect_workers(site: &Site<'_>) {
    let workers = site.spec.workers.iter().map(|host| host.name.clone());
    let workers = Vec::from_iter(workers.filter(|host| !site.is_skipped(host)));
    site.on_all(&workers, |host| {
        if let Err(error) = data::halt(site, host, masters::UNIT) {
            site.skip(host, &format!("{error:#}"));
        }
    });
}

/// Starts whatever is installed of the control plane, without waiting.
pub(crate) fn start(site: &Site<'_>) {
    for unit in layout::MASTER_UNITS.into_iter().rev() {
        for master in site.masters() {
            // A master that is down, or lacks the unit, must not hold up the others.
            let _ = site.run(master, &["systemctl", "start", "--no-block", unit], "");
        }
    }
}
