//! The add-ons: what runs in the cluster itself. Each is one file with an [`Addon`], and an entry in [`ALL`].
//!
//! Its switch, downloads, images, installation, repair, health check and removal all follow from that.

mod access;
pub(crate) mod admission;
mod broker_users;
mod control_plane;
mod dns;
#[cfg(test)]
mod example;
pub(crate) mod gateway;
pub mod ingress;
pub(crate) mod linkerd;
mod load_balancer;
pub(crate) mod metrics_server;
pub(crate) mod network_policies;
pub(crate) mod pod_security;
pub(crate) mod storage;
mod volumes;

use std::collections::{BTreeMap, BTreeSet};

use agent::sha256;
use config::cluster::ClusterSpec;

use super::Manifest;
use crate::model::stack::{Stack, components};

/// The pod annotation with [`Addon::image_digest`].
pub(crate) const IMAGES: &str = "gatehouse/images";

/// In the order in which they are applied.
const ALL: &[Addon] = &[
    access::ADDON,
    broker_users::ADDON,
    network_policies::ADDON,
    admission::ADDON,
    pod_security::LEVEL,
    pod_security::POLICY,
    control_plane::ADDON,
    dns::ADDON,
    ingress::INGRESS_NGINX,
    ingress::F5,
    ingress::SERVICE_PORTS,
    volumes::ADDON,
    storage::ADDON,
    metrics_server::ADDON,
    gateway::ADDON,
    load_balancer::ADDON,
    linkerd::ADDON,
    #[cfg(test)]
    example::ADDON,
];

/// The descriptor of an add-on.
pub(crate) struct Addon {
    /// Its key under `addons` in `cluster.yaml`, if it has a switch.
    pub name: &'static str,
    enabled: Enabled,
    /// Its entries in `components.json`. While it is enabled, workers get their images and masters their other items.
    components: &'static [&'static str],
    /// Its objects. `None`: it has [its own installer](crate::installers).
    manifest: fn(&Input<'_>) -> Option<Manifest>,
}

/// When a cluster has an add-on.
enum Enabled {
    Always,
    /// Other settings decide, and their phase removes it.
    When(fn(&ClusterSpec, &Stack) -> bool),
    /// A field of its own decides, and switching it off removes it.
    Field(fn(&ClusterSpec, &Stack) -> bool),
    /// `addons.NAME` decides, and switching it off removes it. One that is on by default is off with a bundle that lacks it.
    Switch {
        default: bool,
    },
}

/// What a manifest is rendered from.
struct Input<'a> {
    spec: &'a ClusterSpec,
    stack: &'a Stack,
    images: &'a BTreeMap<String, String>,
}

impl Input<'_> {
    /// The reference of the image in a bundle item.
    fn image(&self, item: &str) -> &str {
        self.images.get(item).map_or("", String::as_str)
    }
}

impl Addon {
    pub(crate) fn is_enabled(&self, spec: &ClusterSpec, stack: &Stack) -> bool {
        match self.enabled {
            Enabled::Always => true,
            Enabled::When(condition) | Enabled::Field(condition) => condition(spec, stack),
            Enabled::Switch { default } => spec.addon(self.name).unwrap_or_else(|| {
                default && self.items().all(|it| stack.versions.contains_key(it))
            }),
        }
    }

    /// Its bundle items.
    pub(crate) fn items(&self) -> impl Iterator<Item = &'static str> {
        let components = self
            .components
            .iter()
            .filter_map(|it| components::named(it));
        components.flat_map(|it| it.items())
    }

    pub(super) fn images(&self) -> impl Iterator<Item = &'static str> {
        self.items().filter(|it| it.starts_with("images/"))
    }

    /// Changes with the content of its images, also under the same tags. `None` if it has none.
    pub(crate) fn image_digest(&self, stack: &Stack) -> Option<String> {
        let digests = String::from_iter(
            self.images()
                .filter_map(|it| stack.image_digests.get(it).cloned()),
        );
        (!digests.is_empty()).then(|| sha256::of(digests))
    }

    /// Its objects. Each pod template has the digest of the images, so that a rebuilt one replaces the pods.
    fn render(&self, input: &Input<'_>) -> Option<Manifest> {
        let mut manifest = (self.manifest)(input)?;
        if let Some(digest) = self.image_digest(input.stack) {
            for pod in manifest
                .objects
                .iter_mut()
                .filter_map(|it| it.pointer_mut("/spec/template"))
            {
                pod["metadata"]["annotations"][IMAGES] = digest.as_str().into();
            }
        }
        Some(manifest)
    }

    pub(super) fn binaries(&self) -> impl Iterator<Item = &'static str> {
        self.items().filter(|it| !it.starts_with("images/"))
    }
}

