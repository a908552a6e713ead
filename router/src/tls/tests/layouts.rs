//! Certificates as people and their tools lay them out.

use std::fs;
use std::os::unix::fs::symlink;

use certificates::pki::{Authority, Pair, VALID};

use super::pairs::{Directory, ECDSA, selected};
use crate::tls::{CertificateStore, LoadNotes, TlsPolicy, WarningKind};

/// Writes a pair into two files, in folders that are made if need be.
fn write(directory: &Directory, host: &str, chain: &str, key: &str) {
    let made = directory.authority.sign(&[host], ECDSA, VALID);
    for (file, text) in [(chain, &made.chain), (key, &made.key)] {
        fs::create_dir_all(directory.file(file).parent().expect("a folder")).expect("a folder");
        directory.write(file, text);
    }
}

fn load(directory: &Directory) -> (CertificateStore, LoadNotes) {
    let policy = TlsPolicy::default();
    CertificateStore::load(directory.path(), None, &policy, None, &Default::default())
        .expect("a directory")
}

/// The files that are named as not read, without their folder.
fn ignored(directory: &Directory, notes: &LoadNotes) -> Vec<String> {
    let ignored = notes.warnings.iter();
    let ignored = ignored.filter(|it| matches!(it.kind, WarningKind::NotRead(_)));
    let name = |file: &std::path::Path| {
        file.strip_prefix(directory.path())
            .map(|it| it.display().to_string())
    };
    ignored
        .map(|it| name(&it.file).expect("it is in there"))
        .collect()
}

#[test]
fn each_tools_layout_is_read_without_a_word() {
    for (pair, chain, key, beside) in [
        ("x.test", "x.test.crt", "x.test.key", &[][..]),
        ("x.test", "x.test.pem", "x.test.key", &[]),
        ("x.test", "x.test.cer", "x.test.key", &[]),
        ("x.test", "x.test.crt.pem", "x.test.key.pem", &[]),
        ("x.test", "x.test.pem", "x.test.pem.key", &[]),
        (
            "fullchain",
            "fullchain.pem",
            "privkey.pem",
            &["cert.pem", "chain.pem", "README"],
        ),
        (
            "x.test",
            "x.test/fullchain.pem",
            "x.test/privkey.pem",
            &["x.test/cert.pem", "x.test/README"],
        ),
        (
            "x.test",
            "live/x.test/fullchain.pem",
            "live/x.test/privkey.pem",
            &["renewal/x.test.conf", "keys/1.pem"],
        ),
        (
            "x.test",
            "x.test/fullchain2.pem",
            "x.test/privkey2.pem",
            &["x.test/fullchain1.pem", "x.test/fullchain3.pem"],
        ),
        (
            "x.test_ecc",
            "x.test_ecc/fullchain.cer",
            "x.test_ecc/x.test.key",
            &[
                "x.test_ecc/x.test.cer",
                "x.test_ecc/ca.cer",
                "x.test_ecc/x.test.csr",
                "x.test_ecc/backup/key.bak",
            ],
        ),
        ("shop", "shop/tls.crt", "shop/tls.key", &["shop/ca.crt"]),
        (
            "x.test",
            "acme-v02/x.test/x.test.crt",
            "acme-v02/x.test/x.test.key",
            &["acme-v02/x.test/x.test.json"],
        ),
    ] {
        let directory = Directory::new();
        write(&directory, "x.test", chain, key);
        for file in beside {
            fs::create_dir_all(directory.file(file).parent().expect("a folder")).expect("a folder");
            directory.write(file, "whatever");
        }
        let (store, notes) = load(&directory);
        assert_eq!(
            selected(&store, Some("x.test")),
            Some(vec![pair.to_owned()]),
            "{chain}"
        );
        assert_eq!(ignored(&directory, &notes), [""; 0], "{chain}");
        assert!(notes.refused.is_empty(), "{chain}: {:?}", notes.refused);
    }
}

#[test]
fn certificate_and_key_may_stand_in_one_file() {
    let directory = Directory::new();
    let Pair { chain, key, .. } = directory.authority.sign(&["x.test"], ECDSA, VALID);
    directory.write("x.test.pem", &format!("{chain}{key}"));
    assert!(selected(&load(&directory).0, Some("x.test")).is_some());
}

