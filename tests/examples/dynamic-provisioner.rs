//! The provisioner, linked dynamically so that libfaketime can shift its clock.

linking::capabilities!(
    Oidc,
    Platform,
    VolumeSnapshots,
    EgressProxy,
    Generation,
    Unbind,
    Replication,
    IngressGuard
);

fn main() -> std::process::ExitCode {
    provisioner::cli::main(env!("CARGO_PKG_VERSION"))
}
