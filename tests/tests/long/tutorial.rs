//! The two guides in `docs/getting-started`, followed word for word in the playground.
//!
//! Each `sh` block is run, and must succeed. A `text` block lists lines that the block before it must print, in any order, since
//! hosts work in parallel. `...` stands for omitted lines or the rest of a line.

use std::time::Duration;

use harness::tool::Tool;

const MARKER: &str = "=== next block ===\n";

/// Each block of commands, with the output that the page shows for it.
fn steps(page: &'static str) -> Vec<(&'static str, &'static str)> {
    let mut steps = Vec::new();
    for block in page.split("\n```").skip(1).step_by(2) {
        match block.split_once('\n').unwrap() {
            ("sh", commands) => steps.push((commands, "")),
            ("text", output) => steps.last_mut().unwrap().1 = output,
            (language, _) => panic!("a block must be `sh` or `text`, not {language:?}"),
        }
    }
    steps
}

/// Without padding and numbers, since times and sizes differ from run to run. Addresses and versions stay.
fn normalized(line: &str) -> String {
    let varies = |word: &str| {
        let word = word.trim_start_matches(['(', '[']);
        word.starts_with(|it: char| it.is_ascii_digit()) && word.matches('.').count() < 2
    };
    let words = line.split_whitespace();
    let words: Vec<&str> = words.map(|it| if varies(it) { "#" } else { it }).collect();
    words.join(" ")
}

fn is_printed(shown: &str, output: &str) -> bool {
    let shown = normalized(shown);
    let mut lines = output.lines().map(normalized);
    match shown.strip_suffix("...") {
        Some(start) => lines.any(|it| it.starts_with(start)),
        None => shown.is_empty() || lines.any(|it| it == shown),
    }
}

#[test]
fn the_tutorial_ends_with_an_application_on_an_ordered_cluster() {
    follow(include_str!("../../../docs/getting-started/tutorial.md"));
}

#[test]
fn the_manual_setup_ends_with_an_application() {
    follow(include_str!(
        "../../../docs/getting-started/manual-setup.md"
    ));
}

fn follow(page: &'static str) {
    let steps = steps(page);
    let [(start, _), steps @ ..] = &steps[..] else {
        panic!("the page has no commands");
    };
    let session: Vec<&str> = steps.iter().map(|it| it.0).collect();
    let session = session.join(&format!("\nprintf '{MARKER}'\n"));
    // Commands that read standard input must not get the rest of the session.
    let session = format!("set -e\n{{\nprintf '{MARKER}'\n{session}\n}} </dev/null 2>&1\n");
    let output = Tool::new(env!("CARGO_BIN_EXE_stage"))
        .args(start.strip_prefix("./x ").unwrap().split_whitespace())
        .input(session)
        .patience(Duration::from_secs(900))
        .run()
        .unwrap();
    let transcript = format!("{}{}", output.stdout, output.stderr);
    assert!(output.status.success(), "{transcript}");

    let printed: Vec<&str> = output.stdout.split(MARKER).skip(1).collect();
    assert_eq!(printed.len(), steps.len(), "{transcript}");
    let missing = steps
        .iter()
        .zip(printed)
        .flat_map(|((_, shown), printed)| shown.lines().filter(|it| !is_printed(it, printed)));
    let missing: Vec<&str> = missing.collect();
    assert!(
        missing.is_empty(),
        "{transcript}\nnot printed: {missing:#?}"
    );
}
