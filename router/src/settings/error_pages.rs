//! Keeps the operator's error pages in memory, so that an error response reads no file.

use std::sync::Arc;

use bytes::Bytes;
use config::ConfigError;
use config::router::ErrorPage;
use daemon::files::read_bounded;

/// A page is sent to clients that are over their limits, so it has to stay cheap.
const MAX_BYTES: u64 = 32 * 1024;

/// The configured error pages, each with the content of its file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ErrorPages(Arc<[(ErrorPage, Bytes)]>);

impl ErrorPages {
    /// Reads the files, and adds an error for each that cannot be read. This call blocks the thread.
    pub(crate) fn read<'a>(
        pages: impl Iterator<Item = &'a ErrorPage>,
        errors: &mut Vec<ConfigError>,
    ) -> Self {
        let mut read = Vec::new();
        for page in pages {
            match read_bounded(&page.file, MAX_BYTES) {
                Ok(content) => read.push((page.clone(), content.into())),
                Err(found) => errors.extend_from_slice(found.errors()),
            }
        }
        Self(read.into())
    }

    /// Returns the page that is configured for a status, and its content.
    pub(crate) fn get(&self, status: u16) -> Option<&(ErrorPage, Bytes)> {
        self.0
            .iter()
            .find(|(page, _)| page.statuses.contains(&status))
    }
}
