//! What every command line has: a version, shell completions and man pages.

use std::io;
use std::path::PathBuf;

use clap::{Parser, Subcommand};

use crate::output;

/// Parses the arguments of this process. Exits after `--help`, `--version` or a usage error.
#[must_use]
pub fn parse<Cli: Parser>(version: &'static str) -> Cli {
    let mut command = Cli::command().version(version);
    Cli::from_arg_matches(&command.get_matches_mut())
        .unwrap_or_else(|error| error.format(&mut command).exit())
}

/// The commands that describe the command line itself.
#[derive(Debug, Subcommand)]
pub enum Documents {
    /// Print a shell completion script
    Completions {
        /// Shell to generate completions for
        shell: clap_complete::Shell,
    },
    /// Write man pages to a directory
    #[command(hide = true)]
    ManPages {
        /// Directory to write the man pages to
        folder: PathBuf,
    },
}

impl Documents {
    /// Generates the document for `Cli`.
    ///
    /// # Errors
    /// Standard output or the directory cannot be written to.
    pub fn write<Cli: Parser>(&self) -> io::Result<()> {
        let mut command = Cli::command();
        match self {
            Self::Completions { shell } => {
                let (name, mut script) = (command.get_name().to_owned(), Vec::new());
                clap_complete::generate(*shell, &mut command, name, &mut script);
                output::print(&String::from_utf8_lossy(&script))
            }
            Self::ManPages { folder } => clap_mangen::generate_to(command, folder)
                .map_err(|error| io::Error::other(format!("{}: {error}", folder.display()))),
        }
    }
}
