//! `docs/reference/commands.md`, from each command's `--help`.

use std::path::Path;

use harness::program;
use harness::tool::Tool;

#[test]
fn every_command_is_listed() {
    let page = ["gatehouse", "provisioner", "router", "nodeguard"]
        .map(|name| sections(&program::binary(name).unwrap(), &[name], &[]));
    super::assert_page_ends_with("docs/reference/commands.md", &page.concat());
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
    lines.retain(|it| !inherited.contains(it) && !it.starts_with("  -h, --help"));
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
