//! What a package holds about a program's command line, made from the command line itself.

use std::io;
use std::path::PathBuf;

use clap::{Args, Command};

use crate::output;

/// `completions`.
#[derive(Debug, Args)]
pub struct CompletionsArgs {
    /// Shell to generate completions for
    shell: clap_complete::Shell,
}

/// `man-pages`.
#[derive(Debug, Args)]
pub struct ManPagesArgs {
    /// Directory to write the man pages to
    folder: PathBuf,
}

impl CompletionsArgs {
    /// Prints a script that completes commands and options of a program.
    ///
    /// # Errors
    /// As [`output::print`].
    pub fn print(&self, mut program: Command) -> io::Result<()> {
        let mut script = Vec::new();
        let name = program.get_name().to_owned();
        clap_complete::generate(self.shell, &mut program, name, &mut script);
        output::print(&String::from_utf8_lossy(&script))
    }
}

impl ManPagesArgs {
    /// Writes a page for a program and one for each of its commands.
    ///
    /// # Errors
    /// The folder cannot be written to.
    pub fn write(&self, program: Command) -> io::Result<()> {
        clap_mangen::generate_to(program, &self.folder)
    }
}
