//! What keeps pods and tenants from harming a host or going unnoticed.

use std::process::Command;

use super::*;

#[test]
fn pods_die_before_the_clusters_own_units() {
    for cluster in Cluster::all() {
        for (_, _, components) in cluster.hosts() {
            for (path, text) in texts(&components) {
                let name = path
                    .strip_prefix("/etc/systemd/system/")
                    .unwrap_or_default();
                if ["kube", "gatehouse-masters", "containerd", "docker"]
                    .iter()
                    .any(|it| name.starts_with(it))
                {
                    assert!(text.contains("\nOOMScoreAdjust=-999\n"), "{path}");
                }
            }
        }
    }
}

#[test]
fn a_node_reserves_by_role_and_size_and_limits_processes() {
    let cluster = Cluster::new(SINGLE, 34, None);
    let (_, _, components) = &cluster.hosts()[0];
    let config = texts(components)["/etc/kubernetes/kubelet.yaml"];
    for field in ["systemReserved", "kubeReserved", "pid:", "podPidsLimit"] {
        assert!(config.contains(field), "{field}: {config}");
    }
    let memory = |role, size| reserved::total(role, size).memory_mib;
    let small = memory(Role::Worker, Size::Small);
    assert!(small < memory(Role::Worker, Size::Large) && small < memory(Role::Single, Size::Small));
}

#[test]
fn ways_into_pods_are_audited_before_any_rule_drops_them() {
    let cluster = Cluster::new(SINGLE, 34, None);
    let (_, _, components) = &cluster.hosts()[0];
    let policy = texts(components)["/etc/kubernetes/audit-policy.yaml"];
    let (logged, _) = policy.split_once("None").unwrap();
    for way in [
        "pods/exec",
        "pods/attach",
        "pods/portforward",
        "pods/proxy",
        "nodes/proxy",
        "services/proxy",
    ] {
        assert!(logged.contains(way), "{way}: {policy}");
    }
}

#[test]
fn no_certificate_of_a_worker_can_pass_for_an_api_server() {
    let cluster = Cluster::new(CLUSTERED, 34, None);
    let hosts = cluster.hosts().into_iter();
    for (_, host, components) in hosts.filter(|it| it.0 == Role::Worker) {
        let certificates = components.iter().flat_map(|it| &it.certificates);
        for name in certificates.flat_map(|it| &it.names) {
            assert!(
                *name == host.name
                    || *name == host.address.to_string()
                    || name == crate::model::render::ingress_certificate::SERVER_NAME,
                "{name}"
            );
        }
    }
}

#[test]
fn pods_never_get_a_name_server_on_the_loopback() {
    let cluster = Cluster::new(SINGLE, 34, None);
    let (_, host, components) = &cluster.hosts()[0];
    let script = texts(components)[name_servers::SCRIPT];
    let (stub, upstream) = ("nameserver 127.0.0.53\n", "nameserver 192.0.2.1\n");
    let fallback = format!("search a\nnameserver {}\n", host.address);
    for (own, resolved, wanted) in [
        (upstream, "", upstream),
        (stub, upstream, upstream),
        ("nameserver ::1\nnameserver 192.0.2.1\n", "", upstream),
        ("search a\nnameserver\t127.0.0.1\n", stub, &fallback),
    ] {
        let root = tempfile::tempdir().unwrap();
        let mut script = script.to_owned();
        let files = agent::layout::RESOLV_CONFS
            .into_iter()
            .chain([name_servers::RESOLV_CONF]);
        for (index, path) in files.enumerate() {
            let place = root.path().join(index.to_string());
            script = script.replace(path, place.to_str().unwrap());
            if let Some(text) = [own, resolved].get(index) {
                std::fs::write(place, text).unwrap();
            }
        }
        assert!(
            Command::new("sh")
                .args(["-c", &script])
                .status()
                .unwrap()
                .success()
        );
        let output = root
            .path()
            .join(agent::layout::RESOLV_CONFS.len().to_string());
        assert_eq!(std::fs::read_to_string(output).unwrap(), wanted);
    }
}
