//! etcd, as its administrator: the agent's client or `etcdctl` on a master, against that host's own member.

use agent::call::{Call, EtcdRead};
use anyhow::{Context as _, Result};

use super::Site;
use crate::model::render::etcd::etcdctl;
use crate::model::state::etcd::{Member, Report, Status, parse_members};

/// The member on one master.
#[derive(Clone, Copy)]
pub(crate) struct Etcd<'a> {
    site: &'a Site<'a>,
    host: &'a str,
}

impl<'a> Etcd<'a> {
    pub(super) fn new(site: &'a Site<'a>, host: &'a str) -> Self {
        Self { site, host }
    }

    /// Runs etcdctl, and returns its standard output.
    ///
    /// # Errors
    /// As [`Site::run`], with the host's name.
    pub(crate) fn run(self, arguments: &[&str]) -> Result<String> {
        self.run_for(arguments, super::COMMAND_SECONDS)
            .with_context(|| format!("etcd on {}", self.host))
    }

    /// As [`Etcd::run`], with another timeout.
    ///
    /// # Errors
    /// As [`Site::run`].
    pub(crate) fn run_for(self, arguments: &[&str], seconds: u64) -> Result<String> {
        let line = etcdctl(arguments);
        let line: Vec<&str> = line.iter().map(String::as_str).collect();
        self.site.run_for(self.host, &line, "", seconds)
    }

    /// The member's current status.
    ///
    /// # Errors
    /// If it does not respond, or its response cannot be parsed.
    pub(crate) fn status(self) -> Result<Status> {
        let output = self.run(&["endpoint", "status", "-w", "json"])?;
        serde_json::from_str(&output)
            .map(|[report]: [Report; 1]| report.status)
            .with_context(|| format!("cannot parse the status of etcd on {}", self.host))
    }

    /// The current member list.
    ///
    /// # Errors
    /// As [`Etcd::status`].
    pub(crate) fn members(self) -> Result<Vec<Member>> {
        let output = self.site.ask(self.host, Call::Etcd(EtcdRead::Members), 10);
        parse_members(&output.with_context(|| format!("etcd on {}", self.host))?)
            .with_context(|| format!("cannot parse etcd's member list on {}", self.host))
    }
}
