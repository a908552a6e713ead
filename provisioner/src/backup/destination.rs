//! Where a backup goes: to a file, into a folder that keeps the last ones, or to a program. None of them gets half of one.

use std::fs::{self, DirBuilder};
use std::io::{self, Seek as _, Write};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Context as _, Result, ensure};
use daemon::files::Replacement;
use daemon::timestamp::rfc3339;
use deletion::{Asset, Deletion, Expiry, Reason};

/// How many backups of one cluster stay in a folder.
pub(crate) const KEPT: usize = 7;

/// Has `take` write a file, which is at `place` only once it is whole.
///
/// # Errors
/// Those of `take`, or the file cannot be written.
pub(crate) fn file<T>(place: &Path, take: impl FnOnce(&mut dyn Write) -> Result<T>) -> Result<T> {
    let name = || place.display().to_string();
    let mut file = Replacement::begin(place, 0o600).with_context(name)?;
    let taken = take(&mut file)?;
    file.finish().with_context(name)?;
    Ok(taken)
}

/// As [`file`], named after the cluster and the moment. Then the oldest of that cluster go.
///
/// # Errors
/// As [`file`], or the folder cannot be made or read.
pub(crate) fn folder<T>(
    folder: &Path,
    cluster: &str,
    now: SystemTime,
    take: impl FnOnce(&mut dyn Write) -> Result<T>,
) -> Result<T> {
    let name = || folder.display().to_string();
    let mut builder = DirBuilder::new();
    let made = builder.recursive(true).mode(0o700).create(folder);
    made.with_context(name)?;
    let new = folder.join(file_name(cluster, now));
    let taken = file(&new, take)?;
    forget_old(folder, cluster, &new).with_context(name)?;
    Ok(taken)
}

/// The name that [`folder`] gives to a backup.
pub(crate) fn file_name(cluster: &str, now: SystemTime) -> String {
    format!("{cluster}-{}.backup", rfc3339(now))
}

/// Starts a program with the backup as its standard input, and not before that is whole: a program takes the end of its input
/// for the end of the backup, and would put what was cut off in place of the last good one. Until then it lies in `spool`,
/// without a name.
///
/// # Errors
/// Those of `take`, or the program fails. Its arguments are not told, since they may hold a password.
pub(crate) fn program<T>(
    command: &[String],
    spool: &Path,
    take: impl FnOnce(&mut dyn Write) -> Result<T>,
) -> Result<T> {
    let (program, arguments) = command.split_first().context("`backup.command` is empty")?;
    let mut file = tempfile::tempfile_in(spool).with_context(|| spool.display().to_string())?;
    let taken = take(&mut file)?;
    file.rewind()?;
    let status = Command::new(program).args(arguments).stdin(file).status();
    let status = status.with_context(|| format!("run {program} (`backup.command`)"))?;
    ensure!(status.success(), "{program} failed with {status}");
    Ok(taken)
}

/// The cluster's backups in a directory that [`folder`] has written, oldest first.
pub(crate) fn list(directory: &Path, cluster: &str) -> io::Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        let name = path.file_name().and_then(|it| it.to_str());
        if name.is_some_and(|it| is_of(cluster, it)) {
            files.push(path);
        }
    }
    files.sort();
    Ok(files)
}

/// Names tell their age. The new one stays also where a wrong clock has dated others later.
fn forget_old(folder: &Path, cluster: &str, new: &Path) -> io::Result<()> {
    let mut others = list(folder, cluster)?;
    others.retain(|it| it != new);
    let mut old = others.iter().rev().skip(KEPT - 1);
    old.try_for_each(|file| {
        Deletion::decide(Asset::BackupFile, file, Reason::Expired(Expiry::Retention))?.remove_file()
    })
}

/// Whether [`folder`] gives such a name to this cluster's backups. Those of `acme-2` begin as those of `acme` do.
pub(super) fn is_of(cluster: &str, name: &str) -> bool {
    let form = |text: &str| text.replace(|it: char| it.is_ascii_digit(), "0");
    name.strip_prefix(cluster)
        .and_then(|it| it.strip_prefix('-')?.strip_suffix(".backup"))
        .is_some_and(|moment| form(moment) == form(&rfc3339(UNIX_EPOCH)))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use anyhow::bail;

    use super::*;

    fn whole(output: &mut dyn Write) -> Result<()> {
        Ok(output.write_all(b"whole")?)
    }

    fn cut_off(output: &mut dyn Write) -> Result<()> {
        output.write_all(b"wh")?;
        bail!("etcd has gone")
    }

    /// Day 1 is the first of January 2026.
    fn take_on(day: u64, cluster: &str, place: &Path) {
        let moment = UNIX_EPOCH + Duration::from_secs((20_453 + day) * 86_400);
        folder(place, cluster, moment, whole).unwrap();
    }

    /// The days of January of which this cluster has a backup.
    fn days(cluster: &str, place: &Path) -> Vec<u64> {
        let name = |day: &u64| format!("{cluster}-2026-01-{day:02}T00:00:00.000000Z.backup");
        (1..=31)
            .filter(|it| place.join(name(it)).exists())
            .collect()
    }

    #[test]
    fn a_folder_keeps_the_last_seven_of_each_cluster_and_all_else() {
        let place = tempfile::tempdir().unwrap();
        let by_hand = place.path().join("acme-2025-before-the-move.backup");
        fs::write(&by_hand, "whole").unwrap();
        let clusters = ["acme-2", "acme-27", "acme-2026", "acme"];
        for day in 1..=9 {
            for cluster in clusters {
                take_on(day, cluster, place.path());
            }
        }
        for cluster in clusters {
            let kept = days(cluster, place.path());
            assert_eq!(kept, [3, 4, 5, 6, 7, 8, 9], "{cluster}");
        }
        assert!(by_hand.exists());
    }

    #[test]
    fn a_new_backup_stays_when_the_clock_has_gone_back() {
        let place = tempfile::tempdir().unwrap();
        for day in (21..=27).chain([1]) {
            take_on(day, "acme", place.path());
        }
        assert_eq!(days("acme", place.path()), [1, 22, 23, 24, 25, 26, 27]);
    }

    #[test]
    fn a_program_is_not_started_for_a_backup_that_is_cut_off() {
        let place = tempfile::tempdir().unwrap();
        let last = place.path().join("last");
        let command = ["sh", "-c", "cat >\"$0\"", last.to_str().unwrap()].map(str::to_owned);
        program(&command, place.path(), whole).unwrap();
        program(&command, place.path(), cut_off).unwrap_err();
        assert_eq!(fs::read_to_string(&last).unwrap(), "whole");
        assert_eq!(fs::read_dir(place.path()).unwrap().count(), 1);
    }

    #[test]
    fn a_program_that_fails_is_named_without_its_arguments() {
        let place = tempfile::tempdir().unwrap();
        for name in ["false", "/no/such/program"] {
            let command = [name, "s3cret"].map(str::to_owned);
            let error = program(&command, place.path(), whole).unwrap_err();
            let told = format!("{error:#}");
            assert!(told.contains(name) && !told.contains("s3cret"), "{told}");
        }
    }
}
