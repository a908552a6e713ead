//! The `provisioner` program; the command line is in `provisioner::cli`.

#![forbid(unsafe_code)]

use std::process::ExitCode;

linking::declare_release!();

fn main() -> ExitCode {
    linking::disable_nss_modules();
    provisioner::cli::main(version::with_commit!())
}
