//! `provisioner wireguard`: maintains a host's tunnels to the other nodes.
//!
//! Nodes keep their addresses, and a routing rule sends their traffic through the device. It follows its files, and repairs what
//! others remove: systemd-networkd deletes foreign rules whenever it restarts. The kernel's tunnels outlive it.

mod arp;
mod device;
mod kernel;
mod routing;
mod userspace;

use std::fs;
use std::io::{self, Write as _};
use std::path::Path;
use std::thread;
use std::time::{Duration, SystemTime};

use anyhow::{Context as _, Result, anyhow};
use aws_lc_rs::agreement::{PrivateKey, X25519};
use daemon::files::Replacement;
use daemon::notify::{READY, notify};
use zeroize::Zeroizing;

use self::device::{Configuration, Device};
use crate::sha256;
use crate::tunnel::{KEYS, Keys, PublicKey, REPORT, Report, SETTINGS, STATE, Settings};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// WireGuard's `REJECT_AFTER_TIME`. Keepalives renew a session before it.
const SESSION_LIFETIME: Duration = Duration::from_secs(180);

/// Runs until it is killed or fails. systemd then removes the report and restarts it.
pub(crate) fn run() -> Result<()> {
    let (private_key, public_key) = key_pair(&Path::new(STATE).join("private.key"))?;
    let monitor = routing::Monitor::open().context("watch the network")?;
    let mut files = Files::read(&Keys::new())?;
    routing::block_plain_traffic(&files.settings)?;
    let device = open()?;
    let (mut is_new, mut reported) = (true, None);
    let mut is_bypassed = false;
    let (mut uplinks, mut stage) = (Vec::new(), files.settings.stage);
    loop {
        let handshakes = device.handshakes().context("read the WireGuard device")?;
        // First, so that the device is up when it gets its peers and greets them at once.
        if monitor.has_changes() || is_new {
            uplinks = routing::apply(&files.settings)?;
            is_bypassed = routing::is_bypassed(&files.settings);
        }
        // The kernel does not announce changes of this setting.
        for uplink in &uplinks {
            arp::replace_filter(Path::new(arp::SETTINGS), uplink)
                .with_context(|| format!("set arp_filter of {uplink}"))?;
        }
        if stage != files.settings.stage {
            stage = files.settings.stage;
            routing::forget_neighbours(&files.settings);
        }
        let configuration =
            Configuration::new(&private_key, &files.settings, &files.keys, &handshakes);
        let lacks_peers = configuration
            .peers
            .iter()
            .any(|it| !handshakes.contains_key(&it.key));
        if std::mem::take(&mut is_new) || lacks_peers || !configuration.removed.is_empty() {
            device
                .configure(&configuration)
                .context("configure the WireGuard device")?;
        }
        let is_recent = |time: &SystemTime| time.elapsed().unwrap_or_default() < SESSION_LIFETIME;
        let connected = files
            .keys
            .iter()
            .filter(|(_, key)| handshakes.get(key).is_some_and(is_recent));
        let report = Report {
            settings: files.sha256.clone(),
            stage: files.settings.stage,
            public_key,
            is_bypassed,
            connected: connected.map(|(name, _)| name.clone()).collect(),
        };
        if reported.as_ref() != Some(&report) {
            replace(Path::new(REPORT), 0o644, &serde_json::to_vec(&report)?)?;
            tracing::info!(stage = ?report.stage, connected = ?report.connected, is_bypassed, "tunnels changed");
            notify(READY);
            reported = Some(report);
        }
        thread::sleep(POLL_INTERVAL);
        // Damaged files change nothing; `provisioner status` reports them.
        if let Some(new) = Files::read(&files.keys).ok().filter(|it| *it != files) {
            (files, is_new) = (new, true);
        }
    }
}

/// The kernel's implementation if there is one. An existing device is kept.
fn open() -> Result<Box<dyn Device>> {
    match kernel::Kernel::open() {
        Ok(device) => Ok(Box::new(device)),
        Err(cause) => {
            let device = userspace::Userspace::start();
            Ok(Box::new(device.with_context(|| {
                format!("the kernel's WireGuard is unavailable ({cause:#})")
            })?))
        }
    }
}

#[derive(PartialEq)]
struct Files {
    sha256: String,
    settings: Settings,
    keys: Keys,
}

impl Files {
    fn read(last_keys: &Keys) -> Result<Self> {
        let settings = fs::read(SETTINGS).context(SETTINGS)?;
        let keys = fs::read(KEYS)
            .ok()
            .and_then(|it| serde_json::from_slice(&it).ok());
        Ok(Self {
            sha256: sha256::of(&settings),
            settings: serde_json::from_slice(&settings).context(SETTINGS)?,
            // It must start without them: they are distributed after it has reported its own.
            keys: keys.unwrap_or_else(|| last_keys.clone()),
        })
    }
}

/// Reads the private key, or generates one if it is missing or truncated.
fn key_pair(file: &Path) -> Result<(Zeroizing<[u8; 32]>, PublicKey)> {
    let mut private = Zeroizing::new([0; 32]);
    match fs::read(file).map(Zeroizing::new) {
        Ok(stored) if stored.len() == private.len() => private.copy_from_slice(&stored),
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            return Err(error).context(file.display().to_string());
        }
        _ => {
            aws_lc_rs::rand::fill(&mut *private)
                .map_err(|_| anyhow!("cannot generate random numbers"))?;
            replace(file, 0o600, &*private)?;
        }
    }
    let key = PrivateKey::from_private_key(&X25519, &*private).ok();
    let public = key
        .and_then(|it| it.compute_public_key().ok())
        .context("cannot derive the public key")?;
    Ok((private, PublicKey(public.as_ref().try_into()?)))
}

fn replace(path: &Path, mode: u32, bytes: &[u8]) -> Result<()> {
    let write = || {
        let mut file = Replacement::begin(path, mode)?;
        file.write_all(bytes)?;
        file.finish()
    };
    write().with_context(|| format!("write {}", path.display()))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt as _;

    use super::*;

    #[test]
    fn a_key_is_private_and_is_kept_unless_it_is_truncated() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("key");
        let public = || key_pair(&file).unwrap().1;
        let first = public();
        assert_eq!(file.metadata().unwrap().mode() & 0o777, 0o600);
        assert_eq!(public(), first);
        fs::write(&file, "").unwrap();
        assert_ne!(public(), first);
    }
}
