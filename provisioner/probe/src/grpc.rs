//! A gRPC server that echoes a stream. It has just enough HTTP/2 (RFC 9113) for a few small messages from a proxy.

use std::io::{self, Read, Write};

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
/// The flag of an acknowledgement, and of the last frame of a stream.
const ACK: u8 = 1;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;
/// In HPACK: `:status: 200` and `content-type`.
const HEAD: &[u8] = b"\x88\x0f\x10\x10application/grpc";
const TRAILERS: &[u8] = b"\x00\x0bgrpc-status\x010";

/// Serves a connection after the first line of its preface.
pub(crate) fn echo(mut input: impl Read, mut output: impl Write) -> io::Result<()> {
    let mut send = |kind: u8, flags: u8, stream: &[u8], payload: &[u8]| {
        output.write_all(
            &[
                &(payload.len() as u64).to_be_bytes()[5..],
                &[kind, flags],
                stream,
                payload,
            ]
            .concat(),
        )
    };
    input.read_exact(&mut [0; b"SM\r\n\r\n".len()])?;
    send(SETTINGS, 0, &[0; 4], &[])?;
    loop {
        let mut head = [0; 9];
        input.read_exact(&mut head)?;
        let [_, high, low, kind, flags, ref stream @ ..] = head;
        let mut payload = vec![0; u16::from_be_bytes([high, low]).into()];
        input.read_exact(&mut payload)?;
        match kind {
            SETTINGS if flags != ACK => send(SETTINGS, ACK, stream, &[])?,
            PING if flags != ACK => send(PING, ACK, stream, &payload)?,
            HEADERS => send(HEADERS, END_HEADERS, stream, HEAD)?,
            DATA if !payload.is_empty() => send(DATA, 0, stream, &payload)?,
            _ => {}
        }
        if matches!(kind, DATA | HEADERS) && flags & END_STREAM != 0 {
            send(HEADERS, END_HEADERS | END_STREAM, stream, TRAILERS)?;
        }
    }
}
