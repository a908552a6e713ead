//! The manual uses the words that operators search for, and quotes the messages that they see.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use harness::program;
use harness::tool::Tool;

use crate::manual::{pages, read, root};

/// Paraphrases that have no other use here, each with the standard term.
const PARAPHRASES: [(&str, &str); 20] = [
    ("anew", "again, restart or renew"),
    ("authorities", "CAs"),
    ("folder", "directory"),
    ("folders", "directories"),
    ("friend", "peer"),
    ("friends", "peers"),
    ("in force", "active"),
    ("is told", "receives"),
    ("lapses", "expires"),
    ("makers", "upstream projects"),
    ("mend", "repair"),
    ("mended", "repaired"),
    ("mends", "repairs"),
    ("of no use", "invalid"),
    ("out of reach", "unreachable"),
    ("somebody", "a user, client or operator"),
    ("stands in", "is in"),
    ("star", "wildcard"),
    ("stranger", "untrusted source"),
    ("strangers", "untrusted sources"),
];

/// `docs/reference/commands.md` is among the pages, so this covers every `--help`.
#[test]
fn no_page_paraphrases_a_standard_term() {
    let mut found = Vec::new();
    for (page, text) in pages() {
        // Rows of results quote test output, with the names of hosts and counters.
        let is_result = page.parent().is_some_and(|it| it.ends_with("results"));
        let lines = (1..).zip(text.lines());
        for (number, line) in lines.filter(|it| !(is_result && it.1.starts_with('|'))) {
            // Inline code may quote an old name.
            let prose: String = line.split('`').step_by(2).collect();
            let words = prose.replace(|it: char| !it.is_alphanumeric(), " ");
            let words = format!(" {} ", words.to_lowercase());
            for (paraphrase, term) in PARAPHRASES {
                if words.contains(&format!(" {paraphrase} ")) {
                    let page = page.strip_prefix(root()).unwrap().display();
                    found.push(format!("{page}:{number}: for {paraphrase:?}, write {term}"));
                }
            }
        }
    }
    assert!(found.is_empty(), "{}", found.join("\n"));
}

/// A reader who searches the index for a topic finds its page.
#[test]
fn the_index_links_to_every_page() {
    let (index, docs, pages) = (read("docs/README.md"), root().join("docs"), pages());
    let paths = pages.iter().filter_map(|it| it.0.strip_prefix(&docs).ok());
    let mut links = Vec::from_iter(paths.map(|it| format!("]({})", it.display())));
    assert!(links.len() > 40, "{links:?}");
    links.retain(|it| it != "](README.md)" && !index.contains(it.as_str()));
    assert!(links.is_empty(), "docs/README.md lacks {links:?}");
}

/// Running text quotes incomplete commands, so only the names of subcommands and flags are checked.
#[test]
fn every_command_quoted_in_running_text_exists() {
    let pages = pages();
    let lines = pages.iter().flat_map(|it| it.1.lines());
    let quotes = BTreeSet::from_iter(lines.flat_map(|it| it.split('`').skip(1).step_by(2)));
    let commands = quotes.iter().filter_map(|it| it.split_once(' '));
    let mut commands = Vec::from_iter(
        commands.filter(|it| ["gatehouse", "router", "nodeguard", "provisioner"].contains(&it.0)),
    );
    assert!(commands.len() > 50, "{commands:?}");
    commands.retain(|(name, arguments)| {
        let binary = program::binary(name).unwrap();
        // With `--help`, the arguments before it are parsed and nothing is run.
        let words = arguments
            .split(' ')
            .take_while(|it| !["--", "COMMAND", "…"].contains(it));
        let tool = Tool::new(&binary.to_string_lossy()).args(words.chain(["--help"]));
        let error = tool.run().unwrap().stderr;
        error.contains("unrecognized subcommand") || error.contains("unexpected argument '-")
    });
    assert!(commands.is_empty(), "unknown: {commands:?}");
}

/// In tables of messages and reasons, the first column quotes the source; `…` stands for a variable part.
#[test]
fn every_quoted_message_is_in_the_source() {
    let crates = "agent broker certificates config daemon listener nodeguard provisioner registrar registry registry-client router sandbox store";
    let directories = crates.split(' ').map(crate::manual::sources);
    let source: String = directories.map(|it| source_below(&it)).collect();
    let page = read("docs/operator/troubleshooting.md");
    let tables = page.split("\n\n");
    let tables = tables.filter(|it| it.starts_with("| message |") || it.starts_with("| reason |"));
    let cells = tables.flat_map(|it| it.lines().filter_map(|row| row.split('|').nth(1)));
    let quotes = cells.flat_map(|it| it.split('`').skip(1).step_by(2));
    let parts: Vec<&str> = quotes.flat_map(|it| it.split('…')).map(str::trim).collect();
    assert!(parts.len() > 40, "{parts:?}");
    let missing: Vec<_> = parts.iter().filter(|it| !source.contains(**it)).collect();
    assert!(missing.is_empty(), "not in the source: {missing:#?}");
}

/// Without unit tests and comments, and with continued string literals joined.
pub(crate) fn source_below(path: &Path) -> String {
    if path.file_stem().is_some_and(|it| it == "tests") {
        return String::new();
    }
    if let Ok(entries) = fs::read_dir(path) {
        return entries
            .map(|it| source_below(&it.unwrap().path()))
            .collect();
    }
    let text = fs::read_to_string(path).unwrap_or_default();
    let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap();
    let lines = code.lines().map(str::trim_start);
    let lines: Vec<&str> = lines.filter(|it| !it.starts_with("//")).collect();
    lines.join("\n").replace("\\\n", "")
}
