//! What each add-on with its own installer needs from the bundle, and when. The add-on's descriptor refers to its package.

use config::cluster::ClusterSpec;

use super::parts::{Hosts, Part, part};

/// The bundle items of an add-on. They are required only while it is enabled.
#[derive(Debug)]
pub(crate) struct Package {
    /// Its name, and the binaries that the masters get.
    pub(crate) installer: Part,
    /// The images that the workers get.
    pub(crate) images: &'static [&'static str],
    /// Whether `cluster.yaml` enables it.
    pub(crate) is_enabled: fn(&ClusterSpec) -> bool,
}

pub(crate) const LINKERD: Package = Package {
    installer: part("linkerd", Hosts::Masters, &["linkerd"]),
    images: &["images/linkerd-controller.tar", "images/linkerd-proxy.tar"],
    is_enabled: |spec| spec.components.linkerd,
};

pub(crate) const ALL: &[Package] = &[LINKERD];

pub(super) fn enabled(spec: &ClusterSpec) -> impl Iterator<Item = &'static Package> {
    ALL.iter().filter(|it| (it.is_enabled)(spec))
}
