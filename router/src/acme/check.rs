//! Validates `acme:` against the host, without contacting the CA.

use anyhow::anyhow;
use config::reader::kinds::PathKind;
use config::router::RouterConfig;
use daemon::files::check_path;
use registry::acme::Ca;

use super::files::{self, CaConfig};

/// Reads every file that `acme:` names. Writes nothing.
///
/// # Errors
/// The first field whose file is missing or invalid.
pub fn check(router: &RouterConfig) -> anyhow::Result<()> {
    let Some(config) = &router.acme else {
        return Ok(());
    };
    for ca in [Ca::Primary]
        .into_iter()
        .chain(config.fallback.as_ref().map(|_| Ca::Fallback))
    {
        files::tls(CaConfig::of(config, ca))?;
        files::external_key(CaConfig::of(config, ca))?;
    }
    if let Some(file) = &config.encryption_key {
        files::read_encryption_keys(file)?;
    }
    if let Some(command) = config.dns.as_ref().and_then(|dns| dns.command.as_ref()) {
        check_path(PathKind::Executable, command[0].as_ref())
            .map_err(|it| anyhow!("acme.dns.command: {it}"))?;
    }
    Ok(())
}
