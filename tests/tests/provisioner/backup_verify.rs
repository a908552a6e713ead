//! Verification of a real etcd's snapshot, in the sandbox.

use std::fs::{self, File};
use std::path::Path;
use std::thread;

use aws_lc_rs::digest::{SHA256, digest};
use harness::address::Claim;
use harness::cluster::parts::{Parts, Release};
use harness::folder::{self, Folder};
use harness::hosts::namespace::Network;
use harness::hosts::real_host::{RealHost, Root};
use harness::servers::etcd::{Cluster, Place};
use harness::{program, wait};
use provisioner::operations::backup::{KeyPair, Tally, verify_untrusted};
use provisioner::operations::{Bundle, CancelToken, Error};
use registry_client::hex::to_hex;
use serde_json::json;

/// More than one page.
const SECRETS: u64 = 40;

/// With authentication enabled, as a tenant can do.
fn snapshot(directory: &Path) -> Vec<u8> {
    let claim = Claim::new().unwrap();
    let etcd = Cluster::start(directory, &[Place::at(&claim)]).unwrap();
    let puts = (0..SECRETS).map(|it| format!("put /registry/secrets/default/{it} value"));
    let users = ["root", "router"].into_iter().flat_map(|it| {
        [
            format!("user add {it}:password"),
            format!("user grant-role {it} root"),
        ]
    });
    for line in puts.chain(users).chain(["auth enable".to_owned()]) {
        etcd.etcdctl(&Vec::from_iter(line.split(' '))).unwrap();
    }
    etcd.save(&directory.join("snapshot")).unwrap();
    fs::read(directory.join("snapshot")).unwrap()
}

fn write_backup(directory: &Path, snapshot: &[u8]) {
    let pair = KeyPair::generate();
    folder::write_secret(&directory.join("key"), &pair.identity).unwrap();
    let recipient: age::pq::Recipient = pair.recipient.parse().unwrap();
    let encryptor = age::Encryptor::with_recipients([&recipient as _].into_iter()).unwrap();
    let file = File::create(directory.join("backup")).unwrap();
    let mut archive = tar::Builder::new(encryptor.wrap_output(file).unwrap());
    let mut append = |name: &str, bytes: &[u8]| {
        let mut header = tar::Header::new_gnu();
        header.set_size(bytes.len() as u64);
        archive.append_data(&mut header, name, bytes).unwrap();
    };
    let manifest = json!({
        "format": 1, "cluster": "acme", "taken": "2026-12-23T14:00:00Z", "kubernetes": "1.34.3",
        "revision": 1, "keys": SECRETS, "bytes": snapshot.len(), "sha256": sha256(snapshot),
    });
    append("backup.json", manifest.to_string().as_bytes());
    append("cluster.yaml", b"");
    let (key, mut ca) = (
        rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap(),
        rcgen::CertificateParams::default(),
    );
    ca.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    let ca = ca.self_signed(&key).unwrap().pem();
    for (stem, extension, public) in [
        ("etcd/pki/ca", "crt", &ca),
        ("kubernetes/pki/ca", "crt", &ca),
        ("kubernetes/pki/front-proxy-ca", "crt", &ca),
        (
            "kubernetes/pki/service-accounts",
            "pub",
            &key.public_key_pem(),
        ),
    ] {
        append(&format!("keys/etc/{stem}.{extension}"), public.as_bytes());
        append(
            &format!("keys/etc/{stem}.key"),
            key.serialize_pem().as_bytes(),
        );
    }
    append(
        "keys/etc/kubernetes/pki/encryption.yaml",
        b"kind: EncryptionConfiguration\nresources: [{resources: [secrets], providers: [{secretbox: {}}, {identity: {}}]}]",
    );
    append("etcd.db", snapshot);
    archive.into_inner().unwrap().finish().unwrap();
}

pub(crate) fn write_bundle<const N: usize>(
    directory: &Path,
    version: &str,
    binaries: [(&str, &Path); N],
) {
    let items = binaries.map(|(name, source)| {
        let bytes = fs::read(source).unwrap();
        fs::write(directory.join(name), &bytes).unwrap();
        json!({
            "name": name, "component": "etcd", "version": version, "licence": "Apache-2.0",
            "architecture": std::env::consts::ARCH, "bytes": bytes.len(), "sha256": sha256(&bytes),
        })
    });
    fs::write(
        directory.join("bundle.json"),
        json!({"format": 1, "items": items.as_slice()}).to_string(),
    )
    .unwrap();
}

fn sha256(bytes: &[u8]) -> String {
    to_hex(digest(&SHA256, bytes).as_ref())
}

fn verify(directory: &Path, cancel: &CancelToken) -> Result<Tally, Error> {
    let bundle = Bundle::open(directory).unwrap();
    verify_untrusted(
        &directory.join("backup"),
        &directory.join("key"),
        &bundle,
        cancel,
    )
    .map(|it| it.1)
}

