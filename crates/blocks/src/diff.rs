//! The stream that carries an image's changed blocks. Pure.
//!
//! Its content is Ceph's "RBD diff v1": a banner, the image's size, records that write or zero a range, and an end. A later record
//! overrides an earlier one. That content is cut between records into independent zstd frames, each with a checksum, so unchanged
//! regions give the same bytes in every full backup.
//!
//! A skippable frame before each frame declares its length and its expanded length. `zstd --decompress` ignores those. [`relay`]
//! adds them up without decompressing anything, and [`apply`] rejects a frame that expands to any other length.

use std::io::{Read, Write};

use anyhow::{Context as _, Result, bail, ensure};
use zstd::bulk::{Compressor, Decompressor};

const BANNER: &[u8] = b"rbd diff v1\n";
/// The magic number and the length of a skippable frame with two 32-bit numbers (RFC 8878, section 3.1.2).
const DECLARATION: [u8; 8] = [0x50, 0x2a, 0x4d, 0x18, 8, 0, 0, 0];
const HEADER_BYTES: usize = DECLARATION.len() + 8;
/// The limit for a frame, both compressed and expanded.
const MAX_FRAME_BYTES: usize = 4 << 20;
/// Higher levels store a few percent less, and take much longer.
const LEVEL: i32 = 1;
const SIZE: u8 = b's';
const WRITE: u8 = b'w';
const ZERO: u8 = b'z';
const END: u8 = b'e';

/// One change of an image. Offsets and lengths are in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change<'a> {
    /// New data.
    Write {
        /// Where it starts.
        offset: u64,
        /// Its bytes.
        data: &'a [u8],
    },
    /// A range that reads as zeros.
    Zero {
        /// Where it starts.
        offset: u64,
        /// Its length.
        length: u64,
    },
}

/// The records of one frame. They must fit into [`MAX_FRAME_BYTES`].
#[derive(Default)]
pub(crate) struct Records(Vec<u8>);

impl Records {
    pub(crate) fn push(&mut self, change: Change<'_>) {
        let (tag, offset, length, data) = match change {
            Change::Write { offset, data } => (WRITE, offset, data.len() as u64, data),
            Change::Zero { offset, length } => (ZERO, offset, length, &[][..]),
        };
        self.0.push(tag);
        self.0.extend(offset.to_le_bytes());
        self.0.extend(length.to_le_bytes());
        self.0.extend_from_slice(data);
    }

    /// Their length.
    pub(crate) fn bytes(&self) -> u64 {
        self.0.len() as u64
    }

    /// The frame, after its declaration.
    pub(crate) fn compress(&self) -> Result<Vec<u8>> {
        let mut compressor = Compressor::new(LEVEL)?;
        compressor.include_checksum(true)?;
        let frame = compressor.compress(&self.0)?;
        let [stored, expanded] = [frame.len(), self.0.len()].map(|it| (it as u32).to_le_bytes());
        Ok([&DECLARATION[..], &stored, &expanded, &frame].concat())
    }
}

/// Writes a stream for an image of this size, around the frames that `produce` writes.
///
/// # Errors
/// The output's, or that of `produce`.
pub fn write(
    size: u64,
    output: &mut dyn Write,
    produce: impl FnOnce(&mut dyn Write) -> Result<()>,
) -> Result<()> {
    output.write_all(&Records([BANNER, &[SIZE], &size.to_le_bytes()].concat()).compress()?)?;
    produce(output)?;
    Ok(output.write_all(&Records(vec![END]).compress()?)?)
}

/// Copies an untrusted stream, and returns what it expands to. `check` gets that number so far, before each frame is copied.
///
/// # Errors
/// If the stream is not a series of declared frames; the input's, the output's, or that of `check`.
pub fn relay(
    mut input: impl Read,
    mut output: impl Write,
    mut check: impl FnMut(u64) -> Result<()>,
) -> Result<u64> {
    let (mut frame, mut total) = (Vec::new(), 0);
    while let Some(expanded) = read_frame(&mut input, &mut frame)? {
        total += expanded.max(frame.len()) as u64;
        check(total)?;
        output.write_all(&frame)?;
    }
    Ok(total)
}

