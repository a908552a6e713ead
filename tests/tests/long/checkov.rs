//! The flags that components run with, by checkov's checks for them: each passes, or the manual says why not.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use config::cluster::{ClusterSpec, Runtime, Version};
use harness::folder::Folder;
use harness::tool::Tool;
use provisioner::component::Content;
use provisioner::model::render::{self, Context, Texts};
use provisioner::model::stack::Stack;
use serde_json::{Value, json};

const CLUSTER: &str = include_str!("../../../config/examples/cluster.yaml");
const MANUAL: &str = include_str!("../../../docs/reference/security.md");

/// Checks of flags; the others are about pods.
const CHECKS: std::ops::RangeInclusive<u16> = 68..=151;

/// What kubelet is told in a file, as the flag that checkov looks for.
const KUBELET: [(&str, &str); 8] = [
    ("anonymous:\n    enabled: false", "--anonymous-auth=false"),
    ("mode: Webhook", "--authorization-mode=Webhook"),
    ("clientCAFile: /", "--client-ca-file=/"),
    ("readOnlyPort: 0", "--read-only-port=0"),
    ("tlsCertFile: /", "--tls-cert-file=/"),
    ("tlsPrivateKeyFile: /", "--tls-private-key-file=/"),
    (
        "makeIPTablesUtilChains: true",
        "--make-iptables-util-chains=true",
    ),
    (
        "protectKernelDefaults: true",
        "--protect-kernel-defaults=true",
    ),
];

/// The command lines of a whole cluster, by program.
fn commands(version: &str) -> BTreeMap<String, Vec<String>> {
    let mut spec = ClusterSpec::parse(CLUSTER, Path::new("/cluster.yaml")).unwrap();
    spec.version = Version::parse(version).unwrap();
    spec.runtime = Some(Runtime::Containerd);
    let stack = Stack::choose(&spec, &BTreeMap::new()).unwrap();
    let mut commands = BTreeMap::new();
    for (role, host) in spec.hosts() {
        let components = render::components(&Context {
            old_vxlan_port: None,
            platform: None,
            isolation: provisioner::isolation::Isolation::settled(
                config::guard::InboundMode::Enforce,
                false,
            ),
            ssh: provisioner::model::render::SshServer::default(),
            name_servers: &[],
            kubelet_config: None,
            spec: &spec,
            stack: &stack,
            texts: &Texts::default(),
            images: &BTreeMap::new(),
            peers: &render::peers(&spec),
            role,
            host,
            cgroup_driver: render::CgroupDriver::of(spec.version, &[]),
            reserved: Some(host.size),
        });
        for component in components {
            let texts = component.files.iter().filter_map(|it| match &it.content {
                Content::Text(text) => Some(text.as_str()),
                Content::Item(_) | Content::Shared(_) => None,
            });
            let texts = texts.collect::<Vec<_>>().join("\n");
            let Some((_, line)) = texts.split_once("\nExecStart=/opt/gatehouse/bin/") else {
                continue;
            };
            let line = line.replace(" \\\n  ", "\0");
            let words = line.lines().next().unwrap().split('\0');
            let mut words: Vec<String> = words.map(str::to_owned).collect();
            if component.name == "kubelet" {
                let told = KUBELET.iter().filter(|(field, _)| texts.contains(field));
                words.extend(told.map(|(_, flag)| (*flag).to_owned()));
            }
            commands.insert(component.name.to_owned(), words);
        }
    }
    commands
}

#[test]
fn flags_pass_checkov_or_the_manual_says_why_not() {
    let folder = Folder::new("checkov").unwrap();
    for version in ["1.20.2", "1.36.2"] {
        let commands = commands(version);
        let parts = ["etcd", "kube-apiserver", "kube-scheduler", "kubelet"];
        assert!(parts.iter().all(|it| commands[*it].len() > 4), "{version}");
        let pods = commands.iter().map(|(name, command)| {
            json!({
                "apiVersion": "v1",
                "kind": "Pod",
                "metadata": {"name": name},
                "spec": {"containers": [{"name": name, "command": command}]},
            })
        });
        let list = json!({"apiVersion": "v1", "kind": "List", "items": pods.collect::<Vec<_>>()});
        let file = folder.path().join(format!("{version}.json"));
        fs::write(file, list.to_string()).unwrap();
    }
    let found = Tool::new(&std::env::var("GATEHOUSE_CHECKOV").unwrap())
        .args(["--framework", "kubernetes", "--output", "json"])
        .args(["--compact", "--soft-fail", "--skip-download"])
        .args(["--directory", &folder.path().to_string_lossy()])
        .environment("PYTHONDONTWRITEBYTECODE", "1")
        .environment("HOME", &folder.path().to_string_lossy())
        .environment("TMPDIR", &folder.path().to_string_lossy())
        .succeed()
        .unwrap();
    let found: Value = serde_json::from_str(&found).unwrap();
    let of = |kind: &str| {
        let checks = found["results"][kind].as_array().unwrap().iter();
        let ids = checks.filter_map(|it| it["check_id"].as_str()?.strip_prefix("CKV_K8S_"));
        let ids = ids.filter_map(|it| it.parse::<u16>().ok());
        ids.filter(|it| CHECKS.contains(it))
            .collect::<BTreeSet<u16>>()
    };
    assert!(of("passed_checks").len() > 40, "{:?}", of("passed_checks"));
    // "| CKV_K8S_97, 110 | …"
    let excused = MANUAL
        .lines()
        .filter_map(|line| line.strip_prefix("| CKV_K8S_")?.split_once(" |"))
        .flat_map(|(ids, _)| ids.split(", "))
        .map(|id| id.parse::<u16>().unwrap());
    assert_eq!(of("failed_checks"), excused.collect());
}
