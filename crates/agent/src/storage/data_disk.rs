//! The disk that holds a node's data, and outlives its host.
//!
//! The disk is mounted at [`MOUNT_POINT`], and its directories are bound over those of the host. One atomic write, of
//! [`DATA_DISK_MARKER`], decides which side is current: before it the host's own directories, and after it the disk's. From then on
//! no service with data starts without the disk.
//!
//! ext4's multi-mount protection makes a mount fail while another machine still writes to the disk, whatever its provider believes.

use std::fs::{self, File};
use std::io::{Seek as _, SeekFrom, Write as _};
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use daemon::files::Replacement;
use deletion::{Asset, Deletion};
use nix::sys::statvfs::statvfs;
use serde::{Deserialize, Serialize};

use super::volume::{ORIGINAL_EXISTS, ROOT};
use super::{shutdown, system};
use crate::host::run;
use crate::layout::{self, DATA_DISK_MARKER, DATA_DISK_UNIT};
use crate::protocol::Command;

const MOUNT_POINT: &str = "/var/lib/gatehouse-disk";
/// The root of the directories on the disk.
const CONTENT: &str = "/var/lib/gatehouse-disk/node";
/// It exists once the disk's directories have been the current ones.
const IN_SERVICE: &str = "/var/lib/gatehouse-disk/in-service";
/// It exists on the host that has begun to copy its directories to the disk.
const COPYING: &str = "/etc/gatehouse-disk.copying";
/// What a master needs besides a worker's directories.
const MASTER_DIRECTORIES: [&str; 3] = ["/var/lib/etcd", "/etc/etcd/pki", "/etc/kubernetes/pki"];
/// The services that write to those directories, in the order in which they stop.
const SERVICES: [&str; 4] = [
    "gatehouse-storage.service",
    "kubelet.service",
    "kube-apiserver.service",
    "etcd.service",
];
/// virtio shows no more of a serial number.
const SERIAL_CHARS: usize = 20;
const DEVICE_TIMEOUT: Duration = Duration::from_secs(60);
/// What must stay free after a host's directories were copied.
const MARGIN_BYTES: u64 = 4 << 30;

/// One step for a host's data disk. Each can be repeated. Its result is the number of bytes by which the disk is too small for it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct DiskRequest {
    /// The broker's key for the disk, from which its file system's UUID is derived.
    pub key: String,
    /// Its serial number.
    pub serial: String,
    /// The size that its device must show.
    pub bytes: u64,
    /// Whether it also holds etcd's data and the cluster's keys.
    pub is_masters: bool,
    /// What to do.
    pub action: DiskAction,
}

/// What a [`DiskRequest`] does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DiskAction {
    /// Create the file system of a blank disk.
    Format,
    /// Copy the host's directories to the disk, and use those copies. Its services with data stop meanwhile.
    Adopt,
    /// Use the directories that the disk has, and grow its file system to its size.
    Mount,
}

pub(super) fn run(request: &DiskRequest) -> Result<u64> {
    let device = await_device(request)?;
    let uuid = uuid_of(&request.key);
    match (read_uuid(&device)?, request.action) {
        (Some(found), _) if found == uuid => {}
        (None, DiskAction::Format) => {
            let options = "mkfs.ext4 -q -m0 -Ommp -Emmp_update_interval=2 -U";
            system::run(&Vec::from_iter(options.split(' ').chain([&*uuid, &device])))?;
        }
        _ => bail!("{device} does not have the file system of this node, and is left as it is"),
    }
    if request.action == DiskAction::Format {
        return Ok(0);
    }
    mount(&device)?;
    let directories = directories(request);
    if fs::exists(DATA_DISK_MARKER)? {
        activate(&device, &directories)?;
    } else if request.action == DiskAction::Mount {
        ensure!(fs::exists(IN_SERVICE)?, "{device} has never been in use");
        activate(&device, &directories)?;
    } else {
        return adopt(&device, &directories);
    }
    Ok(0)
}

fn directories(request: &DiskRequest) -> Vec<&'static str> {
    let masters = MASTER_DIRECTORIES
        .into_iter()
        .filter(|_| request.is_masters);
    [layout::STATE, ROOT].into_iter().chain(masters).collect()
}

fn uuid_of(key: &str) -> String {
    let hex = crate::sha256::of(format!("gatehouse disk {key}"));
    [0..8, 8..12, 12..16, 16..20, 20..32]
        .map(|part| &hex[part])
        .join("-")
}

