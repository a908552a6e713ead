//! Reads the files of a deny list.

use std::path::Path;

use config::ConfigErrors;
use config::document;
use config::guard::{DenyList, DenySources};
use config::net::IpRange;

use super::read_bounded;

/// Merges the ranges of `sources` with those of its files.
///
/// # Errors
/// Everything that is wrong with any file, or that the list is too long.
pub fn read_deny_list(sources: &DenySources) -> Result<DenyList, ConfigErrors> {
    let mut list = DenyList::from(sources.ranges.clone());
    let mut errors = Vec::new();
    for file in &sources.files {
        match read_ranges(file).and_then(|ranges| list.extended(ranges, file)) {
            Ok(extended) => list = extended,
            Err(refused) => errors.extend_from_slice(refused.errors()),
        }
    }
    ConfigErrors::from_errors(errors).map_or(Ok(list), Err)
}

fn read_ranges(file: &Path) -> Result<Vec<IpRange>, ConfigErrors> {
    let bytes = read_bounded(file, DenyList::MAX_FILE_BYTES)?;
    // Addresses are ASCII, so a comment may be in any encoding.
    DenyList::parse_file(&document::decode_lossy(&bytes), file)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_comment_may_have_bytes_that_are_not_utf8() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("deny.txt");
        std::fs::write(&file, b"192.0.2.0/24 ; M\xfcnchen\n").unwrap();
        assert_eq!(read_ranges(&file).unwrap().len(), 1);
        std::fs::write(&file, b"192.0.2.\xb9\n").unwrap();
        assert!(read_ranges(&file).is_err());
    }
}
