//! The operator's error pages, in memory.

use std::sync::Arc;

use bytes::Bytes;
use config::ConfigError;
use config::router::ErrorPage;
use daemon::files::read_bounded;

/// A page is sent to clients that are over their limits, so it has to stay cheap.
const MAX_BYTES: u64 = 32 * 1024;

/// Each page with its content.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ErrorPages(Arc<[(ErrorPage, Bytes)]>);

impl ErrorPages {
    /// Reads the files, and adds to `errors` those that cannot be read. Blocks.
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

    /// The page for a status, and its content.
    pub(crate) fn get(&self, status: u16) -> Option<&(ErrorPage, Bytes)> {
        self.0.iter().find(|it| it.0.statuses.contains(&status))
    }
}
