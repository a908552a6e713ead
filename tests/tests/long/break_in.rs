//! The manual's steps after a break-in, with a backup that is two rotations old and lacks one cluster. Needs root.

use anyhow::{Result, ensure};
use harness::cluster::bundle::Bundle;
use harness::cluster::provisioned::Site;
use harness::cluster::provisioned::platform::{Platform, Request, SINGLE};
use harness::cluster::wait;

const POOL: [&str; 2] = ["host-1", "host-2"];
const ORDER: &str = "/var/lib/gatehouse/order";
/// What the intruder copies from the edge host.
const LOOT: &str = "etc/gatehouse etc/kubernetes/pki/ca.crt";

#[test]
fn every_cluster_is_managed_again_and_nothing_that_the_intruder_had_works() {
    let bundle = Bundle::current().unwrap();
    let site = Site::start("break-in", &["edge-1", POOL[0], POOL[1]], bundle.folder()).unwrap();
    let mut platform = Platform::describe(site, &["edge-1"], &POOL).unwrap();
    platform.install().unwrap();
    let office = platform.site.fleet.network.host("office").unwrap();
    let (_, acme) = platform.order("acme", SINGLE, &office).unwrap();
    let provision = |platform: &Platform, line: &str, status| {
        let output = platform
            .site
            .provision(&Vec::from_iter(line.split(' ')), status)
            .unwrap();
        output.stdout + &output.stderr
    };
    let recipient = provision(&platform, "backup key --output platform.key", 0);
    let recipient = recipient
        .lines()
        .find(|line| line.starts_with("age"))
        .unwrap();
    platform.site.write("platform.pub", recipient).unwrap();
    provision(
        &platform,
        "platform backup create --recipients platform.pub --output platform.backup",
        0,
    );
    let at_backup = Loot::take(&platform).unwrap();

    platform.rotate().unwrap();
    platform.rotate().unwrap();
    let (globex_name, globex) = platform.order("globex", SINGLE, &office).unwrap();
    let at_break_in = Loot::take(&platform).unwrap();
    assert_eq!(at_break_in.working(&platform).unwrap(), Loot::ALL);
    let report = provision(&platform, "platform status", 0);
    assert!(report.contains("precedes the last rotation"), "{report}");

    platform.add_edge_host("edge-2").unwrap();
    platform.destroy("edge-1").unwrap();
    let arguments = "platform.backup --identity platform.key --rotate --revoke-bindings";
    // The intruder could have sealed either order, but that of acme only repeats the backup's record.
    let [asked, output] = platform
        .restore_confirming_orders(&Vec::from_iter(arguments.split(' ')))
        .unwrap();
    assert!(
        asked.contains(&format!("is not adopted: {globex_name}")),
        "{asked}"
    );
    assert!(!asked.contains("which is \"acme\""), "{asked}");
    eprintln!("{output}");
    assert!(output.contains(&format!(
        "{globex_name}: adopted as \"globex\" of the account globex"
    )));
    for loot in [&at_backup, &at_break_in] {
        assert_eq!(loot.working(&platform).unwrap(), [""; 0]);
    }
    platform.fleet(&["resume"]).unwrap();
    platform.fleet(&["store", "resolve"]).unwrap();

    // The backup has acme's binding, which the restore has revoked. That of globex ends with its cluster's key.
    assert!(acme.kubectl(&["get", "nodes"]).is_err());
    globex.kubectl(&["get", "nodes"]).unwrap();
    for stage in [&["--yes"][..], &["--yes", "--finish"]] {
        let command = [&["certs", "rotate-service-account-key"], stage].concat();
        wait::until_ok("the key's rotation", || {
            platform.run_on_cluster("globex", &command)
        })
        .unwrap();
    }
    for account in ["acme", "globex"] {
        let tenant = platform.tenant_at(account, &office);
        platform.log_in(&tenant).unwrap();
        let holder = platform.bind(&tenant, account, "new").unwrap();
        wait::until_ok("kubectl", || holder.kubectl(&["get", "nodes"])).unwrap();
    }
    assert!(globex.kubectl(&["get", "nodes"]).is_err());

    // A tenant who is root on its host gains nothing from another cluster's order.
    let foreign = platform
        .site
        .host(POOL[1])
        .succeed(&["cat", ORDER])
        .unwrap();
    let copy = format!("echo '{foreign}' >{ORDER}");
    platform
        .site
        .host(POOL[0])
        .succeed(&["sh", "-c", &copy])
        .unwrap();
    let refusal = provision(&platform, "platform adopt host-1", 1);
    assert!(refusal.contains("is not one of its masters"), "{refusal}");
    let repeat = provision(&platform, "platform adopt host-2", 0);
    assert!(repeat.contains("already has its record"), "{repeat}");
    platform.run_on_cluster("globex", &["verify"]).unwrap();
}