#[test]
fn each_etcd_reads_a_snapshot_in_the_sandbox_and_rejects_a_damaged_one() {
    let (folder, parts) = (Folder::new("verify").unwrap(), Parts::get().unwrap());
    let (directory, cancel) = (folder.path(), CancelToken::default());
    let mut snapshot = snapshot(directory);
    write_backup(directory, &snapshot);
    // The version selects the binary that restores.
    for (release, version, restorer) in [
        (Release::Stable, "3.4.0", "etcdctl"),
        (Release::Newer, "3.5.0", "etcdctl"),
        (Release::Newer, "3.6.0", "etcdutl"),
    ] {
        let file = |name| parts.file(release, &format!("/usr/bin/{name}")).unwrap();
        write_bundle(
            directory,
            version,
            [("etcd", &file("etcd")), (restorer, &file(restorer))],
        );
        assert_eq!(verify(directory, &cancel).unwrap().readable, SECRETS);
    }
    snapshot[5000] ^= 1;
    write_backup(directory, &snapshot);
    let error = verify(directory, &cancel).unwrap_err().to_string();
    assert!(error.contains("cannot restore the snapshot"), "{error}");
}

#[test]
fn a_cancellation_kills_a_confined_process_that_hangs() {
    let folder = Folder::new("verify").unwrap();
    let (directory, cancel) = (folder.path(), CancelToken::default());
    write_backup(directory, b"");
    // A script, which runs with Perl under the name etcd. `-e` would open /dev/null, which the sandbox forbids.
    let script = directory.join("script");
    fs::write(&script, "#!./etcd -x\n#!perl\nsleep 1 while 1;\n").unwrap();
    write_bundle(
        directory,
        "3.5.0",
        [("etcd", Path::new("/usr/bin/perl")), ("etcdctl", &script)],
    );
    let child = || {
        let parent = format!("PPid:\t{}\n", std::process::id());
        let processes = fs::read_dir("/proc").unwrap().flatten();
        let mut statuses =
            processes.filter_map(|it| fs::read_to_string(it.path().join("status")).ok());
        statuses.find(|it| it.starts_with("Name:\tetcdctl") && it.contains(&parent))
    };
    thread::scope(|scope| {
        let verifying = scope.spawn(|| verify(directory, &cancel));
        wait::until_true("the restore to start", || {
            child().is_some() || verifying.is_finished()
        })
        .unwrap();
        let Some(status) = child() else {
            panic!("{:?}", verifying.join())
        };
        thread::sleep(std::time::Duration::from_millis(200));
        assert!(!verifying.is_finished(), "{:?}", verifying.join());
        cancel.cancel();
        assert!(status.contains("Seccomp:\t2") && status.contains("CapPrm:\t0000000000000000"));
        assert!(matches!(
            verifying.join().unwrap(),
            Err(Error::Cancelled(_))
        ));
    });
    assert_eq!(child(), None);
}

#[test]
fn the_sandbox_works_in_the_brokers_unprivileged_unit() {
    let folder = Folder::new("verify").unwrap();
    let directory = folder.path();
    write_backup(directory, &snapshot(directory));
    let binaries = [("etcd", "/usr/bin/etcd"), ("etcdctl", "/usr/bin/etcdctl")];
    write_bundle(
        directory,
        "3.4.0",
        binaries.map(|it| (it.0, Path::new(it.1))),
    );
    let (root, mut network) = (Root::get().unwrap(), Network::new().unwrap());
    let mut host = RealHost::new(&root, network.host("broker").unwrap()).unwrap();
    host.boot().unwrap();
    let files = ["backup", "key", "bundle.json", "etcd", "etcdctl"].map(|it| directory.join(it));
    for file in files
        .into_iter()
        .chain([program::binary("provisioner").unwrap()])
    {
        let path = format!("/opt/{}", file.file_name().unwrap().display());
        host.write(&path, &fs::read(file).unwrap(), 0o755).unwrap();
    }
    let unit = concat!(
        include_str!("../../../provisioner/systemd/gatehouse-broker.service"),
        "[Service]\nType=oneshot\nRestart=no\nWorkingDirectory=/opt\nStandardOutput=file:/opt/output\n",
        "ExecStart=\nExecStart=/opt/provisioner backup verify backup --identity key --bundle /opt\n",
    );
    let cluster = include_str!("../../../config/examples/cluster-single.yaml");
    for (path, text) in [
        ("/etc/systemd/system/verify.service", unit),
        ("/opt/cluster.yaml", cluster),
    ] {
        host.write(path, text.as_bytes(), 0o644).unwrap();
    }
    let script = "useradd --system gatehouse-broker; systemctl start verify; cat /opt/output";
    let output = host.succeed(&["sh", "-c", script]).unwrap();
    assert!(
        output.starts_with("verified") && !output.contains("warning"),
        "{output}"
    );
    host.shutdown().unwrap();
}
