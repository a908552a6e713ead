//! The router, linked dynamically so that libfaketime can shift its clock.

linking::capabilities!(MutualTls, Http3, Postgres, TcpPorts, NameServer);

fn main() -> std::process::ExitCode {
    router::cli::main(env!("CARGO_PKG_VERSION"))
}