/// The secrets of the platform at one time.
struct Loot {
    /// A tar archive in Base64.
    archive: String,
    netrc: Vec<u8>,
    client_ca: String,
}

impl Loot {
    const ALL: [&str; 5] = ["token", "CA", "SSH key", "password", "client CA"];

    fn take(platform: &Platform) -> Result<Self> {
        Ok(Self {
            archive: platform.on_edge(&format!("tar -czhC / {LOOT} | base64 -w0"))?,
            netrc: std::fs::read(platform.site.home.join("acme.netrc"))?,
            client_ca: client_ca(platform)?,
        })
    }

    /// The names of the secrets that are still accepted.
    fn working(&self, platform: &Platform) -> Result<Vec<&'static str>> {
        let archive = self.archive.trim();
        platform.on_edge(&format!(
            "rm -rf /root/old; mkdir /root/old; echo {archive} | base64 -d | tar -xzC /root/old"
        ))?;
        let succeeds =
            |script: String| platform.on_edge(&format!("cd /root/old; {script}")).is_ok();
        let registry = platform.registry_url();
        let token = succeeds(format!(
            "/usr/local/bin/router registry token list --registry {registry} --ca /etc/kubernetes/pki/ca.crt --token-file etc/gatehouse/operator.token"
        ));
        let ca = succeeds(format!(
            "curl -sS --cacert etc/kubernetes/pki/ca.crt {registry}/v1/health"
        ));
        let ssh_key = POOL.iter().any(|host| {
            let address = platform.site.host(host).host().v4;
            succeeds(format!(
                "ssh -F /dev/null -oStrictHostKeyChecking=no -oUserKnownHostsFile=/dev/null -oBatchMode=yes -i etc/gatehouse/secrets/ssh/current {address} true"
            ))
        });
        let netrc = platform.site.home.join("acme.netrc");
        let current = std::fs::read(&netrc)?;
        std::fs::write(&netrc, &self.netrc)?;
        let response = platform.tenant("acme").send(&Request::get("catalog"));
        std::fs::write(&netrc, current)?;
        let password = response?.with_status(401).is_err();
        let is_client_ca = client_ca(platform)? == self.client_ca;
        let results = Self::ALL
            .into_iter()
            .zip([token, ca, ssh_key, password, is_client_ca]);
        Ok(results
            .filter(|(_, works)| *works)
            .map(|(name, _)| name)
            .collect())
    }
}

/// The CA of the routers' client certificates that the first host's ingress trusts.
fn client_ca(platform: &Platform) -> Result<String> {
    let kubectl = [
        "get",
        "secrets,configmaps",
        "--all-namespaces",
        "--output=json",
    ];
    let objects: serde_json::Value =
        serde_json::from_str(&platform.site.kubectl(POOL[0], &kubectl)?)?;
    let mut items = objects["items"].as_array().into_iter().flatten();
    let object = items.find(|item| {
        item["metadata"]["name"]
            .as_str()
            .is_some_and(|name| name.ends_with("-mutual-tls"))
    });
    ensure!(object.is_some(), "the cluster has no CA of the routers");
    Ok(object
        .map(|item| item["data"].to_string())
        .unwrap_or_default())
}
