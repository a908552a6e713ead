//! The manual says what is: each link has a target, and each command exists.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use harness::program;
use harness::tool::Tool;

pub(crate) fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

/// A file of the repository.
pub(crate) fn read(path: &str) -> String {
    fs::read_to_string(root().join(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
}

/// Every page with its text.
pub(crate) fn pages() -> Vec<(PathBuf, String)> {
    let mut files = entries(&root());
    files.extend(files_below(root().join("docs")));
    files
        .into_iter()
        .filter(|it| it.extension().is_some_and(|it| it == "md"))
        .map(|it| (it.clone(), fs::read_to_string(it).unwrap()))
        .collect()
}

fn entries(directory: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).unwrap();
    entries.map(|it| it.unwrap().path()).collect()
}

fn files_below(path: PathBuf) -> Vec<PathBuf> {
    if path.is_dir() {
        entries(&path).into_iter().flat_map(files_below).collect()
    } else {
        vec![path]
    }
}

/// What a heading is reached by, as GitHub and GitLab have it.
fn anchors(page: &str) -> BTreeSet<String> {
    let headings = page.lines().filter(|it| it.starts_with('#'));
    let anchor = |heading: &str| {
        let text = heading.trim_start_matches('#').trim().to_lowercase();
        let kept = text
            .chars()
            .filter(|it| it.is_alphanumeric() || " -_".contains(*it));
        kept.map(|it| if it == ' ' { '-' } else { it }).collect()
    };
    headings.map(anchor).collect()
}

#[test]
fn every_link_leads_somewhere() {
    for (page, text) in pages() {
        for link in text
            .split("](")
            .skip(1)
            .filter_map(|it| it.split(')').next())
        {
            if link.contains("://") {
                continue;
            }
            let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
            let target = match file {
                "" => page.clone(),
                file => page.with_file_name(file),
            };
            assert!(target.exists(), "{}: {link}", page.display());
            let known =
                anchor.is_empty() || anchors(&fs::read_to_string(target).unwrap()).contains(anchor);
            assert!(known, "{}: {link}", page.display());
        }
    }
}

/// ARCHITECTURE.md leads through the house: a module's path is that within the program whose section it stands in.
#[test]
fn every_path_of_the_architecture_is_there() {
    let mut text = read("ARCHITECTURE.md");
    for name in ["router", "registry", "nodeguard", "provisioner", "broker"] {
        let page = read(&format!("docs/design/{name}.md")).replace("## ", "");
        text += &format!("## {name}\n{page}");
    }
    let mut program = "";
    let mut count = 0;
    for line in text.lines() {
        if let Some(heading) = line.strip_prefix("## ") {
            program = heading.split([':', ' ']).next().unwrap();
        }
        let quoted = line.split('`').skip(1).step_by(2);
        for path in quoted.filter(|it| it.contains('/') && !it.contains(['*', ' '])) {
            for path in alternatives(path) {
                let within = sources(program).join(&path);
                let exists = [root().join(&path), within]
                    .iter()
                    .any(|it| it.exists() || it.with_extension("rs").exists());
                assert!(exists, "{program}: {path}");
                count += 1;
            }
        }
    }
    assert!(count > 60, "{count}");
}

/// The source directory of a top-level or supporting crate.
pub(crate) fn sources(name: &str) -> PathBuf {
    let parent = if root().join(name).exists() {
        "."
    } else {
        "crates"
    };
    root().join(parent).join(name).join("src")
}

/// `a/{b,c}` is two paths.
fn alternatives(path: &str) -> Vec<String> {
    let Some((before, rest)) = path.split_once('{') else {
        return vec![path.to_owned()];
    };
    let (names, after) = rest.split_once('}').unwrap();
    let names = names.split(',');
    names.map(|it| format!("{before}{it}{after}")).collect()
}

/// The commands of a page's code blocks, in words: without comments, and quotes around patterns.
fn commands(page: &str) -> impl Iterator<Item = Vec<String>> {
    // The blocks of numbered steps are indented.
    let blocks = page.split("```").skip(1).step_by(2);
    // Those hold output.
    let blocks = blocks.filter(|it| !it.starts_with("text"));
    let lines = blocks.flat_map(|it| it.lines().skip(1));
    let lines = lines.map(|it| it.split(" #").next().unwrap());
    let commands = lines.flat_map(|it| it.split("&&").flat_map(|it| it.split(" ; ")));
    commands.map(|it| {
        let mut is_quoted = false;
        let words = it.split(move |it: char| {
            is_quoted ^= it == '\'';
            it.is_whitespace() && !is_quoted
        });
        let words = words.filter(|it| !it.is_empty());
        let words = words.take_while(|it| !["&", "|", "||"].contains(it) && !it.starts_with('>'));
        words.map(|it| it.trim_matches('\'').to_owned()).collect()
    })
}

#[test]
fn every_command_is_known() {
    let programs = ["gatehouse", "router", "nodeguard", "provisioner"];
    let programs = programs.map(|it| (it, program::binary(it).unwrap()));
    let programs = BTreeMap::from(programs);
    let mut count = 0;
    for (page, text) in pages() {
        for command in commands(&text) {
            let Some(program) = command.first().and_then(|it| programs.get(&**it)) else {
                continue;
            };
            // Everything before it is looked at, and nothing is done.
            let asked = Tool::new(&program.to_string_lossy())
                .args(command[1..].iter().map(String::as_str).chain(["--help"]))
                .run()
                .unwrap();
            let said = &asked.stderr;
            assert!(
                asked.status.success(),
                "{}: {command:?}: {said}",
                page.display()
            );
            count += 1;
        }
    }
    assert!(count > 30, "{count}");
}

/// CI runs every tier but `long` and `drills`, and the checks of `day::short`.
#[test]
fn at_most_eight_tests_of_security_guarantees_are_outside_ci() {
    let page = read("docs/reference/security.md");
    let search = [
        "-rhoP",
        "--exclude-dir=day",
        r"(?<=fn )\w+_\w+(?=\()",
        "tests/tests/long",
        "tests/tests/drills",
    ];
    let functions = Tool::new("grep")
        .args(search)
        .folder(&root())
        .succeed()
        .unwrap();
    let is_cited = |name: &&str| page.contains(&format!("`{name}`"));
    let outside = Vec::from_iter(functions.lines().filter(is_cited));
    assert!(outside.len() <= 8, "{outside:#?}");
}

#[test]
fn every_security_guarantee_names_a_test_that_exists() {
    let page = read("docs/reference/security.md");
    let claims = Vec::from_iter(page.split("\n\n").filter(|it| it.contains("cannot")));
    assert!(
        claims.len() == 1 && claims[0].starts_with("| party | cannot | test |"),
        "{claims:#?}"
    );
    let shares = page
        .split("\n\n")
        .find(|it| it.starts_with("| resource |"))
        .unwrap();
    for row in claims[0].lines().skip(2).chain(shares.lines().skip(2)) {
        for test in row.rsplit('|').nth(1).unwrap().split(',') {
            let definition = format!("fn {}(", test.trim_matches([' ', '`']));
            let search = [
                "-rqF",
                "--include=*.rs",
                "--exclude-dir=target",
                &definition,
                ".",
            ];
            let found = Tool::new("grep")
                .args(search)
                .folder(&root())
                .run()
                .unwrap();
            assert!(found.status.success(), "{row}");
        }
    }
}
