//! What is rendered, held against the programs that read it.

mod flags;
mod hosts;
mod mutual_tls;
mod objects;
mod renewal;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use config::cluster::{ClusterSpec, Runtime, Version};
use config::guard::{GuardConfig, PeerFile, agree};
use config::ports;
use config::registrar::RegistrarConfig;
use config::roles::Role;

use super::*;
use crate::model::stack::TABLE;

const SINGLE: &str = include_str!("../../../../config/examples/cluster-single.yaml");
const CLUSTERED: &str = include_str!("../../../../config/examples/cluster.yaml");

/// A cluster with a stack and everything that a context needs.
struct Cluster {
    spec: ClusterSpec,
    stack: Stack,
    images: BTreeMap<String, String>,
    peers: Vec<Peer>,
}

impl Cluster {
    fn new(text: &str, minor: u16, runtime: Option<Runtime>) -> Self {
        let mut spec = ClusterSpec::parse(text, Path::new("/cluster.yaml")).expect("an example");
        spec.version = Version {
            major: 1,
            minor,
            patch: 2,
        };
        spec.runtime = runtime;
        if minor < 24 && runtime != Some(Runtime::Containerd) {
            // The example's mirror has a path, which Docker does not support.
            spec.image_pulls.mirrors.clear();
        }
        let stack = Stack::choose(&spec, &BTreeMap::new()).expect("a good stack");
        let images = ["pause", "dns", "ingress"]
            .map(|name| {
                (
                    format!("images/{name}.tar"),
                    format!("docker.io/test/{name}:1"),
                )
            })
            .into();
        let peers = peers(&spec);
        Self {
            spec,
            stack,
            images,
            peers,
        }
    }

    /// Every combination that we render for.
    fn all() -> Vec<Self> {
        let mut all = Vec::new();
        for text in [SINGLE, CLUSTERED] {
            all.push(Self::new(text, 20, Some(Runtime::Docker)));
            all.push(Self::new(text, 20, Some(Runtime::Containerd)));
            all.push(Self::new(text, 36, None));
        }
        all
    }

    fn manifests(&self) -> Vec<Manifest> {
        manifests(&self.spec, &self.stack, &self.images)
    }

    /// The objects of one manifest.
    fn manifest(&self, name: &str) -> Vec<serde_json::Value> {
        let mut all = self.manifests().into_iter();
        all.find(|it| it.name == name).expect("a manifest").objects
    }

    /// Components of every host.
    fn hosts(&self) -> Vec<(Role, &Host, Vec<Component>)> {
        self.spec
            .hosts()
            .map(|(role, host)| {
                let context = Context {
                    texts: &Texts::default(),
                    spec: &self.spec,
                    stack: &self.stack,
                    images: &self.images,
                    peers: &self.peers,
                    old_vxlan_port: None,
                    platform: None,
                    isolation: Isolation::settled(config::guard::InboundMode::Enforce, false),
                    ssh: super::SshServer {
                        ports: &[22, 2222],
                        ..Default::default()
                    },
                    name_servers: &[],
                    kubelet_config: None,
                    role,
                    host,
                    cgroup_driver: CgroupDriver::of(self.spec.version, &[]),
                    reserved: Some(host.size),
                };
                (role, host, components(&context))
            })
            .collect()
    }
}

/// Every text file of a host, by path.
fn texts(components: &[Component]) -> BTreeMap<&str, &str> {
    let files = components.iter().flat_map(|component| &component.files);
    files
        .filter_map(|file| match &file.content {
            Content::Text(text) => Some((file.path.as_str(), text.as_str())),
            _ => None,
        })
        .collect()
}

#[test]
fn a_single_host_elects_no_leaders() {
    for (text, flag) in [
        (SINGLE, "leader-elect=false"),
        (CLUSTERED, "leader-elect=true"),
    ] {
        let (.., components) = Cluster::new(text, 36, None).hosts().remove(0);
        assert_eq!(
            texts(&components)
                .values()
                .filter(|it| it.contains(flag))
                .count(),
            2
        );
    }
}

