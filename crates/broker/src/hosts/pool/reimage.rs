//! Reinstalls a host with the operator's hook, which may leave the keys and the wait for the first boot to the pool.

use std::fs::File;
use std::io::Write as _;
use std::sync::atomic::AtomicBool;
use std::time::Instant;

use config::broker::Program;
use tempfile::NamedTempFile;

use super::hook;
use super::leases::Record;
use crate::hosts::first_boot::FirstBoot;
use crate::hosts::provider::Host;

/// Returns the host's new key if the hook has printed one, or why the host is not clean.
///
/// A hook that prints the key of the user data has booted the host with that data. A login with this key then proves that the
/// new installation runs, because the previous tenant has never seen it.
pub(super) fn run(
    hook: &Program,
    record: &Record,
    lock: &File,
    first_boot: &dyn FirstBoot,
) -> Result<Option<String>, String> {
    let deadline = Instant::now() + hook.timeout;
    let host = record.host(false);
    let size = record.least_size();
    let Some(offered) = first_boot.cloud_config(&host.ssh)? else {
        return Ok(hook::host_key(&hook::run(hook, record, size, lock, &[])?));
    };
    let write = || {
        let mut file = NamedTempFile::with_prefix("gatehouse-user-data-")?;
        file.write_all(offered.user_data.as_bytes()).map(|()| file)
    };
    let file = write().map_err(|error| format!("cannot write the user data: {error}"))?;
    let variables = [
        ("GATEHOUSE_USER_DATA", &*file.path().to_string_lossy()),
        ("GATEHOUSE_HOST_KEY", &offered.host_key),
    ];
    let host_key = hook::host_key(&hook::run(hook, record, size, lock, &variables)?);
    if host_key.as_ref() == Some(&offered.host_key) {
        let host = Host {
            host_key: host_key.clone(),
            ..host
        };
        first_boot.wait(&host, deadline, &AtomicBool::new(false))?;
    }
    Ok(host_key)
}
