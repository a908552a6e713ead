//! The order of the frames on a request stream, and the length of its body (RFC 9114, section 4.1).

use bytes::Bytes;
use http::HeaderMap;

use super::error::{Code, Error};
use super::frames::{Frame, Frames, HEADERS};
use super::head::{self, Head};
use crate::wire::http1::head::declared_length;

/// A part of a request.
pub(crate) enum Part {
    Head(Box<Head>),
    /// Never empty, and never more than Content-Length announced.
    Data(Bytes),
    Trailers(HeaderMap),
}

/// Reads one request.
#[derive(Default)]
pub(crate) struct Message {
    frames: Frames,
    phase: Phase,
    /// Of an announced length, what no DATA frame has covered yet.
    remaining: Option<u64>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Phase {
    #[default]
    Head,
    Body,
    Ended,
}

impl Message {
    /// Consumes `input` up to the next part. `None` once all of it is consumed. `limit` bounds a field section.
    pub(crate) fn next(&mut self, input: &mut Bytes, limit: usize) -> Result<Option<Part>, Error> {
        while let Some(frame) = self.frames.next(input, limit)? {
            match (frame, self.phase) {
                (Frame::Unknown, _) => {}
                (Frame::Whole(HEADERS, block), Phase::Head) => {
                    let head = head::parse(&block, limit)?;
                    let fields = head.parts.headers.iter();
                    // An invalid length is answered with 400 before the body is read.
                    self.remaining = declared_length(
                        fields.map(|(name, value)| (name.as_ref(), value.as_bytes())),
                    )
                    .unwrap_or(None);
                    self.phase = Phase::Body;
                    return Ok(Some(Part::Head(Box::new(head))));
                }
                (Frame::DataStart(length), Phase::Body) => {
                    if let Some(remaining) = &mut self.remaining {
                        *remaining = remaining.checked_sub(length).ok_or(Error::MALFORMED)?;
                    }
                }
                (Frame::Data(data), Phase::Body) => return Ok(Some(Part::Data(data))),
                (Frame::Whole(HEADERS, block), Phase::Body) => {
                    self.phase = Phase::Ended;
                    self.end()?;
                    return Ok(Some(Part::Trailers(head::trailers(&block, limit)?)));
                }
                _ => return Err(Error::Connection(Code::FrameUnexpected)),
            }
        }
        Ok(None)
    }

    /// Checks that the request may end here.
    pub(crate) fn end(&self) -> Result<(), Error> {
        if !self.frames.is_at_boundary() {
            Err(Error::Connection(Code::Frame))
        } else if self.phase == Phase::Head {
            Err(Error::Stream(Code::RequestIncomplete))
        } else if self.remaining.is_some_and(|it| it > 0) {
            Err(Error::MALFORMED)
        } else {
            Ok(())
        }
    }

    /// The memory of an incomplete field section.
    pub(crate) fn buffered_bytes(&self) -> usize {
        self.frames.buffered_bytes()
    }
}
