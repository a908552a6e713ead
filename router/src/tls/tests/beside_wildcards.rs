//! A name's own certificate beside one that holds the name by a wildcard.

use std::sync::Arc;

use rcgen::{PKCS_ECDSA_P384_SHA384, PKCS_ED25519, SignatureAlgorithm};
use rustls::SignatureScheme;

use super::clients::{ECDSA_SCHEMES, RSA_SCHEMES, TLS12, TLS13, client_of, shake, shown};
use super::pairs::{Directory, ECDSA, RSA};
use crate::tls::CertificateStore;
use crate::wire::host::NormalizedHost;

const ED25519: &SignatureAlgorithm = &PKCS_ED25519;
const P384: &SignatureAlgorithm = &PKCS_ECDSA_P384_SHA384;

/// The pair that a client is shown which knows these schemes.
async fn pair(store: &CertificateStore, schemes: &[SignatureScheme], name: &str) -> String {
    let mut pairs = Vec::new();
    for versions in [TLS12, TLS13] {
        let (served, connected) = shake(store, &Arc::new(client_of(versions, schemes)), name).await;
        let entry = served.expect("a handshake").certificate;
        assert_eq!(entry.certificates().len(), 1, "what was shown is known");
        pairs.push(shown(store, &connected.expect("a handshake")));
    }
    pairs.dedup();
    pairs.join(" or ")
}

#[tokio::test]
async fn whoever_cannot_use_a_names_own_certificate_gets_the_wildcards() {
    for (own, wild, schemes, expected) in [
        (ECDSA, RSA, RSA_SCHEMES, "wild"),
        (ECDSA, RSA, ECDSA_SCHEMES, "own"),
        (RSA, ECDSA, ECDSA_SCHEMES, "wild"),
        // Its own comes first, though the other kind is preferred elsewhere.
        (RSA, ECDSA, &[ECDSA_SCHEMES, RSA_SCHEMES].concat(), "own"),
        (ED25519, RSA, RSA_SCHEMES, "wild"),
        (ED25519, ECDSA, &[SignatureScheme::ED25519], "own"),
        (
            P384,
            ECDSA,
            &[SignatureScheme::ECDSA_NISTP256_SHA256],
            "wild",
        ),
        (
            P384,
            ECDSA,
            &[SignatureScheme::ECDSA_NISTP384_SHA384],
            "own",
        ),
    ] {
        let directory = Directory::new();
        directory.pair("own", &["shop.example.org", "shop.test"], own);
        directory.pair("wild", &["*.example.org"], wild);
        let store = directory.load();
        let got = pair(&store, schemes, "shop.example.org").await;
        assert_eq!(got, expected, "{schemes:?}");
    }
}

#[tokio::test]
async fn an_expired_certificate_gives_way_to_a_valid_wildcard() {
    let directory = Directory::new();
    directory.pair_valid(
        "own",
        &["shop.example.org", "old.test"],
        ECDSA,
        (2020, 2021),
    );
    directory.pair_valid("future", &["next.example.org"], ECDSA, (2089, 2090));
    directory.pair("wild", &["*.example.org"], ECDSA);
    let (store, _) = directory.try_load(None).expect("valid pairs");
    for (name, expected) in [
        ("shop.example.org", "wild"),
        ("next.example.org", "wild"),
        ("old.test", "own"),
    ] {
        assert_eq!(pair(&store, ECDSA_SCHEMES, name).await, expected, "{name}");
    }
}

#[tokio::test]
async fn a_connection_carries_what_the_certificate_holds_that_was_shown() {
    let directory = Directory::new();
    directory.pair("own", &["shop.example.org", "shop.test"], ECDSA);
    directory.pair("wild", &["*.example.org"], RSA);
    let store = directory.load();
    for (schemes, host, covered) in [
        (ECDSA_SCHEMES, "shop.test", true),
        (ECDSA_SCHEMES, "other.example.org", false),
        (RSA_SCHEMES, "shop.test", false),
        (RSA_SCHEMES, "other.example.org", true),
    ] {
        let client = Arc::new(client_of(TLS13, schemes));
        let (served, _) = shake(&store, &client, "shop.example.org").await;
        let entry = served.expect("a handshake").certificate;
        let host = NormalizedHost::parse(host).expect("a host");
        assert_eq!(entry.covers(&host), covered, "{host:?}");
    }
}
