//! The binary of the crate `agent`. It is in this package so that `cargo install` puts it next to the provisioner.

#![forbid(unsafe_code)]

use std::process::ExitCode;

linking::declare_release!();

fn main() -> ExitCode {
    linking::disable_nss_modules();
    agent::cli::main()
}
