//! The bundles and backups that the releases made (`tests/released`). A real etcd and restic read the backups to their end.

use std::collections::BTreeMap;
use std::path::Path;

use config::platform::PlatformSpec;
use harness::cluster::parts::{self, Parts, Release};
use harness::folder::Folder;
use harness::tool::Tool;
use harness::{program, released};
use provisioner::operations::platform::{self, PlatformBackup};
use provisioner::operations::{Bundle, CancelToken, Wanted, backup};
use serde_json::json;

use crate::backup_verify::write_bundle;

pub(crate) fn copies(commit: &str, names: &[&str]) -> Folder {
    let directory = Folder::new("released").unwrap();
    for name in names {
        released::copy(commit, name, directory.path()).unwrap();
    }
    directory
}

/// Makes the directory a bundle of the programs that read backups.
fn tools(directory: &Path) -> Bundle {
    let parts = Parts::get().unwrap();
    let [etcd, etcdctl] =
        ["/usr/bin/etcd", "/usr/bin/etcdctl"].map(|path| parts.file(Release::Newer, path).unwrap());
    write_bundle(
        directory,
        "3.5.0",
        [
            ("etcd", &etcd),
            ("etcdctl", &etcdctl),
            ("restic", &restic()),
        ],
    );
    Bundle::open(directory).unwrap()
}

fn provisioner(directory: &Folder) -> Tool {
    Tool::new(program::binary("provisioner").unwrap().to_str().unwrap()).folder(directory.path())
}

pub(crate) fn restic() -> std::path::PathBuf {
    parts::downloaded(&format!("restic-{}/restic", parts::RESTIC)).unwrap()
}

#[test]
fn the_bundles_of_older_releases_are_intact_and_their_binaries_get_a_warning() {
    for (commit, name, kubernetes) in [
        ("370a32f", "1.20.2", "1.20.2"),
        ("370a32f", "1.34.3.tar", "1.34.3"),
        ("43e6068", "bundle.tar", "1.34.3"),
        ("9c1b885", "bundle.tar", "1.34.3"),
        ("23652c31", "bundle.tar", "1.37.3"),
    ] {
        let directory = copies(commit, &["bundles.tar.gz"]);
        let cluster = json!({
            "name": "acme", "plan": "single", "version": kubernetes, "bundle": name, "dns": {"zone": "k8s.example.org"},
            "routers": [{"name": "edge-1", "addresses": ["192.0.2.1"]}],
            "masters": [{"name": "m1", "address": "192.0.2.2"}],
        });
        let file = directory.path().join("cluster.yaml");
        let wanted = Wanted::parse(&cluster.to_string(), &file, None).unwrap();
        assert_eq!(wanted.bundle.verify(), [], "{commit}");
        assert_eq!(wanted.bundle.item("kubelet").unwrap().version, kubernetes);
        std::fs::write(file, cluster.to_string()).unwrap();
        for command in [&["check"][..], &["bundle", "verify", name]] {
            let warnings = provisioner(&directory).args(command).run().unwrap().stderr;
            assert!(warnings.contains("older than 0.3.0"), "{warnings}");
        }
    }
}

#[test]
fn the_lock_file_of_23652c31_gives_the_same_bundle_again() {
    let directory = copies("23652c31", &["bundles.tar.gz", "bundle.lock"]);
    provisioner(&directory)
        .args(
            "bundle create --locked --from downloads --binaries binaries --output again".split(' '),
        )
        .succeed()
        .unwrap();
    let digests = |name| {
        let bundle = Bundle::open(&directory.path().join(name)).unwrap();
        BTreeMap::from_iter(
            bundle
                .items()
                .iter()
                .map(|item| (item.name.clone(), item.sha256.clone())),
        )
    };
    assert_eq!(digests("again"), digests("bundle.tar"));
}

/// Restores a cluster's etcd, and reads the newest data of its volumes. Returns a line about each.
fn read_cluster_backup(file: &Path, key: &Path, tools: &Bundle) -> Vec<String> {
    let (manifest, _) = backup::verify(file, key, tools).unwrap();
    let mut lines = vec![format!("{}: {} keys", manifest.cluster, manifest.keys)];
    if let Some(volumes) = backup::volumes_of(file, key, None).unwrap() {
        let volumes = backup::with_newest_points(volumes).unwrap();
        lines.extend(
            backup::verify_volumes(&volumes, None, tools, &CancelToken::default()).unwrap(),
        );
    }
    lines
}

#[test]
fn cluster_backups_of_370a32f_and_9c1b885_are_restored() {
    let bundle = Folder::new("tools").unwrap();
    let tools = tools(bundle.path());
    let read = |commit, name| {
        let directory = copies(commit, &[name, "backup/backup.key"]);
        let [file, key] = ["acme-7.backup", "backup.key"].map(|name| directory.path().join(name));
        read_cluster_backup(&file, &key, &tools)
    };
    assert_eq!(
        [
            read("370a32f", "backup/acme-7.backup"),
            read("9c1b885", "backup/cluster.tar.gz")
        ]
        .concat(),
        [
            "acme-7: 277 keys",
            "acme-7: 342 keys",
            "the volume of default/data as of 2026-12-30T13:28:15Z: 408.00 KiB"
        ]
    );
}

