//! Questions to the user.

use std::io::{self, IsTerminal as _};

use anyhow::{Result, ensure};
use terminal::output::complain;

use crate::output::one_line;

/// Reads one line of standard input.
pub(crate) fn line(question: &str) -> Result<String> {
    complain(&one_line(question));
    let mut answer = String::new();
    io::stdin().read_line(&mut answer)?;
    Ok(config::document::decode_lossy(answer.as_bytes())
        .trim()
        .to_owned())
}

pub(crate) fn password() -> Result<String> {
    let terminal = console::Term::stderr();
    ensure!(
        terminal.is_term() && io::stdin().is_terminal(),
        "cannot ask for the password without a terminal: use --password-stdin"
    );
    complain("Password: ");
    Ok(terminal.read_secure_line()?.trim().to_owned())
}

/// Whether a person sees a question and can answer it.
pub(crate) fn is_interactive() -> bool {
    io::stdin().is_terminal() && io::stderr().is_terminal()
}

/// Succeeds if `yes` is set, or the user types `expected`.
pub(crate) fn confirm(yes: bool, warning: &str, expected: &str) -> Result<()> {
    if yes {
        return Ok(());
    }
    ensure!(
        io::stdin().is_terminal(),
        "cannot ask for confirmation without a terminal: use --yes"
    );
    let answer = line(&format!("{warning} Type {expected} to continue: "))?;
    ensure!(answer == expected, "cancelled: nothing was changed");
    Ok(())
}
