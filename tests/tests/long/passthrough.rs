//! A running cluster switches from mutual TLS to passthrough and back, and gets an allow list for its API. Then its ingress breaks.
//! Needs root.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use harness::checks::Checks;
use harness::cluster::bundle::Bundle;
use harness::cluster::parts::Release;
use harness::cluster::provisioned::{ClusterPlan, Person, Site};
use harness::cluster::wait;
use serde_json::{Value, json};

/// Has the cluster sign a client certificate for the user `jane`, and returns kubectl's arguments for it.
fn client_certificate(site: &Site, admin: &Person) -> [&'static str; 3] {
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let mut subject = rcgen::CertificateParams::default();
    subject
        .distinguished_name
        .push(rcgen::DnType::CommonName, "jane");
    let request = subject.serialize_request(&key).unwrap().pem().unwrap();
    let request = json!({
        "apiVersion": "certificates.k8s.io/v1",
        "kind": "CertificateSigningRequest",
        "metadata": {"name": "jane"},
        "spec": {
            "request": STANDARD.encode(request),
            "signerName": "kubernetes.io/kube-apiserver-client",
            "usages": ["client auth"],
        },
    });
    admin
        .kubectl_with(&["create", "-f", "-"], &request.to_string())
        .unwrap();
    admin.kubectl(&["certificate", "approve", "jane"]).unwrap();
    let signed = wait::until_ok("the certificate to be signed", || {
        let signed = admin.kubectl(&["get", "csr/jane", "-o=jsonpath={.status.certificate}"])?;
        anyhow::ensure!(!signed.is_empty(), "it is pending");
        Ok(String::from_utf8(STANDARD.decode(signed)?)?)
    });
    site.write("jane.crt", &signed.unwrap()).unwrap();
    site.write("jane.key", &key.serialize_pem()).unwrap();
    admin
        .kubectl(&["config", "set-credentials", "jane"])
        .unwrap();
    [
        "--user=jane",
        "--client-certificate=jane.crt",
        "--client-key=jane.key",
    ]
}

/// Runs `provisioner verify`, which must succeed, and returns the checks that an allow list made it skip.
fn verify(site: &Site) -> Vec<String> {
    let report = site.provision(&["verify", "--json"], 0).unwrap().stdout;
    let report: Value = serde_json::from_str(&report).unwrap();
    let checks = report["checks"].as_array().unwrap().iter();
    let skipped = checks.filter(|it| it["detail"].as_str().unwrap().contains(".allow`"));
    skipped
        .map(|it| it["name"].as_str().unwrap().to_owned())
        .collect()
}

#[test]
fn kubectl_and_applications_work_through_passthrough_routes() {
    let bundle = Bundle::current().unwrap();
    let site = Site::start("passthrough", &["m1"], bundle.folder()).unwrap();
    let plan = ClusterPlan {
        more: "edge: {}\n".to_owned(),
        ..ClusterPlan::new(1, 0)
    };
    site.write_cluster(&plan).unwrap();
    site.apply().unwrap();
    site.settled().unwrap();

    let allow = format!("allow: [{}]", site.fleet.client.v4);
    let edge =
        format!("edge: {{api: {{passthrough: true, {allow}}}, apps: {{passthrough: true}}}}");
    site.edit_cluster("edge: {}", &edge).unwrap();
    let status = site.provision(&["status"], 1).unwrap().stdout;
    assert!(
        status.contains("other settings than `edge.api`"),
        "{status}"
    );
    site.apply().unwrap();
    site.settled().unwrap();

    let admin = site.person(plan.name, Release::Newer).unwrap();
    let jane = client_certificate(&site, &admin);
    let whoami = admin
        .kubectl(&[&jane[..], &["auth", "whoami"]].concat())
        .unwrap();
    assert!(whoami.contains(" jane\n"), "{whoami}");
    let mut checks = Checks::default();
    checks.run(|| assert_eq!(verify(&site), [""; 0]));

    site.edit_cluster(&allow, "allow: [192.0.2.0/24]").unwrap();
    site.apply().unwrap();
    site.settled().unwrap();
    let denied = admin.try_kubectl(&["get", "nodes"], "").unwrap();
    assert!(denied.stderr.contains("access denied"), "{}", denied.stderr);
    checks.run(|| assert_eq!(verify(&site), ["exec", "logs"]));

    site.edit_cluster(", apps: {passthrough: true}", "")
        .unwrap();
    site.apply().unwrap();
    let status = site.provision(&["status"], 0).unwrap().stdout;
    assert!(!status.contains("mutual TLS"), "{status}");
    checks.run(|| assert_eq!(verify(&site), ["exec", "logs"]));
    crate::operations::canary::an_ingress_that_fails_requests_or_admits_anybody_is_unhealthy(&site);
}
