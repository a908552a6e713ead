//! Objects as public charts write them: each has its effect, or kubectl says what to do.

use harness::checks::Checks;
use harness::cluster::provisioned::{Person, Site};
use harness::cluster::wait;
use serde_json::json;

use super::SharedCluster;
use crate::{kubectl, provision};

const SHOP: &str = "shop-apps-acme-7.k8s.example.org";
const BLOG: &str = "blog-apps-acme-7.k8s.example.org";
const N: &str = "nginx.ingress.kubernetes.io";

/// Each object works, is refused, or gets a warning.
pub(crate) fn create_objects(cluster: &mut SharedCluster) {
    let SharedCluster { site, person } = &*cluster;
    kubectl(person, "create namespace default-dev").unwrap();
    kubectl(
        person,
        "create service externalname external --external-name=example.org",
    )
    .unwrap();
    let mut checks = Checks::default();
    let annotated =
        |annotation: &str| format!("ingress a --rule={BLOG}/*=shop:80 --annotation={annotation}");
    for (object, is_accepted, message) in [
        (
            annotated("nginx.org/grpc-services=true"),
            false,
            "Services of this Ingress",
        ),
        (annotated("nginx.org/hsts=true"), true, "hsts-behind-proxy"),
        (
            annotated(&format!("{N}/allowlist-source-range=255.255.255.255")),
            false,
            "unicast",
        ),
        (annotated("nginx.org/proxy-buffer-size=48k"), true, ""),
        (
            annotated("nginx.org/proxy-buffer-size=49k"),
            false,
            "do not fit together",
        ),
        (annotated("nginx.org/limit-req-rate=1"), false, "10r/s"),
        (
            annotated("nginx.org/mergeable-ingress-type=master"),
            false,
            "cannot have paths",
        ),
        (
            annotated("traefik.ingress.kubernetes.io/router.middlewares=a"),
            true,
            "has no effect",
        ),
        (
            format!("ingress a --rule={BLOG}/a/{{id}}=a:80"),
            false,
            "/a/{id} cannot be a path",
        ),
        (
            format!("ingress a --rule={BLOG}/a(.+)=a:80"),
            true,
            "matched literally",
        ),
        (
            format!("ingress a --rule={BLOG}/a(.+)=a:80 --annotation={N}/rewrite-target=/$1"),
            false,
            "would be matched literally",
        ),
        (
            format!("ingress a --rule={BLOG}/=external:80"),
            true,
            "ExternalName",
        ),
        (
            format!("ingress dev-a --rule={BLOG}/=a:80"),
            true,
            "default-dev is a namespace",
        ),
        (annotated(&format!("{N}/ssl-redirect=true")), true, ""),
        (
            annotated(&format!("{N}/whitelist-source-range=0.0.0.0/0,::/0")),
            true,
            "",
        ),
        (annotated("nginx.org/grpc-services=shop"), true, ""),
        (
            annotated(&format!("{N}/auth-type=basic")),
            false,
            "nginx.org/basic-auth-secret",
        ),
        (
            annotated(&format!(
                "{N}/auth-type=basic --annotation=nginx.org/basic-auth-secret=a"
            )),
            true,
            "has no effect",
        ),
        (
            annotated(&format!("{N}/auth-url=http://login")),
            false,
            "auth-url would not be enforced",
        ),
        (
            annotated(&format!("{N}/auth-url=http://login --class=traefik")),
            true,
            "only to the class nginx",
        ),
        (
            annotated("ingress.kubernetes.io/denylist-source-range=0.0.0.0/0,::/0"),
            false,
            "would not be enforced",
        ),
        (
            annotated(&format!("{N}/server-snippet=deny")),
            false,
            "snippets are disabled",
        ),
        (
            annotated(&format!("{N}/allowlist-source-range=10.0.0.0/33")),
            false,
            "CIDR",
        ),
        (
            annotated(&format!("{N}/rewrite-target=/")),
            true,
            "use nginx.org/rewrite-target",
        ),
        (
            annotated("nginx.org/basic-auth=users"),
            true,
            "nginx.org/basic-auth is not supported",
        ),
        (
            format!("ingress a --rule={BLOG}/*=a:80 --rule={BLOG}/*=b:80"),
            false,
            "listed twice",
        ),
        (
            format!("ingress a --rule={BLOG}/.well-known/acme-challenge/x=a:80"),
            false,
            "`domains`",
        ),
        (
            format!("ingress a --rule={BLOG}/*=a:80,tls=own"),
            true,
            "their own certificate",
        ),
        (
            format!("ingress a --rule={SHOP}/admin=a:80"),
            true,
            "is also in another Ingress",
        ),
        (
            format!(
                "ingress a --rule={SHOP}/admin=a:80 --annotation={N}/allowlist-source-range=192.0.2.1"
            ),
            false,
            "without the other's password or allow list",
        ),
        (
            format!("ingress a --rule={BLOG}/var/log=a:80"),
            false,
            "begins with /etc/, /root or /var",
        ),
        (
            format!("ingress a --rule={BLOG}/api/variants=a:80"),
            true,
            "",
        ),
        (
            "ingress a --rule=www.shop.example/*=a:80".to_owned(),
            true,
            "www.shop.example is not routed",
        ),
        (
            "ingress a --default-backend=a:80".to_owned(),
            false,
            "add a rule",
        ),
        (
            "service loadbalancer a --tcp=80".to_owned(),
            true,
            "no load balancers",
        ),
        ("service clusterip a --tcp=80".to_owned(), true, ""),
    ] {
        checks.run(|| {
            let output = person
                .try_kubectl(
                    &Vec::from_iter(format!("create {object} --dry-run=server").split(' ')),
                    "",
                )
                .unwrap();
            let has_message =
                output.stderr.contains(message) && output.stderr.is_empty() == message.is_empty();
            assert!(
                output.status.success() == is_accepted && has_message,
                "{object}: {}",
                output.stderr
            );
        });
    }
    checks.run(|| {
    let policy = "---\n{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: a}, \
                  spec: {podSelector: {}, policyTypes: [Ingress], egress: [{to: [{ipBlock: {cidr: 10.96.0.1/32}}]}]}}";
    let warnings = person.try_kubectl(&["create", "--dry-run=server", "-f", "-"], policy).unwrap().stderr;
    assert!(warnings.contains("not in policyTypes") && warnings.contains("never matches"), "{warnings}");
});
    checks.run(|| warnings_depend_on_other_objects(person));
    checks.run(|| a_policy_for_the_usual_api_port_gets_a_warning(person));
    checks.run(|| a_protected_ingress_can_be_renamed_but_not_displaced(person));
    checks.run(|| an_ingress_that_wins_a_race_is_closed(site, person));
    checks.run(|| protections_apply_beside_a_bad_ingress(site, person));
    checks.run(|| status_names_an_older_ingress(site, person));
}

