//! HTTP/2 by hand. The h2 crate sends no stream weights, and withholds a DATA frame until it is complete, which browsers do not.

use std::io::{Read, Write};
use std::net::SocketAddr;

use anyhow::{Result, bail, ensure};
use harness::ca::Ca;
use harness::clients::any::Version;
use harness::clients::http1::Connection;
use harness::edge::HOST;

use super::{Chunk, RequestId, Transport};
use crate::resource::Resource;

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

// The frame types and flags of RFC 9113, section 6.
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const GOAWAY: u8 = 7;
const WINDOW_UPDATE: u8 = 8;
const ACK: u8 = 0x1;
const END_STREAM: u8 = 0x1;
const END_HEADERS: u8 = 0x4;
const PRIORITY: u8 = 0x20;

const SETTINGS_INITIAL_WINDOW_SIZE: [u8; 2] = [0, 4];
/// No response uses this up, so the client never has to return credit.
const WINDOW_BYTES: u32 = 1 << 30;
/// The default of `SETTINGS_MAX_FRAME_SIZE`.
const MAX_FRAME_BYTES: usize = 16 << 10;

pub(super) struct Http2Transport<S> {
    stream: S,
    /// Frames that are sent together before the next read.
    output: Vec<u8>,
    /// The DATA frame that is being received, with the length that is still to come.
    data: Option<FrameHeader>,
    buffer: Vec<u8>,
}

#[derive(Clone, Copy)]
struct FrameHeader {
    length: usize,
    kind: u8,
    flags: u8,
    stream_id: u32,
}

impl Http2Transport<Connection> {
    pub(super) fn open(ca: &Ca, address: SocketAddr) -> Result<Self> {
        Ok(Self::new(Version::H2.tls(ca).connect(address, HOST)?))
    }
}

impl<S: Read + Write> Http2Transport<S> {
    fn new(stream: S) -> Self {
        let mut transport = Self {
            stream,
            output: PREFACE.to_vec(),
            data: None,
            buffer: vec![0; MAX_FRAME_BYTES],
        };
        let window = WINDOW_BYTES.to_be_bytes();
        let settings = [&SETTINGS_INITIAL_WINDOW_SIZE[..], &window].concat();
        transport.output.extend(frame(SETTINGS, 0, 0, &settings));
        transport.output.extend(frame(WINDOW_UPDATE, 0, 0, &window));
        transport
    }

    fn read_header(&mut self) -> Result<FrameHeader> {
        let mut bytes = [0; 9];
        self.stream.read_exact(&mut bytes)?;
        let [high, middle, low, kind, flags, stream_id @ ..] = bytes;
        let length = usize::try_from(u32::from_be_bytes([0, high, middle, low]))?;
        ensure!(
            length <= MAX_FRAME_BYTES,
            "the server sent a frame of {length} bytes"
        );
        Ok(FrameHeader {
            length,
            kind,
            flags,
            stream_id: u32::from_be_bytes(stream_id),
        })
    }

    /// Returns as soon as any of the frame's payload has arrived.
    fn read_data(&mut self, mut header: FrameHeader) -> Result<Chunk> {
        let mut bytes = 0;
        if header.length > 0 {
            bytes = self.stream.read(&mut self.buffer[..header.length])?;
            ensure!(bytes > 0, "the server closed the connection");
        }
        header.length -= bytes;
        self.data = (header.length > 0).then_some(header);
        header.chunk(bytes)
    }
}

impl<S: Read + Write + Send> Transport for Http2Transport<S> {
    fn request(&mut self, id: RequestId, resource: Resource) -> Result<()> {
        let priority = resource.priority();
        let path = format!("/{}", resource.file_name());
        // The stream depends on no other.
        let mut payload = vec![0, 0, 0, 0, priority.weight];
        for (name, value) in [
            (":method", "GET"),
            (":scheme", "https"),
            (":authority", HOST),
            (":path", &path),
            ("priority", priority.header),
        ] {
            // A literal field without indexing (RFC 7541, section 6.2.2), whose lengths fit into seven bits.
            payload.push(0);
            for text in [name, value] {
                payload.push(i8::try_from(text.len())?.cast_unsigned());
                payload.extend(text.as_bytes());
            }
        }
        let flags = END_STREAM | END_HEADERS | PRIORITY;
        let stream_id = u32::try_from(2 * id.0 + 1)?;
        self.output
            .extend(frame(HEADERS, flags, stream_id, &payload));
        Ok(())
    }

    fn receive(&mut self) -> Result<Chunk> {
        loop {
            self.stream.write_all(&std::mem::take(&mut self.output))?;
            let header = match self.data {
                Some(header) => header,
                None => self.read_header()?,
            };
            if header.kind == DATA {
                return self.read_data(header);
            }
            let payload = &mut self.buffer[..header.length];
            self.stream.read_exact(payload)?;
            match header.kind {
                HEADERS if header.flags & END_STREAM != 0 => return header.chunk(0),
                SETTINGS if header.flags & ACK == 0 => self.output = frame(SETTINGS, ACK, 0, &[]),
                PING if header.flags & ACK == 0 => self.output = frame(PING, ACK, 0, payload),
                RST_STREAM => bail!("the server reset a stream: {payload:?}"),
                GOAWAY => bail!("the server sent GOAWAY: {payload:?}"),
                _ => {}
            }
        }
    }
}

impl FrameHeader {
    fn chunk(self, bytes: usize) -> Result<Chunk> {
        Ok(Chunk {
            request: RequestId(usize::try_from(self.stream_id / 2)?),
            bytes,
            is_last: self.flags & END_STREAM != 0 && (self.kind == HEADERS || self.length == 0),
        })
    }
}

fn frame(kind: u8, flags: u8, stream_id: u32, payload: &[u8]) -> Vec<u8> {
    let [.., high, middle, low] = payload.len().to_be_bytes();
    let start = [high, middle, low, kind, flags];
    [&start[..], &stream_id.to_be_bytes(), payload].concat()
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixStream;

    use super::*;

    #[test]
    fn a_part_of_a_data_frame_counts_before_the_rest_arrives() {
        let (client, mut server) = UnixStream::pair().unwrap();
        let mut transport = Http2Transport::new(client);
        let data = frame(DATA, END_STREAM, 3, &[0; 5000]);
        let chunk = |bytes, is_last| Chunk {
            request: RequestId(1),
            bytes,
            is_last,
        };
        server.write_all(&frame(SETTINGS, 0, 0, &[])).unwrap();
        server.write_all(&data[..4009]).unwrap();
        assert_eq!(transport.receive().unwrap(), chunk(4000, false));
        server.write_all(&data[4009..]).unwrap();
        assert_eq!(transport.receive().unwrap(), chunk(1000, true));
    }
}
