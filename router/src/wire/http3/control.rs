//! The unidirectional streams of a connection (RFC 9114, section 6.2; RFC 9204, section 4.2).

use bytes::{Buf as _, Bytes};
use smallvec::SmallVec;

use super::error::{Code, Error};
use super::frames::{
    self, CANCEL_PUSH, Frame, Frames, GOAWAY, MAX_PUSH_ID, SETTINGS, read_varint, write_varint,
};

const CONTROL: u64 = 0;
const PUSH: u64 = 1;
const ENCODER: u64 = 2;
const DECODER: u64 = 3;
const MAX_FIELD_SECTION_SIZE: u64 = 6;
/// The only instruction that fits a dynamic table without room.
const SET_CAPACITY_TO_ZERO: u8 = 0x20;
/// Real settings take under 100 bytes.
const MAX_FRAME_BYTES: usize = 4096;
/// A GOAWAY with this stream ID announces the end, and rejects no request.
pub(crate) const LAST_STREAM: u64 = (1 << 62) - 4;

/// The start of the router's control stream.
pub(crate) fn write_preface(head_bytes: usize, out: &mut Vec<u8>) {
    let mut settings = Vec::new();
    write_varint(MAX_FIELD_SECTION_SIZE, &mut settings);
    write_varint(head_bytes as u64, &mut settings);
    write_varint(CONTROL, out);
    frames::write(SETTINGS, &settings, out);
}

/// Says that the requests from this stream on are not processed.
pub(crate) fn write_goaway(stream: u64, out: &mut Vec<u8>) {
    let mut payload = Vec::new();
    write_varint(stream, &mut payload);
    frames::write(GOAWAY, &payload, out);
}

/// The stream types that a client has used. It may use each once.
#[derive(Default)]
pub(crate) struct Opened([bool; 4]);

/// Reads one of a client's unidirectional streams. The router needs nothing from them, and only checks them.
#[derive(Default)]
pub(crate) struct Unidirectional {
    type_bytes: SmallVec<u8, 8>,
    kind: Option<u64>,
    frames: Frames,
    has_settings: bool,
}

impl Unidirectional {
    /// An error ends the connection.
    pub(crate) fn read(&mut self, mut input: Bytes, opened: &mut Opened) -> Result<(), Code> {
        while self.kind.is_none() && !input.is_empty() {
            self.type_bytes.push(input.get_u8());
            self.kind = read_varint(&mut &self.type_bytes[..]);
            if let Some(kind @ ..=DECODER) = self.kind
                && (kind == PUSH || std::mem::replace(&mut opened.0[kind as usize], true))
            {
                return Err(Code::StreamCreation);
            }
        }
        match self.kind {
            Some(CONTROL) => self.read_control(input),
            Some(ENCODER) if input.iter().any(|it| *it != SET_CAPACITY_TO_ZERO) => {
                Err(Code::EncoderStream)
            }
            _ => Ok(()),
        }
    }

    /// Checks that the stream may end.
    pub(crate) fn end(&self) -> Result<(), Code> {
        match self.kind {
            Some(CONTROL | ENCODER | DECODER) => Err(Code::ClosedCriticalStream),
            _ => Ok(()),
        }
    }

    fn read_control(&mut self, mut input: Bytes) -> Result<(), Code> {
        loop {
            let frame = match self.frames.next(&mut input, MAX_FRAME_BYTES) {
                Ok(Some(frame)) => frame,
                Ok(None) => return Ok(()),
                Err(Error::TooLarge) => return Err(Code::ExcessiveLoad),
                Err(Error::Connection(code) | Error::Stream(code)) => return Err(code),
            };
            match (frame, std::mem::replace(&mut self.has_settings, true)) {
                (Frame::Whole(SETTINGS, payload), false) => check_settings(&payload)?,
                (_, false) => return Err(Code::MissingSettings),
                (Frame::Unknown, _) => {}
                (Frame::Whole(CANCEL_PUSH | GOAWAY | MAX_PUSH_ID, payload), _) => {
                    let mut rest = &payload[..];
                    if read_varint(&mut rest).is_none() || !rest.is_empty() {
                        return Err(Code::Frame);
                    }
                }
                _ => return Err(Code::FrameUnexpected),
            }
        }
    }
}

fn check_settings(mut rest: &[u8]) -> Result<(), Code> {
    while !rest.is_empty() {
        let identifier = read_varint(&mut rest).ok_or(Code::Frame)?;
        read_varint(&mut rest).ok_or(Code::Frame)?;
        // Those that only HTTP/2 has.
        if matches!(identifier, 0 | 2..=5) {
            return Err(Code::Settings);
        }
    }
    Ok(())
}
