//! The tutorial, word for word, with the leading broker's edge host and the cluster on Debian 13's own kernel.
//!
//! The tutorial's cluster has one host and so no tunnel. A second cluster of two virtual machines therefore repeats the
//! tutorial's last section, through the kernel's WireGuard.

use std::time::Duration;

use harness::guide::Guide;
use harness::tool::Tool;

const TUTORIAL: &str = include_str!("../../../docs/getting-started/tutorial.md");
const LAST_SECTION: &str = "## 5. Publish an application";

const ORDER_TWO_HOSTS: &str = r"
```sh
gatehouse delete shop --yes
sed -i 's/topology: single}/&, {name: pair, description: Two hosts, topology: clustered, masters: 1}/
    s/address: 10.77.0.7}/&, {name: h2, address: 10.77.0.8}, {name: h3, address: 10.77.0.9}/' platform.yaml
provisioner platform apply --yes
gatehouse create store --plan pair --workers 1
worker=$(kubectl get node worker-1 -o 'jsonpath={.status.addresses[0].address}' | sed 's/10.77.0.8/h2/; s/10.77.0.9/h3/')
```
";

/// wireguard-go's device would have the kind `tun`.
const CHECK_KERNELS: &str = r#"
```sh
for host in edge-1 host-1 h2 h3; do echo "$host $(ssh $host uname -r)" | grep 'deb13.*-cloud-amd64$'; done
for host in h2 h3; do
    ssh $host ip -json -details -statistics link show gatehouse0 |
        jq -c '.[0] | {kind: .linkinfo.info_kind, received: .stats64.rx.bytes}' >tunnel.json
    cat tunnel.json
    jq -e '.kind == "wireguard" and .received > 100000' tunnel.json
done
provisioner fleet run store status
```

```text
isolation        default deny is enforced, WireGuard is on...
```
"#;

#[test]
fn the_tutorial_runs_on_debians_kernel_and_two_hosts_use_its_wireguard() {
    let (_, last_section) = TUTORIAL.split_once(LAST_SECTION).unwrap();
    let repeated = last_section
        .replace("shop", "store")
        .replace("host-1", "$worker")
        .replace("master-1", "worker-1");
    let page = [TUTORIAL, ORDER_TWO_HOSTS, &repeated, CHECK_KERNELS].concat();
    let stage = Tool::new(env!("CARGO_BIN_EXE_stage"))
        .environment("STAGE_QEMU_HOSTS", "edge-1 host-1 h2 h3")
        .patience(Duration::from_secs(2340));
    let transcript = Guide::parse(&page).unwrap().follow(stage, &["h2", "h3"]);
    eprintln!("{}", transcript.unwrap());
}
