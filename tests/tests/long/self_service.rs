//! What a tenant sets through the broker: its own domain, OIDC login, a Pod Security level and allow lists. Needs root.

use std::fs;
use std::net::SocketAddr;

use harness::checks::Checks;
use harness::cluster::bundle::Bundle;
use harness::cluster::provisioned::Person;
use harness::cluster::provisioned::objects::{ingress, web};
use harness::cluster::provisioned::on_demand::{OnDemand, Request, Settings};
use harness::cluster::wait;
use harness::servers::glewlwyd::{CLIENT, EMAIL, Glewlwyd};
use harness::servers::pebble::Pebble;
use harness::tool::Tool;
use serde_json::{Value, json};

use crate::broker_volumes::edit;

const PLAN: &str = "single";
pub(crate) const DOMAIN: &str = "www.shop.example";

#[test]
fn a_tenant_adds_a_domain_and_a_login_without_the_operator() {
    let bundle = Bundle::current().unwrap();
    let settings = Settings {
        backups: "every: 0",
        maintenance: "check_every: 10s",
    };
    let mut service = OnDemand::start("self", &["h1", "h2"], bundle.folder(), settings).unwrap();
    let login_host = service.site.fleet.network.host("login").unwrap();
    let provider = Glewlwyd::start(&login_host, &service.site.fleet.ca).unwrap();
    let token = provider.log_in().unwrap();
    let pebble = start_ca(&mut service);
    edit(
        &mut service,
        "plans.yaml",
        "dns: {",
        &format!(
            "firewall: {{pods: {{allow: [{}]}}}}\n  dns: {{",
            login_host.v4
        ),
    );

    let (acme, binding) = (service.tenant("acme"), "acme/service_bindings/admin");
    let name = service
        .complete(&acme, &Request::order("acme", PLAN, None))
        .unwrap()
        .cluster()
        .unwrap();
    service
        .complete(&acme, &Request::bind(binding, PLAN))
        .unwrap();
    let person = service
        .holder(
            "acme",
            &acme.send(&Request::fetch(binding)).unwrap(),
            &[&name],
        )
        .unwrap();
    service
        .site
        .load_shop(&[&service.leased(&name).unwrap()[0]])
        .unwrap();
    for object in [web("shop", 1), ingress(DOMAIN, "shop")] {
        person.kubectl_with(&["apply", "-f", "-"], &object).unwrap();
    }
    let mut checks = Checks::default();
    checks.run(|| login(&mut service, &person, &provider, &token));
    checks.run(|| domain(&mut service, &person, &pebble));
}

/// Gives the router a CA, and the clusters that CA's name server.
pub(crate) fn start_ca(service: &mut OnDemand) -> Pebble {
    let router = &mut service.site.fleet.routers[0];
    let dns = SocketAddr::new(router.host.v4, 8053);
    let pebble = Pebble::start_on(&router.host, &json!({"httpPort": 80, "tlsPort": 443})).unwrap();
    router.crash();
    fs::write(
        router.configuration(),
        fs::read_to_string(router.configuration()).unwrap() + &pebble.section(""),
    )
    .unwrap();
    router.start().unwrap();
    edit(
        service,
        "plans.yaml",
        "dns: {",
        &format!("dns: {{public_resolvers: ['{dns}'], "),
    );
    pebble
}

/// Creates the TXT record that a notice asks for.
pub(crate) fn create_record(service: &OnDemand, pebble: &Pebble, notice: &str) {
    let value = notice
        .split(' ')
        .find(|it| it.starts_with("gatehouse-cluster="))
        .unwrap();
    let record = json!({"host": format!("_gatehouse.{DOMAIN}."), "value": value}).to_string();
    Tool::new("curl")
        .args(["-fsS", "--data", &record, &pebble.dns_url("/set-txt")])
        .namespace(Some(&service.site.fleet.routers[0].host.namespace))
        .succeed()
        .unwrap();
}

fn login(service: &mut OnDemand, admin: &Person, provider: &Glewlwyd, token: &str) {
    let (router, ca) = (
        service.site.fleet.routers[0].api(),
        service.site.fleet.ca.pem().to_owned(),
    );
    update(
        service,
        &json!({"oidc": {"issuer": format!("https://{router}"), "client_id": CLIENT}}),
    );
    notice(service, "acme", "has no public IPv4 address");

    update(
        service,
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
        json!({"plan_id": PLAN, "parameters": {"role": "edit"}}),
    );
    service
        .tenant("acme")
        .send(&everywhere)
        .unwrap()
        .with_status(400)
        .unwrap();

    update(service, &json!({"oidc": {}}));
    wait::until_true("the login to end", || {
        user("get pods").is_err_and(|it| it.to_string().contains("logged in"))
    })
    .unwrap();
}

fn domain(service: &mut OnDemand, visitor: &Person, pebble: &Pebble) {
    let resolve = format!("{DOMAIN}:443:{}", service.site.fleet.routers[0].host.v4);
    let page = || {
        visitor.curl(&[
            "--cacert",
            &pebble.file("root.pem").to_string_lossy(),
            "--resolve",
            &resolve,
            &format!("https://{DOMAIN}/"),
        ])
    };
    update(service, &json!({"domains": [DOMAIN]}));
    let instructions = service
        .tenant("acme")
        .send(&Request::fetch("acme/last_operation"))
        .unwrap()
        .body
        .to_string();
    assert!(!page().unwrap().starts_with("shop-"));
    create_record(service, pebble, &instructions);
    wait::until_true("the page", || page().unwrap().starts_with("shop-")).unwrap();

    let (acme, globex) = (service.tenant("acme"), service.tenant("globex"));
    service
        .complete(
            &globex,
            &Request::order("globex", PLAN, Some(json!({"domains": [DOMAIN]}))),
        )
        .unwrap();
    let instructions = notice(
        service,
        "globex",
        "the current record is for another cluster",
    );
    assert!(page().unwrap().starts_with("shop-"));
    assert_eq!(
        acme.send(&Request::fetch("acme")).unwrap().body["metadata"]["attributes"]["notices"],
        Value::Null
    );

    update(service, &json!({"apps_allow": ["203.0.113.0/24"]}));
    wait::until_true("the allow list", || page().unwrap().ends_with(" 403")).unwrap();

    // The records that the first tenant leaves behind give the second one nothing.
    let is_leased = |it: &OnDemand| !it.registered(DOMAIN).unwrap().is_empty();
    update(service, &json!({"domains": []}));
    assert!(!is_leased(service));
    service
        .complete(&acme, &Request::delete("acme", PLAN))
        .unwrap();
    service
        .complete(
            &globex,
            &Request::change(
                "PATCH",
                "globex",
                json!({"parameters": {"domains": [DOMAIN, "other.example"]}}),
            ),
        )
        .unwrap();
    assert!(!is_leased(service));
    create_record(service, pebble, &instructions);
    service
        .until(
            "the new owner's lease",
            |it| Ok(is_leased(it).then_some(())),
        )
        .unwrap();
}

fn update(service: &mut OnDemand, parameters: &Value) {
    service
        .complete(
            &service.tenant("acme"),
            &Request::change("PATCH", "acme", json!({"parameters": parameters})),
        )
        .unwrap();
}

/// Waits until the notices of a tenant's instance contain a text.
fn notice(service: &OnDemand, tenant: &'static str, text: &str) -> String {
    wait::until_ok(text, || {
        let metadata =
            service.tenant(tenant).send(&Request::fetch(tenant))?.body["metadata"].to_string();
        anyhow::ensure!(metadata.contains(text), "{metadata}");
        Ok(metadata)
    })
    .unwrap()
}
