//! SHA-256 in hexadecimal digits: by it items of bundles are known, and files on hosts.

use std::io::{self, Read};

use aws_lc_rs::digest::{self, Context, SHA256};
use registry_client::hex::to_hex;

/// The sum of these bytes.
#[must_use]
pub fn of(bytes: impl AsRef<[u8]>) -> String {
    to_hex(digest::digest(&SHA256, bytes.as_ref()).as_ref())
}

/// The sum of all that `reader` has.
///
/// # Errors
/// If it cannot be read.
pub fn of_all(reader: impl Read) -> io::Result<String> {
    let mut sum = Sum::default();
    pieces(reader, |piece| sum.add(piece))?;
    Ok(sum.finish())
}

/// Hands over all that `reader` has, in pieces of a size that is good for sums.
pub fn pieces(mut reader: impl Read, mut take: impl FnMut(&[u8])) -> io::Result<()> {
    let mut buffer = vec![0; 256 << 10];
    loop {
        match reader.read(&mut buffer) {
            Ok(0) => return Ok(()),
            Ok(read) => take(&buffer[..read]),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
}

/// Of bytes that come piece by piece.
pub struct Sum(Context);

impl Default for Sum {
    fn default() -> Self {
        Self(Context::new(&SHA256))
    }
}

impl Sum {
    /// Appends bytes.
    pub fn add(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }

    /// The sum of all that was added.
    pub fn finish(self) -> String {
        to_hex(self.0.finish().as_ref())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sums_are_those_of_the_standard() {
        // FIPS 180-2, appendix B.
        let abc = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";
        let million = "cdc76e5c9914fb9281a1c7e284d73e67f1809a48a497200e046d39ccc7112cd0";
        assert_eq!(of("abc"), abc);
        assert_eq!(of_all(&b"abc"[..]).unwrap(), abc);
        assert_eq!(of_all(io::repeat(b'a').take(1_000_000)).unwrap(), million);
    }
}
