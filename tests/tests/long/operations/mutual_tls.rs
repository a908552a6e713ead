//! A serving cluster switches to mutual TLS, and keeps it through rotations, a restore and a change of ingress controller.

use harness::checks::Checks;
use harness::cluster::provisioned::{Person, Site, ZONE, shop};
use harness::cluster::wait;
use harness::tool::Tool;
use serde_json::json;

use super::{CLUSTER, SharedCluster};

pub(crate) const SETTINGS: &str =
    "edge: {mutual_tls: false}\ncomponents: {ingress: ingress-nginx}\n";

const CA: &str = "/etc/kubernetes/pki/ca.crt";

fn status(site: &Site, code: i32) -> String {
    site.provision(&["status"], code).unwrap().stdout
}

fn on_w1(site: &Site, script: &str) -> String {
    site.host("w1").succeed(&["sh", "-c", script]).unwrap()
}

fn without_loss(site: &Site, person: &Person, name: &str, commands: &[&[&str]]) {
    let run = || {
        for command in commands {
            site.provision(&[command, &["--yes"][..]].concat(), 0)
                .unwrap();
        }
    };
    person.meanwhile(name, &shop(CLUSTER), run).unwrap();
    site.settled().unwrap();
}

fn a_custom_route_keeps_the_plain_port_open(site: &Site, person: &Person) {
    let (operator, worker) = (site.fleet.operator(0), site.host("w1").host().v4);
    let path = format!("/v1/routes/custom-apps-{CLUSTER}.{ZONE}?tenant={CLUSTER}");
    let route = json!({"endpoints": [format!("{worker}:31380")]});
    operator.succeed("PUT", &path, Some(&route)).unwrap();
    site.edit_cluster("{mutual_tls: false}", "{}").unwrap();
    without_loss(site, person, "mutual-tls-on", &[&["apply"]]);
    let text = status(site, 0);
    assert!(
        text.contains("still open to routers: the route custom-"),
        "{text}"
    );
    operator.succeed("DELETE", &path, None).unwrap();
    without_loss(site, person, "plain-port-closes", &[&["apply"]]);
    assert!(!status(site, 0).contains("mutual TLS"));
}

fn each_side_verifies_the_other(site: &Site) {
    let (operator, worker) = (site.fleet.operator(0), site.host("w1").host().v4);
    let zone = json!({"addresses": [worker]});
    operator
        .succeed("PUT", "/v1/zones/other/other.example.org", Some(&zone))
        .unwrap();
    let ca = on_w1(site, &format!("cat {CA}"));
    for (tenant, ca, client_certificate, passes) in [
        (CLUSTER, &*ca, true, true),
        (CLUSTER, &*ca, false, false),
        ("other", &*ca, true, false),
        (CLUSTER, site.fleet.ca.pem(), true, false),
    ] {
        let tls = json!({"server_name": "ingress.gatehouse.internal", "trust": {"ca-pem": ca}, "client_certificate": client_certificate});
        let probe = json!({"tenant": tenant, "endpoint": format!("{worker}:31390"), "tls": tls});
        let result = operator
            .succeed("POST", "/v1/probes", Some(&probe))
            .unwrap();
        assert_eq!(result["error"].is_null(), passes, "{probe}: {result}");
    }
    only_routers_reach(site, &format!("shop-apps-{CLUSTER}.{ZONE}"));
}

/// Requests a host from a router's address, which the node guard admits, but without the routers' certificate.
pub(super) fn only_routers_reach(site: &Site, host: &str) {
    let home = site.fleet.home();
    let other = site.fleet.ca.issue_client("spiffe://gatehouse/router");
    other.unwrap().write(home, "other-client").unwrap();
    let worker = site.host("w1").host().v4.to_string();
    for certificate in ["", "--cert other-client.crt --key other-client.key"] {
        for name in ["ingress.gatehouse.internal", host, &worker] {
            for version in ["--http1.1", "--http2"] {
                let line = format!(
                    "-sk -m 20 {version} {certificate} -HHost:{host} --connect-to ::{worker}:31390 https://{name}/"
                );
                let curl = Tool::new("curl").args(line.split_whitespace()).folder(home);
                let router = &site.fleet.routers[0].host.namespace;
                let output = curl.namespace(Some(router)).run().unwrap();
                // A failed handshake, a closed connection or a reset stream, and not a timeout or a closed port.
                let is_refused = matches!(output.status.code(), Some(16 | 35 | 52 | 56 | 92));
                assert!(is_refused, "{line}: {output:?}");
            }
        }
    }
}

fn forwarded_headers_count_from_routers_only(site: &Site, person: &Person) {
    let url = format!("{}cgi-bin/forwarded", shop(CLUSTER));
    let seen = person.curl(&["-D-", &url]).unwrap();
    assert!(!seen.to_lowercase().contains("strict-transport"), "{seen}");
    let client = site.fleet.client.v4;
    for header in [
        &*format!("FOR={client}"),
        &format!("REAL_IP={client}"),
        "PORT=443",
        "PROTO=https",
    ] {
        assert!(seen.contains(header), "{header}: {seen}");
    }
    let headers = format!(
        "--header 'Host: shop-apps-{CLUSTER}.{ZONE}' --header 'X-Forwarded-For: 192.0.2.9' --header 'X-Forwarded-Host: forged' \
         --header 'X-Forwarded-Port: forged' --header 'X-Forwarded-Proto: forged'"
    );
    let node = site.host("w1").host().v4;
    let pod = [
        "exec",
        "deploy/shop",
        "--",
        "sh",
        "-c",
        &format!(
            "wget -qO- {headers} http://ingress-nginx.ingress-nginx.svc.cluster.local/cgi-bin/forwarded"
        ),
    ];
    for seen in [
        site.kubectl("m1", &pod).unwrap(),
        on_w1(
            site,
            &format!("curl -sS {headers} http://{node}:31380/cgi-bin/forwarded"),
        ),
    ] {
        assert!(seen.contains("HTTP_X_FORWARDED_FOR="), "{seen}");
        let mut believed = seen.lines().filter(|it| !it.contains("_ORIGINAL_"));
        assert!(
            believed.all(|it| !it.contains("forged") && !it.contains("192.0.2.9")),
            "{seen}"
        );
    }
}

