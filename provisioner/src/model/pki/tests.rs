use std::collections::BTreeMap;
use std::fs;
use std::process::Command;

use ::certificates::issue::Pair;
use agent::component::{Authority, Certificate, Shared};
use agent::facts::CertificateFact;
use agent::host::{Tree, certificate_facts};
use agent::layout;
use time::{Duration, OffsetDateTime};

use super::*;

fn apiserver() -> Certificate {
    Certificate {
        stem: "/etc/kubernetes/pki/apiserver".to_owned(),
        authority: Authority::Cluster,
        common_name: "kube-apiserver".to_owned(),
        organization: None,
        names: [
            "kubernetes.default.svc",
            "api-acme-7.k8s.example.org",
            "10.0.7.11",
            "fd00::11",
        ]
        .map(str::to_owned)
        .to_vec(),
        server: true,
        client: true,
        is_long_lived: false,
        owner: None,
    }
}

fn parts(keyring: &Keyring) -> BTreeMap<Shared, String> {
    let mut parts = BTreeMap::new();
    for authority in Authority::ALL {
        for shared in [
            Shared::AuthorityCertificate(authority),
            Shared::AuthorityKey(authority),
        ] {
            parts.insert(shared, keyring.text(shared).to_owned());
        }
    }
    for shared in [
        Shared::ServiceAccountKey,
        Shared::ServiceAccountPublic,
        Shared::Encryption,
    ] {
        parts.insert(shared, keyring.text(shared).to_owned());
    }
    parts
}

/// What the agent says of a pair on a host with the authorities of this keyring.
fn fact_of(keyring: &Keyring, pair: &Pair) -> Option<CertificateFact> {
    let root = tempfile::tempdir().unwrap();
    let write = |path: &str, text: &str| {
        let place = root.path().join(path.trim_start_matches('/'));
        fs::create_dir_all(place.parent().unwrap()).unwrap();
        fs::write(place, text).unwrap();
    };
    for authority in Authority::ALL {
        let shared = Shared::AuthorityCertificate(authority);
        write(layout::shared(shared), keyring.text(shared));
    }
    write("/pair.crt", &pair.certificate);
    write("/pair.key", &pair.key);
    let stem = "/pair".to_owned();
    certificate_facts(&Tree::new(root.path()), std::slice::from_ref(&stem))
        .unwrap()
        .remove(&stem)
}

/// Runs openssl, which reads certificates by another hand than ours.
fn openssl(folder: &tempfile::TempDir, arguments: &[&str]) -> (bool, String) {
    let run = Command::new("openssl")
        .args(arguments)
        .current_dir(folder)
        .output()
        .unwrap();
    let said = [run.stdout, run.stderr].concat();
    (run.status.success(), String::from_utf8(said).unwrap())
}

#[test]
fn what_was_issued_is_due_for_nothing_for_two_thirds_of_its_lifetime() {
    let keyring = Keyring::make("acme-7").unwrap();
    let now = OffsetDateTime::now_utc();
    let found = fact_of(&keyring, &keyring.issue_at(&apiserver(), now).unwrap()).unwrap();
    let due_after = |days| {
        due(
            Some(&found),
            &apiserver(),
            (now + Duration::days(days)).unix_timestamp(),
        )
    };
    assert_eq!(due_after(0), None);
    assert_eq!(due_after(243), None);
    assert_eq!(due_after(244), Some("expires within 122 days".to_owned()));
    assert_eq!(found.not_after, now.unix_timestamp() + super::LIFETIME);
    assert_eq!(due_after(365), Some("has expired".to_owned()));
}

#[test]
fn a_certificate_is_due_when_the_cluster_wants_another_one() {
    let keyring = Keyring::make("acme-7").unwrap();
    let found = fact_of(&keyring, &keyring.issue(&apiserver()).unwrap()).unwrap();
    let now = OffsetDateTime::now_utc().unix_timestamp();
    let with = |change: fn(&mut Certificate)| {
        let mut wanted = apiserver();
        change(&mut wanted);
        due(Some(&found), &wanted, now).unwrap_or_default()
    };
    assert_eq!(with(|it| it.names.reverse()), "");
    assert_eq!(
        with(|it| it.names[3] = "FD00:0:0:0:0:0:0:11".to_owned()),
        ""
    );
    assert_eq!(
        with(|it| it.names.push("10.0.7.12".to_owned())),
        "is not valid for 10.0.7.12"
    );
    assert_eq!(
        with(|it| drop(it.names.pop())),
        "is still valid for fd00::11"
    );
    assert_eq!(
        with(|it| it.common_name = "admin".to_owned()),
        "is for kube-apiserver, not admin"
    );
    assert_eq!(
        with(|it| it.organization = Some("system:masters".to_owned())),
        "is for a different organization"
    );
    assert_eq!(
        with(|it| it.authority = Authority::Etcd),
        "is signed by a different CA"
    );
    assert_eq!(with(|it| it.server = false), "has the wrong key usage");
    assert_eq!(due(None, &apiserver(), now).unwrap(), "is missing");
}

#[test]
fn another_clusters_authority_of_the_same_name_is_another_one() {
    let (one, other) = (
        Keyring::make("acme-7").unwrap(),
        Keyring::make("acme-7").unwrap(),
    );
    let pair = one.issue(&apiserver()).unwrap();
    assert_eq!(fact_of(&other, &pair).unwrap().signed_by, None);
    assert_eq!(
        fact_of(&one, &pair).unwrap().signed_by,
        Some(Authority::Cluster)
    );
}