/// Passes an untrusted stream's changes to `consume`. A frame's changes are passed only if its checksum matches.
///
/// # Errors
/// If the stream is invalid or incomplete; the input's, or that of `consume`.
pub fn apply(
    mut input: impl Read,
    mut consume: impl FnMut(Change<'_>) -> Result<()>,
) -> Result<()> {
    let mut decompressor = Decompressor::new()?;
    let (mut frame, mut content) = (Vec::new(), Vec::new());
    let mut banner = BANNER;
    while let Some(expanded) = read_frame(&mut input, &mut frame)? {
        content.resize(expanded, 0);
        let length = decompressor.decompress_to_buffer(&frame[HEADER_BYTES..], &mut content[..]);
        ensure!(
            length.is_ok_and(|it| it == expanded),
            "the stream has a damaged frame"
        );
        let records = content.strip_prefix(std::mem::take(&mut banner));
        if apply_records(records.context("the stream is not a diff")?, &mut consume)? {
            let rest = read_frame(&mut input, &mut frame)?;
            ensure!(rest.is_none(), "the stream has data after its end");
            return Ok(());
        }
    }
    bail!("the stream is incomplete")
}

/// Returns whether the records end the stream.
pub(crate) fn apply_records(
    mut records: &[u8],
    consume: &mut dyn FnMut(Change<'_>) -> Result<()>,
) -> Result<bool> {
    const TRUNCATED: &str = "the stream has a truncated record";
    fn number(records: &mut &[u8]) -> Result<u64> {
        let (bytes, rest) = records.split_first_chunk().context(TRUNCATED)?;
        *records = rest;
        Ok(u64::from_le_bytes(*bytes))
    }
    while let Some(tag) = records.split_off_first() {
        match *tag {
            END if records.is_empty() => return Ok(true),
            // The receiver has sized the image already.
            SIZE => drop(number(&mut records)?),
            WRITE => {
                let (offset, length) = (number(&mut records)?, number(&mut records)?);
                let data = records.split_off(..length.try_into()?).context(TRUNCATED)?;
                consume(Change::Write { offset, data })?;
            }
            ZERO => {
                let (offset, length) = (number(&mut records)?, number(&mut records)?);
                consume(Change::Zero { offset, length })?;
            }
            other => bail!("the stream has a record of the unknown type {other}"),
        }
    }
    Ok(false)
}

/// Reads a frame with its declaration, and returns its declared expanded length. `None` at the end of the input.
fn read_frame(input: &mut impl Read, frame: &mut Vec<u8>) -> Result<Option<usize>> {
    frame.clear();
    if input.take(HEADER_BYTES as u64).read_to_end(frame)? == 0 {
        return Ok(None);
    }
    let declared = frame.strip_prefix(&DECLARATION).map(|it| it.as_chunks().0);
    let Some(&[stored, expanded]) = declared else {
        bail!("the stream has a frame without a declared length");
    };
    let [stored, expanded] = [stored, expanded].map(|it| u32::from_le_bytes(it) as usize);
    ensure!(
        stored.max(expanded) <= MAX_FRAME_BYTES,
        "the stream has a frame of more than {MAX_FRAME_BYTES} bytes"
    );
    frame.resize(HEADER_BYTES + stored, 0);
    input.read_exact(&mut frame[HEADER_BYTES..])?;
    Ok(Some(expanded))
}

#[cfg(test)]
mod tests {
    use std::io;

    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::sample::Index;

    use super::*;

    const IMAGE_BYTES: usize = 300;

    /// A stream with a frame for each write, and the image that it should give. A write without data zeroes ten bytes.
    fn stream(writes: &[(u64, Vec<u8>)]) -> (Vec<u8>, Vec<u8>) {
        let (mut stream, mut image) = (Vec::new(), vec![1; IMAGE_BYTES]);
        let produce = |output: &mut dyn Write| {
            for &(offset, ref data) in writes {
                let change = match data.is_empty() {
                    true => Change::Zero { offset, length: 10 },
                    false => Change::Write { offset, data },
                };
                change_in(&mut image, change)?;
                let mut records = Records::default();
                records.push(change);
                output.write_all(&records.compress()?)?;
            }
            Ok(())
        };
        write(IMAGE_BYTES as u64, &mut stream, produce).unwrap();
        (stream, image)
    }

    fn change_in(image: &mut [u8], change: Change<'_>) -> Result<()> {
        match change {
            Change::Write { offset, data } => (&mut image[offset as usize..]).write_all(data)?,
            Change::Zero { offset, length } => image[offset as usize..][..length as usize].fill(0),
        }
        Ok(())
    }

    fn applied(stream: &[u8]) -> Option<Vec<u8>> {
        let mut image = vec![1; IMAGE_BYTES];
        apply(stream, |it| change_in(&mut image, it)).ok()?;
        Some(image)
    }

    proptest! {
        #[test]
        fn a_stream_gives_its_image_or_an_error(writes in vec((0..200_u64, vec(any::<u8>(), 0..100)), 0..6), at: Index, flip in 1..=255_u8) {
            let (mut stream, image) = stream(&writes);
            prop_assert_eq!(applied(&stream), Some(image.clone()));
            let at = at.index(stream.len());
            prop_assert_eq!(applied(&stream[..at]), None);
            stream[at] ^= flip;
            // A few bits of a frame's header are unused.
            prop_assert!(applied(&stream).is_none_or(|it| it == image));
            crate::fuzz(&stream);
        }
    }

    #[test]
    fn a_frame_counts_as_what_it_declares_and_cannot_expand_to_more() {
        let mut records = Records::default();
        let data = &vec![7; 1 << 20];
        records.push(Change::Write { offset: 0, data });
        let mut frame = records.compress().unwrap();
        assert!(frame.len() < 200);
        let limited = |total| {
            ensure!(total < 1 << 20, "too large");
            Ok(())
        };
        let error = relay(&frame[..], io::sink(), limited).unwrap_err();
        assert_eq!(error.to_string(), "too large");

        frame[12..16].copy_from_slice(&100_u32.to_le_bytes());
        relay(&frame[..], io::sink(), limited).unwrap();
        let error = apply(&frame[..], |_| Ok(())).unwrap_err();
        assert_eq!(error.to_string(), "the stream has a damaged frame");

        frame[8..12].copy_from_slice(&u32::MAX.to_le_bytes());
        assert!(relay((&frame[..]).chain(io::repeat(0)), io::sink(), limited).is_err());
    }

    #[test]
    fn the_fuzz_corpus_causes_no_panic() {
        let corpus = concat!(env!("CARGO_MANIFEST_DIR"), "/fuzz/corpus/volume_stream");
        let inputs = Vec::from_iter(std::fs::read_dir(corpus).unwrap());
        assert!(!inputs.is_empty());
        for input in inputs {
            crate::fuzz(&std::fs::read(input.unwrap().path()).unwrap());
        }
    }
}