/// A platform with the zone of the stored ones. No test connects to its hosts.
pub(crate) fn platform_spec(directory: &Path, bundle: &str) -> PlatformSpec {
    let mut spec = json!({
        "zone": "k8s.example.org",
        "edge": [{"name": "edge-1", "address": "192.0.2.1"}],
        "acme": {"directory": "https://localhost/directory", "dns": {"command": ["/bin/false"]}},
        "catalog": {
            "releases": [{"kubernetes": "1.34.3", "bundle": bundle}],
            "plans": [{"name": "single", "description": "One host", "topology": "single"}],
        },
        "pool": {"hosts": [{"name": "host-1", "address": "192.0.2.2"}]},
    });
    if directory.join("backup.password").exists() {
        spec["backups"] = json!({"directory": "/mnt", "password_file": "backup.password"});
    }
    PlatformSpec::parse(&spec.to_string(), &directory.join("platform.yaml")).unwrap()
}

/// Unpacks a platform's backup, and returns a line about each of its stores.
fn rehearse(wanted: &Wanted, backup: &PlatformBackup, scratch: &Path) -> Vec<String> {
    let mut lines = Vec::new();
    let mut report = |part: &str, result: anyhow::Result<String>| {
        // A rehearsal restores this cluster with the platform's own bundle, of which only the manifest is stored.
        if part != ORDERED_CLUSTER {
            lines.push(format!("{part}: {}", result.unwrap()));
        }
    };
    platform::rehearse(
        wanted,
        backup,
        scratch,
        &CancelToken::default(),
        &mut report,
    )
    .unwrap();
    lines
}

/// The one cluster on the platform of 23652c31.
const ORDERED_CLUSTER: &str = "kz0v594xkq";

#[test]
fn platform_backup_files_are_unpacked() {
    let read = |commit| {
        let directory = copies(commit, &["platform/bundle", "platform/backup.key"]);
        let wanted = Wanted::platform(platform_spec(directory.path(), "bundle")).unwrap();
        let backup = PlatformBackup::File {
            file: released::file(commit, "platform/platform.backup"),
            identity: directory.path().join("backup.key"),
        };
        rehearse(&wanted, &backup, directory.path())
    };
    assert_eq!(
        read("9c1b885"),
        [
            "secrets: the CAs and 1 password(s), as of 2026-12-30T13:25:51.991029Z",
            "route registry: 4 records",
            "pool: no host has been leased",
            "broker: 0 cluster record(s)"
        ]
    );
    assert_eq!(
        read("23652c31"),
        [
            "secrets: the CAs and 2 password(s), as of 2027-01-01T17:42:00.309319Z",
            "route registry: 20 records",
            "pool: 2 leased host(s)",
            "broker: 1 cluster record(s)"
        ]
    );
}

#[test]
fn a_scheduled_platform_backup_is_unpacked() {
    let directory = copies(
        "23652c31",
        &[
            "platform/bundle",
            "platform/backup.password",
            "platform/offsite.tar.gz",
        ],
    );
    let directory = directory.path();
    let wanted = Wanted::platform(platform_spec(directory, "bundle")).unwrap();
    let mut repository =
        platform::offsite_repository(&wanted, Some(&directory.join("offsite"))).unwrap();
    write_bundle(directory, parts::RESTIC, [("restic", &restic())]);
    repository.bundle = Some(directory.to_owned());
    let backup = PlatformBackup::Offsite(Box::new(repository), "4204f8d8".to_owned());
    assert_eq!(
        rehearse(&wanted, &backup, directory),
        [
            "secrets: the CAs and 2 password(s), as of 2027-01-01T17:36:27.932775Z",
            "route registry: 20 records",
            "pool: 2 leased host(s)",
            "broker: 1 cluster record(s)"
        ]
    );
}

/// The cluster's backups are stored only once, within the platform's scheduled backup.
#[test]
fn a_chain_of_btrfs_streams_is_read() {
    let directory = copies(
        "23652c31",
        &[
            "platform/clusters.key",
            "platform/backup.password",
            "platform/offsite.tar.gz",
        ],
    );
    let directory = directory.path();
    Tool::new(restic().to_str().unwrap())
        .args([
            "--no-cache",
            "--no-lock",
            "--repo=offsite/k8s.example.org-b96cb1",
            "--password-file=backup.password",
        ])
        .args([
            "restore",
            "latest:/var/lib/gatehouse/backups/.frozen",
            "--target=.",
        ])
        .folder(directory)
        .succeed()
        .unwrap();
    // restic restores the owner too, whom this machine does not have.
    Tool::new("chown")
        .args(["-R", "0:0"])
        .args([directory])
        .succeed()
        .unwrap();
    let path = |suffix| directory.join(format!("{ORDERED_CLUSTER}/{ORDERED_CLUSTER}{suffix}"));
    assert_eq!(
        json!(backup::restore_points(&path(".volumes")).unwrap()),
        json!([
            {"claim": "default/data", "time": "2027-01-01T17:33:29Z", "bytes": 102_400},
            {"claim": "default/data", "time": "2027-01-01T17:34:36Z", "bytes": 114_688},
        ])
    );
    let file = path("-2027-01-01T17:32:58.528000Z.backup");
    assert_eq!(
        read_cluster_backup(&file, &directory.join("clusters.key"), &tools(directory)),
        [
            "kz0v594xkq: 360 keys",
            "the volume of default/data as of 2027-01-01T17:34:36Z: 112.00 KiB"
        ]
    );
}
