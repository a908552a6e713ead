//! The broker's fleet page in headless Chromium. Screenshots are written to `target/fleet-page`.

use std::time::{Duration, Instant};

use harness::broker::{Broker, Verb};
use harness::clients::browser::Browser;
use harness::program::{self, build_folder};
use harness::tool::Tool;
use harness::wait;
use serde_json::json;

use crate::status_page::{LOWEST_CONTRAST, activate, search};

/// Markup that would set `window.pwned`. It has no space, so it can be a tenant.
const HOSTILE: &str = "<img/src='x'/onerror=window.pwned=1>\"&amp;#";

fn open(broker: &Broker, height: u32) -> Browser {
    let mut browser = Browser::start(1280, height).unwrap();
    let url = format!("http://{}/", broker.admin());
    browser
        .call("Page.navigate", json!({ "url": url }))
        .unwrap();
    browser.wait_for_text("#state", "serving").unwrap();
    browser
}

fn screenshot(browser: &mut Browser, name: &str) {
    let directory = build_folder().unwrap().join("fleet-page");
    std::fs::create_dir_all(&directory).unwrap();
    browser
        .screenshot(&directory.join(format!("{name}.png")))
        .unwrap();
}

fn set_problem(broker: &Broker, name: &str, problem: &str) {
    broker.world.state().cluster(name).problems = vec![problem.to_owned()];
}