#[test]
fn each_role_has_its_parts() {
    let names = |text, role| -> Vec<&'static str> {
        let cluster = Cluster::new(text, 20, None);
        let hosts = cluster.hosts();
        let (_, _, components) = hosts.iter().find(|host| host.0 == role).expect("a host");
        components.iter().map(|component| component.name).collect()
    };
    let control = [
        "nodeguard",
        "etcd",
        "egress-proxy",
        "kube-apiserver",
        "admin",
        "kube-controller-manager",
        "kube-scheduler",
    ];
    let work = [
        "pod-addresses",
        "flannel",
        "docker",
        "images",
        "kubelet",
        "kube-proxy",
    ];
    // A master that is also a worker needs no egress proxy.
    assert_eq!(
        names(SINGLE, Role::Single),
        [
            &control[..2],
            &control[3..],
            &work,
            &["renewal", "ssh-server"]
        ]
        .concat()
    );
    assert_eq!(
        names(CLUSTERED, Role::Master),
        [
            &control[..],
            &["backup", "flannel", "registrar", "renewal", "ssh-server"]
        ]
        .concat()
    );
    assert_eq!(
        names(CLUSTERED, Role::Worker),
        [
            &["nodeguard", "masters", "masters-etcd"][..],
            &work[..4],
            &["volumes"],
            &work[4..],
            &[
                "ingress-certificate",
                "registrar",
                "renewal-server",
                "ssh-server"
            ]
        ]
        .concat()
    );
}

#[test]
fn the_table_has_the_guards_ports() {
    for role in Role::ALL {
        let cluster = Cluster::new(SINGLE, 36, None);
        let ours: BTreeSet<u16> = cluster
            .stack
            .parts(&cluster.spec, role)
            .flat_map(|part| part.ports.iter().copied())
            .collect();
        // Two that are shut, and stay so.
        let guarded = ports::of(role)
            .map(|entry| entry.port)
            .filter(|port| ![10251, 10252].contains(port))
            .collect();
        assert_eq!(ours, guarded, "{role}");
    }
}

#[test]
fn the_bundles_items_are_those_of_the_table() {
    for cluster in Cluster::all() {
        for (role, host, components) in cluster.hosts() {
            let files = components.iter().flat_map(|component| &component.files);
            let items: BTreeSet<&str> = files
                .filter_map(|file| match &file.content {
                    Content::Item(item) => Some(item.as_str()),
                    _ => None,
                })
                .collect();
            let table: BTreeSet<&str> = cluster
                .stack
                .parts(&cluster.spec, role)
                .flat_map(|part| cluster.stack.items_of(part))
                .chain(
                    addons::enabled(&cluster.spec, &cluster.stack)
                        .flat_map(addons::Addon::images)
                        .filter(|_| role.is_worker()),
                )
                .collect();
            assert_eq!(items, table, "{}", host.name);
        }
    }
    let names: BTreeSet<&str> = TABLE.iter().map(|part| part.name).collect();
    assert_eq!(names.len(), TABLE.len());
}

#[test]
fn our_own_programs_read_their_configuration() {
    for cluster in Cluster::all() {
        for (role, host, components) in cluster.hosts() {
            let texts = texts(&components);
            let file = Path::new("/etc/nodeguard/nodeguard.yaml");
            let config = GuardConfig::parse(texts["/etc/nodeguard/nodeguard.yaml"], file)
                .unwrap_or_else(|errors| panic!("{errors}"));
            let peers_file = Path::new("/etc/nodeguard/peers.d/cluster.yaml");
            let peers = PeerFile::parse(texts["/etc/nodeguard/peers.d/cluster.yaml"], peers_file)
                .unwrap_or_else(|errors| panic!("{errors}"));
            agree(file, &config, [(peers_file, &peers)])
                .unwrap_or_else(|errors| panic!("{errors}"));
            assert_eq!((config.role, &config.node), (role.into(), &host.name));
            assert_eq!(peers.nodes.len(), cluster.spec.hosts().count());
            assert_eq!(peers.routers.len(), cluster.spec.routers.len());

            let Some(text) = texts.get("/etc/gatehouse/registrar.yaml") else {
                assert!(cluster.spec.registry.is_none());
                continue;
            };
            let file = Path::new("/etc/gatehouse/registrar.yaml");
            let config =
                RegistrarConfig::parse(text, file).unwrap_or_else(|errors| panic!("{errors}"));
            let hosts: Vec<String> = config
                .routes
                .iter()
                .map(|route| format!("{} {}", route.host, route.endpoint))
                .collect();
            let expected = match role {
                Role::Worker => format!("*-apps-acme-7.k8s.example.org {}:31380", host.address),
                _ => format!("api-acme-7.k8s.example.org {}:8443", host.address),
            };
            assert_eq!(hosts, [expected]);
        }
    }
}

#[test]
fn a_new_master_or_worker_restarts_nothing_elsewhere() {
    let full = Cluster::new(CLUSTERED, 20, None);
    let mut less = Cluster::new(CLUSTERED, 20, None);
    less.spec.masters.pop();
    less.spec.workers.pop();
    less.peers = peers(&less.spec);
    for (_, host, before) in less.hosts() {
        let hosts = full.hosts();
        let (_, _, after) = hosts
            .iter()
            .find(|other| other.1.name == host.name)
            .expect("it is still there");
        for (before, after) in before.iter().zip(after) {
            let lasting = |component: &Component| {
                let mut component = component.clone();
                component.files.retain(|file| !file.live);
                component
            };
            assert_eq!(lasting(before), lasting(after), "{}", host.name);
        }
    }
}