#[test]
fn openssl_takes_certificates_from_their_own_authority_alone() {
    let keyring = Keyring::make("acme-7").unwrap();
    let folder = tempfile::tempdir().unwrap();
    for (name, authority) in ["cluster", "etcd", "proxy"].into_iter().zip(Authority::ALL) {
        let certificate = keyring.text(Shared::AuthorityCertificate(authority));
        fs::write(folder.path().join(name), certificate).unwrap();
    }
    let pair = keyring.issue(&apiserver()).unwrap();
    fs::write(folder.path().join("leaf"), &pair.certificate).unwrap();
    for purpose in ["sslserver", "sslclient"] {
        for (authority, expected) in [("cluster", true), ("etcd", false), ("proxy", false)] {
            let verify = [
                "verify",
                "-x509_strict",
                "-purpose",
                purpose,
                "-CAfile",
                authority,
                "leaf",
            ];
            let (verified, said) = openssl(&folder, &verify);
            assert_eq!(verified, expected, "{authority}, {purpose}: {said}");
        }
    }
    let (_, said) = openssl(&folder, &["x509", "-in", "leaf", "-noout", "-text"]);
    for expected in [
        "X509v3 Subject Key Identifier",
        "X509v3 Authority Key Identifier",
        "NIST CURVE: P-256",
    ] {
        assert!(said.contains(expected), "{expected}: {said}");
    }
    let (_, said) = openssl(&folder, &["x509", "-in", "etcd", "-noout", "-text"]);
    assert!(said.contains("CA:TRUE, pathlen:0"), "{said}");
}

#[test]
fn the_front_proxys_authority_signs_no_server() {
    let keyring = Keyring::make("acme-7").unwrap();
    let mut wanted = apiserver();
    wanted.authority = Authority::FrontProxy;
    assert!(matches!(
        keyring.issue(&wanted),
        Err(KeyringError::NotItsPurpose(_))
    ));
    wanted.server = false;
    let found = fact_of(&keyring, &keyring.issue(&wanted).unwrap()).unwrap();
    assert!(!found.server && found.signed_by == Some(Authority::FrontProxy));
}

#[test]
fn a_keyring_is_read_back_as_it_was_made() {
    let made = Keyring::make("acme-7").unwrap();
    let read = Keyring::read(&parts(&made)).unwrap();
    assert_eq!(parts(&made), parts(&read));
    let found = fact_of(&made, &read.issue(&apiserver()).unwrap()).unwrap();
    assert_eq!(found.signed_by, Some(Authority::Cluster));
}

#[test]
fn everything_wrong_with_a_keyring_is_named_by_its_path() {
    let (made, other) = (
        Keyring::make("acme-7").unwrap(),
        Keyring::make("acme-7").unwrap(),
    );
    let mut parts = parts(&made);
    let mut from_other = |shared| parts.insert(shared, other.text(shared).to_owned());
    from_other(Shared::AuthorityKey(Authority::Etcd));
    from_other(Shared::ServiceAccountPublic);
    parts.remove(&Shared::AuthorityKey(Authority::Cluster));
    let plain = "kind: EncryptionConfiguration\nresources:\n- resources: [secrets]\n  providers: [{identity: {}}]\n";
    parts.insert(Shared::Encryption, plain.to_owned());
    let leaf = made.issue(&apiserver()).unwrap();
    parts.insert(
        Shared::AuthorityCertificate(Authority::FrontProxy),
        leaf.certificate,
    );
    parts.insert(
        Shared::AuthorityKey(Authority::FrontProxy),
        leaf.key.to_string(),
    );
    let error = Keyring::read(&parts).unwrap_err().to_string();
    for expected in [
        "/etc/kubernetes/pki/ca.key is missing",
        "/etc/etcd/pki/ca.crt does not match its private key",
        "/etc/kubernetes/pki/front-proxy-ca.crt is not a CA certificate",
        "/etc/kubernetes/pki/service-accounts.pub is not the public key of /etc/kubernetes/pki/service-accounts.key",
        "/etc/kubernetes/pki/encryption.yaml encrypts nothing",
    ] {
        assert!(error.contains(expected), "{expected}: {error}");
    }
}

#[test]
fn authorities_last_ten_years_and_nothing_outlives_them() {
    let now = OffsetDateTime::now_utc();
    let at = |days| Keyring::make_at("acme-7", now - Duration::days(days));
    let old = at(3600).unwrap();
    let found = fact_of(&old, &old.issue_at(&apiserver(), now).unwrap()).unwrap();
    assert_eq!(
        (found.not_after - now.unix_timestamp() + 43_200) / 86_400,
        50
    );
    let ended = Keyring::read(&parts(&at(3651).unwrap()))
        .unwrap_err()
        .to_string();
    assert!(
        ended.contains("/etc/kubernetes/pki/ca.crt expired on "),
        "{ended}"
    );
    let future = Keyring::read(&parts(&at(-2).unwrap()))
        .unwrap_err()
        .to_string();
    assert!(future.contains("check this machine's clock"), "{future}");
}

#[test]
fn secrets_are_never_shown() {
    let keyring = Keyring::make("acme-7").unwrap();
    let pair = keyring.issue(&apiserver()).unwrap();
    assert_eq!(
        format!("{keyring:?} {pair:?}"),
        "Keyring { .. } Pair { .. }"
    );
}

#[test]
fn encryption_may_have_been_rewritten_by_people() {
    let rotated = "\
kind: EncryptionConfiguration
apiVersion: apiserver.config.k8s.io/v1
resources:
  - resources:
      - secrets
    providers:
      - aescbc:
          keys:
            - name: key-2
              secret: bm90IGEgc2VjcmV0
      - identity: {}
";
    assert_eq!(encryption::check(rotated), Ok(()));
    assert_eq!(
        encryption::check("kind: Secret"),
        Err("is not an EncryptionConfiguration")
    );
    assert_eq!(encryption::check("{"), Err("is not valid YAML"));
}
