//! What the `check` commands report besides syntax: implausible values, and paths that cannot be opened.

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::Path;

use config::error::{Fault, InvalidValue};
use config::reader::kinds::PathKind;
use config::reader::{self, Mapping};
use config::{ConfigErrors, secret};
use nix::unistd::{AccessFlags, access};

use super::LogFile;

/// Messages about a configuration file, each with its line and field.
#[derive(Debug, Default)]
pub struct Lint {
    /// Values whose unit is probably wrong.
    pub values: Vec<String>,
    /// Files and commands that this user cannot open or run.
    pub files: Vec<String>,
    /// Unusable directories, bundles and log files. They may be created later, or no longer be needed.
    pub other_paths: Vec<String>,
}

impl Lint {
    /// Opens every path that a file of type `T` names, and creates nothing. Errors in the file are left to its parser.
    #[must_use]
    pub fn of<T: Mapping>(file: &Path) -> Self {
        let lint = super::parse(file, |text, file| {
            let notes = reader::notes::<T>(text, file);
            let (mut files, mut other_paths) = (Vec::new(), Vec::new());
            for named in notes.paths {
                let (kind, path) = named.value;
                let Err(reason) = check_path(kind, &path) else {
                    continue;
                };
                let fault = Fault {
                    position: named.position,
                    field: named.field,
                    reason,
                };
                match kind {
                    PathKind::File | PathKind::Executable => files.push(fault),
                    _ => other_paths.push(fault),
                }
            }
            let messages = |faults| -> Vec<String> {
                let all = ConfigErrors::from_faults(file, text, faults);
                all.iter()
                    .flat_map(ConfigErrors::errors)
                    .map(ToString::to_string)
                    .collect()
            };
            Ok(Self {
                values: messages(notes.warnings),
                files: messages(files),
                other_paths: messages(other_paths),
            })
        });
        lint.unwrap_or_default()
    }

    /// Adds the messages about another file.
    pub fn extend(&mut self, other: Self) {
        self.values.extend(other.values);
        self.files.extend(other.files);
        self.other_paths.extend(other.other_paths);
    }

    /// All messages.
    #[must_use]
    pub fn into_warnings(self) -> Vec<String> {
        [self.files, self.other_paths, self.values].concat()
    }
}

/// Checks that this user can use a path as `kind`.
///
/// # Errors
/// The path, and why it cannot be used.
pub fn check_path(kind: PathKind, path: &Path) -> Result<(), InvalidValue> {
    let (action, result) = match kind {
        PathKind::FileOrDirectory if path.is_dir() => ("read", fs::read_dir(path).map(drop)),
        PathKind::File | PathKind::FileOrDirectory => ("read", readable(path)),
        PathKind::Directory => ("read", fs::read_dir(path).map(drop)),
        PathKind::StateDirectory => ("write to", writable_directory(path)),
        PathKind::LogFile => ("write to", LogFile::check(path)),
        PathKind::Executable => ("run", executable(path)),
    };
    result.map_err(|error| {
        let name = secret::shown(path);
        let reason = InvalidValue::new(format!("cannot {action} {name}: {error}"));
        if name.contains('$') {
            reason.help("environment variables are not expanded")
        } else if kind == PathKind::Executable && path.iter().any(|it| it == "~") {
            reason.help("`~` is not expanded in a command: write the full path")
        } else if kind == PathKind::Executable && name.contains(' ') {
            reason.help("each argument must be a list item of its own")
        } else {
            reason
        }
    })
}

fn readable(path: &Path) -> io::Result<()> {
    match fs::metadata(path)? {
        it if it.is_dir() => Err(io::ErrorKind::IsADirectory.into()),
        it if it.is_file() => File::open(path).map(drop),
        // Opening a pipe would wait for a writer. /dev/null is a valid `ssh_config`.
        _ => Ok(access(path, AccessFlags::R_OK)?),
    }
}

