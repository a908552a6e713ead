//! The error codes of HTTP/3 (RFC 9114, section 8.1) and QPACK (RFC 9204, section 6).

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Code {
    NoError = 0x100,
    Internal = 0x102,
    StreamCreation = 0x103,
    ClosedCriticalStream = 0x104,
    FrameUnexpected = 0x105,
    Frame = 0x106,
    ExcessiveLoad = 0x107,
    Settings = 0x109,
    MissingSettings = 0x10a,
    RequestRejected = 0x10b,
    RequestCancelled = 0x10c,
    RequestIncomplete = 0x10d,
    Message = 0x10e,
    Decompression = 0x200,
    EncoderStream = 0x201,
}

/// Why a client's bytes are rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Error {
    /// Ends the connection.
    Connection(Code),
    /// Ends one request.
    Stream(Code),
    /// A field section exceeds `limits.head_bytes`.
    TooLarge,
}

impl Error {
    pub(crate) const MALFORMED: Self = Self::Stream(Code::Message);
}
