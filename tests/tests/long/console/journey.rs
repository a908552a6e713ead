//! A person's whole way through the console, with a real cluster, a real router and a real OIDC provider. Needs root.

use std::fs;
use std::thread;
use std::time::{Duration, Instant};

use harness::clients::browser::Browser;
use harness::cluster::bundle::Bundle;
use harness::cluster::provisioned::objects::{deployment, ingress, stateful, web};
use harness::cluster::provisioned::platform::{BROKER, Platform};
use harness::cluster::provisioned::{Person, ZONE};
use harness::cluster::wait;
use harness::servers::glewlwyd::Glewlwyd;
use serde_json::json;

use super::tab::Tab;
use crate::self_service::{DOMAIN, create_record};

const RECHECK: Duration = Duration::from_secs(5);

#[test]
fn a_person_orders_connects_adds_a_domain_restores_deletes_and_undeletes() {
    let bundle = Bundle::current().unwrap();
    let mut platform = Platform::boot("console", &["h1"], bundle.folder()).unwrap();
    *platform.field("broker.backups.undelete_within") = json!("7d");
    *platform.field("broker.maintenance.check_every") = json!("10s");
    let provider = add_provider(&mut platform);
    platform.install().unwrap();
    let router = platform.router_address();
    let rules = format!("MAP {BROKER} {router}, EXCLUDE 10.*, EXCLUDE 127.*");
    let namespace = platform.site.stranger.namespace.clone();
    let mut tab = Tab::new(
        Browser::resolving(Some(&namespace), &rules).unwrap(),
        Duration::from_mins(4),
    );

    tab.open(&format!("https://{BROKER}/"));
    tab.shows("h1", "Log in");
    tab.inspect("login");
    tab.log_in_as("ann");
    tab.press("Create cluster");
    tab.fill("name", "shop");
    tab.press("Create cluster");
    reaches(&mut platform, &mut tab, "healthy");

    tab.press("Connect");
    tab.inspect("dialog-connect");
    tab.confirm("Download kubeconfig");
    let user = platform.user("acme").unwrap();
    fs::write(
        user.home().join("kubeconfig"),
        tab.downloaded("shop.kubeconfig"),
    )
    .unwrap();
    let id = platform.introduce(&user, "shop").unwrap();
    log_in_client(&mut tab, &user);
    assert!(user.kubectl(&["get", "nodes"]).unwrap().contains(" Ready "));
    let identity = user.kubectl(&["auth", "whoami"]).unwrap();
    assert!(
        identity.contains("gatehouse:user:ann@example.org")
            && identity.contains("gatehouse:group:admins"),
        "{identity}"
    );

    let app = format!("shop-apps-{id}.{ZONE}");
    platform.site.load_shop(&["h1"]).unwrap();
    user.resolve(&app, router).unwrap();
    let crashing = json!({"containers": [{"name": "main", "image": "gatehouse.test/web:1", "command": ["false"]}]});
    for object in [
        web("shop", 1),
        ingress(&app, "shop"),
        stateful("ledger", "web", "64Mi"),
        deployment("mailer", 1, crashing, &json!({"port": 80})),
    ] {
        user.kubectl_with(&["apply", "-f", "-"], &object).unwrap();
    }
    user.in_pod("ledger-0", "echo 2 teas >/data/sales").unwrap();
    wait::until_true("the shop", || {
        user.get(&format!("https://{app}/"))
            .unwrap()
            .ends_with(" 200")
    })
    .unwrap();
    user.shell(&format!(
        "curl -sf --cacert ca.pem 'https://{app}/?[1-2000]' >/dev/null"
    ))
    .succeed()
    .unwrap();

    tab.press("Add domain");
    tab.fill("domain", DOMAIN);
    tab.confirm("Add");
    // This name server resolves every name to the router, so only the TXT record is missing.
    tab.shows("#domains", &format!("_gatehouse.{DOMAIN}"));
    tab.shows("#domains", "gatehouse-cluster=");
    tab.press("Back up now");
    tab.confirm("Back up");
    tab.shows("#history", "The volumes are backed up");
    user.in_pod("ledger-0", "echo lost >/data/sales").unwrap();
    tab.press("Restore");
    tab.inspect("dialog-restore");
    tab.confirm("Restore");
    tab.shows("#history", "The volumes are restored");
    assert_eq!(
        user.in_pod("ledger-0", "cat /data/sales").unwrap(),
        "2 teas"
    );
    reaches(&mut platform, &mut tab, "healthy");
    tab.shows("#traffic", "p95");
    let unpublished = format!("blog-apps-{id}.{ZONE}");
    user.resolve(&unpublished, router).unwrap();
    user.get(&format!("https://{unpublished}/")).unwrap();
    tab.shows("#requests", "no Ingress has the host name");
    tab.shows("#applications", &format!("https://{app}/"));
    tab.shows("#workloads", "Back-off restarting failed container");
    tab.shows("#nodes", "GiB of");
    tab.inspect("cluster");
    let total = "fetch('/v1/accounts/acme/clusters/shop/traffic?range=day', {headers: {Authorization: `Bearer ${localStorage.session}`}})
        .then((it) => it.json()).then((it) => it.points.some((it) => it.requests > 2 && it.mean_latency > 0))";
    assert_eq!(
        tab.run(total),
        true,
        "2,000 requests within a quarter of an hour"
    );

    let records = tab
        .run("[...document.querySelectorAll('#domains code')].map((it) => it.innerText).join(' ')");
    create_record(&platform, records.as_str().unwrap());
    tab.shows("#domains .badge", "ready");

    tab.press("Delete");
    tab.fill("confirm", "shop");
    tab.confirm("Delete");
    reaches(&mut platform, &mut tab, "deleted");
    tab.inspect("cluster-deleted");
    tab.press("Undelete");
    tab.inspect("dialog-undelete");
    tab.confirm("Undelete");
    reaches(&mut platform, &mut tab, "healthy");
    platform.site.load_shop(&["h1"]).unwrap();
    assert_eq!(
        user.in_pod("ledger-0", "cat /data/sales").unwrap(),
        "2 teas"
    );
    tab.press("← Clusters");
    tab.shows("td", "healthy");
    tab.inspect("list");

    provider.remove_user("ann").unwrap();
    let removed = Instant::now();
    tab.shows(".alert", "Your session has ended");
    println!(
        "the console ended {:?} after the removal, with recheck_after {RECHECK:?}",
        removed.elapsed()
    );
    let renewal = user
        .shell("rm .config/gatehouse/tokens.json; kubectl get nodes")
        .run()
        .unwrap();
    assert!(
        renewal.stderr.contains("your session has ended"),
        "{renewal:?}"
    );
    tab.has_no_errors();
    platform.run_on_cluster(&id, &["verify"]).unwrap();
}

