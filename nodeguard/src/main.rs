//! The `nodeguard` program; the command line is in `nodeguard::cli`.

#![forbid(unsafe_code)]

use std::process::ExitCode;

linking::declare_release!();

fn main() -> ExitCode {
    linking::disable_nss_modules();
    nodeguard::cli::main(version::with_commit!())
}
