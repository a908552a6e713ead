//! Measures a process against its limits.

#![forbid(unsafe_code)]

use std::collections::HashMap;
use std::fs;
use std::io::{self, ErrorKind, Read as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::Instant;

use crate::{Error, Sandbox};

const MAX_FILES: usize = 1000;
const MAX_THREADS: u64 = 128;
const MAX_MAPS_BYTES: u64 = 1 << 20;

pub(crate) fn check(sandbox: &Sandbox<'_>, pid: u32) -> Result<(), Error> {
    // The main thread may exit before the others, and then reports nothing.
    let threads = fs::read_dir(format!("/proc/{pid}/task"))?.flatten();
    let mut statuses = threads.filter_map(|it| {
        let status = fs::read(it.path().join("status")).ok()?;
        Some((it.path(), String::from_utf8_lossy(&status).into_owned()))
    });
    let live = statuses.find(|it| field(&it.1, "VmSize:") > 0);
    let (thread, status) = live.unzip();
    let status = status.unwrap_or_default();
    let memory_kib = ["RssAnon:", "VmSwap:", "VmPTE:"].map(|it| field(&status, it));

    let mut sizes = file_sizes(sandbox)?;
    // A deleted file takes space while it is open.
    let descriptors = thread
        .as_ref()
        .and_then(|it| fs::read_dir(it.join("fd")).ok());
    let open = descriptors.into_iter().flatten().flatten();
    let open = open.filter_map(|it| fs::metadata(it.path()).ok());
    sizes.extend(
        open.filter(|it| it.nlink() == 0)
            .map(|it| (it.ino(), it.len())),
    );

    let limits = [
        ("time", Instant::now() >= sandbox.deadline),
        (
            "memory",
            memory_kib.iter().sum::<u64>() * 1024 > sandbox.memory_bytes,
        ),
        ("thread", field(&status, "Threads:") > MAX_THREADS),
        ("disk", sizes.values().sum::<u64>() > sandbox.disk_bytes),
        (
            "disk",
            thread.is_some_and(|it| may_map_deleted_file(&it, sandbox.directory)),
        ),
    ];
    let exceeded = limits.into_iter().find(|it| it.1);
    exceeded.map_or(Ok(()), |it| Err(Error::Limit(it.0)))
}

fn field(status: &str, name: &str) -> u64 {
    let value = status.lines().find_map(|it| it.strip_prefix(name));
    value
        .and_then(|it| it.split_whitespace().next()?.parse().ok())
        .unwrap_or(0)
}

/// Such a file takes space too, but cannot be measured.
fn may_map_deleted_file(thread: &Path, directory: &Path) -> bool {
    let mut maps = Vec::new();
    // This fails if the thread has just exited.
    let _ = fs::File::open(thread.join("maps"))
        .and_then(|it| it.take(MAX_MAPS_BYTES).read_to_end(&mut maps));
    let name = directory.file_name().unwrap_or_default().to_string_lossy();
    let is_deleted = |line: &str| line.ends_with("(deleted)") && line.contains(&*name);
    maps.len() as u64 == MAX_MAPS_BYTES || String::from_utf8_lossy(&maps).lines().any(is_deleted)
}

/// By inode.
fn file_sizes(sandbox: &Sandbox<'_>) -> Result<HashMap<u64, u64>, Error> {
    let (mut sizes, mut pending) = (HashMap::new(), vec![sandbox.directory.to_owned()]);
    let mut count = 0;
    while let Some(directory) = pending.pop() {
        for entry in unless_deleted(fs::read_dir(directory))?
            .into_iter()
            .flatten()
        {
            count += 1;
            if count > MAX_FILES {
                return Err(Error::Limit("file"));
            }
            let entry = entry?;
            match unless_deleted(entry.metadata())? {
                Some(it) if it.is_dir() => pending.push(entry.path()),
                file => sizes.extend(file.map(|it| (it.ino(), it.len()))),
            }
        }
    }
    Ok(sizes)
}

fn unless_deleted<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}
