//! The `provisioner` program; the command line is in `provisioner::cli`.

#![forbid(unsafe_code)]

use std::process::ExitCode;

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
    BackupCopies
);

fn main() -> ExitCode {
    linking::disable_nss_modules();
    provisioner::cli::main(version::with_commit!())
}
