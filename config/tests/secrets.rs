//! Secrets in the place of their files' paths: refused, in words, and never repeated.

use std::fs;
use std::path::Path;

use config::ConfigErrors;
use config::cluster::ClusterSpec;
use config::registrar::RegistrarConfig;
use config::router::RouterConfig;

const TOKEN: &str =
    "ghr_0123456789abcdef_5a1b5a1b5a1b5a1b5a1b5a1b5a1b5a1b5a1b5a1b5a1b5a1b5a1b5a1b5a1b5a1b";
const KEY: &str =
    "-----BEGIN PRIVATE KEY----- MIGHAgEAMBMGByqGSM49AgEGCCqGSM49AwEHBG0 -----END PRIVATE KEY-----";
/// Fields that take the path of a secret, or of what people confuse with one.
const FIELDS: [&str; 7] = [
    "ca",
    "certificate",
    "key",
    "token",
    "client_ca",
    "client_crl",
    "operators",
];

/// Everything that a person may get to see.
fn told(errors: &ConfigErrors) -> String {
    format!("{errors}\n{}\n{}", errors.report(), errors.to_json())
}

fn example(name: &str) -> String {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("examples");
    fs::read_to_string(folder.join(name)).expect("an example")
}

fn errors_of(name: &str, text: &str) -> Option<ConfigErrors> {
    let file = Path::new("/etc/gatehouse").join(name);
    match name {
        "router.yaml" => RouterConfig::parse(text, &file).err(),
        "registrar.yaml" => RegistrarConfig::parse(text, &file).err(),
        _ => ClusterSpec::parse(text, &file).err(),
    }
}

#[test]
fn a_secret_where_its_path_belongs_is_refused_and_not_repeated() {
    let mut tried = 0;
    for name in ["router.yaml", "registrar.yaml", "cluster.yaml"] {
        let text = example(name);
        for (at, line) in text.lines().enumerate() {
            let Some((field, _)) = line.split_once(": ") else {
                continue;
            };
            if !FIELDS.contains(&field.trim()) {
                continue;
            }
            for secret in [TOKEN, KEY] {
                let lines = text.lines().enumerate();
                let changed: Vec<String> = lines
                    .map(|(index, line)| match index == at {
                        true => format!("{field}: \"{secret}\""),
                        false => line.to_owned(),
                    })
                    .collect();
                let errors = errors_of(name, &changed.join("\n")).expect("a refusal");
                let told = told(&errors);
                assert!(told.contains("expected a file path"), "{line}: {told}");
                assert!(!told.contains(&secret[30..60]), "{line}: {told}");
                tried += 1;
            }
        }
    }
    assert!(tried > 16, "only {tried}");
}

#[test]
fn other_mistakes_beside_a_secret_do_not_show_it_either() {
    let begin = "tenant: acme\nregistries: [\"https://a.example.org:8444\"]\n";
    for wrong in [
        format!("credentials: {{tokn: {TOKEN}}}\n"),
        format!("credentials: {TOKEN}\n"),
        format!("credentials: [{TOKEN}]\n"),
        format!("credentials: {{{TOKEN}: token}}\n"),
        format!("credentials: {{token: {TOKEN}\n"),
        format!("credentials: {{token: {TOKEN}, token: {TOKEN}}}\n"),
        format!("{TOKEN}\n"),
        format!("credentials:\n  key: |\n{}\n", KEY.replace("- M", "-\nM")),
    ] {
        let errors = errors_of("registrar.yaml", &format!("{begin}{wrong}")).expect("a refusal");
        let told = told(&errors);
        let shown = [&TOKEN[30..60], &KEY[30..60]]
            .into_iter()
            .find(|it| told.contains(it));
        assert_eq!(shown, None, "{wrong}{told}");
    }
}
