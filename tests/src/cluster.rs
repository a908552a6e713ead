//! What real clusters of the tests are made of: Debian's programs, images, and doubles of what no
//! package registry has.

pub mod admission;
pub mod bundle;
pub mod images;
pub mod kubeadm;
pub mod libraries;
pub mod makers;
pub mod parts;
pub mod provisioned;
pub mod wait;
pub mod watch;

use aws_lc_rs::digest::{SHA256, digest};
use registry_client::hex::to_hex;

/// The sum of these bytes, by which images and folders are named.
fn sha256(bytes: &[u8]) -> String {
    to_hex(digest(&SHA256, bytes).as_ref())
}
