//! What is in the way on a new host is named before anything changes, and never refuses a cluster that runs.

use std::collections::BTreeMap;

use agent::facts::{Condition, Facts, FileFact, Place, Proxy, Route, SysctlSetting, UnitFact};
use config::cluster::ClusterSpec;
use config::plans::Size;

use super::super::tests::{FILE, healthy, spec, succeeded, with_view};
use super::*;
use crate::planning::planner;

const ITEM_BYTES: u64 = 10 << 20;

type Hosts = BTreeMap<String, Facts>;
type Change = fn(&mut Facts);

fn file() -> ClusterSpec {
    let registry = "registry: {addresses: ['https://192.0.2.1'], credentials: {token: t}}";
    let more = format!("networks: {{proxy: nftables}}\n{registry}\n");
    spec(&(FILE.replace("1.20.2", "1.34.3") + &more))
}

fn route(to: &str, device: &str) -> Route {
    Route {
        to: to.parse().unwrap(),
        via: None,
        device: Some(device.to_owned()),
        is_plain: false,
    }
}

fn place<'a>(facts: &'a mut Facts, path: &str) -> &'a mut Place {
    let place = facts.setup.places.get_mut(path);
    place.unwrap_or_else(|| panic!("{path} is not asked about"))
}

fn set_forwarding(facts: &mut Facts, file: &str, value: &str) {
    let [file, name, value] = [file, "net.ipv4.ip_forward", value].map(str::to_owned);
    facts
        .setup
        .system
        .sysctls
        .push(SysctlSetting { file, name, value });
}

/// Bare hosts, on which each path has a large disk of its own.
fn bare(spec: &ClusterSpec) -> Hosts {
    let mut hosts = healthy(spec);
    for (name, components) in components(spec) {
        let setup = &mut hosts.get_mut(&name).unwrap().setup;
        for (file_system, path) in (1..).zip(setup_query(&components).paths) {
            let place = Place {
                file_system,
                free_bytes: 100 << 30,
                ..Place::default()
            };
            setup.places.insert(path, place);
        }
        setup.routes = Some(vec![route("0.0.0.0/0", "eth0")]);
        setup.available_memory_bytes = 2 << 30;
        setup.system.conditions = [Condition::NoPackageSource].into();
    }
    hosts
}

/// Hosts on which every unit is installed, by a release that reserved nothing.
fn installed(spec: &ClusterSpec) -> Hosts {
    let mut hosts = bare(spec);
    for (name, components) in components(spec) {
        let facts = hosts.get_mut(&name).unwrap();
        let files = components.into_iter().flat_map(|it| it.files);
        facts.receipt = files.map(|it| it.path).collect();
        facts.receipt.retain(|it| *it != render::reserved::mark());
        let answer = succeeded("a\tb\tw1\t1\t1Gi\n".into());
        facts.commands.insert("pods".into(), answer);
    }
    hosts
}

fn components(spec: &ClusterSpec) -> Vec<(String, Vec<Component>)> {
    with_view(spec, &healthy(spec), |view| {
        let of = |it: &Seen<'_>| (it.host.name.clone(), render::components(&view.context(it)));
        view.hosts.iter().map(of).collect()
    })
}

/// The problems of a plan that restarts every component, and sends items if `sends`.
fn found(spec: &ClusterSpec, hosts: &Hosts, sends: bool) -> Vec<(bool, String)> {
    with_view(spec, hosts, |view| {
        let mut plan = planner::plan(view);
        plan.steps
            .retain(|it| sends || !matches!(it.action, Action::Send(_)));
        let problems = problems(view, &plan, &|_| ITEM_BYTES).into_iter();
        problems
            .map(|it| (it.fatal, format!("{}: {}", it.host, it.what)))
            .collect()
    })
}

fn after(mut hosts: Hosts, host: &str, change: Change, sends: bool) -> Vec<(bool, String)> {
    change(hosts.get_mut(host).unwrap());
    found(&file(), &hosts, sends)
}

fn assert_one(found: &[(bool, String)], fatal: bool, says: &str) {
    let is_right = matches!(found, [(is, text)] if *is == fatal && text.contains(says));
    assert!(is_right, "{says}: {found:?}");
}

