//! The router, linked dynamically so that libfaketime can shift its clock.

linking::capabilities!(MutualTls, TcpPorts);

fn main() -> std::process::ExitCode {
    router::cli::main(env!("CARGO_PKG_VERSION"))
}
