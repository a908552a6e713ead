//! A host as a virtual machine, for what namespaces cannot have of their own: Debian's kernel with its modules, AppArmor and
//! control groups of version 2. The processor is emulated, so that it runs wherever the tests do, and slowly.

use std::io::{self, Write as _};
use std::net::IpAddr;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, bail, ensure};

use super::disk::Disk;
use super::root::MARKER;
use super::ssh::Keys;
use crate::hosts::namespace::{Host, Namespace};
use crate::process::Process;
use crate::program;
use crate::tool::Tool;

/// In the folder of a host's disk and in its namespace, which gives up its addresses and becomes the machine's cable. `$0` is
/// the root that `tests/host/qemu.sh` makes.
const PREPARE: &str = r#"
    cp -a "$0" whole
    cp -a upper/. whole
    rm -f whole/etc/ld.so.preload
    mkfs.ext4 -q -d whole image 8G
    rm -r whole
    ip address flush dev eth0
    ip tuntap add card mode tap
    ip link add cable up type bridge
    ip link set eth0 master cable
    ip link set card up master cable
"#;

/// The disk is thrown away afterwards, so no write waits for the real one (`cache=unsafe`).
const MACHINE: &str = "-nodefaults -display none -serial stdio -accel tcg -smp 2 -m 4G -device virtio-rng-pci \
    -monitor unix:monitor,server,nowait \
    -drive file=image,format=raw,if=virtio,cache=unsafe \
    -netdev tap,id=card,ifname=card,script=no,downscript=no";

/// The options after `quiet` avoid what is slow in emulation, above all the HPET, which Go programs would read constantly.
const KERNEL_OPTIONS: &str = "root=/dev/vda rw console=ttyS0 net.ifnames=0 quiet \
    mitigations=off tsc=reliable clocksource=tsc init_on_alloc=0 systemd.ssh_auto=no";

/// The system of a virtual machine.
#[derive(Clone, Copy, Debug)]
pub enum DebianRelease {
    /// Debian 12, whose kernel is the oldest supported one.
    Bookworm,
    /// Debian 13.
    Trixie,
}

impl DebianRelease {
    /// The name of its root, for `./x download`.
    fn root_name(self) -> &'static str {
        match self {
            Self::Bookworm => "qemu-bookworm",
            Self::Trixie => "qemu-trixie",
        }
    }
}

#[derive(Debug)]
pub(crate) struct Qemu {
    /// Its log is the machine's console.
    pub(crate) process: Process,
    /// From where SSH reaches it: there is no other way in.
    from: Namespace,
    monitor: PathBuf,
}

impl Qemu {
    pub(crate) fn start(
        disk: &Disk,
        host: &Host,
        release: DebianRelease,
        from: &Namespace,
    ) -> Result<Self> {
        let name = release.root_name();
        let root = program::build_folder()?.join("hosts").join(name);
        ensure!(
            root.join(MARKER).exists(),
            "{} is missing: run `./x download {name}`",
            root.display()
        );
        let inside = Some(&host.namespace);
        let prepare = Tool::new("sh").args(["-ec", PREPARE]).args([&root]);
        prepare.folder(disk.folder()).namespace(inside).succeed()?;
        let mut command = Command::new("qemu-system-x86_64");
        command.current_dir(disk.folder()).args(MACHINE.split(' '));
        command.arg("-device").arg(network_card(host.v4)?);
        command.arg("-kernel").arg(root.join("vmlinuz"));
        command.arg("-initrd").arg(root.join("initrd.img"));
        command.args(["-append", KERNEL_OPTIONS]);
        Ok(Self {
            process: Process::start("qemu", command, inside, disk.folder())?,
            from: from.clone(),
            monitor: disk.folder().join("monitor"),
        })
    }

    /// Runs a command of QEMU's monitor, which must print no error.
    pub(crate) fn control(&self, command: &str) -> Result<()> {
        let mut socket = UnixStream::connect(&self.monitor)?;
        writeln!(socket, "{command}")?;
        socket.shutdown(std::net::Shutdown::Write)?;
        let output = io::read_to_string(socket)?;
        ensure!(!output.contains("Error"), "{command}: {output}");
        Ok(())
    }

    /// A command in the machine.
    pub(crate) fn tool(&self, keys: &Keys, host: &Host, command: &[&str]) -> Tool {
        let quoted = |word: &&str| format!("'{}'", word.replace('\'', r"'\''"));
        let words: Vec<String> = command.iter().map(quoted).collect();
        keys.ssh(host.v4, &words.join(" "))
            .namespace(Some(&self.from))
            .patience(Duration::from_secs(600))
    }
}

/// QEMU gives every machine the same MAC address by default, and the machines share a segment.
fn network_card(address: IpAddr) -> Result<String> {
    let IpAddr::V4(address) = address else {
        bail!("{address} is not an IPv4 address");
    };
    let octets = address.octets().map(|it| format!("{it:02x}"));
    Ok(format!(
        "virtio-net-pci,netdev=card,romfile=,mac=52:54:{}",
        octets.join(":")
    ))
}
