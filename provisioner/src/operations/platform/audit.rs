//! The audit log: lines of JSON in the journals of the brokers' hosts.

use std::collections::BTreeSet;
use std::time::SystemTime;

use anyhow::{Context as _, Result};
use config::platform::PlatformSpec;
use daemon::timestamp::rfc3339;
use serde::{Deserialize, Serialize};

use crate::host::environment::Environment;
use crate::host::site::Site;
use crate::model::error::Error;
use crate::model::render::platform::BROKER_UNIT;

/// The journal's `SYSLOG_IDENTIFIER` of operators' commands. The broker's entries are in its own log.
pub(crate) const IDENTIFIER: &str = "gatehouse-audit";
const TARGET: &str = "audit";
/// The most entries that are read from one host.
const MAX_ENTRIES: usize = 10_000;

/// Who did what, from where.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct AuditEntry {
    /// In UTC.
    pub timestamp: String,
    /// An account, or an operator as `USER@MACHINE`.
    pub who: String,
    /// The address of the client.
    pub from: String,
    /// A request or a command.
    pub action: String,
    /// The status of a request. A command is logged when it starts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub result: Option<String>,
}

/// An entry as the journal has it.
#[derive(Serialize, Deserialize)]
struct Line {
    #[serde(flatten)]
    entry: AuditEntry,
    target: String,
}

/// The line of a command that starts now. `ssh_connection` is that variable's value.
pub(crate) fn line(who: &str, ssh_connection: &str, action: &str) -> String {
    let entry = AuditEntry {
        timestamp: rfc3339(SystemTime::now()),
        who: who.to_owned(),
        from: ssh_connection
            .split_whitespace()
            .next()
            .unwrap_or("local")
            .to_owned(),
        action: action.to_owned(),
        result: None,
    };
    let target = TARGET.to_owned();
    serde_json::to_string(&Line { entry, target }).expect("it is only text")
}

/// The operator, without the process ID.
pub(crate) fn author(holder: &str) -> &str {
    holder.split(' ').next().unwrap_or(holder)
}

/// Logs a command on every connected master, so that the entry outlasts any one of them.
pub(crate) fn record(site: &Site<'_>, action: &str) {
    let hosts = Vec::from_iter(site.connected_masters().map(str::to_owned));
    let query = agent::facts::Query {
        setup: Some(crate::planning::preflight::setup_query(&[])),
        ..agent::facts::Query::default()
    };
    let client = hosts
        .first()
        .and_then(|it| site.facts(it, query).ok()?.setup.ssh_client);
    let from = client.map_or_else(|| "unknown".to_owned(), |it| it.to_string());
    let line = line(author(&site.environment.holder), &from, action) + "\n";
    let write = |host: &str| site.run(host, &["systemd-cat", "--identifier", IDENTIFIER], &line);
    for (host, result) in hosts.iter().zip(site.on_all(&hosts, write)) {
        if let Err(error) = result {
            site.environment.notice(&format!(
                "warning: cannot write to the audit log on {host}: {error:#}"
            ));
        }
    }
}

/// The entries of all reachable hosts since a time that journalctl understands, oldest first.
///
/// # Errors
/// If no host is reachable, or the time is invalid.
pub fn audit_log(
    spec: &PlatformSpec,
    since: &str,
    environment: &Environment<'_>,
) -> Result<Vec<AuditEntry>, Error> {
    let site = Site::reach_masters(&spec.edge, environment)?;
    // Any user can claim an identifier, but neither root's ID nor a unit.
    let script = format!(
        r#"journalctl -q -n0 --since "$0" && journalctl -q -a -o cat --since "$0" _SYSTEMD_UNIT={BROKER_UNIT} + SYSLOG_IDENTIFIER={IDENTIFIER} _UID=0 |
        grep -F '"target":"{TARGET}"' | tail -n {MAX_ENTRIES}"#
    );
    let mut entries = BTreeSet::new();
    for host in site.masters() {
        if site.host(host).is_err() {
            environment.notice(&format!(
                "warning: {host} is unreachable, so the requests that its broker served are missing"
            ));
            continue;
        }
        let text = site
            .run(host, &["sh", "-c", &script, since], "")
            .context(host.to_owned())?;
        if text.lines().count() == MAX_ENTRIES {
            environment.notice(&format!(
                "warning: only the newest {MAX_ENTRIES} entries of {host} are shown"
            ));
        }
        let lines = text.lines().flat_map(serde_json::from_str::<Line>);
        entries.extend(lines.filter(|it| it.target == TARGET).map(|it| it.entry));
    }
    Ok(entries.into_iter().collect())
}
