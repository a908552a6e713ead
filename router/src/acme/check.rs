//! Validates `acme:` against the host, without contacting the CA.

use std::path::Path;

use config::router::RouterConfig;
use nix::unistd::{AccessFlags, access};

use super::files;

/// Reads every file that `acme:` names. Writes nothing.
///
/// # Errors
/// The first field whose file is missing or invalid.
pub fn check(router: &RouterConfig) -> anyhow::Result<()> {
    let Some(config) = &router.acme else {
        return Ok(());
    };
    files::tls(config)?;
    if let Some(account) = &config.external_account {
        files::external_key(account)?;
    }
    if let Some(file) = &config.encryption_key {
        files::read_encryption_keys(file)?;
    }
    if let Some(dns) = &config.dns {
        let program = Path::new(&dns.command[0]);
        if !program.is_file() || access(program, AccessFlags::X_OK).is_err() {
            return Err(files::invalid(
                "dns.command",
                program,
                "is not an executable file",
            ));
        }
    }
    Ok(())
}
