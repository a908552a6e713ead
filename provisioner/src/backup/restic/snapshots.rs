//! The restic commands behind [`SnapshotStore`].

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::thread;
use std::time::{Duration, Instant};

use agent::storage::snapshot::StreamFormat;
use anyhow::{Context as _, Result, ensure};
use deletion::Deletion;
use serde::Deserialize;

use super::{NO_REPOSITORY, Restic, output, summary};
use crate::backup::store::{DataPart, SnapshotStore, Stored, snapshots_name};
use crate::host::remote::Pipe;

/// `restic prune` reports the number of snapshots in its fourth line, and writes fifteen before it deletes anything.
const MAX_LINES_BEFORE_COUNT: usize = 8;
/// The IDs on one command line. They take 1.1 MiB of the 2 MiB that Linux usually allows.
const MAX_IDS: usize = 16_000;
/// The time between a bucket's failed check and the one that confirms it.
const RECOVERY_TIME: Duration = Duration::from_secs(20);

impl SnapshotStore for Restic {
    fn generation(&self, number: u32) -> Box<dyn SnapshotStore> {
        Box::new(self.with_generation(number))
    }

    fn location(&self) -> String {
        self.path().display().to_string()
    }

    fn create(&self) -> Result<()> {
        self.run(&["init"]).map(drop)
    }

    fn wait_for_recovery(&self) {
        if self.s3.is_none() {
            self.cancel.repair_backups();
        }
        let start = Instant::now();
        while self.s3.is_some() && start.elapsed() < RECOVERY_TIME && !self.cancel.is_cancelled() {
            thread::sleep(Duration::from_millis(100));
        }
    }

    fn snapshots(&self) -> Result<Option<BTreeSet<String>>> {
        let mut pipe = self.start_briefly(&["list", "snapshots", "--no-lock"])?;
        match output(&mut pipe) {
            Err(_) if pipe.exit_code()? == Some(NO_REPOSITORY) => Ok(None),
            result => {
                let listed = self.finish_briefly(pipe, result)?;
                Ok(Some(listed.lines().map(str::to_owned).collect()))
            }
        }
    }

    fn check(&self, part: Option<DataPart>) -> Result<()> {
        let subset =
            part.map(|DataPart { number, count }| format!("--read-data-subset={number}/{count}"));
        let arguments = ["check", "--no-lock"].into_iter().chain(subset.as_deref());
        let mut pipe = self.start(&Vec::from_iter(arguments))?;
        pipe.allow(self.quota);
        let result = output(&mut pipe).map(drop);
        // restic's log ends with the advice to repair, which deletes whatever cannot be read at that moment.
        pipe.finish(result).or_else(|error| {
            self.cancel.check()?;
            tracing::debug!(error = format!("{error:#}"), "restic check failed");
            anyhow::bail!("`restic check` fails for {}", self.location())
        })
    }

    fn size(&self, snapshots: &BTreeSet<&str>) -> Result<u64> {
        #[derive(Deserialize)]
        struct Stats {
            total_size: u64,
        }
        let stats = |arguments: &[&str]| Ok(summary::<Stats>(&self.run(arguments)?)?.total_size);
        let command = ["stats", "--no-lock", "--json", "--mode=raw-data"];
        let lines = command_lines(&command, snapshots.iter().copied());
        let sum = lines.iter().map(|line| stats(line)).sum::<Result<u64>>()?;
        // Each command counts the data that its snapshots share with those of another.
        Ok(match lines.len() {
            0 | 1 => sum,
            _ => sum.min(stats(&command)?),
        })
    }

    fn pack_bytes(&self) -> Option<u64> {
        let directories = fs::read_dir(self.path().join("data"))
            .ok()
            .filter(|_| self.s3.is_none())?;
        let packs = directories
            .flatten()
            .flat_map(|it| fs::read_dir(it.path()))
            .flatten();
        Some(
            packs
                .filter_map(|it| Some(it.ok()?.metadata().ok()?.len()))
                .sum(),
        )
    }

    fn write(
        &self,
        tag: &str,
        format: Option<StreamFormat>,
        produce: &mut dyn FnMut(&mut dyn Write) -> Result<()>,
    ) -> Result<Stored> {
        let tag = format!("--tag={tag}");
        let mut line = vec!["backup", "--json", "--force", "--stdin", &tag];
        line.extend(["--stdin-filename", file(format)]);
        if format == Some(StreamFormat::Diff) {
            // The worker has compressed it, and the caller reads it back.
            line.extend(["--compression=off", "--no-extra-verify"]);
        }
        let mut pipe = self.start(&line)?;
        pipe.allow(Pipe::allowance_for(self.quota));
        let result = produce(&mut pipe).and_then(|()| summary(&output(&mut pipe)?));
        pipe.finish(result)
    }

