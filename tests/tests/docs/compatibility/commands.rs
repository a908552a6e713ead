//! Compares the command lines by giving a release's arguments to today's binaries.
//!
//! A binary parses everything before `-h`, prints its help and runs nothing. An alias therefore passes exactly if it works, and a
//! flag whose type has changed fails on its old value. Missing arguments are not reported then, so those are read from the usage line.

mod recording;
mod tests;

use std::collections::BTreeMap;
use std::process::Command;

use harness::folder::Folder;
use harness::program;
use serde::{Deserialize, Serialize};
use serde_json::json;

/// Parses a command line followed by `-h`, and returns the help or the error.
type Parser<'a> = &'a dyn Fn(&str) -> Result<String, String>;

/// What a released command accepted.
#[derive(Serialize, Deserialize)]
struct CommandSnapshot {
    usage: String,
    /// Together, these lists of arguments have every flag in every spelling, and every value of an enum. `%20` is a space within a value.
    accepts: Vec<String>,
}

#[test]
fn released_command_lines_are_still_accepted() {
    let directory = Folder::new("commands").unwrap();
    let run = |line: &str| {
        let mut words = line.split_whitespace();
        let mut command = Command::new(program::binary(words.next().unwrap()).unwrap());
        let output = command
            .args(words.map(|word| word.replace("%20", " ")))
            .env_clear()
            .current_dir(directory.path())
            .output()
            .unwrap();
        if output.status.success() {
            Ok(String::from_utf8(output.stdout).unwrap())
        } else {
            Err(String::from_utf8(output.stderr).unwrap())
        }
    };
    let parse = |line: &str| run(&format!("{line} -h"));
    let completions = |binary: &str| run(&format!("{binary} completions elvish")).unwrap();
    super::assert_compatible(
        "commands",
        || json!(recording::record_all(&completions, &parse)),
        |released| {
            let commands = BTreeMap::<String, CommandSnapshot>::deserialize(released).unwrap();
            assert!(commands.len() > 100);
            commands
                .iter()
                .flat_map(|(name, snapshot)| breaks(name, snapshot, &parse))
                .collect()
        },
    );
}

fn breaks(command: &str, released: &CommandSnapshot, parse: Parser<'_>) -> Vec<String> {
    let mut help = String::new();
    for arguments in &released.accepts {
        match parse(&format!("{command} {arguments}")) {
            Ok(text) => help = text,
            Err(error) => {
                return vec![format!(
                    "{command}: {}",
                    error.lines().next().unwrap_or_default()
                )];
            }
        }
    }
    let old = UsageLine::parse(&released.usage);
    let new = UsageLine::parse(usage_of(&help));
    let mut found = Vec::new();
    if new.depth != old.depth {
        found.push(format!("{command} is no longer a command"));
    }
    if new.least_positionals() > old.least_positionals()
        || new.most_positionals() < old.most_positionals()
    {
        found.push(format!(
            "{command} now takes {:?} instead of {:?}",
            new.positionals, old.positionals
        ));
    }
    for choices in &new.requirements {
        // Without a value, an alias gets an error that names the flag for which it stands.
        let is_alias = |flag: &str| {
            let names_choice = |error: String| {
                choices
                    .iter()
                    .any(|choice| error.contains(&format!("required for '{choice} ")))
            };
            parse(&format!("{command} {flag}")).is_err_and(names_choice)
        };
        let satisfies =
            |flag: &&str| choices.contains(flag) || flag.starts_with('-') && is_alias(flag);
        if !old
            .requirements
            .iter()
            .any(|flags| flags.iter().all(satisfies))
        {
            found.push(format!("{command} now requires {}", choices.join(" or ")));
        }
    }
    found
}

fn usage_of(help: &str) -> &str {
    help.lines()
        .find_map(|line| line.strip_prefix("Usage: "))
        .expect(help)
}

/// The parts of a line such as `router add [OPTIONS] --to <FILE> <--all|--name <NAME>> <HOST> [PORT]...`.
#[derive(Default)]
struct UsageLine<'a> {
    /// The number of words in the command's name.
    depth: usize,
    /// One choice of each list must be given. A choice is a flag, or `<COMMAND>` for any subcommand.
    requirements: Vec<Vec<&'a str>>,
    positionals: Vec<&'a str>,
}

impl<'a> UsageLine<'a> {
    fn parse(line: &'a str) -> Self {
        let mut nesting = 0;
        let mut words = line
            .split(|character| {
                nesting +=
                    i32::from("<[".contains(character)) - i32::from(">]".contains(character));
                character == ' ' && nesting == 0
            })
            .peekable();
        let mut usage = Self::default();
        while let Some(word) = words.next() {
            match word {
                "[OPTIONS]" | "[COMMAND]" => {}
                "<COMMAND>" => usage.requirements.push(vec![word]),
                _ if word.starts_with('-') => {
                    usage.requirements.push(vec![word]);
                    words.next_if(|value| value.starts_with('<'));
                }
                _ if word.starts_with('<') && word.contains("--") => {
                    let flags = word
                        .split(['<', '>', '|', ' '])
                        .filter(|part| part.starts_with('-'));
                    usage.requirements.push(flags.collect());
                }
                _ if word.starts_with(['<', '[']) => usage.positionals.push(word),
                _ => usage.depth += 1,
            }
        }
        usage
    }

    fn least_positionals(&self) -> usize {
        self.positionals
            .iter()
            .filter(|name| name.starts_with('<'))
            .count()
    }

    fn most_positionals(&self) -> usize {
        match self.positionals.last() {
            Some(name) if name.ends_with("...") => usize::MAX,
            _ => self.positionals.len(),
        }
    }
}
