//! A member's data directory: whether it is usable, and how it is moved aside and later pruned.

use std::time::{SystemTime, UNIX_EPOCH};

use agent::call::Call;
use agent::facts::{Facts, FileFact};
use agent::protocol::{NewFile, Source};
use agent::sha256;
use anyhow::Result;
use daemon::timestamp::rfc3339;

use crate::host::site::Site;
use crate::model::render::etcd::{DATA, MEMBER, SEALED, STATE, UNIT, WAL};

const OLD_DATA: &str = "etcd-old-data";
const LOG_FILE: &str = "etcd-log-file";

/// How many old data directories stay on a master.
const RETAINED: usize = 2;

/// Asks for the directories that were moved aside, and for one file of the write-ahead log.
pub(crate) fn questions() -> [(String, Call); 2] {
    let find = |directory: &str, test: &[&str]| {
        let line = [&["find", "-H", directory, "-maxdepth", "1"], test].concat();
        Call::Command(line.into_iter().map(str::to_owned).collect())
    };
    [
        (OLD_DATA, find(STATE, &["-path", &aside("*")])),
        (LOG_FILE, find(WAL, &["-name", "*.wal", "-print", "-quit"])),
    ]
    .map(|(name, line)| (name.to_owned(), line))
}

fn aside(time: &str) -> String {
    format!("{DATA}.before-{time}")
}

/// The path for data that is set aside now.
pub(super) fn new_aside_path() -> String {
    aside(&rfc3339(SystemTime::now()))
}

/// Whether a member can restart from this host's data. etcd decides by the write-ahead log; a failed start leaves other files.
#[must_use]
pub(crate) fn has_data(facts: &Facts) -> bool {
    let is_there = matches!(
        facts.files.get(WAL),
        Some(FileFact::Folder { empty: false } | FileFact::Link(_))
    );
    // The directory may hold only a preallocated file. Without an answer, it counts as data.
    is_there && facts.answer(LOG_FILE) != Some("")
}

fn is_sealed(facts: &Facts) -> bool {
    let sealed = sha256::of(SEALED);
    matches!(facts.files.get(MEMBER), Some(FileFact::File { sha256, .. }) if *sha256 == sealed)
}

/// Whether this host would found or join a cluster if its data were lost.
pub(super) fn needs_seal(facts: &Facts) -> bool {
    match facts.files.contains_key(MEMBER) {
        true => !is_sealed(facts),
        // The unit does not start without the file.
        false => has_data(facts),
    }
}

/// Whether etcd has ever run on this host, even if its data is gone.
pub(super) fn has_run(facts: &Facts) -> bool {
    has_data(facts) || is_sealed(facts) || facts.runs_own("kube-apiserver.service")
}

/// The old data directories to delete: all but the newest. Only names that [`move_aside`] generates count.
pub(super) fn surplus(facts: &Facts) -> Vec<String> {
    let form = |text: &str| text.replace(|it: char| it.is_ascii_digit(), "0");
    let ours = form(&aside(&rfc3339(UNIX_EPOCH)));
    let listed = facts.answer(OLD_DATA).unwrap_or_default().lines();
    let mut paths: Vec<&str> = listed.filter(|it| form(it) == ours).collect();
    paths.sort_unstable();
    paths.dedup();
    paths.truncate(paths.len().saturating_sub(RETAINED));
    paths.into_iter().map(str::to_owned).collect()
}

pub(super) fn write_member_file(site: &Site<'_>, host: &str, text: &str) -> Result<()> {
    let file = NewFile {
        path: MEMBER.to_owned(),
        mode: 0o644,
        owner: None,
        source: Source::Text(text.to_owned()),
    };
    site.write(host, vec![file])
}

/// Lets a member start only from its own data.
///
/// # Errors
/// The file cannot be written.
pub(crate) fn seal(site: &Site<'_>, host: &str) -> Result<()> {
    write_member_file(site, host, SEALED)
}

/// Stops a member and renames its data directory, unless that is missing or empty.
///
/// # Errors
/// The unit does not stop, or the directory cannot be renamed.
pub(crate) fn move_aside(site: &Site<'_>, host: &str) -> Result<()> {
    const SCRIPT: &str =
        r#"[ ! -e "$0" ] || rmdir "$0" 2>/dev/null || mv --no-target-directory "$0" "$1""#;
    halt(site, host, UNIT)?;
    let target = new_aside_path();
    site.run(host, &["sh", "-c", SCRIPT, DATA, &target], "")
        .map(drop)
}

/// Stops a unit, if it exists, and leaves it enabled.
///
/// # Errors
/// It does not stop.
pub(crate) fn halt(site: &Site<'_>, host: &str, unit: &str) -> Result<()> {
    // systemctl exits with 5 for a unit that is not installed.
    const SCRIPT: &str = r#"systemctl stop "$0" || [ $? = 5 ]"#;
    site.run(host, &["sh", "-c", SCRIPT, unit], "").map(drop)
}

pub(super) fn prune(site: &Site<'_>, host: &str, paths: &[String]) -> Result<()> {
    let mut line = vec!["rm", "-rf", "--one-file-system"];
    line.extend(paths.iter().map(String::as_str));
    site.run(host, &line, "").map(drop)
}

/// Free bytes on the file system that holds this path, or would hold it.
///
/// # Errors
/// `df` fails or its output cannot be parsed.
pub(crate) fn free_bytes(site: &Site<'_>, host: &str, path: &str) -> Result<u64> {
    const SCRIPT: &str = r#"p=$0; until [ -e "$p" ]; do p=$(dirname "$p"); done; df --block-size=1 --output=avail "$p""#;
    let output = site.run(host, &["sh", "-c", SCRIPT, path], "")?;
    let bytes = output.lines().last().and_then(|it| it.trim().parse().ok());
    bytes.ok_or_else(|| anyhow::anyhow!("cannot parse the free space of {path} on {host}"))
}
