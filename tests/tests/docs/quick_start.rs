//! The router's first commands, as they are typed, by somebody who is not root. Needs root, for a network namespace.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use harness::folder::Folder;
use harness::hosts::namespace::Namespace;
use harness::program;
use harness::tool::Tool;

/// `$1`: a folder with the program. The page is asked for until it is there, and everything ends with this shell.
const BEFORE: &str = "set -e\nPATH=$1:$PATH\ntrap 'kill $(jobs -p); wait' EXIT\ncd \"$1\"\n";

#[test]
fn the_quick_start_leads_to_a_page() {
    let guide = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/getting-started/install.md");
    let guide = fs::read_to_string(guide).unwrap();
    let block = guide.split("\n```").find(|it| it.contains("router init"));
    let lines: Vec<&str> = block.unwrap().lines().skip(1).collect();
    let [install, steps @ .., page] = &lines[..] else {
        panic!("{lines:?}");
    };
    assert!(install.starts_with("cargo install ") && page.starts_with("curl "));
    assert!(steps.len() >= 6, "{steps:?}");

    let folder = Folder::new("quick-start").unwrap();
    fs::set_permissions(folder.path(), Permissions::from_mode(0o777)).unwrap();
    fs::copy(
        program::binary("router").unwrap(),
        folder.path().join("router"),
    )
    .unwrap();
    let (steps, page) = (steps.join("\n"), page.split(" #").next().unwrap());
    // The router responds with 503 until the application listens.
    let typed = format!("{BEFORE}{steps}\nuntil {page} --fail; do sleep 0.1; done\n");
    let nobody = ["--reuid=65534", "--regid=65534", "--clear-groups"];
    let namespace = Namespace::new().unwrap();
    let said = Tool::new("setpriv")
        .args(nobody)
        .args([
            "bash",
            "-c",
            &typed,
            "bash",
            &folder.path().to_string_lossy(),
        ])
        .environment("HOME", &folder.path().to_string_lossy())
        .namespace(Some(&namespace))
        .succeed()
        .unwrap();
    let (_, listing) = said.split_once("Directory listing for /").expect(&said);
    // The router answers on all addresses, so what the application serves is public.
    assert!(!listing.contains("href"), "files are published: {listing}");
}