/// The host, whether it is fatal there while the host is new, part of the message, and the cause.
#[rustfmt::skip]
const HARMLESS_ONCE_INSTALLED: &[(&str, bool, &str, Change)] = &[
    ("m1", true, "install iptables", |it| it.setup.missing_programs = ["iptables".into(), "nft".into()].into()),
    ("m1", true, "install ca-certificates", |it| it.setup.lacks_ca_certificates = true),
    ("w1", true, "10-kubeadm.conf replaces", |it| it.setup.overrides = [("kubelet.service".into(), "10-kubeadm.conf".into())].into()),
    ("w1", true, "10-calico.conflist", |it| it.setup.cni_configs = ["10-calico.conflist".into()].into()),
    ("w1", true, "device cni0", |it| it.setup.devices = ["cni0".into(), "eth0".into()].into()),
    ("w1", true, "kubeadm reset", |it| drop(it.files.insert("/etc/kubernetes/kubelet.conf".into(), FileFact::Link(String::new())))),
    ("w1", true, "disable --now containerd.service", |it| {
        it.units.insert("containerd.service".into(), UnitFact { state: "active".into(), ..UnitFact::default() });
    }),
    ("w1", true, "are both links to /data", |it| {
        place(it, "/var/lib/kubelet").link = Some("/data".into());
        place(it, "/var/lib/containerd").link = Some("/data".into());
    }),
    ("m1", true, "only 100 MiB are free for /var/lib/etcd", |it| place(it, "/var/lib/etcd").free_bytes = 100 << 20),
    ("w1", true, "10.244.201.5 overlap", |it| it.setup.routes.as_mut().unwrap().push(route("10.244.201.5", "eth0"))),
    ("m1", true, "`networks.services`", |it| it.setup.routes = Some(vec![route("10.96.8.0/24", "wg0")])),
    ("m1", true, "add 10.0.0.11,10.244.0.0/16,", |it| {
        it.setup.proxy = Some(Proxy { variable: "https_proxy".into(), bypass: vec!["10.0.0.0/30".into()] });
    }),
    ("m1", true, "Linux 5.15.0-91-generic", |it| it.machine.kernel = "5.15.0-91-generic".into()),
    ("m1", true, "systemd 245", |it| it.setup.system.systemd = Some(245)),
    ("w1", true, "swap is enabled", |it| it.machine.swap_bytes = 1),
    ("w1", true, "/etc/sysctl.conf sets net.ipv4.ip_forward to 0", |it| set_forwarding(it, "/etc/sysctl.conf", "0")),
    ("w1", true, "99-cis.conf sets", |it| set_forwarding(it, "/etc/sysctl.d/99-cis.conf", "0")),
    ("w1", true, "all.network also matches", |it| it.setup.system.networkd_file = Some("all.network".into())),
    ("w1", true, "SELinux", |it| it.setup.system.conditions = [Condition::Selinux].into()),
    ("w1", true, "--add-source=10.244.0.0/16", |it| it.setup.system.firewalld = Some(vec!["10.244.0.0/24".parse().unwrap()])),
    ("w1", false, "firewalld is enabled", |it| it.setup.system.firewalld = Some(vec!["10.0.0.0/8".parse().unwrap()])),
    ("w1", false, "ufw allow from 10.244.0.0/16", |it| it.setup.system.conditions = [Condition::Ufw].into()),
    ("m1", false, "nftables.service", |it| it.setup.system.conditions = [Condition::NftablesFlush].into()),
    ("m1", false, "unmanaged-devices", |it| it.setup.system.conditions = [Condition::NetworkManager].into()),
    ("m1", false, "cloud-init status --wait", |it| it.setup.system.conditions = [Condition::CloudInit].into()),
    ("w1", false, "swap at the next boot", |it| it.setup.system.conditions = [Condition::SwapAtBoot].into()),
    ("m1", false, "is untested", |it| it.machine.system = "Ubuntu 26.04 LTS".into()),
    ("w1", false, "no default route", |it| it.setup.routes = Some(Vec::new())),
    ("w1", false, "loopback resolver (127.0.0.1)", |it| it.setup.loopback_resolver = "127.0.0.1".parse().ok()),
    ("w1", false, "too small", |it| it.machine.memory_bytes = 1 << 30),
];

