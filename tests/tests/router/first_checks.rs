//! `check` and `init` agree with `run` and with each other.

use std::fs;
use std::path::Path;

use harness::edge::router::tool;
use harness::folder::{self, Folder};
use harness::tool::Output;

/// Runs the router's command line in a directory, which is also its home.
fn run(directory: &Path, line: &str) -> Output {
    let arguments: Vec<&str> = line.split(' ').collect();
    let home = directory.to_str().unwrap();
    let tool = tool(&arguments)
        .unwrap()
        .folder(directory)
        .environment("HOME", home);
    tool.run().unwrap()
}

/// A directory whose `router.yaml` has these fields in `registry.api`, beside the required ones.
fn with_api(fields: &str) -> Folder {
    let directory = Folder::new("first-checks").unwrap();
    let text = format!(
        "certificates: {{directory: certs}}\nroutes: []\nstate: state\nregistry:\n  state: state\n  api: \
         {{addresses: ['127.0.0.1:8444'], certificate: tls.crt, key: tls.key, {fields}}}\n"
    );
    folder::write(&directory.path().join("router.yaml"), &text).unwrap();
    directory
}

fn assert_passes(directory: &Path, line: &str) {
    let output = run(directory, line);
    assert!(output.status.success(), "{line}: {}", output.stderr);
}

#[test]
fn init_creates_missing_directories() {
    let directory = with_api("operators: a/b/operators.tokens");
    let file = directory.path().join("router.yaml");
    let text = fs::read_to_string(&file).unwrap();
    fs::write(
        &file,
        text.replace("certs", "c/d").replace("tls.", "e/tls."),
    )
    .unwrap();
    assert_passes(directory.path(), "init");
    assert_passes(directory.path(), "check");
}

#[test]
fn check_accepts_a_new_audit_log_but_not_a_directory() {
    let directory = with_api("operators: operators.tokens, audit_log: audit.jsonl");
    assert_passes(directory.path(), "init");
    assert_passes(directory.path(), "check --config router.yaml");
    fs::create_dir(directory.path().join("audit.jsonl")).unwrap();
    let check = run(directory.path(), "check");
    assert!(
        !check.status.success() && check.stderr.contains("regular file"),
        "{check:?}"
    );
}

#[test]
fn an_operators_file_may_start_with_a_byte_order_mark() {
    let directory = with_api("operators: operators.tokens");
    assert_passes(directory.path(), "init");
    let file = directory.path().join("operators.tokens");
    let text = fs::read_to_string(&file).unwrap();
    fs::write(&file, format!("\u{feff}{text}")).unwrap();
    assert_passes(directory.path(), "check");
}

#[test]
fn a_tilde_is_the_home_directory() {
    let directory = with_api("operators: ~/operators.tokens");
    assert_passes(directory.path(), "init --config ./router.yaml");
    assert!(directory.path().join("operators.tokens").exists());
}

#[test]
fn check_does_not_recommend_init_for_a_file_that_init_cannot_create() {
    let directory = with_api("client_ca: tenants.pem");
    assert_passes(directory.path(), "init");
    let again = run(directory.path(), "init");
    assert!(
        again.stdout.is_empty() && again.stderr.contains("tenants.pem"),
        "{again:?}"
    );
    let check = run(directory.path(), "check");
    assert!(
        check.stderr.contains("tenants.pem") && !check.stderr.contains("router init"),
        "{check:?}"
    );
}

#[test]
fn init_reports_what_it_created_before_an_error() {
    let directory = with_api("operators: router.yaml/operators.tokens");
    let init = run(directory.path(), "init");
    assert!(
        !init.status.success() && init.stdout.contains("tls.crt"),
        "{init:?}"
    );
}

#[test]
fn init_does_not_read_an_oversized_file() {
    let directory = with_api("operators: operators.tokens");
    assert_passes(directory.path(), "init");
    let ca = directory.path().join("authority.crt");
    let text = fs::read_to_string(&ca).unwrap();
    fs::write(&ca, text + &"\n".repeat(32 << 20)).unwrap();
    let init = run(directory.path(), "init shop.localhost");
    assert!(
        !init.status.success() && init.stderr.contains("authority.crt"),
        "{init:?}"
    );
}
