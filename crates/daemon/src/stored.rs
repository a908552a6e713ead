//! Reads stored JSON, whichever release wrote it.
//!
//! Each store has one list of [`Migrations`], and applies it where it decodes. Only the newest format is written. Data is not
//! rewritten in place, because backups are immutable.

use std::fmt::Display;
use std::io::{self, ErrorKind, Write as _};
use std::path::Path;
use std::sync::OnceLock;

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::files::Replacement;

/// What turns a record of one format into one of the next.
pub enum Migration {
    /// The next format only adds these fields, which have defaults.
    Adds(&'static str),
    /// A pure function of the record.
    Rewrites(fn(&mut Value)),
}

/// The migrations of one store, starting with that from format 1 to format 2.
pub struct Migrations(pub &'static [Migration]);

/// Why a record cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum DecodeError {
    /// A newer release has written it.
    #[error("it has format {found}, and this version supports formats 1 to {newest}")]
    Format {
        /// The record's format.
        found: u32,
        /// The newest format that this program reads.
        newest: u32,
    },
    /// It is not a record of its format.
    #[error(transparent)]
    Corrupt(#[from] serde_json::Error),
}

impl Migrations {
    /// The format that is written.
    #[must_use]
    pub const fn newest(&self) -> u32 {
        self.0.len() as u32 + 1
    }

    /// Brings a record of this format to the newest. One of a newer format stays as it is.
    pub fn apply(&self, format: u32, record: &mut Value) {
        self.rewrites(format).for_each(|rewrite| rewrite(record));
    }

    /// Parses a record of this format.
    ///
    /// # Errors
    /// If the format is unknown, or the record is corrupt.
    pub fn decode<T: DeserializeOwned>(&self, format: u32, json: &[u8]) -> Result<T, DecodeError> {
        let (found, newest) = (format, self.newest());
        if !(1..=newest).contains(&found) {
            return Err(DecodeError::Format { found, newest });
        }
        if self.rewrites(format).next().is_none() {
            return Ok(serde_json::from_slice(json)?);
        }
        let mut record = serde_json::from_slice(json)?;
        self.apply(format, &mut record);
        Ok(serde_json::from_value(record)?)
    }

    fn rewrites(&self, format: u32) -> impl Iterator<Item = fn(&mut Value)> {
        let pending = self.0.iter().skip(format.saturating_sub(1) as usize);
        pending.filter_map(|migration| match migration {
            Migration::Adds(_) => None,
            Migration::Rewrites(rewrite) => Some(*rewrite),
        })
    }
}

static FALLBACK_LOG: OnceLock<fn(&str)> = OnceLock::new();

/// Sets where a command without a tracing subscriber reports a reset.
pub fn set_fallback_log(log: fn(&str)) {
    FALLBACK_LOG.get_or_init(|| log);
}

/// Reads a file whose loss the program can survive. `None`: it is missing, or it is unreadable and that has been logged with the
/// `consequence`, a clause such as "its checks start again".
pub fn read_or_report<T: DeserializeOwned>(file: &Path, consequence: &str) -> Option<T> {
    let read = std::fs::read(file).and_then(|json| Ok(serde_json::from_slice(&json)?));
    read.inspect_err(|error| {
        if error.kind() != ErrorKind::NotFound {
            report_reset(file.display(), error, consequence);
        }
    })
    .ok()
}

/// Replaces a private JSON file atomically and durably.
///
/// # Errors
/// If the file cannot be written.
pub fn write(file: &Path, value: &impl Serialize) -> io::Result<()> {
    let mut replacement = Replacement::begin_owners(file)?;
    replacement.write_all(&serde_json::to_vec(value)?)?;
    replacement.finish()
}

/// Logs that stored data is unreadable, and that the program continues without it.
pub fn report_reset(data: impl Display, error: impl Display, consequence: &str) {
    match FALLBACK_LOG.get() {
        Some(log) if !tracing::dispatcher::has_been_set() => log(&format!(
            "warning: cannot read {data} ({error}), so {consequence}"
        )),
        _ => tracing::warn!(%data, %error, consequence, "cannot read stored data"),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use serde_json::json;

    use super::*;

    const MIGRATIONS: Migrations = Migrations(&[
        Migration::Rewrites(|it| it["minutes"] = json!(it["hours"].take().as_u64().unwrap() * 60)),
        Migration::Adds("`note`"),
        Migration::Rewrites(|it| *it = json!(it["minutes"].as_u64().unwrap() * 60)),
    ]);

    #[test]
    fn a_record_passes_through_exactly_the_migrations_after_its_format() {
        let decode = |format, json: &str| MIGRATIONS.decode::<u64>(format, json.as_bytes());
        let minutes = r#"{"minutes": 120}"#;
        for (format, json) in [
            (1, r#"{"hours": 2}"#),
            (2, minutes),
            (3, minutes),
            (4, "7200"),
        ] {
            assert_eq!(decode(format, json).unwrap(), 7200, "{format}");
        }
        for format in [0, 5] {
            assert!(matches!(
                decode(format, "1"),
                Err(DecodeError::Format { newest: 4, .. })
            ));
        }
        assert!(matches!(decode(4, minutes), Err(DecodeError::Corrupt(_))));
    }

    #[test]
    fn a_damaged_file_is_reported_and_a_missing_one_is_not() {
        static LINES: Mutex<Vec<String>> = Mutex::new(Vec::new());
        set_fallback_log(|line| LINES.lock().unwrap().push(line.to_owned()));
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("count.json");
        let read = || read_or_report::<u64>(&file, "it starts at 0");
        assert_eq!(read(), None);
        std::fs::write(&file, "7").unwrap();
        assert_eq!(read(), Some(7));
        assert_eq!(*LINES.lock().unwrap(), [""; 0]);
        std::fs::write(&file, "{").unwrap();
        assert_eq!(read(), None);
        let line = LINES.lock().unwrap().concat();
        assert!(
            line.contains("count.json") && line.ends_with("so it starts at 0"),
            "{line}"
        );
    }
}