#[test]
fn only_masters_have_a_certificate_that_etcds_peer_port_accepts() {
    for (role, host, components) in Cluster::new(CLUSTERED, 36, None).hosts() {
        let certificates = components.iter().flat_map(|it| &it.certificates);
        let accepted: Vec<&str> = certificates
            .filter(|it| it.authority == Authority::Etcd)
            .filter(|it| it.names.iter().any(|name| name == etcd::PEER_NAME))
            .map(|it| it.stem.as_str())
            .collect();
        if !role.is_master() {
            assert_eq!(accepted, [""; 0], "{}", host.name);
            continue;
        }
        assert!(accepted.contains(&"/etc/etcd/pki/peer"), "{accepted:?}");
        let unit = texts(&components)["/etc/systemd/system/etcd.service"];
        let flag = format!("--peer-cert-allowed-hostname={}", etcd::PEER_NAME);
        assert!(unit.contains(&flag), "{unit}");
    }
}

#[test]
fn flannel_writes_its_subnets_only_and_does_not_run_as_root() {
    let grants = etcd::access().into_iter();
    let grants = grants.filter(|line| line.iter().any(|it| it == "grant-permission"));
    let grants: Vec<String> = grants.map(|it| it[it.len() - 2..].join(" ")).collect();
    assert_eq!(grants, ["read /coreos.com/network/"]);
    let spec = Cluster::new(CLUSTERED, 36, None).spec;
    let leases = flannel::leases(&spec);
    assert_eq!(leases.prefix, "/coreos.com/network/subnets/");
    assert!(leases.keys.len() > 100);
    for key in leases.keys {
        let address: std::net::IpAddr = key.strip_suffix("-24").unwrap().parse().unwrap();
        assert!(spec.networks.pods.contains(address), "{key}");
    }
    for (_, _, components) in Cluster::new(CLUSTERED, 36, None).hosts() {
        let unit = texts(&components)["/etc/systemd/system/flanneld.service"];
        assert!(unit.contains("\nDynamicUser=yes\n"), "{unit}");
        let bounds = unit
            .lines()
            .filter_map(|it| it.strip_prefix("CapabilityBoundingSet="));
        assert!(bounds.eq(["", "CAP_NET_ADMIN CAP_NET_RAW"]), "{unit}");
    }
}

#[test]
fn a_kubeconfig_names_files_and_holds_no_key() {
    for cluster in Cluster::all() {
        for (_, _, components) in cluster.hosts() {
            let stems: BTreeSet<&str> = components
                .iter()
                .flat_map(|component| &component.certificates)
                .map(|certificate| certificate.stem.as_str())
                .collect();
            for (path, text) in texts(&components) {
                assert!(
                    !text.contains("-data:") && !text.contains("PRIVATE"),
                    "{path}"
                );
                // Every key that configuration names is one that is made.
                for word in text.split(|c: char| " =:\n\"".contains(c)) {
                    if let Some(stem) = word.strip_suffix(".key")
                        && stem.starts_with("/etc/")
                        && !stem.contains("ca")
                        && !stem.ends_with("service-accounts")
                    {
                        assert!(stems.contains(stem), "{path}: {word}");
                    }
                }
            }
        }
    }
}

#[test]
fn kubelet_and_runtime_agree_on_the_cgroup_driver_and_a_node_keeps_its_own() {
    use CgroupDriver::{Cgroupfs, Systemd};
    for (minor, runtime, driver, setting) in [
        (21, Runtime::Docker, Cgroupfs, "cgroupdriver=cgroupfs"),
        (21, Runtime::Containerd, Cgroupfs, "SystemdCgroup = false"),
        (22, Runtime::Docker, Systemd, "cgroupdriver=systemd"),
        (36, Runtime::Containerd, Systemd, "SystemdCgroup = true"),
    ] {
        let cluster = Cluster::new(SINGLE, minor, Some(runtime));
        let (_, _, components) = cluster.hosts().remove(0);
        let all: String = texts(&components).into_values().collect();
        let kubelets = format!("cgroupDriver: {}", driver.name());
        assert!(
            all.contains(setting) && all.replace('"', "").contains(&kubelets),
            "1.{minor}"
        );

        let files = components.iter().flat_map(|it| &it.files);
        let receipt: Vec<String> = files.map(|it| it.path.clone()).collect();
        for minor in [minor - 1, minor, minor + 1] {
            let version = Version {
                minor,
                ..cluster.spec.version
            };
            assert_eq!(CgroupDriver::of(version, &receipt), driver, "{version}");
        }
    }
}

