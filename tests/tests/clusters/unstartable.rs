//! Bundles with binaries that were built for another system.

use std::fs;
use std::os::unix::fs::symlink;

use harness::cluster::bundle::Bundle;
use harness::cluster::provisioned::{ClusterPlan, Site};
use harness::program;
use harness::tool::Tool;

/// Each binary gets the provisioner's note, which declares its release.
const BUILD: &str = r#"
    echo 'int f(void) { return 0; }' >f.c
    objcopy --output-target binary --only-section .note.gatehouse provisioner note
    printf '%s\n' 'asm(".section .note.gatehouse, \"a\", @note; .balign 4; .incbin \"note\"; .previous");' >main.c
    echo 'int f(void); int main(void) { return f(); }' >>main.c
    echo 'GLIBC_2.99 { f; };' >versions
    cc -shared f.c -Wl,-soname,libm.so.6,--version-script,versions -o newer.so && cc main.c newer.so -o nodeguard
    cc -shared f.c -Wl,-soname,libabsent.so.1 -o absent.so && cc main.c absent.so -o router
    cc main.c f.c -Wl,--dynamic-linker,/lib/ld-other.so.1 -o provisioner-agent"#;

#[test]
fn a_binary_that_cannot_start_is_named_before_any_change() {
    let bundle = Bundle::current().unwrap();
    let mut site = Site::start("unstartable", &["m1", "w1"], bundle.folder()).unwrap();
    let directory = tempfile::tempdir().unwrap();
    let binaries = directory.path();
    symlink(
        program::binary("provisioner").unwrap(),
        binaries.join("provisioner"),
    )
    .unwrap();
    Tool::new("sh")
        .args(["-ec", BUILD])
        .folder(binaries)
        .succeed()
        .unwrap();
    site.use_release(binaries).unwrap();
    let manifest = site.bundle.join("bundle.json");
    let text = fs::read_to_string(&manifest).unwrap();
    fs::write(
        manifest,
        text.replacen(std::env::consts::ARCH, "riscv64", 1),
    )
    .unwrap();
    site.write_cluster(&ClusterPlan::new(1, 1)).unwrap();

    let output = site.provision(&["apply", "--yes"], 1).unwrap();
    let output = output.stdout + &output.stderr;
    for (item, reason) in [
        ("nodeguard", "needs glibc 2.99 and the host has 2."),
        ("router", "needs libabsent.so.1:"),
        ("provisioner-agent", "needs the loader /lib/ld-other.so.1"),
        ("cni/bridge", "is built for riscv64"),
    ] {
        let error = format!("{item} cannot start here, because it {reason}");
        assert!(output.contains(&error), "{error}: {output}");
    }
    for host in &site.hosts {
        host.succeed(&["test", "!", "-e", "/var/lib/gatehouse"])
            .unwrap();
    }
}