fn only_connections_with_a_login_are_closed(person: &Person) {
    let url = format!("{}cgi-bin/forwarded", shop(CLUSTER));
    for (scheme, closes) in [("NTLM", true), ("negotiate", true), ("Bearer", false)] {
        let header = format!("Authorization: {scheme} dGVzdA==");
        let seen = person
            .curl(&["--http1.1", "--header", &header, &url])
            .unwrap();
        assert_eq!(
            seen.contains("CONNECTION=close"),
            closes,
            "{scheme}: {seen}"
        );
    }
}

fn status_notices_a_lost_certificate_and_apply_replaces_it(site: &Site) {
    for path in ["tls/ingress.pem", ""] {
        on_w1(site, &format!("rm -r /var/lib/gatehouse-ingress/{path}"));
        let text = status(site, 1);
        assert!(text.contains("cannot reach w1 by mutual TLS"), "{text}");
        site.apply().unwrap();
        wait::until_ok("a healthy cluster", || site.settled()).unwrap();
    }
}

fn rotations_lose_no_request(site: &Site, person: &Person) {
    let operator = site.fleet.operator(0);
    operator.succeed("POST", "/v1/client-ca", None).unwrap();
    status(site, 0);
    without_loss(site, person, "client-ca-rotation", &[&["apply"]]);
    let trusted = [
        "get",
        "configmap/nginx-ingress-mutual-tls",
        "-n=ingress-nginx",
        r"-o=jsonpath={.data.ca\.crt}",
    ];
    let new = operator
        .succeed("GET", &format!("/v1/client-ca/{CLUSTER}"), None)
        .unwrap();
    assert_eq!(new["certificate"], site.kubectl("m1", &trusted).unwrap());
    let rotation = [
        &["certs", "rotate-ca"][..],
        &["certs", "rotate-ca", "--finish"],
    ];
    without_loss(site, person, "ca-rotation-with-mutual-tls", &rotation);
}

fn a_backup_from_before_the_switch_does_not_downgrade(site: &Site, person: &Person) {
    let restore = ["restore", "--yes", "plain.backup", "--identity=backup.key"];
    site.provision(&restore, 0).unwrap();
    let status = wait::until_ok("a healthy cluster", || site.provision(&["status"], 0));
    assert!(!status.unwrap().stdout.contains("mutual TLS"));
    each_side_verifies_the_other(site);
    wait::until_true("the shop", || {
        (0..10).all(|_| {
            person
                .get(&shop(CLUSTER))
                .is_ok_and(|it| it.ends_with(" 200"))
        })
    })
    .unwrap();
}

/// Takes `plain.backup` first, which [`survive_changes`] restores.
pub(crate) fn switch_on(cluster: &mut SharedCluster) {
    let SharedCluster { site, person } = &*cluster;
    assert!(status(site, 0).contains("mutual TLS is off"));
    let mut checks = Checks::default();
    checks.run(|| forwarded_headers_count_from_routers_only(site, person));
    let backup = [
        "backup",
        "create",
        "--recipients=backup.pub",
        "--output=plain.backup",
    ];
    site.provision(&backup, 0).unwrap();

    a_custom_route_keeps_the_plain_port_open(site, person);
    checks.run(|| each_side_verifies_the_other(site));
    checks.run(|| forwarded_headers_count_from_routers_only(site, person));
    checks.run(|| only_connections_with_a_login_are_closed(person));
    checks.run(|| status_notices_a_lost_certificate_and_apply_replaces_it(site));
}

/// Changes the ingress controller, rotates the CAs, and restores a backup.
pub(crate) fn survive_changes(cluster: &mut SharedCluster) {
    let SharedCluster { site, person } = &*cluster;
    let mut checks = Checks::default();
    site.edit_cluster("ingress: ingress-nginx", "ingress: f5")
        .unwrap();
    without_loss(
        site,
        person,
        "controller-switch-with-mutual-tls",
        &[&["apply"]],
    );
    checks.run(|| each_side_verifies_the_other(site));
    checks.run(|| forwarded_headers_count_from_routers_only(site, person));
    checks.run(|| only_connections_with_a_login_are_closed(person));
    checks.run(|| rotations_lose_no_request(site, person));
    checks.run(|| a_backup_from_before_the_switch_does_not_downgrade(site, person));
}

pub(crate) fn switch_off(cluster: &mut SharedCluster) {
    let SharedCluster { site, person } = &*cluster;
    site.edit_cluster("edge: {}", "edge: {mutual_tls: false}")
        .unwrap();
    without_loss(site, person, "mutual-tls-off", &[&["apply"]]);
    forwarded_headers_count_from_routers_only(site, person);
}
