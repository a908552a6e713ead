//! `./x test long` knows every scenario, records its passes, and selects the unproven ones.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use harness::folder::Folder;
use harness::tool::Tool;

use crate::manual::root;

#[test]
fn every_test_of_the_long_tier_belongs_to_exactly_one_scenario() {
    let list = Tool::new("sh").args(["x", "test", "long", "--list"]);
    let scenarios = list.folder(&root()).succeed().unwrap();
    let mut without_tests = BTreeSet::from_iter(scenarios.lines());
    for module in modules_with_tests(&root().join("tests/tests/long"), "") {
        let has_module = |name: &&str| module.starts_with(&format!("{name}::"));
        let owners = Vec::from_iter(scenarios.lines().filter(has_module));
        assert_eq!(owners.len(), 1, "the scenarios of {module} are {owners:?}");
        without_tests.remove(owners[0]);
    }
    assert_eq!(without_tests, ["benches", "bpf"].into());
}

#[test]
fn only_a_last_run_that_passed_on_the_same_product_sources_proves_a_scenario() {
    let repository = ScenarioRepository::new();
    repository.record("early 60 passed");
    repository.commit_a_change();
    repository.record("late 30 passed\nday::short 120 passed\nday::short 1 failed");
    // A commit that leaves the product alone outdates nothing.
    repository.run("touch README.md tests/new; git add .; git commit -qm other");
    assert_eq!(
        repository.select("--unproven"),
        "day::full early never day::short lost"
    );
    assert_eq!(repository.select("day day::full"), "day::full day::short");
    let status = repository.run("./x test long --status");
    for text in ["30  proven", "60  outdated", "failed", "1 of 6"] {
        assert!(status.contains(text), "{text}: {status}");
    }
    for change in ["echo edited >>source", "git reset -q --hard HEAD~2"] {
        repository.run(change);
        assert!(repository.select("--unproven").contains("late"), "{change}");
    }
}

#[test]
fn a_release_needs_a_pass_of_every_scenario_on_its_product_sources() {
    let repository = ScenarioRepository::new();
    let refusal = || repository.run("! ./x release 2>&1");
    let pass_all = || {
        repository.record(
            repository
                .run("scenario_names | sed 's/$/ 1 passed/'")
                .trim(),
        )
    };
    repository
        .run(r#"echo 'version = "1.2.3"' >Cargo.toml; echo '## 1.2.3 (unreleased)' >CHANGELOG.md"#);
    assert!(refusal().contains("uncommitted changes"));
    repository.commit_a_change();
    pass_all();
    repository.commit_a_change();
    repository.record("late 1 passed");
    let outdated = refusal();
    assert!(
        outdated.contains("early") && !outdated.contains("late"),
        "{outdated}"
    );
    pass_all();
    repository.record("lost 1 failed");
    assert!(refusal().contains("sources: lost;"));
    repository.record("lost 1 passed");
    assert!(refusal().contains("CHANGELOG.md has no heading"));
    assert_eq!(repository.run("git tag"), "");
    repository.run("echo '## 1.2.3' >CHANGELOG.md; git commit -qam changelog");
    assert_eq!(repository.run("./x release --help || git tag"), "");
    repository.run("./x release");
    assert!(refusal().contains("the tag v1.2.3 exists"));
    assert_eq!(repository.run("git describe"), "v1.2.3\n");
}

#[test]
fn a_run_on_uncommitted_files_proves_nothing() {
    let repository = ScenarioRepository::new();
    for change in ["echo edited >>source", "touch new", "rm source"] {
        repository.run(change);
        repository.record("never 1 passed");
        repository.run("git checkout -q source; rm -f new");
        assert!(
            repository.select("--unproven").contains("never"),
            "{change}"
        );
    }
    repository.record("never 1 passed");
    assert!(!repository.select("--unproven").contains("never"));
}

#[test]
fn a_scenario_passes_only_if_it_ran_and_no_test_failed() {
    const REPORT: &str = r#"
        <testcase name="broker::one" classname="long" timestamp="now" time="1.5">
        </testcase>
        <testcase name="broker_kills::one" classname="long" timestamp="now" time="7.0">
            <failure type="test failure"/>
        </testcase>
        <testcase name="broker_kills::two" classname="long" timestamp="now" time="1.0"/>
        <testcase name="broker::two" classname="long" timestamp="now" time="2.0"/>"#;
    let script = format!("echo '{REPORT}' | scenario_outcomes broker broker_kills absent | sort");
    let outcomes = ScenarioRepository::new().run(&script);
    assert_eq!(outcomes, "broker 4 passed\nbroker_kills 8 failed\n");
}

#[test]
fn a_contradictory_or_invalid_selection_is_rejected() {
    let repository = ScenarioRepository::new();
    for arguments in [
        "--repeat",
        "--repeat 0",
        "--repeat 5m",
        "--unproven early",
        "--unproven --status",
        "--status",
        "da",
    ] {
        let code = repository.run(&format!("./x test long --list {arguments} || echo $?"));
        assert_eq!(code, "2\n", "{arguments}");
    }
}

/// A git repository that has `./x` and a table of six scenarios, and a scheduled one that no release needs.
struct ScenarioRepository(Folder);

impl ScenarioRepository {
    fn new() -> Self {
        let repository = Self(Folder::new("scenarios").unwrap());
        repository.run(
            r#"mkdir -p tests/tests/long; cp "$0/x" .; cp -r "$0/tests/host" tests
            printf '%s - edge\n' late day::full early never day::short lost >$SCENARIOS
            echo 'search - edge scheduled' >>$SCENARIOS
            git init -q; git config user.name test; git config user.email test@example.org
            echo 'lost 600 passed' | record_outcomes 0123456789ab"#,
        );
        repository.commit_a_change();
        repository
    }

    fn commit_a_change(&self) {
        self.run("echo line >>source; git add .; git commit -qm change");
    }

    fn record(&self, outcomes: &str) {
        self.run(&format!(
            r#"echo '{outcomes}' | record_outcomes "$(commit_under_test)""#
        ));
    }

    fn select(&self, arguments: &str) -> String {
        let names = self.run(&format!("./x test long --list {arguments}"));
        names.trim().replace('\n', " ")
    }

    /// Runs a script that can call the functions of `tests/host/scenarios.sh`.
    fn run(&self, script: &str) -> String {
        let script =
            format!(r#". "$0/tests/host/scenarios.sh"; scratch=.git; say() {{ :; }}; {script}"#);
        let shell = Tool::new("sh").args(["-ec", &script]).args([root()]);
        shell
            .environment("GATEHOUSE_TEST_BUNDLE", "")
            .folder(self.0.path())
            .succeed()
            .unwrap()
    }
}

/// Returns the path of each module that has a test, with a final `::`.
fn modules_with_tests(directory: &Path, parent: &str) -> BTreeSet<String> {
    let mut modules = BTreeSet::new();
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        let module = format!("{parent}{}::", path.file_stem().unwrap().display());
        if path.is_dir() {
            modules.extend(modules_with_tests(&path, &module));
            continue;
        }
        let mut inline_module = String::new();
        for line in fs::read_to_string(&path).unwrap().lines() {
            if let Some(name) = line
                .strip_prefix("mod ")
                .and_then(|rest| rest.strip_suffix(" {"))
            {
                inline_module = format!("{name}::");
            } else if line == "}" {
                inline_module.clear();
            } else if ["#[test]", "#[tokio::test]"].contains(&line.trim()) {
                modules.insert(format!("{module}{inline_module}"));
            }
        }
    }
    modules
}
