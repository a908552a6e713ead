//! Reads the host's distribution, and its services and settings that compete with a cluster.

use std::collections::BTreeMap;
use std::time::Duration;

use config::net::IpRange;
use config::pod_network::BRIDGE;

use super::super::run;
use super::super::tree::Tree;
use super::setup::{names, text};
use crate::facts::{Condition, SysctlSetting, System};
use crate::layout::{FLANNEL_DEVICE, PACKAGES_TRIED};

/// The name, type and kind of each sort of device in the pod network.
const POD_DEVICES: [[&str; 3]; 3] = [
    [BRIDGE, "bridge", "bridge"],
    [FLANNEL_DEVICE, "vxlan", "vxlan"],
    ["veth01234567", "ether", "veth"],
];

pub(super) fn look(tree: &Tree, sysctls: &[String]) -> System {
    let systemctl = |arguments: &str| {
        let line = Vec::from_iter(["systemctl"].into_iter().chain(arguments.split(' ')));
        run::system(&line, 10).unwrap_or_default()
    };
    let units = systemctl(
        "show --property=Id,ActiveState,UnitFileState,Job,ExecStop firewalld ufw nftables NetworkManager systemd-networkd cloud-final",
    );
    let version = systemctl("--version");
    System {
        systemd: version
            .split_whitespace()
            .nth(1)
            .and_then(|it| it.parse().ok()),
        ..read(tree, &units, sysctls)
    }
}

/// Reads both formats of sources.list(5).
fn has_package_source(tree: &Tree) -> bool {
    const PARTS: &str = "/etc/apt/sources.list.d";
    let parts = names(tree, PARTS).filter(|it| it.ends_with(".list") || it.ends_with(".sources"));
    let mut files = parts
        .map(|it| format!("{PARTS}/{it}"))
        .chain(["/etc/apt/sources.list".to_owned()]);
    let is_source = |line: &str| {
        let word = line.split([' ', '\t', ':']).next().unwrap_or_default();
        word == "deb" || word.eq_ignore_ascii_case("URIs")
    };
    files.any(|file| lines(&text(tree, &file)).any(is_source))
}

fn has_tried_packages(tree: &Tree) -> bool {
    const RETRY_AFTER: Duration = Duration::from_secs(3600);
    let mark = tree
        .at(PACKAGES_TRIED)
        .ok()
        .and_then(|it| it.metadata().ok());
    let age = mark.and_then(|it| it.modified().ok()?.elapsed().ok());
    age.is_some_and(|it| it < RETRY_AFTER)
}

/// `units` is the output of `systemctl show`.
fn read(tree: &Tree, units: &str, sysctls: &[String]) -> System {
    let property = |unit: &str, key| {
        let id = format!("{unit}.service");
        let shown = units.split("\n\n").find(|it| value(it, "Id") == id);
        value(shown.unwrap_or_default(), key)
    };
    let is_used = |unit| {
        property(unit, "ActiveState") == "active" || property(unit, "UnitFileState") == "enabled"
    };
    let has_ufw = is_used("ufw") && value(&text(tree, "/etc/ufw/ufw.conf"), "ENABLED") == "yes";
    let flushes = property("nftables", "ExecStop").contains("flush ruleset")
        || lines(&text(tree, "/etc/nftables.conf")).any(|it| it.starts_with("flush ruleset"));
    let conditions = [
        (Condition::Selinux, enforces_selinux(tree)),
        (Condition::Ufw, has_ufw),
        (Condition::NftablesFlush, is_used("nftables") && flushes),
        (
            Condition::NetworkManager,
            is_used("NetworkManager") && !has_unmanaged_pod_devices(tree),
        ),
        (
            Condition::CloudInit,
            !property("cloud-final", "Job").is_empty(),
        ),
        (Condition::NoPackageSource, !has_package_source(tree)),
        (Condition::PackagesTried, has_tried_packages(tree)),
        (
            Condition::SwapAtBoot,
            lines(&text(tree, "/etc/fstab")).any(enables_swap),
        ),
    ];
    let release = text(tree, "/etc/os-release");
    let distributions = ["ID", "ID_LIKE"]
        .into_iter()
        .flat_map(|it| value(&release, it).split_whitespace());
    let mut loads = vec![
        drop_ins(tree, "sysctl.d", ".conf"),
        vec!["/etc/sysctl.conf".to_owned()],
    ];
    loads.extend(has_ufw.then(|| vec!["/etc/ufw/sysctl.conf".to_owned()]));
    let settings = sysctls.iter().flat_map(|name| {
        loads
            .iter()
            .filter_map(|files| last_assignment(tree, files, name))
    });
    System {
        distributions: distributions.map(str::to_owned).collect(),
        systemd: None,
        conditions: conditions
            .into_iter()
            .filter_map(|(it, holds)| holds.then_some(it))
            .collect(),
        firewalld: is_used("firewalld").then(|| trusted_sources(tree)),
        networkd_file: is_used("systemd-networkd")
            .then(|| networkd_file(tree))
            .flatten(),
        sysctls: settings.collect(),
    }
}

