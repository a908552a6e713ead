//! Splits a stream into frames (RFC 9114, section 7).

use bytes::{Buf as _, Bytes};
use smallvec::SmallVec;

use super::error::{Code, Error};

pub(crate) const DATA: u64 = 0;
pub(crate) const HEADERS: u64 = 1;
pub(super) const CANCEL_PUSH: u64 = 3;
pub(super) const SETTINGS: u64 = 4;
pub(super) const GOAWAY: u64 = 7;
pub(super) const MAX_PUSH_ID: u64 = 13;
/// PUSH_PROMISE, which only servers send, and the types that only HTTP/2 has.
const FORBIDDEN: [u64; 5] = [5, 2, 6, 8, 9];

/// A frame, or a part of one.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Frame {
    /// The start of a DATA frame, with its length.
    DataStart(u64),
    Data(Bytes),
    /// Any other known type, with its whole payload.
    Whole(u64, Bytes),
    /// The start of a frame that is skipped.
    Unknown,
}

/// The position in one stream.
#[derive(Default)]
pub(super) struct Frames {
    header: SmallVec<u8, 16>,
    /// The type of the current frame, and how much of its payload is missing.
    current: Option<(u64, u64)>,
    payload: Vec<u8>,
}

impl Frames {
    /// Consumes `input` up to the next frame. `None` once all of it is consumed. Buffers at most `limit` bytes.
    pub(super) fn next(&mut self, input: &mut Bytes, limit: usize) -> Result<Option<Frame>, Error> {
        loop {
            let Some((kind, missing)) = self.current else {
                let Some((kind, length)) = self.read_header(input) else {
                    return Ok(None);
                };
                self.current = (length > 0 || is_buffered(kind)).then_some((kind, length));
                match kind {
                    DATA => return Ok(Some(Frame::DataStart(length))),
                    _ if FORBIDDEN.contains(&kind) => {
                        return Err(Error::Connection(Code::FrameUnexpected));
                    }
                    _ if !is_buffered(kind) => return Ok(Some(Frame::Unknown)),
                    _ if length > limit as u64 => return Err(Error::TooLarge),
                    _ => continue,
                }
            };
            if input.is_empty() && missing > 0 {
                return Ok(None);
            }
            let piece = input.split_to(missing.min(input.len() as u64) as usize);
            let missing = missing - piece.len() as u64;
            self.current = (missing > 0).then_some((kind, missing));
            if kind == DATA {
                return Ok(Some(Frame::Data(piece)));
            }
            if !is_buffered(kind) {
                continue;
            }
            if missing == 0 && self.payload.is_empty() {
                return Ok(Some(Frame::Whole(kind, piece)));
            }
            self.payload.extend_from_slice(&piece);
            if missing == 0 {
                return Ok(Some(Frame::Whole(
                    kind,
                    std::mem::take(&mut self.payload).into(),
                )));
            }
        }
    }

    /// Whether the stream may end here.
    pub(super) fn is_at_boundary(&self) -> bool {
        self.current.is_none() && self.header.is_empty()
    }

    pub(super) fn buffered_bytes(&self) -> usize {
        self.payload.capacity()
    }

    fn read_header(&mut self, input: &mut Bytes) -> Option<(u64, u64)> {
        while !input.is_empty() {
            self.header.push(input.get_u8());
            let mut rest = &self.header[..];
            if let Some(kind) = read_varint(&mut rest)
                && let Some(length) = read_varint(&mut rest)
            {
                self.header.clear();
                return Some((kind, length));
            }
        }
        None
    }
}

fn is_buffered(kind: u64) -> bool {
    matches!(
        kind,
        HEADERS | CANCEL_PUSH | SETTINGS | GOAWAY | MAX_PUSH_ID
    )
}

/// RFC 9000, section 16.
pub(super) fn read_varint(rest: &mut &[u8]) -> Option<u64> {
    let first = *rest.first()?;
    let bytes = rest.split_off(..1 << (first >> 6))?;
    let start = u64::from(first & 0x3f);
    Some(
        bytes[1..]
            .iter()
            .fold(start, |value, byte| value << 8 | u64::from(*byte)),
    )
}

/// `value` must be below 2^62.
pub(super) fn write_varint(value: u64, out: &mut Vec<u8>) {
    match value {
        ..0x40 => out.push(value as u8),
        0x40..0x4000 => out.extend((value as u16 | 0x4000).to_be_bytes()),
        0x4000..0x4000_0000 => out.extend((value as u32 | 0x8000_0000).to_be_bytes()),
        _ => out.extend((value | 0xc000_0000_0000_0000).to_be_bytes()),
    }
}

/// Appends a frame.
pub(crate) fn write(kind: u64, payload: &[u8], out: &mut Vec<u8>) {
    out.reserve(payload.len() + 9);
    write_varint(kind, out);
    write_varint(payload.len() as u64, out);
    out.extend_from_slice(payload);
}