impl Manifest {
    /// Whether it belongs to the ingress.
    #[must_use]
    pub fn is_ingress(&self) -> bool {
        let mut objects = self.objects.iter();
        objects
            .any(|it| it["metadata"]["namespace"] == ingress::NAME && it["kind"] != "NetworkPolicy")
    }
}

pub(crate) fn enabled(spec: &ClusterSpec, stack: &Stack) -> impl Iterator<Item = &'static Addon> {
    ALL.iter().filter(|it| it.is_enabled(spec, stack))
}

fn switchable() -> impl Iterator<Item = &'static Addon> {
    ALL.iter()
        .filter(|it| matches!(it.enabled, Enabled::Switch { .. }))
}

/// Everything that is put into the cluster. `images` has the names of the bundle's images, by item: `images/dns.tar`.
#[must_use]
pub fn manifests(
    spec: &ClusterSpec,
    stack: &Stack,
    images: &BTreeMap<String, String>,
) -> Vec<Manifest> {
    let input = Input {
        spec,
        stack,
        images,
    };
    enabled(spec, stack)
        .filter_map(|it| it.render(&input))
        .collect()
}

/// The manifests of the add-ons that are switched off, without their images.
pub(crate) fn switched_off(spec: &ClusterSpec, stack: &Stack) -> Vec<Manifest> {
    let input = Input {
        spec,
        stack,
        images: &BTreeMap::new(),
    };
    ALL.iter()
        .filter(|it| matches!(it.enabled, Enabled::Field(_) | Enabled::Switch { .. }))
        .filter(|it| !it.is_enabled(spec, stack))
        .filter_map(|it| (it.manifest)(&input))
        .collect()
}

/// The kinds of the enabled add-ons' objects, as kubectl takes them: `deployment.apps,service`.
pub(crate) fn kinds(spec: &ClusterSpec, stack: &Stack) -> String {
    let objects = manifests(spec, stack, &BTreeMap::new())
        .into_iter()
        .flat_map(|it| it.objects)
        .filter(|it| !gateway::needs_definitions(it));
    let kinds = objects.filter_map(|object| {
        let kind = agent::call::resource_of(object["kind"].as_str()?);
        Some(match object["apiVersion"].as_str()?.split_once('/') {
            Some((group, _)) => format!("{kind}.{group}"),
            None => kind,
        })
    });
    Vec::from_iter(BTreeSet::from_iter(kinds)).join(",")
}

/// Rejects a key under `addons` that switches nothing.
pub(crate) fn check_switches(spec: &ClusterSpec) -> Result<(), String> {
    let known = Vec::from_iter(switchable().map(|it| it.name));
    match spec.addons.keys().find(|it| !known.contains(&it.as_str())) {
        Some(name) => Err(format!(
            "addons.{name}: no such add-on has a switch: use one of {}",
            known.join(", ")
        )),
        None => Ok(()),
    }
}

/// The versions of the items that a cluster uses, its add-ons' included.
pub(crate) fn versions_in_use(spec: &ClusterSpec, stack: &Stack) -> BTreeMap<String, String> {
    let mut items = stack.items(spec);
    items.extend(enabled(spec, stack).flat_map(Addon::items));
    // It runs on the operator's or the broker's machine.
    items.insert("restic");
    let mut versions = stack.versions.clone();
    versions.retain(|item, _| items.contains(item.as_str()));
    versions
}
