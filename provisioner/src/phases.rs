//! Everything that happens to a cluster, in its order. Each phase has a file of its own: what it finds to do (pure), and
//! how that is done.

pub mod addons;
pub mod authorities;
pub mod bundle;
pub mod control_plane;
pub mod etcd;
pub mod guard;
pub mod ingress;
pub mod mesh;
pub mod network;
pub mod nodes;
pub(crate) mod poll;
pub mod record;
pub mod registry;
mod rollout;
pub mod sizes;
pub mod workers;

use crate::component::Component;
use crate::plan::{Plan, View};
use crate::render::{self, Context};

/// One phase.
#[derive(Debug)]
pub struct Phase {
    /// Its name in `plan --json`. Users see [`names::standard`](crate::plan::names::standard) of it.
    pub name: &'static str,
    /// What it is for.
    pub about: &'static str,
    /// The parts of [`stack`](crate::stack) that it installs, in this order.
    pub parts: &'static [&'static str],
    /// Adds what it finds to do.
    pub plan: fn(&Phase, &View<'_>, &mut Plan),
}

/// The last phase.
pub const CLOSING: &str = "closing";

/// Phases that are planned from the cluster's nodes and objects, and wait while those are unknown.
pub const NEED_THE_API: [&str; 6] = ["workers", "add-ons", "mesh", "sizes", "departures", CLOSING];

/// All of them, in their order.
#[rustfmt::skip]
pub const ALL: &[Phase] = &[
    Phase { name: "record", about: "record the cluster's identity on each host, and the host list on the masters", parts: &[], plan: record::plan_arrivals },
    Phase { name: "bundle", about: "upload binaries and images to the hosts", parts: &[], plan: bundle::plan },
    Phase { name: "guard", about: "allow new hosts in the existing node guards, then install theirs", parts: &["nodeguard"], plan: guard::plan_arrivals },
    Phase { name: "authorities", about: "distribute the CAs and keys to the masters", parts: &[], plan: authorities::plan },
    Phase { name: "etcd", about: "add and update members, one at a time", parts: &["etcd"], plan: etcd::plan },
    Phase { name: "network", about: "set up the pod network with flannel", parts: &["masters-etcd", "flannel"], plan: network::plan },
    Phase { name: "control plane", about: "API server, controller manager and scheduler, one master at a time", parts: &["kube-apiserver", "admin", "kube-controller-manager", "kube-scheduler", "backup"], plan: control_plane::plan },
    Phase { name: "workers", about: "container runtime, kubelet and kube-proxy", parts: &["containerd", "docker", "images", "volumes", "masters", "kubelet", "kube-proxy"], plan: workers::plan },
    Phase { name: "add-ons", about: "cluster DNS and the ingress controller", parts: &[], plan: addons::plan },
    Phase { name: "mesh", about: "Linkerd, if enabled, and then the ingress controller", parts: &["linkerd"], plan: mesh::plan },
    Phase { name: "registry", about: "lease the cluster's names and announce its routes", parts: &["registrar"], plan: registry::plan },
    Phase { name: "sizes", about: "resize hosts, one at a time", parts: &[], plan: sizes::plan },
    Phase { name: "departures", about: "drain, remove and reset hosts that are no longer in the cluster file", parts: &[], plan: nodes::plan_departures },
    Phase { name: CLOSING, about: "delete removed hosts from the node guards, the route registry and the host list", parts: &["nodeguard"], plan: guard::plan_departures },
];

impl Phase {
    /// What this phase installs on a host.
    #[must_use]
    pub fn components(&self, context: &Context<'_>) -> Vec<Component> {
        let mut components = render::components(context);
        components.retain(|component| self.parts.contains(&component.name));
        let place = |component: &Component| self.parts.iter().position(|it| *it == component.name);
        components.sort_by_key(place);
        components
    }
}
