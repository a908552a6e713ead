//! What masters are asked about etcd, and what their answers mean. A missing or unparsable answer is `None`: unknown.

use std::collections::BTreeMap;
use std::net::IpAddr;

use agent::call::{Call, EtcdRead};
use agent::facts::Facts;
use serde::Deserialize;
use serde_json::Value;
use store::etcd::api::MemberListResponse;
pub(crate) use store::etcd::api::{Member, StatusResponse as Status};

use super::Masters;
use crate::model::problem::{Code, Problem};
use crate::model::render::etcd::{QUOTA_VARIABLE, UNIT};
use crate::model::render::flannel;
use crate::model::target::{Remedy, Target};

/// Holds the version of etcd's users and roles once authentication is on.
pub(crate) const ACCOUNTS_KEY: &str = "/gatehouse/accounts";

/// Exists on a master whose last defragmentation left the database nearly full. It holds the time, in seconds since 1970.
pub(crate) const STILL_FULL: &str = "/var/lib/gatehouse/etcd-full";

/// etcd's own quota, which applies where the unit sets none.
const DEFAULT_QUOTA_BYTES: u64 = 2 << 30;

/// etcd, as all masters report it.
#[derive(Clone, Debug)]
pub(crate) struct EtcdState {
    /// By master, in the order of the cluster file.
    masters: Vec<(String, LocalMember)>,
    /// The value of [`ACCOUNTS_KEY`]; empty if it is not set.
    pub accounts: Option<String>,
    /// flannel's configuration; empty if it is not set.
    pub network: Option<String>,
    /// flannel's leases.
    pub leases: Option<Vec<Lease>>,
}

impl EtcdState {
    pub(super) fn parse(masters: Masters<'_>) -> Self {
        let value = |query| masters.output(query).map(|it| it.trim_end_matches('\n'));
        let local = masters
            .iter()
            .map(|it| (it.host.name.clone(), LocalMember::parse(it.facts)));
        Self {
            masters: local.collect(),
            accounts: value("etcd-accounts").map(str::to_owned),
            network: value("etcd-network").map(str::to_owned),
            leases: value("etcd-subnets").map(leases),
        }
    }

    /// What the member on a host reports. Everything is unknown unless the host is a master that was inspected.
    #[must_use]
    pub(crate) fn on(&self, host: &str) -> &LocalMember {
        static UNKNOWN: LocalMember = LocalMember {
            members: None,
            status: None,
            quota_bytes: None,
            still_full: None,
            is_joining: false,
            health: None,
        };
        let found = self.masters.iter().find(|(name, _)| name == host);
        found.map_or(&UNKNOWN, |(_, local)| local)
    }

    fn all(&self) -> impl Iterator<Item = &LocalMember> {
        self.masters.iter().map(|(_, local)| local)
    }

    /// The member list of the first master that answers. Preflight checks that all masters agree.
    #[must_use]
    pub(crate) fn members(&self) -> Option<&[Member]> {
        self.all().find_map(|it| it.members.as_deref())
    }

    /// Every alarm that a master reports.
    #[must_use]
    pub(crate) fn alarms(&self) -> Vec<Alarm> {
        let statuses = self.all().filter_map(|it| it.status.as_ref());
        let mut alarms: Vec<Alarm> = statuses.flat_map(Alarm::all).collect();
        alarms.sort();
        alarms.dedup();
        alarms
    }

    /// Whether a host has a voting member that responds. Unknown unless some member is healthy.
    pub(crate) fn is_healthy(&self, host: &str) -> Option<bool> {
        let Some(member) = self
            .members()?
            .iter()
            .find(|it| it.name == host && !it.learner)
        else {
            return Some(false);
        };
        let mut endpoints = self.all().filter_map(|it| it.health.as_ref()).flatten();
        endpoints
            .any(|(_, is_healthy)| *is_healthy)
            .then(|| !self.is_unwell(member))
    }

    /// Whether a member does not answer that master which reaches most of them.
    #[must_use]
    pub(crate) fn is_unwell(&self, member: &Member) -> bool {
        let reports = self.all().filter_map(|it| it.health.as_ref());
        let widest = reports.max_by_key(|them| them.values().filter(|it| **it).count());
        widest.is_some_and(|them| {
            member
                .clients
                .iter()
                .any(|url| them.get(url) == Some(&false))
        })
    }
}

/// What the member on one master reports.
#[derive(Clone, Debug)]
pub(crate) struct LocalMember {
    /// The member list.
    pub members: Option<Vec<Member>>,
    /// Its own status.
    pub status: Option<Status>,
    /// Its quota. Before etcd 3.6 it is read from the unit's environment.
    pub quota_bytes: Option<u64>,
    /// The time in [`STILL_FULL`].
    pub still_full: Option<i64>,
    /// Whether it runs and has no vote yet: it then refuses to list its members.
    pub is_joining: bool,
    /// By client URL.
    health: Option<BTreeMap<String, bool>>,
}