#[test]
fn a_thousand_clusters_are_searched_and_paged_by_keyboard_and_hostile_text_stays_text() {
    let broker = Broker::start(json!({
        "quota": {"clusters": 100, "hosts": 100},
        "maintenance": {"check_every": "1h"},
        "backups": {"every": "0s"},
    }));
    let held = broker.world.block(Verb::Check, "");
    let evil = broker.client().as_tenant(HOSTILE).create("evil", "single");
    held.wait_for_hit();
    set_problem(&broker, &evil, &format!("{HOSTILE}{}", "w".repeat(200)));
    drop(held);
    for tenant in 0..37 {
        let api = broker.client().as_tenant(&format!("t{tenant}"));
        for number in 0..27 {
            let id = format!("app-{tenant:02}-{number:02}");
            assert_eq!(api.provision(&id, "single", json!({})).status, 202);
        }
    }
    let origin = format!("http://{}/", broker.admin());
    let data = || {
        let curl = Tool::new("curl").args(["--silent", &format!("{origin}status/fleet")]);
        curl.succeed().unwrap()
    };
    wait::until("all clusters", Duration::from_secs(600), || {
        std::thread::sleep(Duration::from_secs(1));
        data().contains(r#""healthy":999"#).then_some(())
    })
    .unwrap();
    let started = Instant::now();
    let bytes = data().len();
    println!("{bytes} bytes in {:?}", started.elapsed());
    assert!(bytes < 40_000);

    let mut browser = open(&broker, 712);
    browser.wait_for_text("#range", "1–50 of 1,000").unwrap();
    browser.wait_for_text("#rows tr .problem", HOSTILE).unwrap();
    browser.wait_for_text("#rows tr a", HOSTILE).unwrap();
    screenshot(&mut browser, "hostile");
    let overflows = "[document.documentElement, document.querySelector('.scroll')].some((it) => it.scrollWidth > it.clientWidth)";
    assert_eq!(browser.evaluate(overflows).unwrap(), false);
    activate(&mut browser, "#next");
    browser.wait_for_text("#range", "51–100 of 1,000").unwrap();
    for (text, range, row) in [
        ("APP-36-26", "1–1 of 1", "app-36-26"),
        ("tenant:t1", "1–27 of 27", "app-01-"),
        ("healthy", "1–50 of 999", "app-"),
        ("onerror", "1–1 of 1", "evil"),
    ] {
        search(&mut browser, text);
        browser.wait_for_text("#range", range).unwrap();
        browser.wait_for_text("#rows tr", row).unwrap();
    }
    search(&mut browser, "</script><b>#?&page=x");
    browser
        .wait_for_text("#range", "No matching clusters")
        .unwrap();
    activate(&mut browser, "#problems a");
    browser.wait_for_text("#range", "1–1 of 1").unwrap();
    activate(&mut browser, "#rows a");
    let typed = "document.querySelector('#search').value";
    wait::until_true("the tenant's filter", || {
        browser.evaluate(typed).unwrap() == format!("tenant:{HOSTILE}")
    })
    .unwrap();

    let injected = "'pwned' in window || document.querySelector('img, b') !== null";
    assert_eq!(browser.evaluate(injected).unwrap(), false);
    assert_eq!(browser.errors(), [""; 0]);
    assert!(browser.requested().count() > 10);
    for url in browser.requested() {
        assert!(
            url.starts_with(&origin) || url.starts_with("data:"),
            "{url}"
        );
    }
    let markup = browser.evaluate("document.body.innerHTML = '<b>'");
    assert!(markup.unwrap_err().to_string().contains("TrustedHTML"));

    broker.kill();
    browser.wait_for_text("#state", "unreachable").unwrap();
    broker.run();
    browser.wait_for_text("#state", "serving").unwrap();
}

#[test]
fn health_operations_and_a_fleet_upgrade_appear_live_and_are_readable_in_light_and_dark() {
    let broker = Broker::start(json!({
        "maintenance": {"check_every": "500ms"},
        "backups": {"every": "24h"},
    }));
    let mut browser = open(&broker, 640);
    browser.wait_for_text("#range", "No clusters").unwrap();
    let [_, _, sick, slow, _] = [
        ("acme", "dev", "single"),
        ("acme", "shop", "large"),
        ("globex", "analytics", "clustered"),
        ("initech", "reports", "clustered"),
        ("umbrella", "trial", "single"),
    ]
    .map(|(tenant, id, plan)| broker.client().as_tenant(tenant).create(id, plan));
    broker.client().deprovision("trial");
    broker.world.state().host(&sick, "worker-3").is_down = true;
    browser
        .wait_for_text("#problems", "1 unhealthy, 3 healthy")
        .unwrap();
    browser.wait_for_text("#rows", "purge in 7 days").unwrap();

    broker.offer(&["1.32.0", "1.33.0"]);
    browser.wait_for_text("#upgrade", "4 outdated").unwrap();
    let held = broker.world.block(Verb::Apply, &slow);
    let provisioner = program::binary("provisioner").unwrap();
    let upgrade = Tool::new(provisioner.to_str().unwrap()).args(["fleet", "upgrade", "--config"]);
    upgrade.args([broker.file()]).succeed().unwrap();
    for (selector, text) in [
        ("#rows", "Upgrading to Kubernetes 1.33.0"),
        ("#upgrade", "1 upgraded, 3 left"),
        ("#rows tr .problem", "worker-3"),
        ("#rows", "backup in 24 hours"),
        ("#clusters", "3 tenants"),
        ("#busy .value", "1"),
    ] {
        browser.wait_for_text(selector, text).unwrap();
    }
    for scheme in ["dark", "light"] {
        let media = json!({"features": [{"name": "prefers-color-scheme", "value": scheme}]});
        browser.call("Emulation.setEmulatedMedia", media).unwrap();
        screenshot(&mut browser, scheme);
        let contrast = browser.evaluate(LOWEST_CONTRAST).unwrap();
        assert!(contrast.as_f64().unwrap() >= 4.5, "{scheme}: {contrast}");
    }
    set_problem(&broker, &slow, "cluster DNS does not respond");
    drop(held);
    let stopped = format!("stopped at {slow}: unhealthy afterwards");
    browser.wait_for_text("#stopped", &stopped).unwrap();
    browser.resize(400, 900).unwrap();
    screenshot(&mut browser, "narrow");
    let width = browser.evaluate("document.documentElement.scrollWidth");
    assert_eq!(width.unwrap(), 400);
}