/// A hypervisor adds and enlarges a device some time after its provider has responded.
fn await_device(DiskRequest { serial, bytes, .. }: &DiskRequest) -> Result<String> {
    const LINKS: &str = "/dev/disk/by-id";
    let deadline = Instant::now() + DEVICE_TIMEOUT;
    loop {
        let link = find_link(system::names(LINKS)?, serial);
        let is_late = Instant::now() >= deadline;
        if let Some(device) = link.map(|name| format!("{LINKS}/{name}")) {
            let shown = device_bytes(&device)?;
            if shown >= *bytes {
                return Ok(device);
            }
            ensure!(
                !is_late,
                "{device} shows {} GiB of its {}: have the cloud stop and start the machine, or replace the node",
                shown >> 30,
                bytes >> 30
            );
        }
        ensure!(
            !is_late,
            "{LINKS} has no disk with the serial number {serial}"
        );
        thread::sleep(Duration::from_millis(500));
    }
}

/// The name of a whole disk among udev's links. It goes into a unit, so it has no special characters. Pure.
fn find_link(names: Vec<String>, serial: &str) -> Option<String> {
    let shown = String::from_iter(serial.chars().take(SERIAL_CHARS));
    let is_plain = |it: char| it.is_ascii_alphanumeric() || "-_.".contains(it);
    let is_disk = |name: &String| {
        let has_serial = name.ends_with(serial) || name.ends_with(&shown);
        let starts_word = |prefix: &str| prefix.ends_with(['-', '_']);
        let prefix = name.rsplit_once(&shown).map(|(prefix, _)| prefix);
        has_serial && prefix.is_some_and(starts_word) && name.chars().all(is_plain)
    };
    names.into_iter().filter(is_disk).min()
}

fn device_bytes(device: &str) -> Result<u64> {
    let real = fs::canonicalize(device)?;
    let name = real.file_name().unwrap_or_default().display();
    // Only a SCSI disk has this file, and learns its new size from it.
    let _ = fs::write(format!("/sys/class/block/{name}/device/rescan"), "1");
    Ok(File::open(device)?.seek(SeekFrom::End(0))?)
}

/// `None` if the device has no signature at all, and an empty text if that has no UUID.
fn read_uuid(device: &str) -> Result<Option<String>> {
    let line = ["blkid", "--probe", "-ovalue", "-sUUID", device];
    let command = Command {
        line: line.map(str::to_owned).into(),
        seconds: DEVICE_TIMEOUT.as_secs(),
        ..Command::default()
    };
    let end = run::run(&command, || false);
    match end.status {
        Some(0) => Ok(Some(end.stdout.trim().to_owned())),
        Some(2) => Ok(None),
        _ => bail!("cannot probe {device}: {}", run::complaint(&end)),
    }
}

fn mount(device: &str) -> Result<()> {
    system::create_directory(MOUNT_POINT)?;
    if system::run(&["mountpoint", "--quiet", MOUNT_POINT]).is_err() {
        system::run(&["mount", "-text4", device, MOUNT_POINT])
            .context("another machine still writes to the disk, or it is damaged: see `dmesg`")?;
    }
    // It does nothing if the file system fills the device.
    system::run(&["resize2fs", device]).map(drop)
}

fn adopt(device: &str, directories: &[&str]) -> Result<u64> {
    if fs::exists(CONTENT)? {
        ensure!(
            fs::exists(COPYING)? && !fs::exists(IN_SERVICE)?,
            "{device} has the data of another host, and is left as it is"
        );
        Deletion::decide(Asset::StagedCopy, CONTENT, ORIGINAL_EXISTS)?.remove_directory()?;
    }
    let disk = statvfs(MOUNT_POINT)?;
    let available = disk.blocks_available() * disk.fragment_size();
    let missing = (size_of(directories)? + MARGIN_BYTES).saturating_sub(available);
    if missing > 0 {
        return Ok(missing);
    }
    write(COPYING, "")?;
    let is_running = |unit: &&str| run::system(&["systemctl", "is-active", unit], 60).is_ok();
    let running = Vec::from_iter(SERVICES.into_iter().filter(is_running));
    let result = stop(&running)
        .and_then(|()| directories.iter().try_for_each(|it| copy(it)))
        .and_then(|()| activate(device, directories));
    let started = running
        .iter()
        .rev()
        .map(|unit| system::run(&["systemctl", "start", "--no-block", unit]).map(drop));
    started.fold(result, Result::and).map(|()| 0)
}

