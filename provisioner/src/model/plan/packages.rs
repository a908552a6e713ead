//! The one list of what Gatehouse needs from a host's distribution. Pure.

use agent::facts::Condition;
use config::cluster::ProxyMode;

use super::{Seen, View};
use crate::model::render;

/// A Debian package that some hosts need. Ubuntu uses the same names.
#[derive(Debug)]
pub(crate) struct Package {
    pub(crate) name: &'static str,
    /// The program by which its presence is recognised. `None` stands for the system's CA certificates.
    pub(crate) program: Option<&'static str>,
    /// What the host needs it for.
    pub(crate) purpose: &'static str,
    /// Whether a new machine of a cluster gets it in its first boot, before its role is known.
    pub(crate) is_in_user_data: bool,
    need: fn(&View<'_>, &Roles) -> Need,
}

/// How much one host needs a package.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Need {
    None,
    /// A feature is missing without it, and everything else works.
    Feature,
    /// This component cannot be installed without it.
    Install(&'static str),
    /// kube-proxy cannot start without it, and this component cannot be installed.
    ProxyBackend(&'static str),
}

/// The names of a host's components, whether it runs pods, and whether it is a master, which on a platform may get a broker.
struct Roles {
    components: Vec<&'static str>,
    runs_pods: bool,
    is_master: bool,
}

impl Roles {
    fn has(&self, component: &str) -> bool {
        self.components.contains(&component)
    }

    fn to_install(&self, component: &'static str) -> Need {
        match self.has(component) {
            true => Need::Install(component),
            false => Need::None,
        }
    }
}

fn feature_if(is_used: bool) -> Need {
    if is_used { Need::Feature } else { Need::None }
}

/// `docs/operator/clusters/hosts.md` lists them too.
pub(crate) const PACKAGES: [Package; 8] = [
    Package {
        name: "iproute2",
        program: Some("ip"),
        purpose: "the pod network",
        is_in_user_data: true,
        need: |_, roles| roles.to_install("flannel"),
    },
    Package {
        name: "iptables",
        program: Some("iptables"),
        purpose: "the pod network",
        is_in_user_data: true,
        // flannel masquerades with iptables whichever mode kube-proxy has.
        need: |view, roles| match view.spec.networks.proxy {
            ProxyMode::Nftables => roles.to_install("flannel"),
            _ if roles.has("kube-proxy") => Need::ProxyBackend("flannel"),
            _ => roles.to_install("flannel"),
        },
    },
    Package {
        name: "nftables",
        program: Some("nft"),
        purpose: "kube-proxy",
        is_in_user_data: true,
        need: |view, roles| match view.spec.networks.proxy {
            ProxyMode::Nftables if roles.has("kube-proxy") => Need::ProxyBackend("kube-proxy"),
            _ => Need::None,
        },
    },
    Package {
        name: "mount",
        program: Some("mount"),
        purpose: "kubelet",
        is_in_user_data: true,
        need: |_, roles| roles.to_install("kubelet"),
    },
    Package {
        name: "e2fsprogs",
        program: Some("mkfs.ext4"),
        purpose: "volumes",
        is_in_user_data: true,
        need: |_, roles| roles.to_install("storage"),
    },
    Package {
        name: "socat",
        program: Some("socat"),
        purpose: "`kubectl port-forward`",
        is_in_user_data: false,
        need: |_, roles| feature_if(roles.has("docker")),
    },
    Package {
        name: "python3-openstacksdk",
        program: Some("openstack-inventory"),
        purpose: "the OpenStack provider",
        is_in_user_data: false,
        need: |view, roles| match view.part.edge() {
            Some(platform) if platform.spec().openstack.is_some() && roles.is_master => {
                Need::Install("broker")
            }
            _ => Need::None,
        },
    },
    Package {
        name: "ca-certificates",
        program: None,
        purpose: "verifying HTTPS servers",
        is_in_user_data: true,
        need: |view, roles| {
            let spec = view.spec;
            if roles.has("registrar") && spec.registry.iter().all(|it| it.ca.is_none()) {
                return Need::Install("registrar");
            }
            let mut acme = view.part.edge().into_iter().flat_map(|it| &it.spec().acme);
            let uses_public_ca = roles.has("router") && acme.any(|it| it.value.ca.is_none());
            feature_if(uses_public_ca || roles.runs_pods && spec.image_pulls.ca.is_none())
        },
    },
];

/// The packages that a host needs and lacks.
pub(crate) fn missing(view: &View<'_>, seen: &Seen<'_>) -> Vec<(&'static Package, Need)> {
    let setup = &seen.facts.setup;
    let is_absent = |package: &&Package| match package.program {
        Some(program) => setup.missing_programs.contains(program),
        None => setup.lacks_ca_certificates,
    };
    let absent = Vec::from_iter(PACKAGES.iter().filter(is_absent));
    if absent.is_empty() {
        return Vec::new();
    }
    let components = render::components(&view.context(seen));
    let roles = Roles {
        components: components.iter().map(|it| it.name).collect(),
        runs_pods: view.runs_pods(seen.role),
        is_master: seen.role.is_master(),
    };
    let needs = absent.into_iter().map(|it| (it, (it.need)(view, &roles)));
    needs.filter(|(_, need)| *need != Need::None).collect()
}

/// The packages that a plan installs on a host.
pub(crate) struct Installation {
    pub(crate) packages: Vec<&'static Package>,
    /// Whether the run fails without them.
    pub(crate) is_required: bool,
}

/// `None` if nothing is missing or apt has no source, or if only features lack packages and those were tried recently.
pub(crate) fn installation(view: &View<'_>, seen: &Seen<'_>) -> Option<Installation> {
    let missing = missing(view, seen);
    let is_required = missing.iter().any(|(_, need)| match need {
        Need::None | Need::Feature => false,
        Need::Install(component) => !is_installed(view, seen, component),
        Need::ProxyBackend(_) => true,
    });
    let conditions = &seen.facts.setup.system.conditions;
    let is_due = is_required || !conditions.contains(&Condition::PackagesTried);
    (!missing.is_empty() && has_mirror(seen) && is_due).then(|| Installation {
        packages: missing.iter().map(|it| it.0).collect(),
        is_required,
    })
}

fn is_installed(view: &View<'_>, seen: &Seen<'_>, component: &str) -> bool {
    let components = render::components_named(&view.context(seen), |name| name == component);
    let mut units = components.iter().filter_map(|it| it.unit);
    units.all(|unit| seen.facts.has_own(unit))
}

/// Whether apt has a source on this host.
pub(crate) fn has_mirror(seen: &Seen<'_>) -> bool {
    !seen
        .facts
        .setup
        .system
        .conditions
        .contains(&Condition::NoPackageSource)
}

/// The command with which an operator installs these packages.
pub(crate) fn install_command(names: &[&str]) -> String {
    format!("apt-get update && apt-get install {}", names.join(" "))
}

#[cfg(test)]
mod tests {
    use super::PACKAGES;

    #[test]
    fn the_manual_lists_every_package() {
        let page = include_str!("../../../../docs/operator/clusters/hosts.md");
        for package in PACKAGES {
            assert!(
                page.contains(&format!("| `{}`", package.name)),
                "{package:?}"
            );
        }
    }
}
