//! The guard while no daemon runs: what the boot unit enforces, and what the kernel says.

use std::path::Path;

use config::guard::{GuardConfig, InboundMode};

use crate::audit::Audit;
use crate::compile::{AUDIT_COUNTER, compile};
use crate::conntrack_usage::ConntrackUsage;
use crate::deadline::Deadline;
use crate::devices::Devices;
use crate::load::extra_ports;
use crate::nft::drift::Integrity;
use crate::nft::{Nft, NftError};
use crate::policy::Policy;
use crate::policy::inbound::Inbound;
use crate::ruleset::Ruleset;
use crate::state::{StateError, Store};
use crate::status::{BpfStatus, Health, NftablesStatus, PolicyStatus, ROLLED_BACK, Status};
use crate::surroundings::Surroundings;
use crate::warnings::{Scene, warnings};

use super::Origin;
use super::report::{drop_statuses, inbound_status, of_nftables, ports};

/// What is enforced where no daemon is.
#[derive(Debug)]
pub struct Last {
    /// The last good policy, or the one that shuts everything isolated.
    pub policy: Policy,
    /// Which of the two.
    pub origin: Origin,
    /// Why there is no last good one, if one was stored.
    pub damage: Option<StateError>,
}

impl Last {
    fn good(config: Option<&GuardConfig>) -> Self {
        let store = store(config);
        let (stored, damage) = match store.load() {
            Ok(stored) => (stored, None),
            Err(error) => (None, Some(error)),
        };
        let (policy, origin) = match stored {
            Some(policy) => (policy, Origin::Stored),
            None => {
                let name = |it: fn(&GuardConfig) -> &str| config.map_or("", it);
                let (cluster, node) = (name(|it| &it.cluster), name(|it| &it.node));
                let shut = Policy::shut(cluster, node, config.map(|config| config.role));
                let extra = config.into_iter().flat_map(extra_ports);
                let mut shut = shut.with_ports(extra.chain(store.ports_named()));
                if let Some(config) = config
                    && let Some(mut inbound) = Inbound::of(config)
                {
                    // Nothing is known to be confirmed.
                    if config.inbound.iter().any(|it| it.confirm_within.is_some()) {
                        inbound.access.mode = InboundMode::Audit;
                    }
                    (shut.pods, shut.inbound) = (config.pods.ranges.clone(), Some(inbound));
                }
                (shut, Origin::Shut)
            }
        };
        Self {
            policy,
            origin,
            damage,
        }
    }

    /// Like [`Last::good`], but rolls back a change whose deadline passed while no daemon ran.
    pub(super) fn settled(config: Option<&GuardConfig>) -> Self {
        let mut last = Self::good(config);
        let runtime = config.map_or_else(|| Path::new(crate::RUNTIME), |config| &config.runtime);
        if last.policy.pending().is_some() && Deadline::load(runtime).has_passed() {
            last.policy = last.policy.rolled_back();
            tracing::error!("{ROLLED_BACK}");
            // If this fails, the next reader finds the same deadline.
            let _ = store(config).save(&last.policy);
        }
        last
    }
}

fn store(config: Option<&GuardConfig>) -> Store {
    Store::new(config.map_or_else(|| Path::new(crate::STATE), |config| &config.state))
}

/// Enforces the last good policy, or shuts everything isolated where there is none. For the boot
/// unit.
///
/// # Errors
/// If nftables cannot be had.
pub fn hold(config: Option<&GuardConfig>) -> Result<Last, NftError> {
    let last = Last::settled(config);
    // There is no network to look around in yet.
    Nft::open()?.replace(&compile(&last.policy, &Surroundings::default()))?;
    Ok(last)
}

/// Like [`hold`], but what an earlier daemon enforces is left as it is: better than the last good
/// policy of a folder that may not even be the right one. For a daemon that cannot start. `None`:
/// something was in force.
///
/// # Errors
/// If nftables cannot be had.
pub fn hold_if_open() -> Result<Option<Last>, NftError> {
    let mut nft = Nft::open()?;
    let is_pending = Last::good(None).policy.pending().is_some();
    let last = Last::settled(None);
    let has_rolled_back = is_pending && last.policy.pending().is_none();
    if !has_rolled_back && nft.is_there()? {
        return Ok(None);
    }
    if has_rolled_back {
        // The attached programs still enforce the change.
        let _ = crate::bpf::teardown(&Path::new(crate::RUNTIME).join("bpf"));
    }
    nft.replace(&compile(&last.policy, &Surroundings::default()))?;
    Ok(Some(last))
}

/// What is different, but for routes that have changed since: nobody is let in by a way alone.
fn drift_of(nft: &mut Nft, ruleset: &Ruleset) -> Result<Vec<String>, NftError> {
    Ok(match nft.look(ruleset)? {
        Integrity::Intact => Vec::new(),
        Integrity::Drifted { unexplained, .. } => unexplained,
    })
}

/// How the node is doing while no daemon answers.
///
/// # Errors
/// If nftables cannot be asked.
pub fn status_without_daemon(config: Option<&GuardConfig>) -> Result<Status, NftError> {
    let Last {
        policy,
        origin,
        damage,
    } = Last::good(config);
    let devices = Devices::list().unwrap_or_default();
    let around = Surroundings::look(&devices);
    let mut nft = Nft::open()?;
    // A daemon has left it as it found the node, the boot unit as there was nothing to be found yet.
    let mut ruleset = compile(&policy, &around);
    let mut what = drift_of(&mut nft, &ruleset)?;
    if !what.is_empty() {
        let at_boot = compile(&policy, &Surroundings::default());
        if drift_of(&mut nft, &at_boot)?.is_empty() {
            (ruleset, what) = (at_boot, Vec::new());
        }
    }
    let enforcing = what.is_empty();
    let mut problems = vec![
        "the daemon is not running: configuration changes are not applied and rules are not \
         repaired"
            .to_owned(),
    ];
    problems.extend(damage.map(|error| format!("cannot read the last good policy: {error}")));
    problems.extend(what.into_iter().map(|what| format!("nftables: {what}")));
    let conntrack = ConntrackUsage::read();
    problems.extend(conntrack.problem());
    let mut audit = Audit::default();
    let drops = if enforcing {
        let counts = nft.counts(&ruleset)?;
        audit.read(&counts, AUDIT_COUNTER);
        of_nftables(&counts)
            .into_iter()
            .filter(|(_, packets)| *packets > 0)
            .collect()
    } else {
        Default::default()
    };
    Ok(Status {
        node: policy.node.clone(),
        cluster: policy.cluster.clone(),
        role: policy.role.to_string(),
        health: if enforcing {
            Health::Degraded
        } else {
            Health::Open
        },
        problems,
        warnings: warnings(&policy, &Scene::look(&devices, &around)),
        daemon: None,
        policy: enforcing.then(|| PolicyStatus {
            origin: origin.as_str().to_owned(),
            applied: 0,
            nodes: policy.nodes.len(),
            routers: policy.routers.len(),
            peers: policy.peers(),
            ports: ports(&policy),
        }),
        nftables: NftablesStatus {
            enforcing,
            owned: false,
        },
        bpf: BpfStatus {
            loaded: false,
            problem: Some("unknown without the daemon; its programs stay attached".to_owned()),
            devices: Vec::new(),
        },
        drops: drop_statuses(&policy, &drops),
        inbound: inbound_status(&policy, &audit),
        conntrack,
    })
}
