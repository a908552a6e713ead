//! A name has one owner across files and ACME.

use std::sync::Arc;
use std::time::SystemTime;

use crate::acme::with_cached;
use crate::control::Control;
use crate::control::build::build_once;
use crate::control::tests::Files;
use crate::observe::metrics::Metrics;
use crate::tls::Cache;

fn cache(files: &Files, name: &str) -> Cache {
    let cache = Cache::new(&files.path("state/acme"));
    cache.create().unwrap();
    let made = rcgen::generate_simple_self_signed([name.to_owned()]).unwrap();
    let pem = made.signing_key.serialize_pem() + &made.cert.pem();
    cache.save(name, Some(pem.as_bytes()));
    cache
}

#[test]
fn only_a_pair_that_is_named_after_a_name_takes_it_from_acme() {
    for owned in ["a.b.test", "*.b.test"] {
        for (pair, listed) in [
            ("other", "a.b.test"),
            ("other", "*.b.test"),
            ("a.b.test", "a.b.test"),
            ("_.b.test", "*.b.test"),
        ] {
            let files = Files::new();
            files.router("acme: {directory: 'https://ca.test/dir'}\n");
            cache(&files, owned);
            files.certificate(pair, &[listed, "own.test"]);
            let built = build_once(&files.config(), SystemTime::now()).unwrap();
            let snapshot = with_cached(&built.snapshot, &built.router);
            let is_from_file = |name| {
                let entry = snapshot.select(Some(name)).unwrap();
                entry.certificates()[0]
                    .file()
                    .starts_with(files.path("certs"))
            };
            let takes = pair != "other";
            assert_eq!(is_from_file("a.b.test"), takes, "{owned} {pair} {listed}");
            assert_eq!(built.refused.is_empty(), takes);
            assert!(is_from_file("own.test"));
        }
    }
}

#[test]
fn a_listed_wildcard_is_owned_before_it_is_issued() {
    let files = Files::new();
    files.router(
        "acme: {directory: 'https://ca.test/dir', dns: {command: [/h], names: ['*.b.test']}}\n",
    );
    files.certificate("other", &["*.b.test"]);
    let built = build_once(&files.config(), SystemTime::now()).unwrap();
    assert!(built.refused[0].errors.to_string().contains("_.b.test.crt"));
}

#[test]
fn a_self_signed_file_yields_to_a_certificate_that_arrives_later() {
    let files = Files::new();
    files.router("acme: {directory: 'https://ca.test/dir'}\n");
    files.certificate("other", &["a.b.test"]);
    let metrics = Arc::new(Metrics::new(SystemTime::now()));
    let control = Control::start(&files.config(), metrics).unwrap();
    let cached = cache(&files, "a.b.test").load();
    control.apply_automatic(cached.values().map(|it| &it.certificate));
    assert_eq!(control.reload().unwrap().refused.len(), 1);
    let entry = control.published().load().select(Some("a.b.test")).unwrap();
    assert_eq!(entry.certificates()[0].pair(), "a.b.test");
}
