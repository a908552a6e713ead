//! What a host's node guard and WireGuard unit report about themselves. `None` means that there is no usable report.

use std::net::IpAddr;

use agent::call::Call;
use agent::facts::Facts;
use config::guard::{InboundMode, PeerFile};
use serde::Deserialize;

use crate::model::render::nodeguard;
use crate::model::render::wireguard::{self, Keys, Report};

pub(crate) const GUARD: &str = "guard";
pub(crate) const PEERS: &str = "guard-peers";
pub(crate) const TUNNEL: &str = "wireguard";
pub(crate) const KEYS: &str = "wireguard-keys";

/// The commands that every host runs, by name.
pub(crate) fn queries() -> [(String, Call); 5] {
    let file = |path: &str| Call::File(path.to_owned());
    [
        (
            GUARD,
            Call::Command(nodeguard::command(&["status", "--json"])),
        ),
        (PEERS, file(nodeguard::PEERS)),
        (nodeguard::SSH_CLIENTS, file(nodeguard::SSH_CLIENTS)),
        (TUNNEL, file(wireguard::REPORT)),
        (KEYS, file(wireguard::KEYS)),
    ]
    .map(|(name, line)| (name.to_owned(), line))
}

pub(crate) fn peers(facts: &Facts) -> Option<PeerFile> {
    PeerFile::parse(facts.answer(PEERS)?, nodeguard::PEERS.as_ref()).ok()
}

pub(crate) fn tunnel(facts: &Facts) -> Option<Report> {
    facts.json(TUNNEL)
}

pub(crate) fn keys(facts: &Facts) -> Option<Keys> {
    facts.json(KEYS)
}

pub(crate) fn guard(facts: &Facts) -> Option<Guard> {
    // The exit status is its health.
    serde_json::from_str(&facts.commands.get(GUARD)?.stdout).ok()
}

/// A part of `nodeguard status --json`.
#[derive(Debug, Deserialize)]
pub(crate) struct Guard {
    health: String,
    daemon: Option<Daemon>,
    /// `None`: it filters only the isolated ports.
    pub inbound: Option<Inbound>,
    conntrack: Option<Conntrack>,
}

#[derive(Debug, Deserialize)]
struct Conntrack {
    entries: u32,
    limit: u32,
}

#[derive(Debug, Deserialize)]
struct Daemon {
    refused: Vec<String>,
    /// Seconds since 1970.
    started: Option<i64>,
}

#[derive(Debug, Deserialize)]
pub(crate) struct Inbound {
    pub mode: InboundMode,
    confirmation: String,
    #[serde(default)]
    pub audited: Vec<Audited>,
}

/// Traffic that `enforce` would drop.
#[derive(Debug, Deserialize)]
pub(crate) struct Audited {
    pub source: IpAddr,
    pub protocol: String,
    pub port: Option<u16>,
    pub packets: u64,
}

impl Guard {
    /// Whether it has audited since this time or longer, and has found nothing that `enforce` would drop.
    pub(crate) fn is_quiet_since(&self, time: i64) -> bool {
        let started = self.daemon.as_ref().and_then(|it| it.started);
        started.is_some_and(|it| it <= time)
            && self
                .inbound
                .as_ref()
                .is_some_and(|it| it.audited.is_empty())
    }

    /// A warning if the connection tracking table is filling up.
    pub(crate) fn conntrack_warning(&self) -> Option<String> {
        let table = self.conntrack.as_ref()?;
        let percent = (u64::from(table.entries) * 100).checked_div(table.limit.into())?;
        (percent >= config::guard::CONNTRACK_WARNING_PERCENT).then(|| {
            format!(
                "its connection tracking table is {percent}% full: see `nodeguard status` there"
            )
        })
    }

    /// Why the guard's files are not permanently active, if they are not.
    pub(crate) fn fault(&self) -> Option<String> {
        let confirmation = self.inbound.as_ref().map(|it| it.confirmation.as_str());
        let refused = self.daemon.as_ref().map(|it| it.refused.first());
        let fault = match (self.health.as_str(), refused, confirmation) {
            ("ok" | "degraded", Some(None), None | Some("confirmed")) => return None,
            ("ok" | "degraded", Some(None), Some("pending")) => {
                "has a change that is not confirmed"
            }
            ("ok" | "degraded", Some(None), _) => {
                "rolled back a change that no SSH connection confirmed"
            }
            ("ok" | "degraded", Some(Some(reason)), _) => &format!(
                "refuses its files ({})",
                crate::model::untrusted::line(reason)
            ),
            ("ok" | "degraded", None, _) => "is not running, so it follows no changes",
            _ => "is not enforcing",
        };
        Some(format!("the node guard {fault}"))
    }
}
