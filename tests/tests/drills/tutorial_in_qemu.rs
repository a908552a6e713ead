//! The tutorial with an edge host and the cluster on Debian 13's own kernel.
//!
//! The tutorial's cluster has one host and so no tunnel. The second test therefore gives it a worker, which the master
//! reaches through the kernel's WireGuard.

use std::time::Duration;

use harness::guide::Guide;
use harness::tool::Tool;

const TUTORIAL: &str = include_str!("../../../docs/getting-started/tutorial.md");

/// Each text of the tutorial that depends on the number of hosts, with its replacement.
const EDITS_FOR_TWO_HOSTS: [(&str, &str); 5] = [
    (
        "{name: single, description: One host, topology: single}",
        "{name: pair, description: Two hosts, topology: clustered, masters: 1}",
    ),
    (
        "address: 10.77.0.7}",
        "address: 10.77.0.7}, {name: h2, address: 10.77.0.8}",
    ),
    ("gatehouse create shop", "gatehouse create shop --workers 1"),
    ("master-1   Ready    worker", "worker-2   Ready    worker"),
    (
        "playground load host-1",
        "playground load $(kubectl get node worker-2 -o 'jsonpath={.status.addresses[0].address}' |
            sed 's/10.77.0.7/host-1/; s/10.77.0.8/h2/')",
    ),
];

/// wireguard-go's device would have the kind `tun`.
const CHECK_WIREGUARD: &str = r#"
```sh
for host in host-1 h2; do
    ssh $host ip -json -details -statistics link show gatehouse0 |
        jq -c '.[0] | {kind: .linkinfo.info_kind, received: .stats64.rx.bytes}' >tunnel.json
    cat tunnel.json
    jq -e '.kind == "wireguard" and .received > 100000' tunnel.json
done
```
"#;

/// The start of the tutorial's last output. The claim's node is unknown until a check of the cluster has finished, which
/// takes longer in emulation than `gatehouse volume list` waits.
const VOLUME_ROW: &str = "default/pages  master-1";

/// Follows the page with these hosts in QEMU, and checks that they run Debian's kernel.
fn follow(page: &str, emulated_hosts: &str, spares: &[&str]) {
    let row = page.lines().find(|it| it.starts_with(VOLUME_ROW)).unwrap();
    let page = page.replace(row, "default/pages...");
    let page = format!(
        "{page}\n```sh\n\
         gatehouse volume list shop | grep '^default/pages .* first$'\n\
         for host in {emulated_hosts}; do ssh $host uname -r | grep 'deb13.*-cloud-amd64$'; done\n\
         ```\n"
    );
    let stage = Tool::new(env!("CARGO_BIN_EXE_stage"))
        .environment("STAGE_QEMU_HOSTS", emulated_hosts)
        .patience(Duration::from_secs(2340));
    let transcript = Guide::parse(&page).unwrap().follow(stage, spares);
    eprintln!("{}", transcript.unwrap());
}

#[test]
fn the_tutorial_runs_word_for_word_on_debians_kernel() {
    follow(TUTORIAL, "edge-1 host-1", &[]);
}

#[test]
fn the_tutorial_with_a_worker_uses_the_kernels_wireguard() {
    let mut page = TUTORIAL.to_owned();
    for (text, replacement) in EDITS_FOR_TWO_HOSTS {
        assert_eq!(page.matches(text).count(), 1, "{text}");
        page = page.replace(text, replacement);
    }
    // The leading broker runs on edge-1. Two cores cannot emulate it beside two nodes.
    follow(&(page + CHECK_WIREGUARD), "edge-3 host-1 h2", &["h2"]);
}
