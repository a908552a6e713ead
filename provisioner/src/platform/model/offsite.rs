//! The timer of the off-site backups. Every broker's host has it, and that of the leader does the work.

use agent::component::{Component, File};
use config::platform::FILES;

use super::{PROVISIONER, Platform};
use crate::model::render::{empty, item, live, unit_file, yaml};

pub(crate) const SERVICE: &str = "gatehouse-offsite-backup.service";
pub(crate) const TIMER: &str = "gatehouse-offsite-backup.timer";
const DIRECTORY: &str = "/etc/gatehouse/files/backups";

/// The hosts' copy of the `backups` section. No upload has such a name.
pub(crate) fn config_path() -> String {
    format!("{FILES}/backups/_.yaml")
}

pub(super) fn component(platform: &Platform) -> Component {
    let service = format!(
        "[Unit]\nDescription=Back up the Gatehouse platform to other storage, if that is due\n\n\
        [Service]\nType=oneshot\nExecStart={PROVISIONER} platform backup scheduled\n\
        LogLevelMax=notice\nSyslogLevel=notice\nNice=10\nIOSchedulingClass=idle\nLimitCORE=0\n"
    );
    let timer = "[Timer]\nOnActiveSec=10\nOnUnitInactiveSec=30\nAccuracySec=1s\n\n[Install]\nWantedBy=timers.target\n";
    let mut files = vec![
        unit_file(SERVICE, service),
        unit_file(TIMER, timer.to_owned()),
    ];
    if let Some(backups) = &platform.source.spec.backups {
        files.extend(platform.uploads("backups", "root"));
        let config = File {
            mode: 0o600,
            ..live(config_path(), yaml::document(&backups.fields))
        };
        files.extend([item("restic"), config]);
    }
    Component {
        files,
        prunes: Some(DIRECTORY),
        unit: Some(TIMER),
        ..empty("off-site backups")
    }
}
