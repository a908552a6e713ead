//! `docs/reference/commands.md`, from each command's `--help`.

use std::collections::BTreeMap;
use std::path::Path;

use harness::program;
use harness::tool::Tool;

/// An option with the same text in this many commands of a binary is explained once.
const COMMON_FROM: usize = 4;

#[test]
fn every_command_is_listed() {
    let page = ["gatehouse", "provisioner", "router", "nodeguard"].map(|name| {
        with_common_options(
            name,
            &sections(&program::binary(name).unwrap(), &[name], &[]),
        )
    });
    super::assert_page_ends_with("docs/reference/commands.md", &page.concat());
}

/// Moves the text of the options that many commands have to a section at the end. The commands keep their names.
fn with_common_options(binary: &str, sections: &str) -> String {
    let mut counts = BTreeMap::<&str, usize>::new();
    for line in sections.lines().filter(|it| it.starts_with("  -")) {
        *counts.entry(line).or_default() += 1;
    }
    let name = |line: &str| line.trim_start().split("  ").next().unwrap().to_owned();
    // A name must lead to one text, so only the most frequent of its texts is moved.
    let mut common = BTreeMap::new();
    let mut by_count = Vec::from_iter(counts.into_iter().filter(|it| it.1 >= COMMON_FROM));
    by_count.sort_by_key(|it| it.1);
    common.extend(by_count.into_iter().map(|(line, _)| (name(line), line)));
    if common.is_empty() {
        return sections.to_owned();
    }
    let lines = sections
        .lines()
        .map(|line| match common.get_key_value(&name(line)) {
            Some((name, text)) if *text == line => format!("  {name}\n"),
            _ => format!("{line}\n"),
        });
    let (sections, texts) = (
        String::from_iter(lines),
        Vec::from_iter(common.values().copied()).join("\n"),
    );
    format!("{sections}\n### Common options of {binary}\n\n```text\n{texts}\n```\n")
}

/// The section of a command and those of its subcommands. Options that a parent command lists are left out.
fn sections(binary: &Path, command: &[&str], inherited: &[String]) -> String {
    // Help shows the values of environment variables.
    let help = Tool::new("env").args(["-i"]).args([binary]);
    let help = help.args(&command[1..]).args(["--help"]).succeed().unwrap();
    let (mut lines, mut subcommands) = (Vec::new(), Vec::new());
    let mut options = inherited.to_vec();
    let mut section = "";
    for line in help.lines().map(str::trim_end) {
        let is_list = matches!(section, "Arguments:" | "Options:");
        if line.starts_with(|it| it != ' ') {
            lines.extend(is_list.then(String::new));
            section = line;
            lines.push(line.to_owned());
        } else if is_list {
            append_to_list(&mut lines, line);
        } else {
            if section == "Commands:" {
                subcommands.extend(line.split_whitespace().next().filter(|it| *it != "help"));
            }
            lines.push(line.to_owned());
        }
    }
    lines.retain(|it| {
        !inherited.contains(it) && !it.starts_with("  -h, --help") && !it.starts_with("  help ")
    });
    options.extend(lines.iter().filter(|it| it.starts_with("  -")).cloned());
    let text = (lines.join("\n") + "\n\n").replace("\nOptions:\n\n", "\n");
    let level = if command.len() == 1 { "##" } else { "###" };
    let (name, text) = (command.join(" "), text.trim_end().replace("\n\n\n", "\n\n"));
    let mut page = format!("\n{level} {name}\n\n```text\n{text}\n```\n");
    for subcommand in subcommands {
        page += &sections(binary, &[command, &[subcommand]].concat(), &options);
    }
    page
}

/// Puts each option on one line, whichever of its two layouts clap chose.
fn append_to_list(lines: &mut Vec<String>, line: &str) {
    let text = line.trim_start();
    let last = lines.last_mut().unwrap();
    if text.is_empty() {
        return;
    }
    if line.len() - text.len() < 10 {
        let (name, about) = text.split_once("  ").unwrap_or((text, ""));
        let entry = format!("  {name:30}  {}", about.trim_start());
        lines.push(entry);
    } else {
        let separator = if last.ends_with(' ') { "" } else { " " };
        *last += &format!("{separator}{text}");
    }
}