fn add_provider(platform: &mut Platform) -> Glewlwyd {
    let machine = platform.site.fleet.network.host("login").unwrap();
    let provider = Glewlwyd::start(&machine, &platform.site.fleet.ca).unwrap();
    let mut oidc = provider.register(BROKER, &platform.site.home).unwrap();
    oidc["recheck_after"] = json!(format!("{}s", RECHECK.as_secs()));
    provider.set_user("ann", &["everyone", "admins"]).unwrap();
    *platform.field("broker.oidc") = oidc;
    platform.field("accounts")[0]["admins"] = json!(["admins"]);
    provider
}

/// Replaces the user's session by the person's. The browser is logged in at the provider already.
fn log_in_client(tab: &mut Tab, user: &Person) {
    let page = tab.run("location.href");
    let opener = r#"printf '#!/bin/sh\necho "$1" >url.new; mv url.new url' >bin/xdg-open; chmod +x bin/xdg-open"#;
    let login = user.shell(&format!("{opener}; gatehouse login"));
    let login = thread::spawn(|| login.succeed());
    let url = wait::until_ok("the login page", || {
        Ok(fs::read_to_string(user.home().join("url"))?)
    })
    .unwrap();
    tab.open(url.trim());
    tab.press("Continue");
    tab.press("Log in the terminal");
    tab.shows("body", "Return to your terminal");
    assert!(
        login
            .join()
            .unwrap()
            .unwrap()
            .contains("as ann@example.org")
    );
    tab.open(page.as_str().unwrap());
}

fn reaches(platform: &mut Platform, tab: &mut Tab, state: &str) {
    let expression = "document.querySelector('#state')?.innerText";
    platform
        .until(state, |_| Ok((tab.run(expression) == state).then_some(())))
        .unwrap();
}
