//! Keeps ARP working between hosts whose routes to each other lead through the tunnel.

use std::fs;
use std::io;
use std::path::Path;

/// The IPv4 settings of all devices.
pub(super) const SETTINGS: &str = "/proc/sys/net/ipv4/conf";

/// With `arp_filter`, a device ignores a sender whose route uses another device, as every peer's does. `arp_ignore` serves the
/// same purpose without routes: a device answers only for its own addresses.
pub(super) fn replace_filter(settings: &Path, uplink: &str) -> io::Result<()> {
    let path = |device: &str, name: &str| settings.join(device).join(name);
    let is_set =
        |device, name| fs::read_to_string(path(device, name)).is_ok_and(|it| it.trim() != "0");
    let is_global = is_set("all", "arp_filter");
    if !is_global && !is_set(uplink, "arp_filter") {
        return Ok(());
    }
    if !is_set(uplink, "arp_ignore") {
        fs::write(path(uplink, "arp_ignore"), "1")?;
    }
    // A device cannot opt out of `all`, so the others get the setting one by one.
    if is_global {
        for device in fs::read_dir(settings)? {
            match fs::write(device?.path().join("arp_filter"), "1") {
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                result => result?,
            }
        }
        fs::write(path("all", "arp_filter"), "0")?;
    }
    tracing::info!(device = uplink, "replacing arp_filter with arp_ignore");
    fs::write(path(uplink, "arp_filter"), "0")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_uplink_loses_its_filter_and_only_then_gets_arp_ignore() {
        const FILES: [&str; 5] = [
            "all/arp_filter",
            "default/arp_filter",
            "eth1/arp_filter",
            "eth0/arp_filter",
            "eth0/arp_ignore",
        ];
        for (before, after) in [
            ("00100", "00100"),
            ("10000", "01101"),
            ("00010", "00001"),
            ("00012", "00002"),
        ] {
            let directory = tempfile::tempdir().unwrap();
            let files = FILES.map(|it| directory.path().join(it));
            for (file, value) in files.iter().zip(before.bytes()) {
                fs::create_dir_all(file.parent().unwrap()).unwrap();
                fs::write(file, [value]).unwrap();
            }
            replace_filter(directory.path(), "eth0").unwrap();
            assert_eq!(
                files.map(|it| fs::read_to_string(it).unwrap()).concat(),
                after
            );
        }
    }
}
