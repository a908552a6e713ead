//! A platform whose hosts come from a provider loses its only host, twice, and has no backup but its recovery file.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use harness::cluster::bundle::Bundle;
use harness::cluster::provisioned::Site;
use harness::cluster::provisioned::platform::{Platform, SINGLE};
use harness::cluster::wait;
use serde_json::json;

const RECOVERY: &str = "k8s.example.org.recovery";
const IDENTITY: &str = "--identity=k8s.example.org.recovery.key";

#[test]
fn the_recovery_file_adopts_a_later_cluster_and_an_outdated_one_asks_first() {
    let bundle = Bundle::current().unwrap();
    let site = Site::start("first-edge", &["edge-1", "host-1"], bundle.folder()).unwrap();
    let mut platform = Platform::describe(site, &["edge-1"], &[]).unwrap();
    use_provider(&mut platform);
    platform.unset("backups");
    let refusal = format!("{:#}", platform.apply(&[]).unwrap_err());
    assert!(refusal.contains("`backups: none`"), "{refusal}");
    *platform.field("backups") = json!("none");
    platform.install().unwrap();

    let home = platform.site.home.clone();
    assert_eq!(
        fs::metadata(home.join(RECOVERY))
            .unwrap()
            .permissions()
            .mode()
            & 0o777,
        0o600
    );
    fs::copy(home.join(RECOVERY), home.join("outdated")).unwrap();
    let rotate = ["platform", "rotate", "backup-key", "--yes"];
    platform.site.provision(&rotate, 0).unwrap();
    let office = platform.site.fleet.network.host("office").unwrap();
    let (name, acme) = platform.order("acme", SINGLE, &office).unwrap();
    let adopted = format!("{name}: adopted as \"acme\" of the account acme");

    platform.add_edge_host("edge-2").unwrap();
    platform.destroy("edge-1").unwrap();
    let output = platform.restore(&[RECOVERY, IDENTITY]).unwrap();
    assert!(
        output.contains(&adopted) && !output.contains("have been replaced"),
        "{output}"
    );
    wait::until_ok("kubectl", || acme.kubectl(&["get", "nodes"])).unwrap();
    let repeated = platform
        .site
        .provision(&["platform", "adopt", &name], 0)
        .unwrap();
    assert!((repeated.stdout + &repeated.stderr).contains("already has its record"));

    platform.add_edge_host("edge-3").unwrap();
    platform.destroy("edge-2").unwrap();
    let [asked, output] = platform
        .restore_confirming_orders(&["outdated", IDENTITY])
        .unwrap();
    assert!(
        asked.contains("secrets have been replaced") && !asked.contains(&adopted),
        "{asked}"
    );
    assert!(output.contains(&adopted), "{output}");
    // The file that it replaces has the only copy of the second backup key.
    assert!(
        output.contains(&format!("kept as {RECOVERY}.before-")),
        "{output}"
    );
    wait::until_ok("kubectl", || acme.kubectl(&["get", "nodes"])).unwrap();
}

fn use_provider(platform: &mut Platform) {
    let (site, host) = (&platform.site, platform.site.host("host-1"));
    let ssh_config = host.ssh_config();
    let key = ssh_config
        .lines()
        .find_map(|line| line.trim().strip_prefix("IdentityFile "));
    fs::copy(key.unwrap(), site.home.join("provider.key")).unwrap();
    site.write("provider.sh", include_str!("provider.sh"))
        .unwrap();
    let command = json!([
        "./provider.sh",
        "./provider.key",
        host.host().v4,
        host.host_key()
    ]);
    platform.unset("pool");
    *platform.field("provider.command") = command;
}
