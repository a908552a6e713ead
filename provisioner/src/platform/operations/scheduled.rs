//! Takes an off-site backup on a broker's host, from a timer.

use std::fs;
use std::io::Write as _;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, SystemTime};

use agent::component::Shared;
use agent::edge::{REGISTRY_FILE, copy_stable};
use agent::layout;
use anyhow::{Context as _, Result, ensure};
use broker::admin::client::Client;
use broker::model::infrastructure::OffsiteBackup;
use broker::model::record::Phase;
use config::broker::PlansFile;
use config::platform::OffsiteBackups;
use daemon::timestamp::{rfc3339, unix_seconds};
use serde::Deserialize as _;

use crate::host::environment::CancelToken;
use crate::host::site::Site;
use crate::model::input::read_as;
use crate::model::plan::action::OffsiteRepository;
use crate::model::untrusted;
use crate::planning::survey::Wanted;
use crate::platform::backup::offsite::{
    Content, FROZEN, HEADER, Ledger, Origin, Repository, STAGE,
};
use crate::platform::backup::{BACKUPS, FORMAT, Header};
use crate::platform::model::broker::{CONFIG, PLANS, POOL, SSH_DIRECTORY};
use crate::platform::model::{
    BROKER_USER, BUNDLES, PROVISIONER, ROUTER_USER, Record, STORE_CONFIG, Store, offsite,
};
use crate::platform::phases::report;

/// After a failure, unless the interval is shorter.
const RETRY_SECONDS: u64 = 600;
/// How long a command waits for the backup that follows it.
const BACKUP_TIMEOUT: Duration = Duration::from_mins(10);

/// Takes a backup if one is due and this host's broker leads. Returns whether it has.
pub(crate) fn run() -> Result<bool> {
    // An interrupted run leaves secrets, and links that keep deleted backups on the disk.
    if fs::exists(STAGE)? {
        clean()?;
    }
    let broker = broker::service::read_config(CONFIG.as_ref())?;
    let client = Client::new(broker.state);
    // `status` reports a broker that is down.
    let Some(fleet) = client.fleet().ok().filter(|it| it.store_connected) else {
        return Ok(false);
    };
    if broker
        .replication
        .is_some_and(|it| fleet.infrastructure.leader() != Some(&it.name))
    {
        return Ok(false);
    }
    let path = offsite::config_path();
    let config = fs::exists(&path)?.then(|| read_as(path.as_ref(), OffsiteBackups::parse));
    let (config, before) = (config.transpose()?, fleet.infrastructure.offsite_backup);
    let mut state = OffsiteBackup {
        interval: config.as_ref().map(|it| it.every.as_secs().max(1)),
        ..before.clone().unwrap_or_default()
    };
    state.error.take_if(|_| config.is_none());
    if before.as_ref() != Some(&state) {
        client.record_offsite_backup(state.clone())?;
    }
    let directory = Path::new(&path).with_file_name("");
    let changed = fs::metadata(directory)
        .and_then(|it| it.modified())
        .map_or(0, unix_seconds);
    // `take` reports a record that cannot be read.
    let record = read_record().ok();
    if record.as_ref().is_some_and(|record| record.is_restoring) {
        return Ok(false);
    }
    let is_behind =
        state.error.is_none() && record.is_some_and(|record| is_behind(&state, &record));
    let Some(config) = config.filter(|_| is_behind || is_due(&state, changed, fleet.now)) else {
        return Ok(false);
    };
    let mut ledger = ledger(&state);
    let result = take(config, &client, &mut ledger, fleet.now);
    state.damaged = ledger.last_replacement();
    state.ledger = serde_json::to_value(ledger)?;
    let cleaned = clean();
    state.attempted = fleet.now;
    state.error = result
        .as_ref()
        .err()
        .map(|it| untrusted::line(&format!("{it:#}")));
    state.taken = result.is_ok().then_some(fleet.now).or(state.taken);
    client.record_offsite_backup(state)?;
    result.and(cleaned).map(|()| true)
}

