//! How a job's results and a volume's data travel.
//!
//! A result is one marked line of JSON. Data is a series of chunks, each after its length, then an empty chunk and a result with
//! the digest. A stream that was cut off or damaged therefore never looks complete.

use std::io::{self, BufRead, Read, Write};

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::snapshot::StreamFormat;

/// A good size for buffers.
pub const CHUNK_BYTES: usize = 256 << 10;
/// Distinguishes a result from what a login script prints.
const MARK: &str = "gatehouse-storage: ";
const MAX_RESULT_BYTES: u64 = 1 << 20;

/// Writes a result.
///
/// # Errors
/// The output's.
pub fn write_result<T: Serialize>(mut output: impl Write, result: Result<T>) -> Result<()> {
    let text = serde_json::to_string(&result.map_err(|it| format!("{it:#}")))?;
    output.write_all(format!("\n{MARK}{text}\n").as_bytes())?;
    Ok(output.flush()?)
}

/// Reads the next result.
///
/// # Errors
/// If there is none, or it is an error, whose text the other side chooses.
pub fn read_result<T: DeserializeOwned>(input: impl BufRead) -> Result<T> {
    for line in input.take(MAX_RESULT_BYTES).split(b'\n') {
        if let Some(text) = line?.strip_prefix(MARK.as_bytes()) {
            let result: Result<T, String> =
                serde_json::from_slice(text).context("invalid response")?;
            return result.map_err(|it| anyhow!(it));
        }
    }
    bail!("the connection ended without a response")
}

/// Sends what `produce` writes, or its error. It must have the digest `expected`, if there is one.
///
/// # Errors
/// The output's.
pub fn send(
    mut output: impl Write,
    expected: Option<&str>,
    produce: impl FnOnce(&mut dyn Write) -> Result<()>,
) -> Result<()> {
    let mut chunks = Chunks {
        output: &mut output,
        hasher: blake3::Hasher::new(),
    };
    let result = produce(&mut chunks)
        .map(|()| expected.map_or_else(|| chunks.hasher.finalize().to_string(), str::to_owned));
    output.write_all(&[0; 4])?;
    write_result(output, result)
}

/// Passes the data to `consume`, and returns its result and the verified digest.
///
/// # Errors
/// The sender's or that of `consume`, or if the data is incomplete or damaged.
pub fn receive<T>(
    input: impl BufRead,
    consume: impl FnOnce(&mut dyn Read) -> Result<T>,
) -> Result<(T, String)> {
    let mut data = Data {
        input,
        left: 0,
        hasher: blake3::Hasher::new(),
        is_complete: false,
    };
    let value = consume(&mut data)?;
    // A tar reader leaves the padding.
    io::copy(&mut data.by_ref().take(1 << 20), &mut io::sink())?;
    ensure!(data.is_complete, "unexpected data follows the volume");
    Ok((value, data.hasher.finalize().to_string()))
}

/// Copies in large chunks, and passes the number of bytes so far to `check` before each write.
///
/// # Errors
/// The input's, the output's, or that of `check`.
pub fn copy(
    mut input: impl Read,
    mut output: impl Write,
    mut check: impl FnMut(u64) -> Result<()>,
) -> Result<u64> {
    let (mut buffer, mut total) = (vec![0; CHUNK_BYTES], 0);
    loop {
        match input.read(&mut buffer) {
            Ok(0) => return Ok(total),
            Ok(count) => {
                total += count as u64;
                check(total)?;
                output.write_all(&buffer[..count])?;
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error.into()),
        }
    }
}

/// As [`copy`], but counts what a stream of this format expands to. `None` stands for a tar archive.
///
/// # Errors
/// As [`copy`], or if a diff does not declare its size.
pub fn relay(
    format: Option<StreamFormat>,
    input: impl Read,
    output: impl Write,
    check: impl FnMut(u64) -> Result<()>,
) -> Result<u64> {
    match format {
        Some(StreamFormat::Diff) => blocks::diff::relay(input, output, check),
        Some(StreamFormat::Btrfs) | None => copy(input, output, check),
    }
}

struct Chunks<W> {
    output: W,
    hasher: blake3::Hasher,
}

impl<W: Write> Write for Chunks<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let chunk = &bytes[..bytes.len().min(CHUNK_BYTES)];
        if !chunk.is_empty() {
            self.hasher.update(chunk);
            self.output.write_all(&(chunk.len() as u32).to_le_bytes())?;
            self.output.write_all(chunk)?;
        }
        Ok(chunk.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.output.flush()
    }
}

struct Data<R> {
    input: R,
    /// Of the current chunk.
    left: usize,
    hasher: blake3::Hasher,
    is_complete: bool,
}

impl<R: BufRead> Data<R> {
    fn next(&mut self, buffer: &mut [u8]) -> Result<usize> {
        const CUT: &str = "the transfer was interrupted";
        if self.left == 0 && !self.is_complete {
            let mut length = [0; 4];
            self.input.read_exact(&mut length).ok().context(CUT)?;
            self.left = u32::from_le_bytes(length) as usize;
            if self.left == 0 {
                let digest: String = read_result(&mut self.input)?;
                ensure!(
                    digest == self.hasher.finalize().to_string(),
                    "the data does not match its checksum"
                );
                self.is_complete = true;
            }
        }
        let count = buffer.len().min(self.left);
        self.input
            .read_exact(&mut buffer[..count])
            .ok()
            .context(CUT)?;
        self.hasher.update(&buffer[..count]);
        self.left -= count;
        Ok(count)
    }
}

impl<R: BufRead> Read for Data<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.next(buffer).map_err(io::Error::other)
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::sample::Index;

    use super::*;

    fn received(stream: &[u8]) -> Result<Vec<u8>> {
        let mut data = Vec::new();
        receive(stream, |it| Ok(it.read_to_end(&mut data)?))?;
        Ok(data)
    }

    proptest! {
        #[test]
        fn data_arrives_whole_or_not_at_all(writes in vec(vec(any::<u8>(), 0..200), 0..5), at: Index, flip in 1..=255_u8) {
            let mut stream = Vec::new();
            send(&mut stream, None, |output| Ok(writes.iter().try_for_each(|it| output.write_all(it))?)).unwrap();
            prop_assert_eq!(received(&stream).unwrap(), writes.concat());
            let at = at.index(stream.len() - 1);
            prop_assert!(received(&stream[..at]).is_err());
            stream[at] ^= flip;
            prop_assert!(received(&stream).is_err());
        }
    }

    #[test]
    fn the_senders_error_arrives() {
        let mut stream = Vec::new();
        send(&mut stream, None, |_| bail!("disk failure")).unwrap();
        assert_eq!(received(&stream).unwrap_err().to_string(), "disk failure");
    }

    #[test]
    fn a_result_is_found_after_a_banner_but_not_awaited_for_ever() {
        let mut stream = b"Welcome\xff".to_vec();
        write_result(&mut stream, Ok(7)).unwrap();
        assert_eq!(read_result::<u8>(&stream[..]).unwrap(), 7);
        assert!(read_result::<u8>(io::BufReader::new(io::repeat(b'x'))).is_err());
    }
}
