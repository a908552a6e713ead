//! The binaries that hosts receive.

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt as _, chown};
use std::path::Path;

use harness::program;
use harness::tool::Tool;
use provisioner::host::remote::Executable;

const CLUSTER: &str = "\
name: acme
plan: single
version: \"1.34.3\"
masters: [{name: m1, address: 192.0.2.1}]
dns: {zone: k8s.example.org}
routers: [{name: edge, addresses: [192.0.2.2]}]
";

#[test]
fn no_uploaded_binary_names_an_interpreter_or_a_library() {
    for name in ["provisioner-agent", "provisioner", "nodeguard", "router"] {
        assert!(
            program::is_static(&program::binary(name).unwrap()).unwrap(),
            "{name}"
        );
    }
    assert!(!program::is_static(Path::new("/bin/sh")).unwrap());
}

#[test]
fn hosts_get_the_matching_agent_or_else_the_provisioner() {
    let directory = tempfile::tempdir().unwrap();
    let at = |name: &str| directory.path().join(name);
    let [agent, provisioner] = ["provisioner-agent", "provisioner"].map(|name| {
        fs::copy(program::binary(name).unwrap(), at(name)).unwrap();
        Executable::read(&at(name)).unwrap()
    });
    fs::write(at("cluster.yaml"), CLUSTER).unwrap();
    fs::write(at("ssh"), "#!/bin/sh\necho \"$@\" >>calls\nexit 255\n").unwrap();
    fs::set_permissions(at("ssh"), Permissions::from_mode(0o755)).unwrap();
    let uploads = |executable: &Executable| {
        fs::write(at("calls"), "").unwrap();
        Tool::new(&at("provisioner").to_string_lossy())
            .args(["kubeconfig"])
            .folder(directory.path())
            .environment("PATH", &directory.path().to_string_lossy())
            .run()
            .unwrap();
        fs::read_to_string(at("calls"))
            .unwrap()
            .contains(executable.sha256())
    };
    assert!(uploads(&agent));

    let file = at("provisioner-agent");
    chown(&file, Some(4242), None).unwrap();
    assert!(uploads(&provisioner), "another user's agent");
    chown(&file, Some(0), None).unwrap();
    let sed = Tool::new("sed")
        .environment("LC_ALL", "C")
        .args(["-i", "s/ (source ./ (source x/g"]);
    sed.args([&file]).succeed().unwrap();
    assert!(uploads(&provisioner), "an agent of other sources");
    fs::remove_file(&file).unwrap();
    assert!(uploads(&provisioner), "no agent");
}
