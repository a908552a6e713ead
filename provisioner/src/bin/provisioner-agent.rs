//! The binary of the crate `agent`. It is in this package so that `cargo install` puts it next to the provisioner.

#![forbid(unsafe_code)]

use std::process::ExitCode;

linking::capabilities!(
    Oidc,
    Renewal,
    VolumeSnapshots,
    VolumeQuota,
    SafeDefaults,
    EgressProxy,
    IngressGuard,
    TcpPorts,
    BrokerTokens,
    BackupCopies
);

fn main() -> ExitCode {
    linking::disable_nss_modules();
    agent::cli::main()
}
