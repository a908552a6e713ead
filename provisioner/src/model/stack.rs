//! The one table of what clusters are made of: parts, where they run, what of the bundle they need, which versions go
//! together. [`render`](crate::model::render) makes components out of it.

pub(crate) mod components;
mod flags;
pub mod ingress;
pub mod mutual_tls;
pub mod official;
pub(crate) mod pairs;
mod parts;
pub mod steps;

use std::collections::{BTreeMap, BTreeSet};

use agent::release::GatehouseRelease;
use config::cluster::{ClusterSpec, IngressController, Runtime, Version};
use config::roles::Role;
pub use flags::knows;
pub use parts::{Part, TABLE};

/// The first minor release of Kubernetes that has no dockershim.
const WITHOUT_DOCKERSHIM: u16 = 24;

/// The first whose kube-proxy speaks to the kernel itself and runs no `conntrack` (kubernetes/kubernetes#126847).
const WITHOUT_CONNTRACK: u16 = 32;

/// A choice of versions that go together.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stack {
    /// Kubernetes.
    pub kubernetes: Version,
    /// What runs containers.
    pub runtime: Runtime,
    /// Ingress controllers of the workers. The first one gets the requests.
    pub ingress: Vec<IngressController>,
    /// How routers reach the ingress.
    pub mutual_tls: mutual_tls::MutualTls,
    /// Whether there is a service mesh.
    pub linkerd: bool,
    /// Versions of the bundle's programs, by item.
    pub versions: BTreeMap<String, String>,
    /// The SHA-256 of the bundle's images, by item.
    pub image_digests: BTreeMap<String, String>,
    /// The release of the bundle's Gatehouse binaries. The features and defaults that this release adds wait for its bundle, so that
    /// they reach a cluster in its upgrade.
    pub release: GatehouseRelease,
    /// Whether the node guards enforce NetworkPolicies.
    pub network_policy: bool,
    /// Whether the API servers run without a default Pod Security level, and keep their binary.
    pub keeps_api_servers: bool,
    /// Whether the bundle has the controller and the relay for LoadBalancer Services, which only the separate agent contains.
    pub supports_load_balancers: bool,
    /// Whether they run. That also takes routers with TCP ports, and mutual TLS.
    pub load_balancers: bool,
    /// Whether the masters keep a second copy of their scheduled backups, if the cluster has a second host.
    pub copies_backups: bool,
    /// The entries of `domains` whose ownership is proven.
    pub domains: Vec<String>,
}

impl Stack {
    /// The stack of a cluster, if the bundle's versions go together: `versions` has them by item, such as `kubelet`. What it
    /// does not name is not judged.
    ///
    /// # Errors
    /// Every pair that is known to be bad: why, and what to take instead.
    pub fn choose(
        spec: &ClusterSpec,
        versions: &BTreeMap<String, String>,
    ) -> Result<Self, Vec<String>> {
        let preferred = if spec.version.minor < WITHOUT_DOCKERSHIM {
            Runtime::Docker
        } else {
            Runtime::Containerd
        };
        let stack = Self {
            kubernetes: spec.version,
            runtime: spec.runtime.unwrap_or(preferred),
            ingress: ingress::choose(spec, versions, None),
            mutual_tls: mutual_tls::MutualTls::default(),
            linkerd: spec.components.linkerd,
            versions: versions.clone(),
            image_digests: BTreeMap::new(),
            release: GatehouseRelease::Current,
            keeps_api_servers: false,
            supports_load_balancers: true,
            load_balancers: false,
            copies_backups: false,
            network_policy: spec.networks.policies == Some(true),
            domains: Vec::new(),
        };
        let wrong = pairs::wrong(spec, &stack);
        if wrong.is_empty() {
            Ok(stack)
        } else {
            Err(wrong)
        }
    }

