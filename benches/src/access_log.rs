//! Checks that a contender logged its requests: dropping lines would save it CPU time.

use std::collections::HashSet;
use std::fs::File;
use std::io::{Read, Seek, SeekFrom};
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde::Deserialize;

/// How long a contender may keep lines in its buffer.
const TIMEOUT: Duration = Duration::from_secs(3);

/// The lines that are added to a log after it was opened.
pub(crate) struct Tail(File);

impl Tail {
    pub(crate) fn open(path: &Path) -> Result<Self> {
        let mut file = File::open(path).with_context(|| path.display().to_string())?;
        file.seek(SeekFrom::End(0))?;
        Ok(Tail(file))
    }

    /// Waits for a line for each request, from this many different tenants.
    pub(crate) fn wait_for(mut self, requests: usize, tenants: usize) -> Result<()> {
        let (start, mut text) = (Instant::now(), String::new());
        self.0.read_to_string(&mut text)?;
        while text.matches('\n').count() < requests && start.elapsed() < TIMEOUT {
            thread::sleep(Duration::from_millis(50));
            self.0.read_to_string(&mut text)?;
        }
        check(&text, requests, tenants)
    }
}

fn check(text: &str, requests: usize, tenants: usize) -> Result<()> {
    #[derive(Deserialize)]
    struct Line<'a> {
        tenant: &'a str,
    }
    let lines = text.lines().count();
    ensure!(
        lines == requests,
        "the access log has {lines} lines for {requests} requests"
    );
    let mut seen = HashSet::new();
    for line in text.lines() {
        let parsed = serde_json::from_str::<Line<'_>>(line);
        seen.insert(
            parsed
                .with_context(|| format!("access log line {line}"))?
                .tenant,
        );
    }
    let seen = seen.len();
    ensure!(
        seen == tenants,
        "the access log names {seen} of {tenants} tenants"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_line_or_tenant_is_an_error() {
        let log = "{\"tenant\":\"a\"}\n{\"tenant\":\"b\"}\n".repeat(2);
        check(&log, 4, 2).unwrap();
        assert!(check(&log, 5, 2).is_err());
        assert!(check(&log, 4, 3).is_err());
        assert!(check(&log[..log.len() - 2], 4, 2).is_err());
    }
}
