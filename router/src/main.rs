//! The `router` program; the command line is in `router::cli`.

use std::process::ExitCode;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

linking::declare_release!();

fn main() -> ExitCode {
    linking::disable_nss_modules();
    router::cli::main(version::with_commit!())
}