fn origin(record: &Record) -> Origin {
    Origin {
        generation: record.generation,
        secrets_serial: record.secrets_serial,
        is_rotating: !record.rotation.remaining_work().is_empty(),
    }
}

/// Whether a rotation, a restore or a rebuild of etcd has been completed since the last scheduled backup.
pub(super) fn is_behind(state: &OffsiteBackup, record: &Record) -> bool {
    let current = origin(record);
    !current.is_rotating && !record.is_restoring && ledger(state).origin != current
}

/// An unreadable ledger must not stop the backups.
fn ledger(state: &OffsiteBackup) -> Ledger {
    let ledger = Option::<Ledger>::deserialize(&state.ledger).unwrap_or_else(|error| {
        daemon::stored::report_reset(
            "the ledger of the off-site backups",
            error,
            "it starts again",
        );
        None
    });
    ledger.unwrap_or_default()
}

/// On the operator's machine: waits for the backup that follows a rotation or a recovery. The timer takes it in any case, so a
/// failure is only a warning.
pub(crate) fn await_current_backup(wanted: &Wanted, site: &Site<'_>) -> Result<()> {
    let source = wanted.source()?;
    if source.spec.backups.is_none() {
        return Ok(());
    }
    let record = super::read_record(site)?;
    if origin(&record) == Origin::default() {
        return Ok(());
    }
    let first_host = super::leader(site, &record)?;
    let mut failure = None;
    let is_settled = site
        .poll(&first_host, "a new off-site backup", BACKUP_TIMEOUT)
        .until(|| {
            let leader = super::leader(site, &record)?;
            let Ok(fleet) = report(site, &leader) else {
                return Ok(false);
            };
            let state = fleet.infrastructure.offsite_backup.unwrap_or_default();
            let is_behind = is_behind(&state, &record);
            failure = state.error.filter(|_| is_behind);
            if !is_behind || failure.is_some() {
                return Ok(true);
            }
            site.run(
                &leader,
                &["systemctl", "start", "--no-block", offsite::SERVICE],
                "",
            )?;
            Ok(false)
        })?;
    let problem = failure.or_else(|| (!is_settled).then(|| "it is not complete yet".to_owned()));
    if let Some(problem) = problem {
        site.environment.notice(&format!(
            "warning: no off-site backup has the platform's current secrets ({}): see `provisioner platform status`",
            untrusted::line(&problem)
        ));
    }
    Ok(())
}

/// `changed`: when the settings or their files were last written. Pure.
fn is_due(state: &OffsiteBackup, changed: u64, now: u64) -> bool {
    let interval = state.interval.unwrap_or(u64::MAX);
    let wait = if state.error.is_some() {
        interval.min(RETRY_SECONDS)
    } else {
        interval
    };
    now.abs_diff(state.attempted) >= wait || (state.attempted..now).contains(&changed)
}

fn take(config: OffsiteBackups, client: &Client, ledger: &mut Ledger, now: u64) -> Result<()> {
    if let Some(directory) = &config.directory {
        let device = |path: &Path| path.metadata().map(|it| it.dev()).ok();
        ensure!(
            ![BACKUPS, "/"]
                .iter()
                .any(|it| device(it.as_ref()) == device(directory)),
            "{} is on this host's own disk: mount the shared storage there",
            directory.display()
        );
    }
    let (header, keep) = (header()?, config.keep);
    let place = OffsiteRepository {
        config,
        zone: header.record.zone.clone(),
        bundle: None,
    };
    let repository = Repository::open(&place, &CancelToken::default())?;
    let registry = &format!("{STAGE}/registry");
    run_as("root", &["install", "-dm711", STAGE])?;
    run_as(
        "root",
        &[
            "install",
            "-dm700",
            "-o",
            ROUTER_USER,
            "-g",
            ROUTER_USER,
            registry,
        ],
    )?;
    write(HEADER, &serde_json::to_vec(&header)?)?;
    if header.record.store == Some(Store::Etcd) {
        let copy = [
            "/usr/local/bin/router",
            "registry",
            "copy",
            "--from",
            STORE_CONFIG,
            "--to",
            registry,
        ];
        run_as(ROUTER_USER, &copy)?;
    } else {
        copy_stable(REGISTRY_FILE, &format!("{registry}/registry.redb"))?;
    }
    // The records come first, so that the leases and the backups have all that they name.
    let records = client.back_up_store()?;
    write(
        &format!("{STAGE}/broker.json"),
        &serde_json::to_vec(&records)?,
    )?;
    // A record that this version cannot read must not prevent the backup.
    let clusters = records
        .cluster_records()
        .map_or(records.clusters(), |clusters| {
            clusters
                .iter()
                .filter(|cluster| cluster.phase != Phase::Deleted)
                .count()
        });
    if fs::exists(POOL)? {
        run_as(
            "root",
            &[
                PROVISIONER,
                "pool",
                "--file",
                POOL,
                "backup",
                &format!("{STAGE}/leases.json"),
            ],
        )?;
    }
    run_as(BROKER_USER, &[PROVISIONER, "platform", "backup", "freeze"])?;
    let excluded = Vec::from_iter(header.bundles.into_keys());
    let content = Content {
        paths: &[STAGE, FROZEN, SSH_DIRECTORY, BUNDLES],
        excluded: &excluded,
        header: HEADER,
        origin: origin(&header.record),
        clusters,
    };
    repository.add(&content, keep, ledger, now).map(drop)
}