fn warnings_depend_on_other_objects(person: &Person) {
    let warns = |line: &str, text: &str| {
        person
            .try_kubectl(
                &Vec::from_iter(format!("{line} --dry-run=server").split(' ')),
                "",
            )
            .unwrap()
            .stderr
            .contains(text)
    };
    kubectl(person, "create deployment idle --image=none --replicas=0").unwrap();
    let lacks_request = || warns("autoscale deployment idle --max=2", "needs a request");
    wait::until_true("a warning about requests", lacks_request).unwrap();
    kubectl(person, "set resources deployment idle --requests=cpu=1m").unwrap();
    wait::until_true("no such warning", || !lacks_request()).unwrap();

    let minion = |name, path| {
        format!(
            "create ingress {name} --rule={BLOG}/{path}=shop:80 --annotation=nginx.org/mergeable-ingress-type=minion"
        )
    };
    kubectl(person, &minion("first", "a")).unwrap();
    wait::until_true("a warning about the path", || {
        warns(&minion("second", "a"), "another Ingress")
    })
    .unwrap();
    assert!(!warns(&minion("second", "b"), "another Ingress"));
    kubectl(person, "delete ingress first").unwrap();
}

fn a_policy_for_the_usual_api_port_gets_a_warning(person: &Person) {
    for (ports, warns) in [
        ("{port: 443}, {port: 6443}", true),
        ("{port: 443}, {port: https}, {}", false),
        ("{port: 6443}, {port: 8000, endPort: 9000}", false),
    ] {
        let policy = format!(
            "---\n{{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {{name: a}}, spec: {{podSelector: {{}}, egress: [{{ports: [{ports}]}}]}}}}"
        );
        let output = person
            .try_kubectl(&["create", "--dry-run=server", "-f", "-"], &policy)
            .unwrap();
        assert!(
            output.status.success() && output.stderr.contains("8443") == warns,
            "{ports}: {}",
            output.stderr
        );
    }
}

