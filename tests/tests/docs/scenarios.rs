//! `./x test long` knows every scenario, and selects them by the paths that changed.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use harness::folder::Folder;
use harness::tool::Tool;

use crate::manual::root;

const SCENARIOS: &str = include_str!("../long/scenarios.txt");

fn selected(root: &Path, arguments: &[&str]) -> BTreeSet<String> {
    let x = Tool::new(&root.join("x").to_string_lossy());
    let names = x.args(["test", "long", "--list"]).args(arguments).succeed();
    names.unwrap().lines().map(str::to_owned).collect()
}

#[test]
fn every_module_of_the_long_tier_is_a_scenario() {
    let files = fs::read_dir(root().join("tests/tests/long")).unwrap();
    let files = files.map(|it| it.unwrap().file_name().into_string().unwrap());
    let modules = files.filter_map(|it| Some(it.strip_suffix(".rs")?.to_owned()));
    let mut expected: BTreeSet<String> = modules
        .filter(|it| it != "main" && it != "walkthrough")
        .collect();
    expected.extend(["bpf", "benches"].map(str::to_owned));
    assert_eq!(selected(&root(), &[]), expected);
}

#[test]
fn every_path_of_a_scenario_exists() {
    let lines = SCENARIOS.lines().filter(|it| !it.starts_with('#'));
    for pattern in lines.flat_map(|it| it.split(' ').skip(1).filter(|it| !it.is_empty())) {
        let ls = Tool::new("sh").args(["-c", "ls -d $0", pattern]);
        ls.folder(&root()).succeed().unwrap();
    }
}

#[test]
fn changed_new_and_deleted_files_select_their_scenarios() {
    let folder = Folder::new("changed").unwrap();
    let run = |script: &str| {
        let sh = Tool::new("sh").args(["-ec", script]).args([root()]);
        sh.folder(folder.path()).succeed().unwrap();
    };
    run(
        r#"mkdir -p tests/tests/long debian provisioner/src/model/pki
        cp "$0/x" . && cp -r "$0/tests/host" tests && cp "$0/tests/tests/long/scenarios.txt" tests/tests/long
        touch README.md debian/control provisioner/src/model/pki/due.rs
        git init -q && git add . && git -c user.name=test -c user.email=test@example.org commit -qm first"#,
    );
    for (change, expected) in [
        ("echo text >README.md", ""),
        ("echo text >debian/control", "packages"),
        ("rm -r provisioner", "certificates packages single"),
        (
            "touch tests/tests/long/storm.rs",
            "certificates packages single storm",
        ),
    ] {
        run(change);
        let names = Vec::from_iter(selected(folder.path(), &["--changed", "HEAD"]));
        assert_eq!(names.join(" "), expected, "after {change}");
    }
}
