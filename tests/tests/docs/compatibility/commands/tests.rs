//! The comparison finds each kind of break in a command of clap, and accepts additions and aliases.

use clap::error::ErrorKind;
use clap::{Arg, ArgAction, ArgGroup, Command, arg, value_parser};

fn released() -> Command {
    Command::new("add").args([
        arg!(<host>).index(1),
        arg!([port]).index(2),
        arg!(--file <FILE>).required(true),
        arg!(-j - -json),
        arg!(--role <ROLE>).value_parser(["view", "edit"]),
        arg!(--secret <TEXT>).hide(true),
    ])
}

fn with(id: &str, change: fn(Arg) -> Arg) -> Command {
    released().mut_arg(id, change)
}

fn without(id: &str) -> Command {
    Command::new("add").args(
        released()
            .get_arguments()
            .filter(|argument| argument.get_id() != id),
    )
}

fn breaks(current: Command) -> String {
    let parser = |command: Command| {
        move |line: &str| {
            let binary = Command::new("tool").subcommand(command.clone());
            let end = binary
                .try_get_matches_from(line.split_whitespace().chain(["-h"]))
                .unwrap_err();
            match end.kind() {
                ErrorKind::DisplayHelp => Ok(end.to_string()),
                _ => Err(end.to_string()),
            }
        }
    };
    let flags = ["--file", "-j", "--json", "--role", "--secret"];
    let snapshot = super::recording::record("tool add", &flags, &parser(released()));
    super::breaks("tool add", &snapshot, &parser(current)).join("\n")
}

#[test]
fn removals_other_types_and_new_requirements_are_reported() {
    for (current, expected) in [
        (released().name("create"), "unrecognized subcommand"),
        (without("secret"), "unexpected argument '--secret'"),
        (without("port"), "unexpected argument 'word'"),
        (
            with("json", |flag| flag.short(None)),
            "unexpected argument '-j'",
        ),
        (
            with("json", |flag| flag.action(ArgAction::Set)),
            "a value is required",
        ),
        (
            with("file", |flag| flag.long("config")),
            "unexpected argument '--file'",
        ),
        (
            with("file", |flag| flag.value_parser(value_parser!(u16))),
            "invalid value",
        ),
        (
            with("role", |flag| flag.value_parser(["view"])),
            "invalid value 'edit'",
        ),
        (
            with("role", |flag| flag.required(true)),
            "now requires --role",
        ),
        (
            with("port", |positional| positional.required(true)),
            "now takes",
        ),
        (
            released().arg(arg!(--zone <ZONE>).required(true)),
            "now requires --zone",
        ),
        (
            released().group(ArgGroup::new("one").args(["json", "role"]).required(true)),
            "now requires --json or --role",
        ),
    ] {
        let found = breaks(current);
        assert!(
            found.contains(expected),
            "expected {expected:?}, found {found:?}"
        );
    }
}

#[test]
fn additions_and_renames_with_aliases_pass() {
    for current in [
        released(),
        released().name("create").alias("add"),
        released().args([arg!(--zone <ZONE>), arg!([more]).index(3)]),
        with("file", |flag| flag.long("config").alias("file")),
        with("file", |flag| flag.required(false)),
        with("host", |positional| positional.value_name("NAME")),
        with("role", |flag| flag.value_parser(["view", "edit", "admin"])),
    ] {
        assert_eq!(breaks(current), "");
    }
}