fn writable_directory(path: &Path) -> io::Result<()> {
    let nearest = path.ancestors().find(|it| it.symlink_metadata().is_ok());
    let nearest = nearest.unwrap_or(Path::new("."));
    if !nearest.exists() {
        return Err(io::Error::other(format!(
            "{} is a broken symbolic link",
            secret::shown(nearest)
        )));
    }
    if !nearest.is_dir() {
        return Err(io::ErrorKind::NotADirectory.into());
    }
    Ok(access(nearest, AccessFlags::W_OK)?)
}

fn executable(path: &Path) -> io::Result<()> {
    let is_executable = |it: &Path| it.is_file() && access(it, AccessFlags::X_OK).is_ok();
    if path.parent() == Some(Path::new("")) {
        let directories = std::env::var_os("PATH").unwrap_or_default();
        return match std::env::split_paths(&directories)
            .map(|it| it.join(path))
            .find(|it| is_executable(it))
        {
            Some(file) => interpreter(&file),
            None => Err(io::Error::other("not found in PATH")),
        };
    }
    fs::metadata(path)?;
    match is_executable(path) {
        true => interpreter(path),
        false => Err(io::Error::other("not an executable file")),
    }
}

/// Checks the `#!` line of a script.
fn interpreter(path: &Path) -> io::Result<()> {
    let mut head = Vec::new();
    // A binary need not be readable.
    let _ = File::open(path).and_then(|it| it.take(256).read_to_end(&mut head));
    let head = String::from_utf8_lossy(&head);
    let line = head.split('\n').next().unwrap_or_default();
    let problem = match line
        .strip_prefix("#!")
        .and_then(|it| it.split_whitespace().next())
    {
        None if line.starts_with("\u{feff}#!") => {
            "it starts with a byte order mark: save it without one".to_owned()
        }
        Some(_) if line.ends_with('\r') => {
            "it has CRLF line endings: save it with LF line endings".to_owned()
        }
        Some(name) if !Path::new(name).is_file() => {
            format!("its interpreter {name:?} does not exist")
        }
        _ => return Ok(()),
    };
    Err(io::Error::other(problem))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_script_needs_a_usable_interpreter() {
        let script = tempfile::NamedTempFile::new().unwrap();
        for (text, is_usable) in [
            ("#!/bin/sh\n", true),
            ("#! /usr/bin/env sh\n", true),
            ("#!/usr/bin/env sh\r\n", false),
            ("\u{feff}#!/bin/sh\n", false),
            ("#!/typo\n", false),
        ] {
            fs::write(&script, text).unwrap();
            assert_eq!(interpreter(script.path()).is_ok(), is_usable, "{text:?}");
        }
    }

    #[test]
    fn each_kind_of_path_accepts_only_what_it_can_use() {
        let root = tempfile::tempdir().unwrap();
        fs::write(root.path().join("file"), "").unwrap();
        std::os::unix::fs::symlink("gone/gone", root.path().join("broken")).unwrap();
        assert!(check_path(PathKind::StateDirectory, &root.path().join("broken/new")).is_err());
        for (kind, usable) in [
            (PathKind::File, &["file"][..]),
            (PathKind::FileOrDirectory, &["file", "."]),
            (PathKind::Directory, &["."]),
            (PathKind::StateDirectory, &[".", "new", "new/new"]),
            (PathKind::LogFile, &["file", "new"]),
            (PathKind::Executable, &[]),
        ] {
            for name in ["file", ".", "new", "new/new", "file/new"] {
                let result = check_path(kind, &root.path().join(name));
                assert_eq!(
                    result.is_ok(),
                    usable.contains(&name),
                    "{kind:?} {name}: {result:?}"
                );
            }
        }
        for (command, is_found) in [
            ("sh", true),
            ("/bin/sh", true),
            ("./sh", false),
            ("sh -c", false),
        ] {
            assert_eq!(
                check_path(PathKind::Executable, command.as_ref()).is_ok(),
                is_found,
                "{command}"
            );
        }
    }
}
