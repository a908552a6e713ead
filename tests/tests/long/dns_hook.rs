//! The manual's DNS hook, with Lexicon from PyPI and two Knot servers. Needs root.

use std::time::Duration;

use harness::folder::Folder;
use harness::program;
use harness::tool::Tool;

const HOOK: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/../docs/examples/lexicon-dns-hook.sh"
);

#[test]
fn it_waits_for_every_name_server_and_removes_only_its_value() {
    let folder = Folder::new("dns-hook").unwrap();
    let tools = program::build_folder().unwrap().join("tools/lexicon/bin");
    let path = format!("{}:/usr/sbin:/usr/bin", tools.display());
    Tool::new("unshare")
        .args(["--net", "--mount", "--pid", "--kill-child", "sh", "-ec"])
        .args([include_str!("dns_hook.sh"), "sh", HOOK])
        .environment("PATH", &path)
        .folder(folder.path())
        .patience(Duration::from_secs(300))
        .succeed()
        .unwrap();
}
