//! What the host's distribution has to provide.

use config::cluster::ProxyMode;

use super::Host;

/// A program that components run.
pub(super) struct Program {
    pub(super) name: &'static str,
    package: &'static str,
    /// The component that does not work without it.
    user: &'static str,
}

/// flannel masquerades with iptables whichever mode kube-proxy has.
#[rustfmt::skip]
pub(super) const PROGRAMS: [Program; 5] = [
    Program { name: "ip", package: "iproute2", user: "flannel" },
    Program { name: "iptables", package: "iptables", user: "flannel" },
    Program { name: "nft", package: "nftables", user: "kube-proxy" },
    Program { name: "mount", package: "mount", user: "kubelet" },
    Program { name: "mkfs.ext4", package: "e2fsprogs", user: "storage" },
];

pub(super) fn check(host: &Host<'_>, wrong: &mut impl FnMut(bool, String)) {
    let (spec, setup) = (host.view.spec, &host.seen.facts.setup);
    let is_nftables = spec.networks.proxy == ProxyMode::Nftables;
    let install = |package: &str| match super::system::is_debian(host) {
        true => format!("`apt-get install {package}`"),
        false => format!("install the equivalent of Debian's package {package}"),
    };
    for Program {
        name,
        package,
        user,
    } in PROGRAMS
    {
        if !setup.missing_programs.contains(name)
            || !host.has(user)
            || (name == "nft" && !is_nftables)
        {
            continue;
        }
        // The file may switch a running kube-proxy to the mode that needs it.
        let is_backend = name == if is_nftables { "nft" } else { "iptables" };
        wrong(
            host.installs(user) || (is_backend && host.starts("kube-proxy")),
            format!(
                "{name} is not installed, and {user} needs it: {}",
                install(package)
            ),
        );
    }
    let lacks_btrfs = host.seen.inventory().is_some_and(|it| !it.has_btrfs);
    if lacks_btrfs && host.has("storage") && host.view.stack.supports_volume_snapshots {
        let fix = install("btrfs-progs");
        wrong(
            false,
            format!(
                "it lacks Btrfs or its tools, so its volumes get no snapshots and each backup pauses their writes: {fix}"
            ),
        );
    }
    if !setup.lacks_ca_certificates {
        return;
    }
    let mut lacks = |fatal, effect: &str| {
        let fix = install("ca-certificates");
        wrong(
            fatal,
            format!("it has no CA certificates, so {effect}: {fix}"),
        );
    };
    if host.has("registrar") && spec.registry.iter().all(|it| it.ca.is_none()) {
        lacks(
            host.installs("registrar"),
            "it cannot verify the route registry",
        );
    } else if host.view.runs_pods(host.seen.role) && spec.image_pulls.ca.is_none() {
        lacks(false, "it cannot pull images over HTTPS");
    }
}
