//! The access log in a file, and its rotation.

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use harness::edge::router::tool;
use harness::edge::{Edge, HOST};
use harness::servers::backend::{Backend, OK};
use harness::wait;
use nix::sys::signal::Signal;
use serde_json::Value;

/// The path of each request in a log.
fn paths(file: &Path) -> Vec<String> {
    let text = std::fs::read_to_string(file).unwrap_or_default();
    let lines = text.lines().map(serde_json::from_str::<Value>);
    let path = |line: Value| line["path"].as_str().unwrap().to_owned();
    lines.map(|line| path(line.unwrap())).collect()
}

#[test]
fn the_file_is_reopened_on_sigusr1_and_after_a_rename() {
    let mut edge = Edge::with_backend("log-file", 9001).unwrap();
    edge.more = "access_log_file: access.log\n".into();
    let _backend = Backend::answering(edge.port(9001), OK).unwrap();
    let mut router = edge.start().unwrap();
    let [log, one, two] = ["access.log", "one", "two"].map(|it| edge.folder().join(it));
    let request = |path: &str| {
        let request = format!("GET {path} HTTP/1.1\r\nHost: {HOST}\r\n\r\n");
        edge.connect(HOST).unwrap().exchange(request).unwrap();
        wait::until_true(path, || paths(&log) == [path]).unwrap();
    };
    request("/first");
    assert_eq!(log.metadata().unwrap().permissions().mode() & 0o777, 0o600);

    std::fs::rename(&log, &one).unwrap();
    router.process.signal(Signal::SIGUSR1);
    wait::until_true("a new file", || log.exists()).unwrap();
    request("/second");
    std::fs::rename(&log, &two).unwrap();
    request("/third");
    assert_eq!([paths(&one), paths(&two)], [["/first"], ["/second"]]);
    assert!(!router.log().contains("/first"), "{}", router.log());
}

#[test]
fn a_file_that_cannot_be_written_fails_check_and_run() {
    let mut edge = Edge::with_backend("log-file-missing", 9001).unwrap();
    edge.more = "access_log_file: missing/access.log\n".into();
    edge.write_settings().unwrap();
    for command in ["check", "run"] {
        let output = tool(&[command])
            .unwrap()
            .folder(edge.folder())
            .run()
            .unwrap();
        assert_eq!(output.status.code(), Some(1), "{output:?}");
        assert!(output.stderr.contains("access_log_file: "), "{output:?}");
    }
}
