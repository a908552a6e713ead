//! The agent's own binary, which is installed next to the provisioner.

use std::fs::File;
use std::io::Read as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

/// Its file name and bundle item. Preflight knows the load balancer's ports by the prefix `provisioner`.
pub const NAME: &str = "provisioner-agent";

pub(crate) const VERSION: &str = concat!(
    env!("CARGO_PKG_VERSION"),
    " (source ",
    env!("SOURCE_HASH"),
    ")"
);

/// Reads the agent next to `provisioner`, if it was built from the same sources as this code.
///
/// Both files must have the same owner: hosts run it as root, and the directory may be `/tmp`.
#[must_use]
pub fn next_to(provisioner: &Path) -> Option<Vec<u8>> {
    let mut file = File::open(provisioner.with_file_name(NAME)).ok()?;
    if file.metadata().ok()?.uid() != provisioner.metadata().ok()?.uid() {
        return None;
    }
    let mut bytes = Vec::new();
    file.read_to_end(&mut bytes).ok()?;
    memchr::memmem::find(&bytes, VERSION.as_bytes()).map(|_| bytes)
}