/// What would make a step fail on any host.
#[rustfmt::skip]
const ALWAYS_FATAL: &[(&str, &str, Change)] = &[
    ("w1", "install nftables", |it| it.setup.missing_programs = ["nft".into()].into()),
    ("w1", "existing /var/lib/containerd/a: stop the software that created it, and move it away", |it| place(it, "/var/lib/containerd").foreign = Some("/var/lib/containerd/a".into())),
    ("w1", "/gone, which is not a directory", |it| {
        let place = place(it, "/var/lib/kubelet");
        (place.link, place.foreign) = (Some("/gone".into()), Some("/var/lib/kubelet".into()));
    }),
    ("m1", "use a bind mount", |it| place(it, "/var/log/kubernetes").link = Some("/logs".into())),
    ("m1", "registrar runs without privileges and cannot enter /etc/kubernetes", |it| place(it, "/etc/kubernetes").private_to = Some(0)),
    ("m1", "chmod o+x /etc/etcd", |it| place(it, "/etc/etcd").private_to = Some(999)),
    ("w1", "MiB are free for /opt/gatehouse/store", |it| place(it, layout::STORE).free_bytes = ITEM_BYTES),
];

#[test]
fn what_is_in_the_way_on_a_new_host_is_named_with_its_fix() {
    assert_eq!(found(&file(), &bare(&file()), true), []);
    for &(host, fatal, says, change) in HARMLESS_ONCE_INSTALLED {
        assert_one(&after(bare(&file()), host, change, true), fatal, says);
    }
    for &(host, says, change) in ALWAYS_FATAL {
        let found = after(bare(&file()), host, change, true);
        let names = |it: &(bool, String)| it.0 && it.1.starts_with(host) && it.1.contains(says);
        assert!(found.iter().any(names), "{says}: {found:?}");
    }
}

#[test]
fn a_cluster_that_runs_is_not_refused() {
    assert_eq!(found(&file(), &installed(&file()), true), []);
    for &(host, _, says, change) in HARMLESS_ONCE_INSTALLED {
        let found = after(installed(&file()), host, change, true);
        assert!(found.iter().all(|it| !it.0), "{says}: {found:?}");
    }
}

#[test]
fn what_does_no_harm_is_not_mentioned() {
    let harmless: Change = |it| {
        it.setup.cni_configs = ["10-gatehouse.conflist".into(), "87-podman.conflist".into()].into();
        it.setup.routes = Some(vec![
            route("0.0.0.0/1", "tun0"),
            route("10.244.1.0/24", "cni0"),
        ]);
        it.setup.proxy = Some(Proxy {
            variable: "HTTPS_PROXY".into(),
            bypass: vec!["10.0.0.0/8".into(), ".svc".into()],
        });
        place(it, "/var/lib/kubelet").link = Some("/data/kubelet".into());
        if let Some(place) = it.setup.places.get_mut("/etc/kubernetes") {
            place.private_to = Some(0);
        }
    };
    assert_eq!(after(bare(&file()), "w1", harmless, true), []);
}

#[test]
fn a_full_disk_stops_only_a_plan_that_sends_or_installs() {
    let full: Change = |it| {
        for place in it.setup.places.values_mut() {
            (place.file_system, place.free_bytes) = (1, 0);
        }
    };
    assert_one(
        &after(installed(&file()), "w1", full, false),
        false,
        "only 0 MiB",
    );
    assert_one(
        &after(installed(&file()), "w1", full, true),
        true,
        "this plan needs",
    );
}

#[test]
fn a_host_with_an_ipv6_address_is_refused() {
    let file = FILE
        .replace("10.0.0.11", "'fd00::11'")
        .replace("10.0.0.1,", "'fd00::1',");
    let spec = spec(&file);
    let found = found(&spec, &bare(&spec), true);
    assert_one(&found[..1], true, "m1: its address fd00::1 is IPv6");
}

#[test]
fn a_running_node_reserves_only_once_its_pods_fit() {
    let size = |change: Change| {
        let mut hosts = installed(&file());
        hosts.values_mut().for_each(change);
        with_view(&file(), &hosts, |view| {
            view.context(&view.hosts[1]).reserved
        })
    };
    fn crowd(facts: &mut Facts) {
        let answer = succeeded("a\tb\tw1\t1950m\t1Gi\n".into());
        facts.commands.insert("pods".into(), answer);
    }
    assert_eq!(size(|_| {}), Some(Size::Small));
    assert_eq!(size(crowd), None);
    assert_eq!(size(|it| it.setup.available_memory_bytes = 200 << 20), None);
    assert_eq!(size(|it| it.commands.clear()), None);
    let reserves: Change = |it| {
        it.commands.clear();
        it.receipt.push(render::reserved::mark());
    };
    assert_eq!(size(reserves), Some(Size::Small));
    assert_one(
        &after(installed(&file()), "m1", crowd, true),
        false,
        "w1: it reserves no CPU",
    );
}

