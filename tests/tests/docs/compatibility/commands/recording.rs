//! Finds every command and flag of the current binaries, with values that they accept.

use std::collections::BTreeMap;

use super::{CommandSnapshot, Parser, UsageLine, usage_of};

/// An argument is recorded with the first of these that it accepts, so the values that fit the fewest types come first.
const SAMPLES: [&str; 20] = [
    "word",
    "10m",
    "1h",
    "30d",
    "60",
    "1",
    "127.0.0.1:8000",
    "127.0.0.0/8",
    "127.0.0.1",
    "www.example.org",
    "https://localhost",
    "1.34.3",
    "default/data",
    "name=value",
    "example.org=https://localhost",
    "127.0.0.1:8000=2",
    "2027-01-01T00:00:00Z",
    "03:00-04:00",
    "etcd=3.6.0",
    "ssh-ed25519%20AAAAC3NzaC1lZDI1NTE5AAAAILet1abbZntW+CZBkYt81abnYLIZR8PAqHT111SJj4rg",
];

/// `completions` returns a binary's script for Elvish, which unlike the help also lists hidden commands and flags.
pub(super) fn record_all(
    completions: &dyn Fn(&str) -> String,
    parse: Parser<'_>,
) -> BTreeMap<String, CommandSnapshot> {
    let scripts = ["gatehouse", "provisioner", "router", "nodeguard"]
        .map(completions)
        .concat();
    let mut commands = BTreeMap::new();
    for section in scripts.split("\n        &'").skip(1) {
        let command = section.split('\'').next().unwrap().replace(';', " ");
        if command.split(' ').any(|word| word == "help") {
            continue;
        }
        let listed = section
            .lines()
            .filter_map(|line| line.trim().strip_prefix("cand ")?.split(' ').next());
        let is_flag = |word: &&str| word.starts_with('-') && !["-h", "--help"].contains(word);
        let mut flags = Vec::from_iter(listed.filter(is_flag));
        if !command.contains(' ') {
            // These end the parsing, as `-h` does.
            flags.retain(|flag| !["-V", "--version"].contains(flag));
        }
        // The agent has no completions, but each of its commands is also one of the provisioner.
        let of_agent = command
            .strip_prefix("provisioner ")
            .map(|rest| format!("provisioner-agent {rest}"));
        for name in of_agent
            .filter(|name| parse(name).is_ok())
            .into_iter()
            .chain([command])
        {
            let snapshot = record(&name, &flags, parse);
            commands.insert(name, snapshot);
        }
    }
    commands
}

pub(super) fn record(command: &str, flags: &[&str], parse: Parser<'_>) -> CommandSnapshot {
    let help = parse(command).unwrap();
    let mut accepts = positional_lists(command, &help, parse);
    for flag in flags {
        let forms = match parse(&format!("{command} {flag}")) {
            Ok(_) => vec![(*flag).to_owned()],
            Err(_) => values(&format!("{command} {flag} "), parse)
                .iter()
                .map(|value| format!("{flag} {value}"))
                .collect(),
        };
        // Each list costs a process in every run of the test, so a flag joins the first list that does not have it yet.
        for form in forms {
            match accepts
                .iter_mut()
                .find(|list| parse(&format!("{command} {list} {form}")).is_ok())
            {
                Some(list) => *list = format!("{list} {form}").trim().to_owned(),
                None => accepts.push(form),
            }
        }
    }
    CommandSnapshot {
        usage: usage_of(&help).to_owned(),
        accepts,
    }
}

fn positional_lists(command: &str, help: &str, parse: Parser<'_>) -> Vec<String> {
    let mut lists = vec![String::new()];
    for name in UsageLine::parse(usage_of(help)).positionals {
        let values = if name.ends_with("...") {
            // A list of free text may take `-h` as an item too, and the command would then run.
            let line = help.lines().find(|line| line.trim().starts_with(name));
            line.and_then(possible_values)
                .unwrap_or_else(|| vec![String::new()])
        } else {
            values(&format!("{command} {} ", lists[0]), parse)
        };
        let start = lists.remove(0);
        lists.splice(
            ..0,
            values
                .iter()
                .map(|value| format!("{start} {value}").trim().to_owned()),
        );
    }
    lists
}

/// All values of the enum that follows `start`, or one value of any other type.
fn values(start: &str, parse: Parser<'_>) -> Vec<String> {
    let attempt = |sample: &str| match parse(&format!("{start}{sample}")) {
        Ok(_) => Some(vec![sample.to_owned()]),
        Err(error) => possible_values(&error),
    };
    SAMPLES
        .into_iter()
        .find_map(attempt)
        .unwrap_or_else(|| panic!("`{start}` accepts none of SAMPLES: add a value that it accepts"))
}

fn possible_values(text: &str) -> Option<Vec<String>> {
    let (list, _) = text.split_once("[possible values: ")?.1.split_once(']')?;
    Some(list.split(", ").map(str::to_owned).collect())
}