/// Images count with their whole size, which is reserved again on the disk.
fn size_of(directories: &[&str]) -> Result<u64> {
    let existing = directories.iter().filter(|it| Path::new(it).exists());
    let size = |directory: &&str| {
        let listed = system::run(&["du", "-sxbH", directory])?;
        let bytes = listed.split_whitespace().next().unwrap_or_default();
        anyhow::Ok(bytes.parse::<u64>()?)
    };
    existing.map(size).sum()
}

fn stop(running: &[&str]) -> Result<()> {
    for unit in running {
        system::run(&["systemctl", "stop", unit])?;
    }
    shutdown::unmount_volumes()
}

fn copy(directory: &str) -> Result<()> {
    let (source, target) = (format!("{directory}/."), format!("{CONTENT}{directory}"));
    if !fs::exists(directory)? {
        // Services without privileges enter these, whatever the agent's umask is.
        system::run(&["install", "--directory", directory])?;
    }
    system::create_directory(&target)?;
    system::run(&["cp", "-ax", "--sparse=always", &source, &target])?;
    system::run(&["sync", "--file-system", MOUNT_POINT]).map(drop)
}

/// Makes the disk's directories the current ones, now and after each boot.
fn activate(device: &str, directories: &[&str]) -> Result<()> {
    if !fs::exists(DATA_DISK_MARKER)? {
        let path = format!("{}/{DATA_DISK_UNIT}", layout::UNITS);
        write(&path, &unit(device, directories))?;
        system::run(&["systemctl", "enable", DATA_DISK_UNIT])?;
        system::run(&["sync", "--file-system", layout::UNITS])?;
        write(DATA_DISK_MARKER, "")?;
    }
    system::run(&["systemctl", "start", DATA_DISK_UNIT]).map(drop)
}

/// It does nothing before the marker exists, and can be started again after a failure. Pure.
fn unit(device: &str, directories: &[&str]) -> String {
    let services = SERVICES.join(" ");
    let seconds = DEVICE_TIMEOUT.as_secs();
    let bind = |directory: &&str| {
        let source = format!("{CONTENT}{directory}");
        format!(
            "ExecStart=/bin/sh -c '[ {directory} -ef {source} ] || (mkdir -p {directory} && mount --bind {source} {directory})'\n"
        )
    };
    let binds = String::from_iter(directories.iter().map(bind));
    format!(
        "[Unit]
Description=Data disk of this node
ConditionPathExists={DATA_DISK_MARKER}
Before={services}

[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=timeout {seconds} sh -c 'until [ -e {device} ]; do sleep 1; done'
ExecStart=/bin/sh -c 'mountpoint --quiet {MOUNT_POINT} || mount -text4 {device} {MOUNT_POINT}'
ExecStart=/bin/sh -c 'touch {IN_SERVICE} && sync --file-system {MOUNT_POINT}'
{binds}
[Install]
WantedBy=multi-user.target
RequiredBy={services}
"
    )
}

fn write(path: &str, text: &str) -> Result<()> {
    let mut file = Replacement::begin(path.as_ref(), 0o644)?;
    file.write_all(text.as_bytes())?;
    Ok(file.finish()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_is_found_by_its_serial_number_on_each_bus_and_never_a_partition() {
        let serial = "0b3e1f52-7c1d-4e0a-9a55-3f6d2c8e41b7";
        for (name, is_found) in [
            ("virtio-0b3e1f52-7c1d-4e0a-9".to_owned(), true),
            (format!("scsi-0QEMU_QEMU_HARDDISK_{serial}"), true),
            ("virtio-0b3e1f52-7c1d-4e0a-9-part1".to_owned(), false),
            (format!("scsi-0QEMU_QEMU_HARDDISK_{serial}-part1"), false),
            (format!("scsi-$(reboot)_{serial}"), false),
            ("virtio-0b3e1f52-7c1d-4e0a-8".to_owned(), false),
        ] {
            let found = find_link(vec![name.clone()], serial);
            assert_eq!(found.is_some(), is_found, "{name}");
        }
        assert_eq!(find_link(vec!["scsi-0DO_Volume_12".to_owned()], "2"), None);
    }
}
