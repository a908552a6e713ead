//! What a tenant sets through the broker: its own domain, OIDC login, a Pod Security level and allow lists. Needs root.

use harness::checks::Checks;
use harness::cluster::bundle::Bundle;
use harness::cluster::provisioned::Person;
use harness::cluster::provisioned::objects::{ingress, web};
use harness::cluster::provisioned::platform::{Platform, Request, SINGLE};
use harness::cluster::wait;
use harness::servers::glewlwyd::{CLIENT, EMAIL, Glewlwyd};
use serde_json::{Value, json};

pub(crate) const DOMAIN: &str = "www.shop.example";

#[test]
fn a_tenant_adds_a_domain_and_a_login_without_the_operator() {
    let bundle = Bundle::current().unwrap();
    let mut platform = Platform::boot("self", &["h1", "h2"], bundle.folder()).unwrap();
    let login_host = platform.site.fleet.network.host("login").unwrap();
    let provider = Glewlwyd::start(&login_host, &platform.site.fleet.ca).unwrap();
    let token = provider.log_in().unwrap();
    *platform.field("broker.backups.every") = json!(0);
    *platform.field("broker.maintenance.check_every") = json!("10s");
    *platform.field("catalog.cluster.firewall.pods.allow") = json!([login_host.v4]);
    platform.install().unwrap();

    let (name, person) = platform
        .order("acme", SINGLE, &platform.site.stranger)
        .unwrap();
    platform
        .site
        .load_shop(&[&platform.leased(&name).unwrap()[0]])
        .unwrap();
    for object in [web("shop", 1), ingress(DOMAIN, "shop")] {
        person.kubectl_with(&["apply", "-f", "-"], &object).unwrap();
    }
    let mut checks = Checks::default();
    checks.run(|| login(&mut platform, &person, &provider, &token));
    checks.run(|| domain(&mut platform, &person));
    platform.run_on_cluster("globex", &["verify"]).unwrap();
}

/// Creates the TXT record that a notice asks for.
pub(crate) fn create_record(platform: &Platform, notice: &str) {
    let value = notice
        .split_whitespace()
        .find(|it| it.starts_with("gatehouse-cluster="))
        .unwrap();
    let name = format!("_gatehouse.{DOMAIN}.");
    platform.acme.add_txt_record(&name, value).unwrap();
}

fn login(platform: &mut Platform, admin: &Person, provider: &Glewlwyd, token: &str) {
    let private_issuer = platform.registry_url();
    let ca = platform.site.fleet.ca.pem().to_owned();
    update(
        platform,
        &json!({"oidc": {"issuer": private_issuer, "client_id": CLIENT}}),
    );
    notice(platform, "acme", "has no public IPv4 address");

    update(
        platform,
        &json!({"pod_security": "baseline", "oidc": {"issuer": provider.issuer(), "client_id": CLIENT, "username_claim": "email", "ca": ca}}),
    );
    let user = |line: &str| {
        admin.kubectl(&Vec::from_iter(
            ["--token", token].into_iter().chain(line.split(' ')),
        ))
    };
    let identity = wait::until_ok("a login", || user("auth whoami")).unwrap();
    assert!(
        identity.contains(&format!("oidc:{EMAIL}")) && identity.contains("oidc:system:masters"),
        "{identity}"
    );
    assert!(
        user("get pods")
            .unwrap_err()
            .to_string()
            .contains("Forbidden")
    );
    admin
        .kubectl(&[
            "create",
            "rolebinding",
            "team",
            "--clusterrole=edit",
            "--group=oidc:developers",
        ])
        .unwrap();
    wait::until_ok("the group's rights", || {
        user("run plain --image=a --dry-run=server")
    })
    .unwrap();
    assert!(
        user("run root --image=a --privileged")
            .unwrap_err()
            .to_string()
            .contains("violates PodSecurity")
    );
    let everywhere = Request::change(
        "PUT",
        "acme/service_bindings/edit",
        json!({"plan_id": SINGLE, "parameters": {"role": "edit"}}),
    );
    platform
        .tenant("acme")
        .send(&everywhere)
        .unwrap()
        .with_status(400)
        .unwrap();

    update(platform, &json!({"oidc": {}}));
    wait::until_true("the login to end", || {
        user("get pods").is_err_and(|it| it.to_string().contains("logged in"))
    })
    .unwrap();
}

fn domain(platform: &mut Platform, visitor: &Person) {
    let resolve = format!("{DOMAIN}:443:{}", platform.router_address());
    let page = || visitor.curl(&["--resolve", &resolve, &format!("https://{DOMAIN}/")]);
    update(platform, &json!({"domains": [DOMAIN]}));
    let instructions = platform
        .tenant("acme")
        .send(&Request::fetch("acme/last_operation"))
        .unwrap()
        .body
        .to_string();
    assert!(!page().unwrap().starts_with("shop-"));
    create_record(platform, &instructions);
    wait::until_true("the page", || page().unwrap().starts_with("shop-")).unwrap();

    let (acme, globex) = (platform.tenant("acme"), platform.tenant("globex"));
    platform
        .complete(
            &globex,
            &Request::order("globex", SINGLE, Some(json!({"domains": [DOMAIN]}))),
        )
        .unwrap();
    let instructions = notice(
        platform,
        "globex",
        "the current record is for another cluster",
    );
    assert!(page().unwrap().starts_with("shop-"));
    assert_eq!(
        acme.send(&Request::fetch("acme")).unwrap().body["metadata"]["attributes"]["notices"],
        Value::Null
    );

    update(platform, &json!({"apps_allow": ["203.0.113.0/24"]}));
    wait::until_true("the allow list", || page().unwrap().ends_with(" 403")).unwrap();

    // The records that the first tenant leaves behind give the second one nothing.
    let is_leased = |it: &Platform| !it.registered(DOMAIN).unwrap().is_empty();
    update(platform, &json!({"domains": []}));
    assert!(!is_leased(platform));
    platform
        .complete(&acme, &Request::delete("acme", SINGLE))
        .unwrap();
    platform
        .complete(
            &globex,
            &Request::change(
                "PATCH",
                "globex",
                json!({"parameters": {"domains": [DOMAIN, "other.example"]}}),
            ),
        )
        .unwrap();
    assert!(!is_leased(platform));
    create_record(platform, &instructions);
    platform
        .until(
            "the new owner's lease",
            |it| Ok(is_leased(it).then_some(())),
        )
        .unwrap();
}

fn update(platform: &mut Platform, parameters: &Value) {
    platform
        .complete(
            &platform.tenant("acme"),
            &Request::update("acme", parameters),
        )
        .unwrap();
}

/// Waits until the notices of a tenant's instance contain a text.
fn notice(platform: &Platform, tenant: &'static str, text: &str) -> String {
    wait::until_ok(text, || {
        let metadata =
            platform.tenant(tenant).send(&Request::fetch(tenant))?.body["metadata"].to_string();
        anyhow::ensure!(metadata.contains(text), "{metadata}");
        Ok(metadata)
    })
    .unwrap()
}