fn enforces_selinux(tree: &Tree) -> bool {
    match text(tree, "/sys/fs/selinux/enforce").trim() {
        "" => false,
        "0" => value(&text(tree, "/etc/selinux/config"), "SELINUX") == "enforcing",
        _ => true,
    }
}

fn enables_swap(entry: &str) -> bool {
    let mut fields = entry.split_whitespace().skip(2);
    fields.next() == Some("swap") && !fields.next().unwrap_or_default().contains("noauto")
}

fn last_assignment(tree: &Tree, files: &[String], name: &str) -> Option<SysctlSetting> {
    let assigns = |key: &str| {
        let key = key.trim_start_matches('-').replace('/', ".");
        // The kernel has two names for forwarding.
        key == name
            || name == "net.ipv4.ip_forward" && matches(&key, "net.ipv4.conf.all.forwarding")
    };
    files.iter().rev().find_map(|file| {
        let text = text(tree, file);
        let (_, value) = pairs(&text).rfind(|(key, _)| assigns(key))?;
        Some(SysctlSetting {
            file: file.clone(),
            name: name.to_owned(),
            value: value.to_owned(),
        })
    })
}

/// From its files, because a reload discards the runtime configuration.
fn trusted_sources(tree: &Tree) -> Vec<IpRange> {
    let zone = text(tree, "/etc/firewalld/zones/trusted.xml");
    let mut sources: Vec<&str> = zone.split(['"', '\'']).collect();
    if value(&text(tree, "/etc/firewalld/firewalld.conf"), "DefaultZone") == "trusted"
        || sources.contains(&BRIDGE) && sources.contains(&FLANNEL_DEVICE)
    {
        sources.push("0.0.0.0/0");
    }
    sources
        .into_iter()
        .filter_map(|it| it.parse().ok())
        .collect()
}

/// NetworkManager's own udev rules exclude veth devices.
fn has_unmanaged_pod_devices(tree: &Tree) -> bool {
    let mut files = drop_ins(tree, "NetworkManager/conf.d", ".conf");
    files.push("/etc/NetworkManager/NetworkManager.conf".to_owned());
    let all: String = files.iter().map(|it| text(tree, it) + "\n").collect();
    [BRIDGE, FLANNEL_DEVICE].into_iter().all(|device| {
        pairs(&all)
            .filter(|(key, _)| key.trim_end_matches('+') == "unmanaged-devices")
            .flat_map(|(_, list)| list.split([';', ',']))
            .any(|it| matches(it.trim_start_matches("interface-name:"), device))
    })
}

