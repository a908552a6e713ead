//! What the ruleset takes from the node itself and not from the files.
//!
//! All of it only lets friends in sooner, or looks again where somebody else has changed a packet: what is not known yet, as
//! at a boot, opens nothing, and shuts out only pods that are routed without encapsulation.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use crate::devices::{Devices, Nature};
use crate::routes::Routes;

/// What kube-proxy in ipvs mode puts the addresses of Services on.
const KUBE_IPVS: &str = "kube-ipvs0";

/// A node as its ruleset finds it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Surroundings {
    /// By which devices it answers whom.
    pub routes: Routes,
    /// Its bridges, by index.
    pub bridges: BTreeSet<u32>,
    /// The hardware addresses of its devices.
    pub cards: BTreeSet<[u8; 6]>,
    /// Whether IPVS redirects packets here.
    pub has_ipvs: bool,
    /// The indices of its devices, by name.
    pub indices: BTreeMap<String, u32>,
}

impl Surroundings {
    /// Looks around, in the network namespace of the calling thread.
    #[must_use]
    pub fn look(devices: &Devices) -> Self {
        let routes = Routes::list().unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot list routes: falling back to a route lookup for each packet");
            Routes::default()
        });
        let links = || devices.links.iter();
        Self {
            routes,
            indices: links()
                .map(|(index, it)| (it.name.clone(), *index))
                .collect(),
            bridges: links()
                .filter(|(_, device)| device.nature == Nature::Bridge)
                .map(|(index, _)| *index)
                .collect(),
            cards: links().filter_map(|(_, device)| device.card).collect(),
            has_ipvs: links().any(|(_, device)| device.name == KUBE_IPVS) || has_virtual_servers(),
        }
    }
}

/// Whether IPVS has any server to send packets to. Its table has three lines of heading.
fn has_virtual_servers() -> bool {
    fs::read_to_string("/proc/thread-self/net/ip_vs").is_ok_and(|it| it.lines().nth(3).is_some())
}