#[test]
fn what_is_not_read_is_named() {
    let directory = Directory::with(&["a.test"]);
    write(&directory, "b.test", "lone.pem", "old/site.key");
    write(&directory, "c.test", "old/site.crt", "c/privkey.pem");
    for file in [
        "notes.txt",
        "a.test.crt~",
        ".hidden.crt",
        "a.test.pem",
        "a.test.crt.bak",
    ] {
        directory.write(file, "whatever");
    }
    let (store, notes) = load(&directory);
    assert_eq!(store.len(), 1);
    let mut named = ignored(&directory, &notes);
    named.sort();
    let expected = [
        "a.test.pem",
        "c/privkey.pem",
        "lone.pem",
        "notes.txt",
        "old/site.crt",
        "old/site.key",
    ];
    assert_eq!(named, expected);
    assert!(notes.refused.is_empty(), "{:?}", notes.refused);
    assert!(notes.folders.contains(&directory.file("old")));
}

#[test]
fn a_renewal_that_is_half_done_leaves_the_pair_as_it_was_in_every_layout() {
    for (chain, key) in [
        ("x.test.crt", "x.test.key"),
        ("x.test/fullchain.pem", "x.test/privkey.pem"),
        ("x.test/tls.crt", "x.test/tls.key"),
    ] {
        let directory = Directory::new();
        write(&directory, "x.test", chain, key);
        let (before, _) = load(&directory);
        let other = directory.authority.sign(&["x.test"], ECDSA, VALID);
        let break_it: [&dyn Fn(); 3] = [
            &|| directory.write(chain, &other.chain),
            &|| fs::remove_file(directory.file(key)).expect("it was there"),
            &|| {
                directory.write(key, &other.key);
                fs::remove_file(directory.file(chain)).expect("it was there");
            },
        ];
        for step in break_it {
            step();
            let policy = before.policy();
            let (after, notes) = CertificateStore::load(
                directory.path(),
                None,
                &policy,
                Some(&before),
                &Default::default(),
            )
            .expect("a directory");
            assert!(
                notes.refused.len() == 1 && notes.refused[0].stays,
                "{chain}: {notes:?}"
            );
            let certificate =
                |store: &CertificateStore| store.iter().next().map(std::sync::Arc::as_ptr);
            assert_eq!(certificate(&before), certificate(&after), "{chain}");
        }
    }
}

#[test]
fn a_mounted_secret_in_a_folder_is_read_through_its_links() {
    let directory = Directory::new();
    write(
        &directory,
        "x.test",
        "shop/..2026/tls.crt",
        "shop/..2026/tls.key",
    );
    symlink("..2026", directory.file("shop/..data")).expect("a link");
    for file in ["tls.crt", "tls.key"] {
        symlink(
            format!("..data/{file}"),
            directory.file(&format!("shop/{file}")),
        )
        .expect("a link");
    }
    // A folder may itself be a link, as into certbot's.
    symlink("shop", directory.file("again")).expect("a link");
    let (store, notes) = load(&directory);
    assert_eq!(store.len(), 2);
    assert_eq!(
        notes.folders,
        [directory.file("again"), directory.file("shop")]
    );
}

#[test]
fn a_leaf_without_its_intermediate_is_told() {
    let directory = Directory::new();
    let intermediate = Authority::new("the intermediate");
    let Pair { chain, key, .. } = intermediate.sign(&["x.test"], ECDSA, VALID);
    directory.write("x.test.key", &key);
    for (text, is_told) in [(chain.clone(), true), (chain + &intermediate.pem, false)] {
        directory.write("x.test.crt", &text);
        let (_, notes) = load(&directory);
        let told = notes.warnings.iter().map(ToString::to_string);
        let told = told.filter(|it| it.contains("the intermediate")).count();
        assert_eq!(told, usize::from(is_told));
    }
}

#[test]
fn a_directory_named_live_hides_only_what_certbot_keeps_beside_it() {
    let directory = Directory::new();
    for (host, chain, key) in [
        (
            "a.test",
            "live/a.test/fullchain.pem",
            "live/a.test/privkey.pem",
        ),
        (
            "old.test",
            "archive/old.test/fullchain1.pem",
            "archive/old.test/privkey1.pem",
        ),
        ("b.test", "shop/tls.crt", "shop/tls.key"),
        ("c.test", "accounts/tls.crt", "accounts/tls.key"),
    ] {
        write(&directory, host, chain, key);
    }
    let (store, _) = load(&directory);
    let pairs: Vec<_> = store.iter().map(|it| it.pair()).collect();
    assert_eq!(pairs, ["a.test", "accounts", "shop"]);
}