/// The first matching file applies (systemd.network(5)). Any other condition than these counts as no match.
fn networkd_file(tree: &Tree) -> Option<String> {
    let files = drop_ins(tree, "systemd/network", ".network");
    let files: Vec<_> = files.into_iter().map(|it| (text(tree, &it), it)).collect();
    POD_DEVICES.into_iter().find_map(|[name, type_, kind]| {
        let (text, file) = files.iter().find(|(text, _)| {
            let section = lines(text)
                .skip_while(|it| *it != "[Match]")
                .skip(1)
                .take_while(|it| !it.starts_with('['));
            let mut conditions = BTreeMap::new();
            for (key, patterns) in section.flat_map(pairs) {
                let subject = match key {
                    "Name" => name,
                    "Type" => type_,
                    "Kind" | "Driver" => kind,
                    _ => return false,
                };
                let is_negated = patterns.starts_with('!');
                let is_listed = patterns
                    .trim_start_matches('!')
                    .split(' ')
                    .any(|it| matches(it, subject));
                *conditions.entry((key, is_negated)).or_insert(false) |= is_listed;
            }
            !conditions.is_empty()
                && conditions
                    .iter()
                    .all(|((_, is_negated), is_listed)| is_negated != is_listed)
        })?;
        (!["yes", "true", "on", "1"].contains(&value(text, "Unmanaged"))).then(|| file.clone())
    })
}

/// The files of a configuration directory, by name. One in `/etc` hides those of the same name.
fn drop_ins(tree: &Tree, directory: &str, suffix: &str) -> Vec<String> {
    let mut files = BTreeMap::new();
    for prefix in ["/lib", "/usr/lib", "/usr/local/lib", "/run", "/etc"] {
        let directory = format!("{prefix}/{directory}");
        for name in names(tree, &directory).filter(|it| it.ends_with(suffix)) {
            files.insert(name.clone(), format!("{directory}/{name}"));
        }
    }
    files.into_values().collect()
}

/// Whether a pattern with at most one `*` matches.
fn matches(pattern: &str, name: &str) -> bool {
    pattern
        .split_once('*')
        .map_or(pattern == name, |(start, end)| {
            name.strip_prefix(start).is_some_and(|it| it.ends_with(end))
        })
}

fn lines(text: &str) -> impl DoubleEndedIterator<Item = &str> {
    text.lines()
        .map(str::trim)
        .filter(|it| !it.starts_with(['#', ';']))
}

fn pairs(text: &str) -> impl DoubleEndedIterator<Item = (&str, &str)> {
    let pairs = lines(text).filter_map(|it| it.split_once('='));
    pairs.map(|(key, value)| (key.trim(), value.trim().trim_matches(['"', '\''])))
}

/// The last value of a key; empty if it has none.
fn value<'a>(text: &'a str, key: &str) -> &'a str {
    pairs(text).rfind(|it| it.0 == key).unwrap_or_default().1
}

#[cfg(test)]
mod tests {
    use super::super::setup::tests::host;
    use super::*;

    type Files<'a> = &'a [(&'a str, &'a str)];

    fn system(enabled: &str, files: Files<'_>) -> System {
        let units = format!(
            "Id=other.service\nJob=1\n\nId={enabled}.service\nUnitFileState=enabled\nJob=\n"
        );
        let source = [("/etc/apt/sources.list", "deb http://mirror trixie main")];
        read(
            &host(&[&source, files].concat()).1,
            &units,
            &["net.ipv4.ip_forward".to_owned()],
        )
    }