impl LocalMember {
    fn parse(facts: &Facts) -> Self {
        let status: Option<Status> = facts.json("etcd-status");
        let reported = status
            .as_ref()
            .map(|it| it.quota_bytes)
            .filter(|it| *it > 0);
        let configured = || {
            let environment = facts.answer("etcd-environment")?;
            let mut variables = environment.strip_prefix("Environment=")?.split_whitespace();
            let value = variables.find_map(|it| it.strip_prefix(QUOTA_VARIABLE)?.strip_prefix('='));
            value.map_or(Some(DEFAULT_QUOTA_BYTES), |it| it.parse().ok())
        };
        let listing = facts.commands.get("etcd-members");
        Self {
            members: facts.answer("etcd-members").and_then(parse_members),
            status,
            quota_bytes: reported.or_else(configured),
            still_full: facts
                .answer("etcd-full")
                .and_then(|it| it.trim().parse().ok()),
            is_joining: listing.is_some_and(|it| it.stderr.contains("not supported for learner")),
            health: facts.json("etcd-health"),
        }
    }

    /// Whether it lists the members.
    #[must_use]
    pub(crate) fn responds(&self) -> bool {
        self.members.is_some()
    }

    /// Whether it is the leader.
    #[must_use]
    pub(crate) fn leads(&self) -> bool {
        self.status.as_ref().is_some_and(Status::leads)
    }
}

/// An entry of `etcdctl endpoint status`.
#[derive(Deserialize)]
pub(crate) struct Report {
    #[serde(rename = "Endpoint")]
    pub(crate) endpoint: String,
    #[serde(rename = "Status")]
    pub(crate) status: Status,
}

/// An alarm. While one is raised, the whole cluster refuses writes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Alarm {
    /// `NOSPACE` or `CORRUPT`.
    pub kind: String,
    /// The member that raised it.
    pub member: Option<u64>,
}

impl Alarm {
    /// Whether a database has reached its quota.
    #[must_use]
    pub(crate) fn is_no_space(&self) -> bool {
        self.kind == "NOSPACE"
    }

    /// What it means and what to do.
    #[must_use]
    pub(crate) fn problem(&self, target: &Target) -> Problem {
        let (code, cause, remedy) = if self.is_no_space() {
            (
                Code::EtcdSize,
                "its database has reached the quota",
                Remedy::Run("etcd defragment"),
            )
        } else {
            (
                Code::EtcdData,
                "its members' data is inconsistent",
                Remedy::Restore,
            )
        };
        let what = format!(
            "etcd has raised the {} alarm and rejects writes, because {cause}",
            self.kind
        );
        code.at("etcd", false, what).with_remedy(target, remedy)
    }

    /// The alarms of the whole cluster.
    fn all(status: &Status) -> impl Iterator<Item = Self> {
        status.errors.iter().filter_map(|error| {
            let field = |name| {
                let (_, rest) = error.split_once(name)?;
                let mut words = rest.trim_start().split(|it: char| !it.is_alphanumeric());
                words.next()
            };
            Some(Alarm {
                kind: field("alarm:")?.to_owned(),
                member: field("memberID:").and_then(|it| it.parse().ok()),
            })
        })
    }
}

/// What a master is asked about etcd.
pub(crate) fn questions() -> BTreeMap<String, Call> {
    let get = |key: &str| Call::Etcd(EtcdRead::Value(key.to_owned()));
    let environment = ["systemctl", "show", "--property=Environment", UNIT].map(str::to_owned);
    let subnets = EtcdRead::Prefix(flannel::SUBNETS.to_owned());
    [
        ("etcd-members", Call::Etcd(EtcdRead::Members)),
        ("etcd-health", Call::Etcd(EtcdRead::Health)),
        ("etcd-status", Call::Etcd(EtcdRead::Status)),
        ("etcd-full", Call::File(STILL_FULL.to_owned())),
        ("etcd-accounts", get(ACCOUNTS_KEY)),
        ("etcd-network", get(flannel::NETWORK_KEY)),
        ("etcd-subnets", Call::Etcd(subnets)),
        ("etcd-environment", Call::Command(environment.into())),
    ]
    .map(|(name, call)| (name.to_owned(), call))
    .into()
}

/// A list always includes the member that gives it, so an empty one is no answer.
pub(crate) fn parse_members(answer: &str) -> Option<Vec<Member>> {
    let MemberListResponse { members } = serde_json::from_str(answer).ok()?;
    (!members.is_empty()).then_some(members)
}

/// A host's lease in etcd.
#[derive(Clone, Debug)]
pub(crate) struct Lease {
    /// The first address of its subnet, which other hosts route to.
    pub gateway: String,
    /// The host's address.
    pub address: IpAddr,
    /// The MAC address of its VXLAN device.
    pub mac: String,
}

/// Parses keys and values on alternating lines.
pub(crate) fn leases(listed: &str) -> Vec<Lease> {
    let lines: Vec<&str> = listed.lines().collect();
    let lease = |pair: &[&str]| {
        let (gateway, _) = pair[0].strip_prefix(flannel::SUBNETS)?.split_once('-')?;
        let value: Value = serde_json::from_str(pair[1]).ok()?;
        let mac = value["BackendData"]["VtepMAC"].as_str();
        Some(Lease {
            gateway: gateway.to_owned(),
            address: value["PublicIP"].as_str()?.parse().ok()?,
            mac: mac.unwrap_or_default().to_owned(),
        })
    };
    lines.windows(2).filter_map(lease).collect()
}
