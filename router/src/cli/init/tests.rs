use std::os::unix::fs::PermissionsExt as _;
use std::time::Duration;

use super::*;

const YEAR: Duration = Duration::from_secs(365 * 24 * 3600);

/// A first configuration for this name, as another user than root gets it.
fn begun(host: &str) -> (tempfile::TempDir, PathBuf) {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("router.yaml");
    let host = HostMatch::parse(host).unwrap();
    let endpoint = "127.0.0.1:8000".parse().unwrap();
    starter::write(&file, &host, endpoint, false, &mut Vec::new()).unwrap();
    (folder, file)
}

/// What is made, by names of files.
fn completed(file: &Path, now: SystemTime) -> Vec<String> {
    let mut made = Vec::new();
    let built = complete(file, None, now, &mut made).unwrap();
    assert!(built.unwrap().refused.is_empty());
    let name = |it: Made| it.file.file_name().unwrap().to_string_lossy().into_owned();
    made.into_iter().map(name).collect()
}

#[test]
fn a_router_starts_with_what_is_made() {
    for (host, certificate) in [
        ("shop.localhost", "shop.localhost.crt"),
        ("*.acme.example.org", "wildcard.acme.example.org.crt"),
        ("*-apps-7.k8s.example.org", "wildcard.k8s.example.org.crt"),
    ] {
        let (_folder, file) = begun(host);
        let now = SystemTime::now();
        let made = [
            "authority.crt",
            certificate,
            "registry.crt",
            "operators.tokens",
            "me.token",
        ];
        assert_eq!(completed(&file, now), made);
        let built = build_once(&file, now).unwrap();
        assert_eq!((&built.warnings[..], built.refused.len()), (&[][..], 0));
        registry::check::check(built.router.registry.as_ref().unwrap()).unwrap();
        // What is there is left as it is.
        assert!(completed(&file, now).is_empty());
    }
}

#[test]
fn keys_and_tokens_are_for_their_owner_alone() {
    let (folder, file) = begun("shop.localhost");
    completed(&file, SystemTime::now());
    for secret in [
        "authority.key",
        "certs/shop.localhost.key",
        "registry.key",
        "operators.tokens",
        "me.token",
    ] {
        let mode = fs::metadata(folder.path().join(secret))
            .unwrap()
            .permissions()
            .mode();
        assert_eq!(mode & 0o777, 0o600, "{secret}");
    }
}

#[test]
fn only_what_was_made_here_is_ever_replaced() {
    let (folder, file) = begun("shop.localhost");
    let now = SystemTime::now();
    completed(&file, now);
    assert_eq!(
        completed(&file, now + YEAR),
        ["shop.localhost.crt", "registry.crt"]
    );

    let chain = folder.path().join("certs/shop.localhost.crt");
    let made = rcgen::generate_simple_self_signed(vec!["other.localhost".to_owned()]).unwrap();
    fs::write(&chain, made.cert.pem()).unwrap();
    fs::write(
        chain.with_extension("key"),
        made.signing_key.serialize_pem(),
    )
    .unwrap();
    let error = complete(&file, None, now, &mut Vec::new()).err();
    let error = error.unwrap().to_string();
    assert!(
        error.contains("shop.localhost.crt: cannot create the certificate"),
        "{error}"
    );
    assert_eq!(fs::read_to_string(chain).unwrap(), made.cert.pem());
}

#[test]
fn a_name_that_is_announced_gets_a_certificate_when_it_is_asked_for() {
    let (folder, file) = begun("shop.localhost");
    let now = SystemTime::now();
    completed(&file, now);
    let host = HostMatch::parse("*.acme.example.org").unwrap();
    for count in [1, 0] {
        let mut made = Vec::new();
        let built = complete(&file, Some(&host), now, &mut made).unwrap();
        assert!(built.unwrap().refused.is_empty());
        assert_eq!(made.len(), count, "{made:?}");
    }
    assert!(
        folder
            .path()
            .join("certs/wildcard.acme.example.org.crt")
            .exists()
    );
}

#[test]
fn the_local_cas_certificates_are_renewed_with_their_names_and_keys() {
    let (folder, file) = begun("shop.localhost");
    let now = SystemTime::now();
    completed(&file, now);
    // This one only has the name of the CA.
    let (other, other_file) = begun("other.localhost");
    completed(&other_file, now);
    for name in ["certs/other.localhost.crt", "certs/other.localhost.key"] {
        fs::copy(other.path().join(name), folder.path().join(name)).unwrap();
    }
    let renewed = |now| {
        let mut made = Vec::new();
        renewal::renew(&file, now, &mut made).unwrap();
        Vec::from_iter(made.into_iter().map(|it| it.note))
    };
    assert!(renewed(now + YEAR / 2).is_empty());
    let notes = renewed(now + YEAR * 3 / 4);
    assert_eq!(notes.len(), 2, "{notes:?}");
    assert_eq!(notes[0], "certificate for shop.localhost");
    assert!(notes[1].ends_with("127.0.0.1, ::1"), "{notes:?}");
    assert!(renewed(now + YEAR).is_empty());
    let built = build_once(&file, now + YEAR * 4 / 5).unwrap();
    assert!(built.refused.is_empty());
    registry::check::check(built.router.registry.as_ref().unwrap()).unwrap();
    // The last ones expire with the CA.
    assert_eq!(renewed(now + YEAR * 19 / 2).len(), 2);
    assert!(renewed(now + YEAR * 99 / 10).is_empty());
}