    fn read(
        &self,
        snapshot: &str,
        format: Option<StreamFormat>,
        consume: &mut dyn FnMut(&mut dyn Read) -> Result<()>,
    ) -> Result<()> {
        let mut pipe = self.start(&["dump", "--no-lock", "--", snapshot, file(format)])?;
        pipe.allow(Pipe::allowance_for(self.quota));
        consume(&mut pipe)?;
        let result = output(&mut pipe).map(drop);
        pipe.finish(result)
    }

    fn prune(
        &self,
        obsolete: &BTreeSet<String>,
        remaining: usize,
        deletion: Deletion,
    ) -> Result<()> {
        deletion.consume(snapshots_name(obsolete, &self.location()))?;
        self.forget_and_prune(obsolete, remaining)
    }

    fn destroy(&self, deletion: Deletion) -> Result<()> {
        if self.s3.is_none() {
            return Ok(deletion.remove_directory()?);
        }
        deletion.consume(self.location())?;
        self.snapshots()?
            .map_or(Ok(()), |all| self.forget_and_prune(&all, 0))
    }
}

impl Restic {
    /// `restic prune` deletes the data of every snapshot that its own listing lacks (restic/restic#1688), and has no option against
    /// that. It is therefore held at the line with its count, and killed if that is wrong.
    fn forget_and_prune(&self, obsolete: &BTreeSet<String>, remaining: usize) -> Result<()> {
        // This removes only stale locks, as a killed run leaves them.
        self.run(&["unlock"])?;
        for line in command_lines(&["forget"], obsolete.iter().map(String::as_str)) {
            self.run(&line)?;
        }
        let command = self.command(self.program(), &["--quiet=false", "prune"])?;
        let mut pipe = Pipe::start_in_lockstep(command, &self.cancel)?;
        // A prune may rewrite much of the repository.
        pipe.allow(self.quota / 10);
        let mut report = BufReader::new(&mut pipe);
        let result = check_count(&mut report, remaining)
            .and_then(|()| Ok(io::copy(&mut report, &mut io::sink())?))
            .and_then(|_| output(&mut pipe).map(drop));
        pipe.finish(result)
    }
}

/// Reads the report of `restic prune` up to the number of snapshots, and no further.
fn check_count(report: impl BufRead, expected: usize) -> Result<()> {
    let count_in = |line: String| {
        let rest = line.strip_prefix("finding data that is still in use for ")?;
        rest.split(' ').next()?.parse::<usize>().ok()
    };
    let lines = report.lines().map_while(Result::ok);
    let listed = lines.take(MAX_LINES_BEFORE_COUNT).find_map(count_in);
    let listed =
        listed.context("`restic prune` did not report its snapshots, so no data was deleted")?;
    ensure!(
        listed == expected,
        "the store lists {listed} snapshots in place of {expected}, so no data was deleted: check the store"
    );
    Ok(())
}

/// The one file of a snapshot.
fn file(format: Option<StreamFormat>) -> &'static str {
    match format {
        None => "/volume.tar",
        Some(StreamFormat::Btrfs) => "/volume.btrfs",
        Some(StreamFormat::Diff) => "/volume.diff.zst",
    }
}

/// The commands that together name these snapshots. The IDs are whole, because restic searches all snapshots for each prefix.
fn command_lines<'a>(command: &[&'a str], ids: impl Iterator<Item = &'a str>) -> Vec<Vec<&'a str>> {
    let ids = Vec::from_iter(ids);
    let lines = ids.chunks(MAX_IDS).map(|some| [command, some].concat());
    lines.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_snapshots_of_a_thousand_claims_fit_on_their_command_lines() {
        let ids = Vec::from_iter((0..120_000).map(|number| format!("{number:064}")));
        let lines = command_lines(&["forget"], ids.iter().map(String::as_str));
        assert!(lines.iter().flat_map(|line| &line[1..]).eq(&ids));
        for line in lines {
            let status = std::process::Command::new("true").args(line).status();
            assert!(status.unwrap().success());
        }
        assert!(command_lines(&["stats"], [].into_iter()).is_empty());
    }

    #[test]
    fn a_prune_continues_only_after_it_has_reported_the_expected_snapshots() {
        let report = "loading indexes...\nfinding data that is still in use for 12 snapshots\n";
        assert!(check_count(report.as_bytes(), 12).is_ok());
        assert!(check_count(report.as_bytes(), 13).is_err());
        assert!(check_count(("other\n".repeat(8) + report).as_bytes(), 12).is_err());
    }
}