fn a_protected_ingress_can_be_renamed_but_not_displaced(person: &Person) {
    let create = |name: &str, range: &str| {
        format!(
            "create ingress {name} --rule={BLOG}/*=shop:80 --annotation={N}/allowlist-source-range={range}"
        )
    };
    kubectl(person, &create("old", "192.0.2.1")).unwrap();
    wait::until_true("a refusal", || {
        kubectl(
            person,
            &(create("other", "192.0.2.2") + " --dry-run=server"),
        )
        .is_err()
    })
    .unwrap();
    kubectl(person, &(create("new", "192.0.2.1") + " --dry-run=server")).unwrap();
    // The shop's Ingress is older, and has no allow list.
    let take = json!([{"op": "replace", "path": "/spec/rules/0/host", "value": BLOG}]);
    let refusal = kubectl(
        person,
        &format!("patch ingress web --type=json -p={take} --dry-run=server"),
    )
    .unwrap_err();
    assert!(refusal.to_string().contains("allow list"), "{refusal}");
    kubectl(person, "delete ingress old").unwrap();
}

/// Without its policy, admission is as blind as it is to two Ingresses that arrive at once.
fn an_ingress_that_wins_a_race_is_closed(site: &Site, person: &Person) {
    kubectl(
        person,
        "delete validatingadmissionpolicybinding gatehouse-ingress-protection",
    )
    .unwrap();
    let console = format!(
        "create ingress console --rule={SHOP}/admin=shop:80 --annotation={N}/allowlist-source-range=192.0.2.1"
    );
    wait::until_ok("a second Ingress", || kubectl(person, &console)).unwrap();
    let answers = |status| every_worker_responds(person, &[&format!("https://{SHOP}/")], status);
    wait::until_true("a closed host", || answers(" 403")).unwrap();
    let events = kubectl(person, "events --for=ingress/web").unwrap();
    assert!(
        events.contains("allow list of the Ingress console"),
        "{events}"
    );
    let status = provision(site, "status", 1);
    assert!(status.contains("Ingress default/web is closed"), "{status}");
    site.apply().unwrap();
    kubectl(person, "delete ingress console").unwrap();
    wait::until_true("an open host", || answers(" 200")).unwrap();
}

fn protections_apply_beside_a_bad_ingress(site: &Site, person: &Person) {
    kubectl(
        person,
        "delete validatingadmissionpolicybinding gatehouse-ingress",
    )
    .unwrap();
    let bad = format!(
        "create ingress bad --rule={BLOG}/*=shop:80 --annotation=nginx.org/proxy-buffer-size=128k"
    );
    wait::until_ok("an Ingress that NGINX rejects", || kubectl(person, &bad)).unwrap();
    kubectl(person, "create secret generic users --type=nginx.org/htpasswd --from-literal=htpasswd=user:{PLAIN}word").unwrap();
    let (url, own) = (format!("https://{SHOP}/"), site.fleet.client.v4);
    for (annotations, expected) in [
        (format!("{N}/whitelist-source-range=203.0.113.7/32"), " 403"),
        (
            format!("{N}/whitelist-source-range=203.0.113.7/32,{own}"),
            " 200",
        ),
        (format!("{N}/denylist-source-range={own}"), " 403"),
        (
            format!("{N}/denylist-source-range- nginx.org/basic-auth-secret=users"),
            " 401",
        ),
    ] {
        kubectl(
            person,
            &format!("annotate ingress --all --overwrite {annotations}"),
        )
        .unwrap();
        wait::until_true(&annotations, || {
            every_worker_responds(
                person,
                &["-H", "X-Forwarded-For: 203.0.113.7", &url],
                expected,
            )
        })
        .unwrap();
    }
    assert!(
        person
            .curl(&["--user", "user:word", &url])
            .unwrap()
            .ends_with(" 200")
    );
    kubectl(person, "delete ingress bad").unwrap();
}

fn status_names_an_older_ingress(site: &Site, person: &Person) {
    let create = |name| {
        kubectl(
            person,
            &format!(
                "create ingress {name} --rule={BLOG}/*=shop:80 --annotation={N}/auth-type=basic"
            ),
        )
    };
    create("old").unwrap();
    site.apply().unwrap();
    wait::until_true("the repaired policy", || {
        create("new --dry-run=server").is_err()
    })
    .unwrap();
    kubectl(person, "label ingress old still=editable").unwrap();
    let status = provision(site, "status", 1);
    assert!(
        status.contains("Ingress default/old is exposed"),
        "{status}"
    );
    kubectl(person, "delete ingress old").unwrap();
}

/// The router asks the workers in turn, and each reloads in its own time.
fn every_worker_responds(person: &Person, request: &[&str], status: &str) -> bool {
    (0..6).all(|_| person.curl(request).unwrap().ends_with(status))
}
