//! `check` and `serve --check` name every file that cannot be used.

use std::path::Path;

use harness::program;
use harness::tool::{Output, Tool};
use serde_json::{Value, json};

/// Completes the example files. The bundle's items are never run.
const SET_UP: &str = r#"
cp "$EXAMPLES/broker.yaml" "$EXAMPLES/pool.yaml" .
sed 's/bundle: .*/bundle: bundle/' "$EXAMPLES/plans.yaml" >plans.yaml
provisioner init demo --kubernetes 1.37.3 --zone example.org --master 192.0.2.1 --router 192.0.2.2
sed -i 's/^bundle: .*/bundle: bundle/' cluster.yaml
printf 'ssh: {key: secrets/ssh-key}\nbackup: {recipients: backup.pub, every: 1 week}\n' >>cluster.yaml
mkdir secrets
openssl req -x509 -newkey ed25519 -nodes -subj /CN=broker -keyout broker.key -out broker.crt
openssl rand -hex 16 | tee secrets/acme >secrets/cloud-foundry
provisioner backup key --output secrets/backup.key >backup.pub
router registry token create --operator me --file operators --output secrets/operator.token
ssh-keygen -q -t ed25519 -N '' -f secrets/ssh-key
cp /bin/true reimage.sh
"#;

fn sh(directory: &Path, script: &str) -> Output {
    let binaries = program::binary("provisioner").unwrap().with_file_name("");
    Tool::new("sh")
        .args(["-ec", &format!("umask 077; unset SSH_AUTH_SOCK; {script}")])
        .environment("PATH", &format!("{}:/usr/bin:/bin", binaries.display()))
        .environment(
            "EXAMPLES",
            concat!(env!("CARGO_MANIFEST_DIR"), "/../config/examples"),
        )
        .folder(directory)
        .run()
        .unwrap()
}

fn set_up() -> tempfile::TempDir {
    let root = tempfile::tempdir().unwrap();
    let list = sh(
        root.path(),
        "mkdir -p valid/bundle; provisioner bundle list 1.37.3 --json",
    )
    .stdout;
    let mut list: Value = serde_json::from_str(&list).unwrap();
    let releases = list["releases"].as_array_mut().unwrap();
    releases.push(json!({"component": "gatehouse", "version": "1", "items": ["provisioner", "router", "nodeguard"]}));
    let mut items = Vec::new();
    for release in &*releases {
        for name in release["items"].as_array().unwrap() {
            items.push(json!({
                "name": name, "component": release["component"], "version": release["version"], "image": release["image"],
                "licence": "MIT", "bytes": 0, "sha256": "0".repeat(64),
            }));
        }
    }
    let valid = root.path().join("valid");
    std::fs::write(
        valid.join("bundle/bundle.json"),
        json!({"format": 1, "items": items}).to_string(),
    )
    .unwrap();
    let output = sh(&valid, SET_UP);
    assert!(output.status.success(), "{output:?}");
    root
}

/// Runs the provisioner in a copy of the valid files, after an edit.
fn after(root: &Path, edit: &str, arguments: &str) -> Output {
    sh(
        root,
        &format!("rm -rf edited; cp -a valid edited; cd edited; {edit}; provisioner {arguments}"),
    )
}

#[test]
fn check_warns_about_each_unusable_file() {
    let root = set_up();
    assert_eq!(after(root.path(), "true", "check").stderr, "");
    for (edit, warning) in [
        (
            "rm secrets/ssh-key",
            "ssh.key: cannot read secrets/ssh-key: No such file",
        ),
        ("chmod 644 secrets/ssh-key", "chmod 600"),
        ("cp secrets/ssh-key.pub secrets/ssh-key", "is a public key"),
        ("sed -i 's/$/\r/' secrets/ssh-key", "LF line endings"),
        (
            "ssh-keygen -p -a 1 -N passphrase -f secrets/ssh-key",
            "has a passphrase",
        ),
        ("cp broker.crt backup.pub", "not an age recipient"),
        (
            "sed -i 's/1 week/7s/' cluster.yaml",
            "backup.every: 7s is unusually low",
        ),
        (
            "echo 'resize: {command: [./typo]}' >>cluster.yaml",
            "cannot run ./typo",
        ),
        ("rm -r bundle", "bundle: cannot read"),
        (
            "sed -i 's,\"ctr\",\"bin/ctr\",' bundle/bundle.json",
            "rename bin/ctr",
        ),
    ] {
        let output = after(root.path(), edit, "check");
        assert!(
            output.status.success() && output.stderr.contains(warning),
            "{edit}: {output:?}"
        );
    }
}

#[test]
fn check_reports_each_of_several_faults_once() {
    let root = set_up();
    let edit = r#"rm secrets/ssh-key; cp broker.crt backup.pub; sed -i 's,"ctr","bin/ctr",' bundle/bundle.json"#;
    let warnings = after(root.path(), edit, "check").stderr;
    for fault in ["No such file", "not an age recipient", "rename bin/ctr"] {
        assert_eq!(warnings.matches(fault).count(), 1, "{fault}: {warnings}");
    }
    let output = after(
        root.path(),
        "rm -r bundle; echo 'addons: {linkred: true}' >>cluster.yaml",
        "check",
    );
    assert!(
        !output.status.success() && output.stderr.contains("addons.linkred"),
        "{output:?}"
    );
}

#[test]
fn serve_check_fails_if_no_order_could_succeed() {
    let root = set_up();
    let check = |edit| after(root.path(), edit, "serve --check --config broker.yaml");
    let output = check("true");
    assert!(output.status.success(), "{output:?}");
    for (edit, error) in [
        ("rm pool.yaml", "pool.yaml:1:1: cannot be read"),
        ("sed -i s/--file/--typo/ broker.yaml", "--typo"),
        (
            "sed -i s/provisioner,/typo,/ broker.yaml",
            "provider.command: cannot run typo",
        ),
        ("chmod -x reimage.sh", "reimage.command: cannot run"),
        ("echo >secrets/ssh-key", "is not a private key"),
        (
            "rm secrets/operator.token",
            "cluster.registry.credentials.token: cannot read",
        ),
        ("echo >secrets/operator.token", "operator.token"),
    ] {
        let output = check(edit);
        assert!(
            !output.status.success() && output.stderr.contains(error),
            "{edit}: {output:?}"
        );
    }
}

#[test]
fn serve_check_names_pool_hosts_with_an_unknown_key() {
    let edit = r#"key=$(cut -d ' ' -f 1,2 secrets/ssh-key.pub)
        echo "10.0.7.11 $key" >known_hosts
        echo "UserKnownHostsFile $PWD/known_hosts" >ssh_config
        echo 'ssh_config: ssh_config' >>broker.yaml
        echo 'state: pool' >>pool.yaml
        provisioner pool mark-clean rack1-02 --host-key "$key""#;
    let output = after(set_up().path(), edit, "serve --check --config broker.yaml");
    let is_named = [1, 2, 3].map(|it| output.stderr.contains(&format!("host key of rack1-0{it}")));
    assert_eq!(is_named, [false, false, true], "{output:?}");
}
