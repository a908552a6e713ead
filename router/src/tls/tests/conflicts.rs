//! Several pairs list one name.

use certificates::pki::{Authority, Pair};
use rcgen::{CertificateParams, KeyPair};

use super::pairs::{BOTH_VERSIONS, Directory, ECDSA, RSA};
use crate::tls::choice::{Choices, Facts};
use crate::tls::store::unix_time;
use crate::tls::{CertificateStore, LoadNotes};

const LONG: (i32, i32) = (2020, 2099);

fn load(
    directory: &Directory,
    previous: Option<&CertificateStore>,
) -> (CertificateStore, LoadNotes) {
    CertificateStore::load(
        directory.path(),
        None,
        &BOTH_VERSIONS,
        previous,
        &Default::default(),
    )
    .expect("a directory")
}

fn write(directory: &Directory, pair: &str, chain: &str, key: &str) {
    directory.write(&format!("{pair}.crt"), chain);
    directory.write(&format!("{pair}.key"), key);
}

fn from_another_ca(directory: &Directory, pair: &str, names: &[&str]) {
    let Pair { chain, key, .. } = Authority::new("other").sign(names, ECDSA, LONG);
    write(directory, pair, &chain, &key);
}

fn self_signed(directory: &Directory, pair: &str, names: &[&str]) {
    let names: Vec<String> = names.iter().map(|&name| name.to_owned()).collect();
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key");
    let params = CertificateParams::new(names).expect("names");
    let chain = params.self_signed(&key).expect("a certificate").pem();
    write(directory, pair, &chain, &key.serialize_pem());
}

fn shown(store: &CertificateStore, name: &str) -> String {
    let entry = store.select(Some(name)).expect("a certificate");
    let entry = entry.for_any_client(unix_time());
    entry.certificates()[0].pair().to_owned()
}

fn in_conflict(notes: &LoadNotes) -> Vec<&str> {
    let pairs = notes.refused.iter().filter(|it| it.partly);
    pairs.map(|it| it.name.as_str()).collect()
}

#[test]
fn a_name_stays_with_its_pair_and_the_newcomer_serves_its_other_names() {
    for issue in [self_signed, from_another_ca] {
        for algorithm in [ECDSA, RSA] {
            for taken in ["*.example.test", "shop.example.test"] {
                let directory = Directory::new();
                directory.pair("platform", &["*.example.test"], algorithm);
                issue(&directory, "tenant", &["dev.test"]);
                let (mut store, _) = load(&directory, None);
                issue(&directory, "tenant", &["dev.test", taken]);
                // A second load must not take the conflict for the settled state.
                for _ in 0..2 {
                    let notes;
                    (store, notes) = load(&directory, Some(&store));
                    assert_eq!(shown(&store, "shop.example.test"), "platform", "{taken}");
                    assert_eq!(shown(&store, "dev.test"), "tenant");
                    assert_eq!(in_conflict(&notes), ["tenant"]);
                    assert!(notes.read.iter().all(|it| it.name != "tenant"));
                }
            }
        }
    }
}

#[test]
fn without_history_a_self_signed_certificate_yields() {
    for taken in ["*.example.test", "shop.example.test"] {
        let directory = Directory::with(&["*.example.test"]);
        self_signed(&directory, "z", &[taken]);
        let (store, notes) = load(&directory, None);
        assert_eq!(shown(&store, "shop.example.test"), "wild.example.test");
        assert_eq!(in_conflict(&notes), ["z"]);
    }
}

#[test]
fn a_name_moves_when_the_operator_says_so() {
    let directory = Directory::with(&["*.example.test", "a.test", "b.test"]);
    directory.pair_valid("expired", &["c.test"], ECDSA, (2020, 2021));
    let (store, _) = load(&directory, None);
    from_another_ca(&directory, "shop.example.test", &["shop.example.test"]);
    from_another_ca(&directory, "a.test", &["a.test"]);
    from_another_ca(&directory, "new", &["b.test", "c.test"]);
    for file in ["b.test.crt", "b.test.key"] {
        std::fs::remove_file(directory.file(file)).expect("a file");
    }
    let (store, notes) = load(&directory, Some(&store));
    assert!(notes.refused.is_empty(), "{:?}", notes.refused);
    assert_eq!(shown(&store, "shop.example.test"), "shop.example.test");
    assert_eq!(shown(&store, "b.test"), "new");
    assert_eq!(shown(&store, "c.test"), "new");
}

#[test]
fn from_the_same_ca_only_a_renewal_takes_over() {
    let directory = Directory::with(&["a.test", "b.test"]);
    let (store, _) = load(&directory, None);
    directory.pair_valid("renewed", &["a.test"], ECDSA, LONG);
    directory.pair_valid("wider", &["b.test", "c.test"], ECDSA, LONG);
    let (store, notes) = load(&directory, Some(&store));
    assert!(notes.refused.is_empty(), "{:?}", notes.refused);
    assert_eq!(shown(&store, "a.test"), "renewed");
    assert_eq!(shown(&store, "b.test"), "b.test");
}

#[test]
fn a_certificate_that_the_system_trusts_replaces_a_private_one() {
    let directory = Directory::with(&["a.test"]);
    let (before, _) = load(&directory, None);
    from_another_ca(&directory, "public", &["a.test", "b.test"]);
    let (after, _) = load(&directory, Some(&before));
    let facts = Facts {
        acme: &Default::default(),
        history: &before,
        is_trusted: &|it| it.pair() == "public",
        now: unix_time(),
    };
    let choices = Choices::of(after.iter(), &facts);
    assert!(choices.conflicts.is_empty());
    assert_eq!(choices.exact["a.test"][0].pair(), "public");
}
