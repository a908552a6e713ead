//! A writer of lines that drops and counts what cannot be written, such as to a full disk.

use std::io::{self, Write};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// Never fails. Each write must end with a complete line.
pub(super) struct Lossy<W> {
    output: W,
    lost: &'static AtomicU64,
    /// The output ends in the middle of a line.
    torn: bool,
}

impl<W: Write> Lossy<W> {
    pub(super) fn new(output: W, lost: &'static AtomicU64) -> Self {
        Self {
            output,
            lost,
            torn: false,
        }
    }

    pub(super) fn output(&mut self) -> &mut W {
        &mut self.output
    }

    /// Writes as much as it can and returns the rest.
    fn write_some<'a>(&mut self, mut bytes: &'a [u8]) -> &'a [u8] {
        while !bytes.is_empty() {
            match self.output.write(bytes) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Ok(0) | Err(_) => break,
                Ok(written) => {
                    self.torn = bytes[written - 1] != b'\n';
                    bytes = &bytes[written..];
                }
            }
        }
        bytes
    }
}

impl<W: Write> Write for Lossy<W> {
    fn write(&mut self, lines: &[u8]) -> io::Result<usize> {
        // Ends a torn line first, so that it does not spoil the next one.
        let is_blocked = self.torn && !self.write_some(b"\n").is_empty();
        let rest = if is_blocked {
            lines
        } else {
            self.write_some(lines)
        };
        self.lost
            .fetch_add(memchr::memchr_iter(b'\n', rest).count() as u64, Relaxed);
        Ok(lines.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.output.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_lost_to_a_full_disk_are_counted_and_later_ones_are_whole() {
        static LOST: AtomicU64 = AtomicU64::new(0);
        let (mut full, mut freed) = ([0; 6], [0; 6]);
        let mut log = Lossy::new(&mut full[..], &LOST);
        log.write_all(b"one\ntwo\nthree\n").unwrap();
        log.write_all(b"four\n").unwrap();
        log.output = &mut freed[..];
        log.write_all(b"five\n").unwrap();
        assert_eq!(
            (&full, &freed, LOST.load(Relaxed)),
            (b"one\ntw", b"\nfive\n", 3)
        );
    }
}
