//! The provisioner, linked dynamically so that libfaketime can shift its clock.

linking::capabilities!(
    Oidc,
    Renewal,
    Platform,
    VolumeSnapshots,
    EgressProxy,
    Generation,
    Unbind,
    Replication,
    IngressGuard,
    TcpPorts,
    BackupCopies
);

fn main() -> std::process::ExitCode {
    provisioner::cli::main(env!("CARGO_PKG_VERSION"))
}
