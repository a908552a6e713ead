//! The router, linked dynamically so that libfaketime can shift its clock.

linking::declare_release!();

fn main() -> std::process::ExitCode {
    router::cli::main(env!("CARGO_PKG_VERSION"))
}