#[test]
fn harmless_system_settings_are_not_reported() {
    let change: Change = |it| {
        set_forwarding(it, "/usr/lib/sysctl.d/60-cloud.conf", "0");
        set_forwarding(it, "/etc/sysctl.conf", "1");
        (it.machine.kernel, it.machine.swap_bytes) = ("6.1.0-13-amd64".into(), 1);
        it.setup.system.conditions = [Condition::SwapAtBoot].into();
    };
    assert_eq!(after(bare(&file()), "m1", change, true), []);
}

#[test]
fn other_distributions_are_not_told_to_use_apt() {
    let change: Change = |it| {
        it.setup.system.distributions = ["rocky".into()].into();
        it.setup.missing_programs = ["ip".into()].into();
    };
    assert_one(
        &after(installed(&file()), "m1", change, true),
        false,
        "equivalent of Debian's iproute2",
    );
}

/// The steps that install packages, each with whether it must succeed.
/// Its registry has a CA of its own, so only image pulls need the public ones.
fn optional() -> ClusterSpec {
    let registry =
        "registry: {addresses: ['https://192.0.2.1'], ca: ca.crt, credentials: {token: t}}";
    spec(&format!("{}{registry}\n", FILE.replace("1.20.2", "1.34.3")))
}

type Installations = Vec<(String, bool)>;

/// Those of a worker that lacks these programs, and the findings.
fn with_mirror(
    mut hosts: Hosts,
    programs: &[&str],
    was_tried: bool,
) -> (Installations, Vec<(bool, String)>) {
    let setup = &mut hosts.get_mut("w1").unwrap().setup;
    setup.missing_programs = programs.iter().map(|it| (*it).to_owned()).collect();
    setup.system.conditions = was_tried
        .then_some(Condition::PackagesTried)
        .into_iter()
        .collect();
    setup.lacks_ca_certificates = programs.contains(&"ca-certificates");
    let steps = with_view(&optional(), &hosts, |view| planner::plan(view).steps);
    let installations = steps.into_iter().filter_map(|step| match step.action {
        Action::Install(packages) => Some((step.what, packages.is_required)),
        _ => None,
    });
    (installations.collect(), found(&optional(), &hosts, true))
}

#[test]
fn a_host_with_a_mirror_gets_its_packages_in_one_step() {
    let step = |what: &str, is_required| (vec![(what.to_owned(), is_required)], Vec::new());
    assert_eq!(
        with_mirror(bare(&optional()), &["ca-certificates", "socat"], false),
        step("install ca-certificates with apt", false)
    );
    assert_eq!(
        with_mirror(bare(&optional()), &["ca-certificates", "ip"], true),
        step("install iproute2, ca-certificates with apt", true)
    );
    assert_eq!(
        with_mirror(installed(&optional()), &["ip"], false),
        step("install iproute2 with apt", false)
    );
}

#[test]
fn an_optional_package_that_apt_could_not_install_is_a_warning_and_no_step() {
    let (steps, findings) = with_mirror(bare(&optional()), &["ca-certificates"], true);
    assert_eq!(steps, []);
    assert_one(
        &findings,
        false,
        "run `apt-get update && apt-get install ca-certificates`",
    );
}

#[test]
fn a_host_without_a_mirror_gets_one_command() {
    let change: Change =
        |it| it.setup.missing_programs = ["mkfs.ext4".into(), "nft".into(), "ip".into()].into();
    let findings = after(bare(&file()), "w1", change, true);
    assert_one(
        &findings,
        true,
        "apt-get install iproute2 nftables e2fsprogs`",
    );
}

#[test]
fn status_names_what_puts_a_running_host_at_risk() {
    let mut hosts = installed(&file());
    assert_eq!(with_view(&file(), &hosts, notices), [""; 0]);
    let worker = hosts.get_mut("w1").unwrap();
    set_forwarding(worker, "/etc/sysctl.conf", "0");
    worker
        .sysctls
        .insert("net.ipv4.ip_forward".into(), "0".into());
    worker.machine.swap_bytes = 1;
    worker.setup.system.firewalld = Some(Vec::new());
    with_view(&file(), &hosts, |view| {
        let notices = notices(view).join("\n");
        for start in ["w1: /etc/sysctl.conf", "w1: swap", "w1: firewalld"] {
            assert!(notices.contains(start), "{notices}");
        }
        let problems = crate::checks::health::network::sysctl_problems(view, &view.hosts[1]);
        assert!(problems[0].what.contains("ip_forward is 0"), "{problems:?}");
    });
}