    /// The parts that a host of this role has, in the order in which they are started.
    pub fn parts<'a>(
        &'a self,
        spec: &'a ClusterSpec,
        role: Role,
    ) -> impl Iterator<Item = &'static Part> + 'a {
        TABLE
            .iter()
            .filter(move |part| part.belongs(spec, self.runtime, role))
            .filter(|part| !part.name.starts_with("renewal") || self.release.is_current())
            .filter(|part| part.name != "storage" || self.has_storage())
            .filter(|part| part.name != "network-policy" || self.network_policy)
            .filter(|part| part.name != "pod-addresses" || self.release.is_current())
            .filter(|part| part.name != "egress-proxy" || filters_egress(spec))
            .filter(|part| part.name != "ingress-guard" || self.guards_ingresses())
            .filter(|part| {
                !["tcp-relay", "load-balancer"].contains(&part.name) || self.load_balancers
            })
    }

    /// Whether the masters close Ingresses that would bypass a protection. ingress-nginx merges them instead.
    #[must_use]
    pub fn guards_ingresses(&self) -> bool {
        self.ingress.contains(&IngressController::F5)
    }

    /// The item that runs the load balancers and the WireGuard daemon: the agent, or `provisioner` in a bundle without one.
    #[must_use]
    pub fn agent(&self) -> &'static str {
        match self.versions.contains_key(agent::binary::NAME) {
            true => agent::binary::NAME,
            false => "provisioner",
        }
    }

    /// Whether claims get volumes on demand. A bundle without restic could not back them up.
    #[must_use]
    pub fn has_storage(&self) -> bool {
        self.versions.contains_key("restic")
    }

    /// Whether kube-proxy runs `conntrack`.
    #[must_use]
    pub fn has_conntrack(&self) -> bool {
        self.kubernetes.minor < WITHOUT_CONNTRACK
    }

    /// Whether snapshots need `etcdutl`.
    #[must_use]
    pub fn needs_etcdutl(&self) -> bool {
        self.versions
            .get("etcd")
            .is_some_and(|it| needs_etcdutl(it))
    }

    /// An item's version, if the bundle has the item and the version is numeric.
    #[must_use]
    pub fn version(&self, item: &str) -> Option<Version> {
        numbers(self.versions.get(item)?)
    }

    /// What a part needs of the bundle.
    pub fn items_of(&self, part: &'static Part) -> impl Iterator<Item = &'static str> {
        let items = part.items.iter().copied();
        items
            .map(|item| match item {
                agent::binary::NAME => self.agent(),
                other => other,
            })
            .filter(|item| self.has_conntrack() || *item != "conntrack")
            .filter(|item| self.needs_etcdutl() || *item != "etcdutl")
    }

    /// What the bundle must hold for this cluster, other than its add-ons.
    #[must_use]
    pub fn items(&self, spec: &ClusterSpec) -> BTreeSet<&'static str> {
        spec.hosts()
            .flat_map(|(role, _)| self.parts(spec, role))
            .flat_map(|part| self.items_of(part))
            .chain(["kubectl"])
            .collect()
    }
}

/// Whether the API servers connect through the egress proxy. On a single host the tenant is root anyway.
pub(crate) fn filters_egress(spec: &ClusterSpec) -> bool {
    !spec.workers.is_empty()
}

/// From etcd 3.6 on, `etcdctl` can neither inspect nor restore a snapshot.
pub(crate) fn needs_etcdutl(etcd: &str) -> bool {
    numbers(etcd).is_some_and(|it| it >= at(3, 6, 0))
}

pub(crate) const fn at(major: u16, minor: u16, patch: u16) -> Version {
    Version {
        major,
        minor,
        patch,
    }
}

/// The numbers that a program's own spelling of its version begins with: `v1.20.2`, `20.10.24+dfsg1`, `3.5.30-1`.
pub(crate) fn numbers(text: &str) -> Option<Version> {
    let text = text.strip_prefix('v').unwrap_or(text);
    let end = text
        .find(|c: char| !c.is_ascii_digit() && c != '.')
        .unwrap_or(text.len());
    let mut numbers = text[..end].split('.').map(str::parse);
    Some(at(
        numbers.next()?.ok()?,
        numbers.next()?.ok()?,
        numbers.next().and_then(Result::ok).unwrap_or(0),
    ))
}
