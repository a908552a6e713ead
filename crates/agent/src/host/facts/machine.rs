//! The machine itself.

use std::fs;
use std::net::IpAddr;
use std::os::unix::fs::MetadataExt as _;
use std::thread;
use std::time::SystemTime;

use nix::ifaddrs::getifaddrs;
use nix::sys::statvfs::statvfs;
use nix::sys::utsname::uname;

use super::super::tree::Tree;
use super::kernel;
use crate::facts::{Load, Machine};
use crate::layout;
use crate::release::{BINARIES, GatehouseRelease};

pub(in crate::host) fn look(tree: &Tree) -> Machine {
    let text = |path: &str| {
        let place = tree.at(path).ok();
        place
            .and_then(|it| fs::read_to_string(it).ok())
            .unwrap_or_default()
    };
    let kernel = uname().ok();
    let kernel = |part: fn(&nix::sys::utsname::UtsName) -> &std::ffi::OsStr| {
        let part = kernel.as_ref().map(part).unwrap_or_default();
        part.to_string_lossy().into_owned()
    };
    let free = tree.at("/var/lib").ok().and_then(|it| statvfs(&it).ok());
    let clock_ms = daemon::timestamp::unix_millis(SystemTime::now());
    Machine {
        name: kernel(|it| it.nodename()),
        architecture: kernel(|it| it.machine()),
        kernel: kernel(|it| it.release()),
        system: system(&text("/etc/os-release")),
        cpus: thread::available_parallelism().map_or(0, |it| u32::try_from(it.get()).unwrap_or(0)),
        memory_bytes: memory(&text("/proc/meminfo"), "MemTotal:"),
        free_bytes: free.map_or(0, |it| it.blocks_available() * it.fragment_size()),
        swap_bytes: swap(&text("/proc/swaps")),
        clock_ms,
        boot: text("/proc/sys/kernel/random/boot_id").trim().to_owned(),
        needs_reboot: needs_reboot(tree, &text("/proc/stat")),
        cgroups: cgroups(&text("/proc/cgroups")),
        lacks: kernel::lacks(tree),
        addresses: addresses(),
        load: cpu_ticks(&text("/proc/stat")).map(|(busy_ticks, total_ticks)| Load {
            busy_ticks,
            total_ticks,
            available_memory_bytes: memory(&text("/proc/meminfo"), "MemAvailable:"),
            disk_bytes: free.map_or(0, |it| it.blocks() * it.fragment_size()),
        }),
        release: release(tree),
    }
}

fn release(tree: &Tree) -> Option<GatehouseRelease> {
    let paths = BINARIES
        .iter()
        .filter_map(|it| tree.at(&layout::program(it)).ok());
    // Opening a named pipe would block.
    let files = paths
        .filter(|it| it.is_file())
        .filter_map(|it| fs::File::open(it).ok());
    files.map(GatehouseRelease::of).max()
}

/// The busy and the total time of all CPUs. The columns after `steal` are part of the first two (`proc_stat(5)`).
fn cpu_ticks(stat: &str) -> Option<(u64, u64)> {
    let columns = stat
        .lines()
        .next()?
        .strip_prefix("cpu ")?
        .split_whitespace();
    let ticks: Vec<u64> = columns
        .take(8)
        .map(|it| it.parse().ok())
        .collect::<Option<_>>()?;
    let total: u64 = ticks.iter().sum();
    let idle_or_waiting: u64 = ticks.get(3..5)?.iter().sum();
    Some((total - idle_or_waiting, total))
}

/// Without unattended-upgrades, Debian's kernel packages do not create the flag file.
fn needs_reboot(tree: &Tree, stat: &str) -> bool {
    let booted = stat
        .lines()
        .find_map(|it| it.strip_prefix("btime ")?.parse::<i64>().ok());
    let files = tree.at("/boot").ok().and_then(|it| fs::read_dir(it).ok());
    let mut kernels = files
        .into_iter()
        .flatten()
        .flatten()
        .filter(|it| it.file_name().to_string_lossy().starts_with("vmlinuz-"));
    tree.at("/run/reboot-required").is_ok_and(|it| it.exists())
        || kernels.any(|it| {
            it.metadata()
                .ok()
                .zip(booted)
                .is_some_and(|(file, booted)| file.ctime() > booted)
        })
}

fn system(release: &str) -> String {
    let name = release
        .lines()
        .find_map(|it| it.strip_prefix("PRETTY_NAME="));
    name.unwrap_or_default().trim_matches('"').to_owned()
}

pub(super) fn memory(meminfo: &str, key: &str) -> u64 {
    let total = meminfo.lines().find_map(|it| it.strip_prefix(key));
    let kilobytes = total.and_then(|it| it.trim().trim_end_matches(" kB").parse::<u64>().ok());
    kilobytes.unwrap_or_default() * 1024
}

/// Sizes stand in the third column, in KiB, below a heading.
fn swap(swaps: &str) -> u64 {
    let sizes = swaps.lines().skip(1);
    let sizes = sizes.filter_map(|it| it.split_whitespace().nth(2)?.parse::<u64>().ok());
    sizes.sum::<u64>() * 1024
}

/// A controller that is bound to a hierarchy of version 1 has its number; version 2 is 0.
fn cgroups(table: &str) -> u32 {
    let memory = table.lines().find(|it| it.starts_with("memory\t"));
    match memory.and_then(|it| it.split('\t').nth(1)) {
        Some("0") | None => 2,
        Some(_) => 1,
    }
}

/// Those that others may use.
fn addresses() -> Vec<IpAddr> {
    let Ok(found) = getifaddrs() else {
        return Vec::new();
    };
    let mut addresses: Vec<IpAddr> = found
        // It only mirrors the host's own.
        .filter(|it| it.interface_name != crate::tunnel::DEVICE)
        .filter_map(|it| {
            let address = it.address?;
            let v4 = address.as_sockaddr_in().map(|it| it.ip().into());
            v4.or_else(|| address.as_sockaddr_in6().map(|it| it.ip().into()))
        })
        .filter(|it| match it {
            IpAddr::V4(it) => !it.is_loopback(),
            IpAddr::V6(it) => !it.is_loopback() && !it.is_unicast_link_local(),
        })
        .collect();
    addresses.sort_unstable();
    addresses.dedup();
    addresses
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_kernels_tables_are_understood() {
        assert_eq!(
            memory("MemTotal:       24684084 kB\nMemFree: 1 kB\n", "MemTotal:"),
            24_684_084 << 10
        );
        let swaps = "Filename\tType\tSize\tUsed\tPriority\n/dev/sda2 partition\t1024\t0\t-2\n/f file 2048 0 -3\n";
        assert_eq!(swap(swaps), 3 << 20);
        assert_eq!(
            cgroups("#subsys_name\thierarchy\tnum_cgroups\tenabled\nmemory\t7\t1\t1\n"),
            1
        );
        assert_eq!(cgroups("memory\t0\t70\t1\n"), 2);
        let release = "NAME=\"Debian\"\nPRETTY_NAME=\"Debian GNU/Linux 12 (bookworm)\"\n";
        assert_eq!(system(release), "Debian GNU/Linux 12 (bookworm)");
    }

    #[test]
    fn this_machine_says_something_of_everything() {
        let machine = look(&Tree::new("/"));
        assert!(machine.cpus > 0 && machine.memory_bytes > 1 << 20 && machine.free_bytes > 0);
        assert!(machine.clock_ms > 1_700_000_000_000 && machine.boot.len() == 36);
        assert!(!machine.kernel.is_empty() && !machine.architecture.is_empty());
    }
}