#[test]
fn an_old_kubelet_looks_at_its_node_often_and_tells_as_seldom_as_a_new_one() {
    for (minor, looks_often) in [(20, true), (25, true), (26, false)] {
        let cluster = Cluster::new(SINGLE, minor, None);
        let (_, _, components) = &cluster.hosts()[0];
        let config = texts(components)["/etc/kubernetes/kubelet.yaml"];
        for field in ["nodeStatusUpdateFrequency", "nodeStatusReportFrequency"] {
            assert_eq!(config.contains(field), looks_often, "1.{minor}: {config}");
        }
    }
}

#[test]
fn only_a_ctr_that_would_take_the_transfer_service_is_told_not_to() {
    for (version, is_told) in [("1.6.20", false), ("1.7.28", false), ("2.1.9", true)] {
        let mut cluster = Cluster::new(SINGLE, 34, None);
        cluster.stack.versions = [("ctr".to_owned(), version.to_owned())].into();
        let (_, _, components) = &cluster.hosts()[0];
        let images = components.iter().find(|it| it.name == "images").unwrap();
        let told = |line: &Vec<String>| line.iter().any(|it| it == "--local");
        let imports = images
            .commands
            .iter()
            .filter(|it| it.contains(&"import".to_owned()));
        let told: BTreeSet<bool> = imports.map(told).collect();
        assert_eq!(told, [is_told].into(), "{version}");
    }
}

#[test]
fn the_edge_section_reaches_registrars_and_ingress_controllers() {
    let routes = |cluster: &Cluster| {
        let hosts = cluster.hosts();
        let text = texts(&hosts[0].2)["/etc/gatehouse/registrar.yaml"];
        let config = RegistrarConfig::parse(text, Path::new("/registrar.yaml")).expect("valid");
        let routes = config.routes.into_iter();
        let shown = routes.map(|it| {
            (
                it.endpoint.port(),
                it.protocol.label(),
                it.policy.allow.is_some(),
            )
        });
        (text.to_owned(), shown.collect::<Vec<_>>())
    };
    let trusts_forwarded_fields = |cluster: &Cluster| {
        crate::model::stack::ingress::ALL.map(|it| {
            let manifest = ingress::controller(it, &cluster.spec, &cluster.stack, "image");
            let text = serde_json::to_string(&manifest.objects).expect("JSON");
            [
                "real-ip",
                "$http_x_forwarded",
                r#""use-forwarded-headers":"true""#,
            ]
            .iter()
            .any(|it| text.contains(it))
        })
    };
    let base = format!(
        "{SINGLE}registry: {{addresses: ['https://edge'], credentials: {{token: token}}}}\n"
    );
    let plain = Cluster::new(&base, 36, None);
    let (text, shown) = routes(&plain);
    assert_eq!(shown, [(31380, "http1", false), (8443, "http2", false)]);
    assert!(!text.contains("passthrough") && !text.contains("allow"));
    assert_eq!(trusts_forwarded_fields(&plain), [true, true]);

    let options =
        "deny: [192.0.2.7], hsts: 0, max_body_size: 1MiB, response_headers: {set: {X-A: '1'}}";
    let limited = Cluster::new(&format!("{base}edge: {{apps: {{{options}}}}}\n"), 36, None);
    let config =
        RegistrarConfig::parse(&routes(&limited).0, Path::new("/registrar.yaml")).expect("valid");
    assert_eq!(config.routes[0].policy, limited.spec.edge.apps.policy);
    assert_eq!(config.routes[0].policy.entries().count(), 4);
    let both = format!("{base}edge: {{apps: {{passthrough: true, {options}}}}}\n");
    let error = ClusterSpec::parse(&both, Path::new("/cluster.yaml")).expect_err("HTTP options");
    assert!(error.to_string().contains("edge.apps.hsts"), "{error}");

    let edge =
        "edge: {api: {passthrough: true, allow: [192.0.2.0/24]}, apps: {passthrough: true}}\n";
    let passed = Cluster::new(&(base + edge), 36, None);
    assert_eq!(
        routes(&passed).1,
        [(31390, "passthrough", false), (8443, "passthrough", true)]
    );
    assert_eq!(trusts_forwarded_fields(&passed), [false, false]);

    let unannounced = ClusterSpec::parse(&format!("{SINGLE}{edge}"), Path::new("/cluster.yaml"));
    assert!(
        unannounced
            .expect_err("no registry")
            .to_string()
            .contains("`allow` has no effect")
    );
}
