//! The timer with which each of the platform's hosts patches and reboots itself. The hosts have no SSH access to each other.

use std::net::IpAddr;

use agent::component::{Component, File, Trace};
use config::broker::WindowChoice;
use config::cluster::Host;
use serde::{Deserialize, Serialize};

use super::{PROVISIONER, Platform};
use crate::model::render::{empty, live, unit_file};

pub(crate) const TIMER: &str = "gatehouse-patch.timer";
/// The file of the [`Settings`].
pub(crate) const SETTINGS: &str = "/etc/gatehouse/patches.json";
/// The directory in which a host records its updates.
pub(crate) const STATE_DIRECTORY: &str = "/var/lib/gatehouse/patches";

/// What a host needs to patch itself.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Settings {
    /// The name of this host.
    pub host: String,
    /// All hosts, in the order of their turns.
    pub hosts: Vec<Member>,
    /// `broker.maintenance.window`.
    pub window: Option<WindowChoice>,
    /// `maintenance.command`.
    pub command: Vec<String>,
    pub timeout_seconds: u64,
}

/// A host, and what it serves.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Member {
    pub name: String,
    pub address: IpAddr,
    pub has_router: bool,
    pub has_broker: bool,
    pub has_etcd: bool,
}

pub(super) fn component(platform: &Platform, host: &Host) -> Component {
    let spec = &platform.source.spec;
    let mut hosts = Vec::from_iter(spec.edge.hosts().map(|(role, it)| Member {
        name: it.name.clone(),
        address: it.address,
        has_router: platform.has_router(it),
        has_broker: platform.brokers().any(|broker| broker.name == it.name),
        has_etcd: platform.has_etcd && role.is_master(),
    }));
    hosts.sort_by(|a, b| a.name.cmp(&b.name));
    let settings = Settings {
        host: host.name.clone(),
        hosts,
        window: spec.broker.value.maintenance.window,
        command: spec.edge.maintenance.command.clone(),
        timeout_seconds: spec.edge.maintenance.timeout.as_secs(),
    };
    let service = format!(
        "[Unit]\nDescription=Install this host's security updates and reboot it, if that is due\n\n\
        [Service]\nType=oneshot\nExecStart={PROVISIONER} platform patch\nLogLevelMax=notice\nSyslogLevel=notice\n"
    );
    let timer =
        "[Timer]\nOnCalendar=minutely\nAccuracySec=1s\n\n[Install]\nWantedBy=timers.target\n";
    Component {
        files: vec![
            File {
                // The command may have a secret.
                mode: 0o600,
                ..live(SETTINGS, serde_json::json!(settings).to_string())
            },
            unit_file("gatehouse-patch.service", service),
            unit_file(TIMER, timer.to_owned()),
        ],
        leaves: vec![Trace::Folder(STATE_DIRECTORY.to_owned())],
        unit: Some(TIMER),
        ..empty("security updates")
    }
}