/// Runs as the broker's user: root would follow the links that it puts into its own directory.
pub(crate) fn freeze() -> Result<()> {
    Ok(broker::storage::mirror::freeze(
        BACKUPS.as_ref(),
        FROZEN.as_ref(),
    )?)
}

fn clean() -> Result<()> {
    run_as(BROKER_USER, &["rm", "-rf", FROZEN])?;
    run_as("root", &["rm", "-rf", STAGE])
}

fn read(path: &str) -> Result<String> {
    fs::read_to_string(path).with_context(|| format!("cannot read {path}"))
}

fn read_record() -> Result<Record> {
    // serde's error may quote a secret.
    serde_json::from_str(&read(Record::PATH)?)
        .ok()
        .with_context(|| {
            format!(
                "{} is damaged, or from a newer provisioner than that of the platform's bundle",
                Record::PATH
            )
        })
}

fn header() -> Result<Header> {
    let keys = Shared::ALL
        .map(layout::shared)
        .map(|it| Ok((it.to_owned(), read(it)?)));
    let releases = read_as(PLANS.as_ref(), PlansFile::parse)?
        .releases
        .into_iter();
    Ok(Header {
        format: FORMAT,
        taken: rfc3339(SystemTime::now()),
        record: read_record()?,
        keys: keys.into_iter().collect::<Result<_>>()?,
        bundles: releases
            .map(|it| (it.bundle.display().to_string(), it.version.to_string()))
            .collect(),
    })
}

fn write(path: &str, bytes: &[u8]) -> Result<()> {
    let file = fs::File::options()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path);
    file.and_then(|mut it| it.write_all(bytes))
        .with_context(|| format!("cannot write {path}"))
}

fn run_as(user: &str, line: &[&str]) -> Result<()> {
    // Unlike runuser, it opens no session, which would be logged.
    let mut command = Command::new("setpriv");
    command
        .args(["--reuid", user, "--regid", user, "--init-groups", "--"])
        .args(line);
    let output = command.output().context("cannot run setpriv")?;
    ensure!(
        output.status.success(),
        "{} failed: {}",
        line[0],
        String::from_utf8_lossy(&output.stderr).trim()
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backup_is_due_after_its_interval_a_failure_a_new_setting_or_a_jump_of_the_clock() {
        let mut state = OffsiteBackup {
            interval: Some(3600),
            attempted: 10_000,
            ..OffsiteBackup::default()
        };
        assert!(!is_due(&state, 0, 13_599) && is_due(&state, 0, 13_600));
        assert!(is_due(&state, 10_100, 10_200) && !is_due(&state, 20_000, 10_200));
        assert!(is_due(&state, 0, 5_000));
        state.error = Some(String::new());
        assert!(!is_due(&state, 0, 10_599) && is_due(&state, 0, 10_600));
    }
}
