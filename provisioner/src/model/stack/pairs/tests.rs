use std::collections::BTreeMap;
use std::path::Path;

use config::cluster::{Ingress, Version};

use super::*;

const SPEC: &str = include_str!("../../../../../config/examples/cluster-single.yaml");

/// What is wrong with these versions of the bundle under this Kubernetes.
fn wrong_with(kubernetes: &str, runtime: Runtime, versions: &[(&str, &str)]) -> Vec<String> {
    let mut spec = ClusterSpec::parse(SPEC, Path::new("/cluster.yaml")).expect("an example");
    spec.version = Version::parse(kubernetes).expect("a version");
    spec.runtime = Some(runtime);
    let versions = versions
        .iter()
        .map(|(item, version)| ((*item).to_owned(), (*version).to_owned()))
        .collect();
    Stack::choose(&spec, &versions).err().unwrap_or_default()
}

#[test]
fn each_bad_pair_is_refused_with_what_to_take_instead() {
    use Runtime::{Containerd, Docker};
    for (kubernetes, runtime, item, good, bad, instead) in [
        ("1.20.2", Docker, "etcd", "3.4.23", "3.5.16", "3.5.33"),
        ("1.20.2", Docker, "etcd", "3.5.30-1", "3.3.25", "3.5.33"),
        (
            "1.20.2",
            Docker,
            "dockerd",
            "20.10.24+dfsg1",
            "29.0.1",
            "28",
        ),
        (
            "1.38.0",
            Containerd,
            "containerd",
            "v2.1.9",
            "1.7.20",
            "containerd 2",
        ),
        (
            "1.20.2",
            Containerd,
            "containerd",
            "1.6.20~ds1",
            "2.1.9",
            "1.7",
        ),
        ("1.20.2", Docker, "flanneld", "v0.28.9", "0.17.0", "0.18"),
        (
            "1.20.2",
            Docker,
            "kubelet",
            "v1.20.2",
            "1.20.3",
            "bundle for 1.20.2",
        ),
        (
            "1.20.2",
            Docker,
            "images/ingress.tar",
            "1.3.1",
            "1.4.0",
            "1.3.1",
        ),
    ] {
        assert_eq!(
            wrong_with(kubernetes, runtime, &[(item, good)]),
            Vec::<String>::new()
        );
        let wrong = wrong_with(kubernetes, runtime, &[(item, bad)]);
        assert_eq!(wrong.len(), 1, "{item} {bad}: {wrong:?}");
        assert!(
            wrong[0].contains(bad) && wrong[0].contains(instead),
            "{wrong:?}"
        );
    }
    assert_eq!(wrong_with("1.23.17", Docker, &[]).len(), 0);
    assert!(wrong_with("1.24.0", Docker, &[])[0].contains("containerd"));
    assert!(wrong_with("1.19.9", Docker, &[])[0].contains("1.20"));
}

#[test]
fn an_ingress_controller_that_the_cluster_cannot_have_is_refused() {
    let wrong = |kubernetes: &str, ingress| {
        let mut spec = ClusterSpec::parse(SPEC, Path::new("/cluster.yaml")).expect("an example");
        spec.version = Version::parse(kubernetes).expect("a version");
        spec.components.ingress = ingress;
        Stack::choose(&spec, &BTreeMap::new()).err()
    };
    for ingress in [
        Ingress::Only(IngressController::F5),
        Ingress::Both(IngressController::IngressNginx),
    ] {
        let said = wrong("1.21.2", ingress).expect("a refusal");
        assert!(said[0].contains("F5 ingress"), "{said:?}");
        assert_eq!(wrong("1.22.2", ingress), None);
    }
}

#[test]
fn everything_wrong_is_told_at_once() {
    let versions = [
        ("etcd", "3.5.1"),
        ("dockerd", "29.0.0"),
        ("kubelet", "1.20.3"),
    ];
    assert_eq!(wrong_with("1.20.2", Runtime::Docker, &versions).len(), 3);
}

#[test]
fn etcd_needs_tools_that_can_back_it_up_and_restore_it() {
    let wrong = |versions: &[_]| wrong_with("1.34.3", Runtime::Containerd, versions).concat();
    let (etcd, etcdctl) = (("etcd", "3.6.14"), ("etcdctl", "3.6.14"));
    assert_eq!(wrong(&[etcd, etcdctl, ("etcdutl", "3.6.1")]), "");
    assert_eq!(wrong(&[("etcd", "3.5.30"), ("etcdctl", "3.5.30")]), "");
    assert!(wrong(&[etcd, etcdctl]).contains("needs etcdutl"));
    assert!(wrong(&[etcd, etcdctl, ("etcdutl", "3.5.30")]).contains("etcdutl 3.5.30 cannot"));
    assert!(wrong(&[("etcd", "3.5.30"), etcdctl]).contains("etcdctl 3.6.14 cannot"));
}
