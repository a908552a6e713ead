//! How the host is set up apart from the cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::IpAddr;
use std::os::unix::fs::MetadataExt;

use anyhow::Result;
use nix::sys::statvfs::statvfs;

use super::super::receipt::Receipt;
use super::super::tree::Tree;
use super::super::{routes, run, traces};
use crate::component::Trace;
use crate::facts::{Place, Proxy, Setup, SetupQuery};
use crate::layout;
use crate::tunnel;

/// Where systemd looks for drop-ins. Of two files with one name, the one in the later directory counts.
const UNIT_DIRECTORIES: [&str; 5] = [
    "/lib/systemd/system",
    "/usr/lib/systemd/system",
    "/usr/local/lib/systemd/system",
    "/run/systemd/system",
    "/etc/systemd/system",
];

/// The bundles that Go programs look for on Linux (`crypto/x509/root_linux.go`), as far as current distributions have them.
const CA_BUNDLES: [&str; 4] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
];

pub(super) fn look(
    tree: &Tree,
    query: &SetupQuery,
    units: &[String],
    receipt: &Receipt,
) -> Result<Setup> {
    let places = query.paths.iter();
    let places = places.map(|path| Ok((path.clone(), place(tree, path, receipt)?)));
    let has_content = |path: &str| {
        let found = tree.at(path).ok().and_then(|it| it.metadata().ok());
        found.is_some_and(|it| it.is_file() && it.len() > 0)
    };
    let is_installed = |program: &str| {
        let mut directories = run::SYSTEM_PATH.split(':');
        directories.any(|it| has_content(&format!("{it}/{program}")))
    };
    let missing = query.programs.iter().filter(|it| !is_installed(it));
    let overrides = units.iter();
    let overrides = overrides.filter_map(|it| Some((it.clone(), overriding(tree, it)?)));
    let is_config = |it: &String| {
        [".conf", ".conflist", ".json"]
            .iter()
            .any(|end| it.ends_with(end))
    };
    let is_foreign = |it: &String| receipt.trace(&Trace::Device(it.clone())).is_none();
    let environment = run::system(&["systemctl", "show-environment"], 10);
    let ssh = super::ssh::look();
    let has_tun = tree.at("/dev/net/tun").is_ok_and(|it| it.exists());
    Ok(Setup {
        places: places.collect::<Result<_>>()?,
        missing_programs: missing.cloned().collect(),
        lacks_ca_certificates: !CA_BUNDLES.into_iter().any(has_content),
        overrides: overrides.collect(),
        cni_configs: names(tree, "/etc/cni/net.d").filter(is_config).collect(),
        devices: devices(tree).into_iter().filter(is_foreign).collect(),
        routes: routes::list().ok(),
        loopback_resolver: loopback_resolver(tree),
        name_servers: upstream_name_servers(tree),
        system: super::system::look(tree, &query.sysctls),
        ssh_ports: ssh.ports,
        ssh_client: ssh.client,
        has_own_ssh_methods: ssh.has_own_methods,
        accepts_ssh_passwords: ssh.accepts_passwords,
        has_wireguard: super::kernel::has_wireguard(tree)
            || has_tun && is_installed(tunnel::USERSPACE),
        proxy: proxy(&environment.unwrap_or_default()),
        available_memory_bytes: super::machine::memory(
            &text(tree, "/proc/meminfo"),
            "MemAvailable:",
        ),
    })
}

fn place(tree: &Tree, path: &str, receipt: &Receipt) -> Result<Place> {
    let at = tree.at(path)?;
    let foreign = match receipt.trace(&Trace::Folder(path.to_owned())) {
        Some(_) => None,
        None => traces::foreign(tree, path)?,
    };
    let target = at.canonicalize().or_else(|_| fs::read_link(&at));
    let private = at
        .metadata()
        .ok()
        .filter(|it| it.is_dir() && it.mode() & 0o001 == 0);
    let existing = at.ancestors().find(|it| it.exists()).unwrap_or(&at);
    let space = statvfs(existing).ok();
    Ok(Place {
        link: target
            .ok()
            .filter(|_| at.is_symlink())
            .map(|it| it.display().to_string()),
        foreign: foreign.map(|it| it.display().to_string()),
        private_to: private.map(|it| it.uid()),
        file_system: existing.metadata().map_or(0, |it| it.dev()),
        free_bytes: space.map_or(0, |it| it.blocks_available() * it.fragment_size()),
    })
}

/// The drop-in that gives a unit another command line. systemd lists none for a unit that does not exist yet.
fn overriding(tree: &Tree, unit: &str) -> Option<String> {
    let mut drop_ins = BTreeMap::new();
    for directory in UNIT_DIRECTORIES.map(|it| format!("{it}/{unit}.d")) {
        for name in names(tree, &directory).filter(|it| it.ends_with(".conf")) {
            drop_ins.insert(name.clone(), format!("{directory}/{name}"));
        }
    }
    let is_command = |line: &str| line.split('=').next().map(str::trim) == Some("ExecStart");
    let mut paths = drop_ins.into_values();
    paths.find(|it| text(tree, it).lines().any(is_command))
}

