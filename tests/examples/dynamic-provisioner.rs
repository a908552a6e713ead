//! The provisioner, linked dynamically so that libfaketime can shift its clock.

linking::capabilities!(
    Oidc,
    Renewal,
    Platform,
    VolumeSnapshots,
    VolumeQuota,
    SafeDefaults,
    EgressProxy,
    Generation,
    Unbind,
    Replication,
    IngressGuard,
    SecretsSerial,
    LoginOptions,
    BrokerTokens,
    HostZones,
    Patches,
    ProviderAdoption,
    TcpPorts,
    BackupCopies
);

fn main() -> std::process::ExitCode {
    provisioner::cli::main(env!("CARGO_PKG_VERSION"))
}