    #[test]
    fn a_condition_holds_only_while_it_has_an_effect() {
        let selinux = ("/etc/selinux/config", "SELINUX=enforcing");
        let flush = ("/etc/nftables.conf", "flush ruleset");
        let unmanaged = "unmanaged-devices+=interface-name:cni0;interface-name:flannel*";
        #[rustfmt::skip]
        let cases: &[(&str, Files<'_>, _)] = &[
            ("", &[("/sys/fs/selinux/enforce", "1")], Some(Condition::Selinux)),
            ("", &[("/sys/fs/selinux/enforce", "0"), selinux], Some(Condition::Selinux)),
            ("cloud-final", &[selinux, flush], None),
            ("nftables", &[flush], Some(Condition::NftablesFlush)),
            ("nftables", &[], None),
            ("", &[("/etc/apt/sources.list", "# deb a b\ndeb-src a b")], Some(Condition::NoPackageSource)),
            ("", &[("/etc/apt/sources.list", ""), ("/etc/apt/sources.list.d/a.list.save", "deb a b")], Some(Condition::NoPackageSource)),
            ("", &[("/etc/apt/sources.list", ""), ("/etc/apt/sources.list.d/a.sources", "Types: deb\nURIs: mirror+file:///a")], None),
            ("", &[(PACKAGES_TRIED, "")], Some(Condition::PackagesTried)),
            ("ufw", &[("/etc/ufw/ufw.conf", "ENABLED=yes")], Some(Condition::Ufw)),
            ("ufw", &[("/etc/ufw/ufw.conf", "ENABLED=no")], None),
            ("NetworkManager", &[], Some(Condition::NetworkManager)),
            ("NetworkManager", &[("/etc/NetworkManager/conf.d/a.conf", unmanaged)], None),
            ("", &[("/etc/fstab", "/a\tnone swap sw 0 0")], Some(Condition::SwapAtBoot)),
            ("", &[("/etc/fstab", "#/a none swap sw\n/b none swap sw,noauto")], None),
        ];
        for (unit, files, wanted) in cases {
            assert_eq!(
                system(unit, files).conditions.pop_first(),
                *wanted,
                "{unit} {files:?}"
            );
        }
        let booting = read(&host(&[]).1, "Id=cloud-final.service\nJob=97\n", &[]);
        assert!(booting.conditions.contains(&Condition::CloudInit));
    }

    #[test]
    fn the_last_assignment_of_a_sysctl_counts_in_any_spelling() {
        let found = system(
            "",
            &[
                ("/etc/sysctl.d/10-a.conf", "net.ipv4.ip_forward=2"),
                (
                    "/usr/lib/sysctl.d/95-b.conf",
                    "net.ipv4.ip_forward=3\n-net/ipv4/conf/*/forwarding = 0",
                ),
                ("/usr/lib/sysctl.d/99-c.conf", "net.ipv4.ip_forward=4"),
                ("/etc/sysctl.d/99-c.conf", "#net.ipv4.ip_forward=5"),
                ("/etc/sysctl.conf", "net.ipv4.ip_forward = 1"),
            ],
        );
        let found: Vec<_> = found
            .sysctls
            .iter()
            .map(|it| (&*it.file, &*it.value))
            .collect();
        assert_eq!(
            found,
            [
                ("/usr/lib/sysctl.d/95-b.conf", "0"),
                ("/etc/sysctl.conf", "1")
            ]
        );
    }

    #[test]
    fn firewalld_trusts_the_sources_of_its_trusted_zone() {
        let zone = r#"<?xml version="1.0"?><zone target="ACCEPT"><source address="10.244.0.0/16"/></zone>"#;
        let files = [("/etc/firewalld/zones/trusted.xml", zone)];
        assert_eq!(system("", &files).firewalld, None);
        assert_eq!(
            system("firewalld", &files).firewalld,
            Some(vec!["10.244.0.0/16".parse().unwrap()])
        );
    }

    #[test]
    fn only_a_network_file_that_takes_a_pod_device_is_reported() {
        let unmanaged = "[Match]\nName=cni0 flannel.1\nName=veth*\n[Link]\nUnmanaged=yes";
        for (earlier, conditions, is_reported) in [
            ("", "Name=*", true),
            ("", "Type=ether", true),
            ("", "Name=en* eth0", false),
            ("", "Type=ether\nKind=!*", false),
            ("", "Name=*\nMACAddress=02:00:00:00:00:01", false),
            (unmanaged, "Name=*", false),
        ] {
            let text = format!("[Match]\n{conditions}\n[Network]\nDHCP=yes");
            let files = [
                ("/etc/systemd/network/1.network", earlier),
                ("/run/systemd/network/2.network", &text),
            ];
            assert_eq!(
                system("systemd-networkd", &files).networkd_file.is_some(),
                is_reported,
                "{conditions}"
            );
        }
    }
}
