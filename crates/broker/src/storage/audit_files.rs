//! The audit log's own files, one for each day that has entries. No other log and no amount of entries shortens their retention.

use std::fs::File;
use std::io::{self, Write as _};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use daemon::files::LogFile;
use daemon::timestamp::date;

use super::backups;

/// In the broker's `state`.
pub const DIRECTORY: &str = "audit-log";
/// Files are counted, not dated, so that a clock which jumps ahead deletes one at most.
const KEPT_DAYS: usize = 90;
const EXTENSION: &str = ".jsonl";

/// Appends to the file of the current day.
pub(crate) struct AuditFiles {
    directory: PathBuf,
    /// The name of the last file that was written.
    current: String,
}

impl AuditFiles {
    pub(crate) fn new(state: &Path) -> Self {
        Self {
            directory: state.join(DIRECTORY),
            current: String::new(),
        }
    }

    /// Appends a line. The first one of a day also deletes the files that have expired.
    pub(crate) fn append(&mut self, time: SystemTime, line: &str) -> io::Result<()> {
        let name = format!("{}{EXTENSION}", date(time));
        backups::create_directory(&self.directory)?;
        let path = self.directory.join(&name);
        let mut file = LogFile::open(&path)?;
        // A full disk or a crash may have left half a line.
        let separator = if ends_within_a_line(&path)? { "\n" } else { "" };
        file.write_all(format!("{separator}{line}\n").as_bytes())?;
        if name != self.current {
            self.current = name;
            if let Err(error) = self.delete_expired() {
                tracing::warn!(%error, "cannot delete the audit log's expired files");
            }
        }
        Ok(())
    }

    fn delete_expired(&self) -> io::Result<()> {
        let names = backups::names(&self.directory)?;
        let earlier = names
            .iter()
            .rev()
            .filter(|name| name.ends_with(EXTENSION) && **name < self.current);
        earlier
            .skip(KEPT_DAYS)
            .try_for_each(|name| backups::remove_file(&self.directory.join(name)))
    }
}

fn ends_within_a_line(path: &Path) -> io::Result<bool> {
    let file = File::open(path)?;
    let mut last = *b"\n";
    if let Some(offset) = file.metadata()?.len().checked_sub(1) {
        file.read_exact_at(&mut last, offset)?;
    }
    Ok(last != *b"\n")
}

#[cfg(test)]
mod tests {
    use daemon::timestamp::from_unix_seconds;

    use super::*;

    #[test]
    fn half_a_line_does_not_damage_the_next() {
        let state = tempfile::tempdir().unwrap();
        let path = state.path().join(DIRECTORY).join("1970-01-01.jsonl");
        let mut files = AuditFiles::new(state.path());
        files.append(SystemTime::UNIX_EPOCH, "{}").unwrap();
        std::fs::write(&path, "{").unwrap();
        files.append(SystemTime::UNIX_EPOCH, "{}").unwrap();
        assert_eq!(std::fs::read_to_string(path).unwrap(), "{\n{}\n");
    }

    #[test]
    fn ninety_days_stay_whatever_the_clock_does() {
        let state = tempfile::tempdir().unwrap();
        let mut files = AuditFiles::new(state.path());
        for day in (10_000..10_100).chain([20_000, 0]) {
            for _ in 0..2 {
                files.append(from_unix_seconds(day * 86_400), "{}").unwrap();
            }
        }
        let directory = state.path().join(DIRECTORY);
        let names = Vec::from_iter(backups::names(&directory).unwrap());
        assert_eq!(names.len(), 92);
        assert_eq!(names[1], "1997-05-29.jsonl");
        assert_eq!(
            std::fs::read_to_string(directory.join(&names[1])).unwrap(),
            "{}\n{}\n"
        );
    }
}
