//! "Try it with Pebble" of `docs/operator/standalone/router.md`, as it is typed, in an empty directory.

use std::fs;
use std::path::Path;

use harness::folder::Folder;
use harness::hosts::namespace::Namespace;
use harness::program;
use harness::servers::backend::{Backend, OK};
use harness::tool::Tool;

#[test]
fn three_lines_of_configuration_get_a_certificate() {
    let page = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/operator/standalone/router.md");
    let page = fs::read_to_string(page).unwrap();
    let (_, section) = page.split_once("\n## Try it with Pebble\n").unwrap();
    let section = section.split("\n## ").next().unwrap();
    let blocks = section.split("\n```sh\n").skip(1);
    let blocks: Vec<&str> = blocks.map(|it| it.split("\n```").next().unwrap()).collect();
    let [ca, router, visit] = blocks[..] else {
        panic!("{blocks:?}");
    };
    let (_, config) = router.split_once("cat >router.yaml <<'EOF'\n").unwrap();
    assert_eq!(config.lines().position(|it| it == "EOF"), Some(3));

    let (folder, namespace) = (
        Folder::new("acme-manual").unwrap(),
        Namespace::new().unwrap(),
    );
    let application = "127.0.0.1:8000".parse().unwrap();
    let backend = Backend::start_in(&namespace, application, |it| {
        it.request()?;
        it.send(OK)
    });
    let backend = backend.unwrap();
    let script = format!(
        "set -e\nPATH=$1:$PATH\ntrap 'kill $(jobs -p); wait' EXIT\n{ca}\n{router}\n\
         until {}; do sleep 0.2; done\n",
        visit.replace('\n', " && ")
    );
    let binary = program::binary("router").unwrap();
    Tool::new("bash")
        .args([
            "-c",
            &script,
            "bash",
            &binary.parent().unwrap().to_string_lossy(),
        ])
        .folder(folder.path())
        .namespace(Some(&namespace))
        .succeed()
        .unwrap();
    assert_eq!(backend.count("GET / HTTP/1.1"), 1);
}