/// From /proc, which follows the network namespace.
fn devices(tree: &Tree) -> BTreeSet<String> {
    let table = text(tree, "/proc/net/dev");
    let names = table.lines().filter_map(|it| Some(it.split_once(':')?.0));
    names.map(|it| it.trim().to_owned()).collect()
}

fn name_servers_in(tree: &Tree, path: &str) -> Vec<IpAddr> {
    let text = text(tree, path);
    let values = text.lines().filter_map(|it| it.strip_prefix("nameserver"));
    let addresses = values.filter_map(|it| it.split_whitespace().next()?.parse().ok());
    addresses.collect()
}

/// Follows the script that chooses the pods' name servers.
fn upstream_name_servers(tree: &Tree) -> Vec<IpAddr> {
    let mut lists = layout::RESOLV_CONFS.into_iter().map(|path| {
        let mut servers = name_servers_in(tree, path);
        servers.retain(|it| !it.is_loopback() && !it.is_unspecified());
        servers
    });
    lists.find(|it| !it.is_empty()).unwrap_or_default()
}

fn loopback_resolver(tree: &Tree) -> Option<IpAddr> {
    let own = name_servers_in(tree, layout::RESOLV_CONFS[0]);
    own.first()
        .copied()
        .filter(|_| upstream_name_servers(tree).is_empty())
}

/// Reads `systemctl show-environment` as Go's `httpproxy` reads its environment: upper case first.
fn proxy(environment: &str) -> Option<Proxy> {
    let value = |name: &str| {
        let mut pairs = environment.lines().filter_map(|it| it.split_once('='));
        let (_, value) = pairs.find(|(key, _)| *key == name)?;
        // Unusual values are shown as $'...'.
        Some(value.trim_matches(['$', '\''])).filter(|it| !it.is_empty())
    };
    let variables = ["HTTPS_PROXY", "https_proxy", "HTTP_PROXY", "http_proxy"];
    let variable = variables.into_iter().find(|it| value(it).is_some())?;
    let bypass = value("NO_PROXY").or_else(|| value("no_proxy"));
    let bypass = bypass.into_iter().flat_map(|it| it.split(','));
    Some(Proxy {
        variable: variable.to_owned(),
        bypass: bypass.map(|it| it.trim().to_owned()).collect(),
    })
}

pub(super) fn text(tree: &Tree, path: &str) -> String {
    let bytes = tree.at(path).ok().and_then(|it| fs::read(it).ok());
    String::from_utf8_lossy(&bytes.unwrap_or_default()).into_owned()
}

pub(super) fn names(tree: &Tree, directory: &str) -> impl Iterator<Item = String> + use<> {
    let entries = tree.at(directory).ok().and_then(|it| fs::read_dir(it).ok());
    let entries = entries.into_iter().flatten().flatten();
    entries.map(|it| it.file_name().to_string_lossy().into_owned())
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub(crate) fn host(files: &[(&str, &str)]) -> (tempfile::TempDir, Tree) {
        let root = tempfile::tempdir().unwrap();
        let tree = Tree::new(root.path());
        for (path, text) in files {
            tree.make_above(path).unwrap();
            fs::write(tree.at(path).unwrap(), text).unwrap();
        }
        (root, tree)
    }

    #[test]
    fn only_a_drop_in_that_counts_and_sets_the_command_overrides_a_unit() {
        let kubeadm = "/usr/lib/systemd/system/kubelet.service.d/10-kubeadm.conf";
        let command = "[Service]\nExecStart=\nExecStart=/usr/bin/kubelet\n";
        let (_root, tree) = host(&[
            (kubeadm, command),
            ("/usr/lib/systemd/system/etcd.service.d/a.conf", command),
            (
                "/etc/systemd/system/etcd.service.d/a.conf",
                "ExecStartPre=/bin/true",
            ),
            ("/etc/systemd/system/etcd.service.d/b.conf.off", command),
        ]);
        assert_eq!(overriding(&tree, "kubelet.service").unwrap(), kubeadm);
        assert_eq!(overriding(&tree, "etcd.service"), None);
    }

    #[test]
    fn a_resolver_on_the_loopback_counts_unless_its_upstream_is_known() {
        let own = ("/etc/resolv.conf", "nameserver\t::1\n");
        let upstream = ("/run/dnsmasq/resolv.conf", "nameserver 192.0.2.1\n");
        assert_eq!(loopback_resolver(&host(&[own]).1), "::1".parse().ok());
        assert_eq!(loopback_resolver(&host(&[own, upstream]).1), None);
        assert_eq!(loopback_resolver(&host(&[]).1), None);
    }

    #[test]
    fn a_proxy_is_reported_without_its_url() {
        assert_eq!(proxy("LANG=C\nHTTPS_PROXY=\n"), None);
        let found = proxy("https_proxy=http://a:secret@p\nno_proxy=$'*.svc, 10.0.0.0/8'\n");
        let wanted = Proxy {
            variable: "https_proxy".into(),
            bypass: vec!["*.svc".into(), "10.0.0.0/8".into()],
        };
        assert_eq!(found, Some(wanted));
    }
}
