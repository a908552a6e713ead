//! The audit log: lines of JSON on the brokers' hosts.
//!
//! The broker and the operators' commands each have files of their own, and also write to the journal. The journal alone has the
//! entries of older versions, and those that a full disk has kept from a file.

use std::collections::BTreeSet;
use std::time::SystemTime;

use anyhow::{Context as _, Result};
use config::platform::PlatformSpec;
use daemon::timestamp::{from_unix_seconds, rfc3339};
use serde::{Deserialize, Serialize};

use crate::host::environment::Environment;
use crate::host::site::Site;
use crate::model::error::Error;
use crate::platform::model::BROKER_UNIT;

/// The journal's `SYSLOG_IDENTIFIER` of operators' commands. The broker's entries are in its own log.
pub(crate) const IDENTIFIER: &str = "gatehouse-audit";
const TARGET: &str = "audit";
/// The entries of operators' commands. Only root can write it, and nothing expires in it.
pub(crate) const COMMANDS_FILE: &str = "/var/log/gatehouse-audit.jsonl";
/// The lines that one request reads, which keeps its response within the agent's limit.
const PAGE_LINES: usize = 10_000;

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
    /// The timestamp of the same entry in the broker's file. The journal's line has its own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    time: Option<String>,
}

impl Line {
    fn into_entry(self) -> AuditEntry {
        AuditEntry {
            timestamp: self.time.unwrap_or(self.entry.timestamp),
            ..self.entry
        }
    }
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
    serde_json::to_string(&Line {
        entry,
        target,
        time: None,
    })
    .expect("it is only text")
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
    let script =
        format!("umask 077; tee -a {COMMANDS_FILE} | systemd-cat --identifier {IDENTIFIER}");
    let write = |host: &str| site.run(host, &["bash", "-o", "pipefail", "-c", &script], &line);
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
    let mut entries = BTreeSet::new();
    for host in site.masters() {
        if site.host(host).is_err() {
            environment.notice(&format!(
                "warning: {host} is unreachable, so the requests that its broker served are missing"
            ));
            continue;
        }
        entries.extend(entries_of(&site, host, since).context(host.to_owned())?);
    }
    Ok(entries.into_iter().collect())
}

fn entries_of(site: &Site<'_>, host: &str, since: &str) -> Result<Vec<AuditEntry>> {
    let described = site.run(host, &["systemd-analyze", "timestamp", "--", since], "")?;
    let start = start_seconds(&described)
        .with_context(|| format!("{since} is not a time: use one such as -7d or 2026-12-01"))?;
    let first_timestamp = rfc3339(from_unix_seconds(start));
    let directory = format!(
        "{}/broker/{}",
        agent::layout::STATE,
        broker::storage::audit_files::DIRECTORY
    );
    let listed = site.run(
        host,
        &["sh", "-c", r#"[ ! -d "$0" ] || ls "$0""#, &directory],
        "",
    )?;
    // A file's name starts with its date, as a timestamp does.
    let days = listed
        .lines()
        .filter(|name| name.get(..10) >= first_timestamp.get(..10));
    let files = days
        .map(|name| format!("{directory}/{name}"))
        .chain([COMMANDS_FILE.to_owned()]);
    let mut sources =
        Vec::from_iter(files.map(|file| (r#"[ ! -f "$0" ] || cat "$0""#.to_owned(), file)));
    // Any user can claim an identifier, but neither root's ID nor a unit.
    let journal = format!(
        r#"journalctl -q -a -o cat --since "$0" _SYSTEMD_UNIT={BROKER_UNIT} + SYSLOG_IDENTIFIER={IDENTIFIER} _UID=0"#
    );
    sources.push((journal, format!("@{start}")));
    let mut entries = Vec::new();
    for (command, argument) in sources {
        for page in 0.. {
            let first = page * PAGE_LINES + 1;
            let script = format!(
                r#"{{ {command}; }} | grep -aF '"target":"{TARGET}"' | tail -n +{first} | head -n {PAGE_LINES}"#
            );
            let text = site.run(host, &["sh", "-c", &script, &argument], "")?;
            let lines = text.lines().flat_map(serde_json::from_str::<Line>);
            entries.extend(
                lines
                    .filter(|line| line.target == TARGET)
                    .map(Line::into_entry),
            );
            if text.lines().count() < PAGE_LINES {
                break;
            }
        }
    }
    entries.retain(|entry| entry.timestamp >= first_timestamp);
    Ok(entries)
}

/// The seconds since 1970 in the output of `systemd-analyze timestamp`.
fn start_seconds(described: &str) -> Option<u64> {
    let (_, rest) = described.split_once("UNIX seconds: @")?;
    rest.split(['.', '\n']).next()?.parse().ok()
}
