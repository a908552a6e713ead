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
    /// Its name in plans.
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
    Phase { name: "record", about: "hosts store the cluster's identity, and masters list the hosts", parts: &[], plan: record::plan_arrivals },
    Phase { name: "bundle", about: "programs and images go into the hosts' stores", parts: &[], plan: bundle::plan },
    Phase { name: "guard", about: "every guard lets newcomers in, then newcomers get theirs", parts: &["nodeguard"], plan: guard::plan_arrivals },
    Phase { name: "authorities", about: "masters share authorities and keys", parts: &[], plan: authorities::plan },
    Phase { name: "etcd", about: "members join, one at a time", parts: &["etcd"], plan: etcd::plan },
    Phase { name: "network", about: "flannel spans the pods' network", parts: &["masters-etcd", "flannel"], plan: network::plan },
    Phase { name: "control plane", about: "API server, controllers and scheduler, master by master", parts: &["kube-apiserver", "admin", "kube-controller-manager", "kube-scheduler", "backup"], plan: control_plane::plan },
    Phase { name: "workers", about: "container runtime, kubelet and kube-proxy", parts: &["containerd", "docker", "images", "volumes", "masters", "kubelet", "kube-proxy"], plan: workers::plan },
    Phase { name: "add-ons", about: "cluster DNS and the ingress", parts: &[], plan: addons::plan },
    Phase { name: "mesh", about: "Linkerd, if the file asks for it, and then the ingress", parts: &["linkerd"], plan: mesh::plan },
    Phase { name: "registry", about: "names are leased, and hosts announce their routes", parts: &["registrar"], plan: registry::plan },
    Phase { name: "sizes", about: "hosts get another size, one by one", parts: &[], plan: sizes::plan },
    Phase { name: "departures", about: "hosts that are in the file no more are drained, taken out and reset", parts: &[], plan: nodes::plan_departures },
    Phase { name: CLOSING, about: "guards, registry and masters forget who has gone", parts: &["nodeguard"], plan: guard::plan_departures },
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
