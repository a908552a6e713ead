//! A static volume's files, as a tar archive.

use std::fs::File;
use std::io::{Seek as _, Write};

use anyhow::Result;

use crate::storage::volume::ROOT;
use crate::storage::{stream, system};

/// The bytes that its files take on the disk.
pub(super) fn usage(path: &str) -> Result<u64> {
    // du fails if a file is deleted meanwhile, and still prints the sum.
    let usage = system::run(&["sh", "-c", r#"cd "$0" && du -sxB1 . | cut -f1"#, path])?;
    Ok(usage.trim().parse()?)
}

pub(super) fn archive(path: &str, output: &mut dyn Write) -> Result<()> {
    // The order and the headers are stable, so that unchanged files deduplicate.
    let flags = "tar --create --sparse --xattrs --numeric-owner --one-file-system --sort=name --format=posix \
                 --pax-option=exthdr.name=%d/PaxHeaders/%f,delete=atime,delete=ctime --directory";
    let line = Vec::from_iter(flags.split(' ').chain([path, "."]));
    system::read_command(&line, |it| stream::copy(it, output, |_| Ok(())).map(drop))
}

/// A temporary file with the archive.
pub(super) fn local_copy(path: &str) -> Result<File> {
    let mut copy = tempfile::tempfile_in(ROOT).or_else(|_| tempfile::tempfile_in("/var/lib"))?;
    archive(path, &mut copy)?;
    copy.rewind()?;
    Ok(copy)
}
