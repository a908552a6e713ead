//! The provisioner, linked dynamically so that libfaketime can shift its clock.

fn main() -> std::process::ExitCode {
    provisioner::cli::main(env!("CARGO_PKG_VERSION"))
}
