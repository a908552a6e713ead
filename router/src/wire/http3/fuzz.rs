//! What must hold for any bytes on a stream. The fuzz target and the property tests share it.

use bytes::Bytes;

use super::control::{Opened, Unidirectional};
use super::error::Error;
use super::message::{Message, Part};
use crate::wire::http1::head::declared_length;

const LIMIT: usize = 2048;

/// Reads the bytes as a request stream and as a unidirectional one. Returns `accepted`, or why the request is refused.
///
/// # Panics
/// If the result depends on how the bytes were split into packets, or a request could be misread as HTTP/1.
#[doc(hidden)]
pub fn stream(data: &[u8]) -> String {
    let whole = data.len().max(1);
    let (request, unidirectional) = (read_request(data, whole), read_unidirectional(data, whole));
    for size in [1, 7] {
        assert_eq!(read_request(data, size), request);
        assert_eq!(read_unidirectional(data, size), unidirectional);
    }
    match request {
        Ok(_) => "accepted".to_owned(),
        Err(Error::TooLarge) => "refused-size".to_owned(),
        Err(Error::Connection(code) | Error::Stream(code)) => {
            format!("refused-{code:?}").to_lowercase()
        }
    }
}

/// Returns the body.
pub(super) fn read_request(data: &[u8], packet_bytes: usize) -> Result<Vec<u8>, Error> {
    let (mut message, mut body, mut length) = (Message::default(), Vec::new(), None);
    for packet in data.chunks(packet_bytes) {
        let mut input = Bytes::copy_from_slice(packet);
        while let Some(part) = message.next(&mut input, LIMIT)? {
            let fields = match part {
                Part::Head(head) => head.parts.headers,
                Part::Trailers(fields) => fields,
                Part::Data(data) => {
                    assert!(!data.is_empty());
                    body.extend(data);
                    assert!(length.flatten().is_none_or(|it| body.len() as u64 <= it));
                    continue;
                }
            };
            let fields = || {
                fields
                    .iter()
                    .map(|(name, value)| (name.as_ref(), value.as_bytes()))
            };
            length.get_or_insert_with(|| declared_length(fields()).unwrap_or(None));
            for (name, value) in fields() {
                assert!(name.iter().all(|it| it.is_ascii_graphic() && *it != b':'));
                assert!(!value.iter().any(|it| matches!(it, 0 | b'\r' | b'\n')));
            }
        }
        assert!(input.is_empty() && message.buffered_bytes() <= 2 * LIMIT);
    }
    message.end()?;
    assert!(length.flatten().is_none_or(|it| body.len() as u64 == it));
    Ok(body)
}

pub(super) fn read_unidirectional(data: &[u8], packet_bytes: usize) -> Result<(), Error> {
    let (mut stream, mut opened) = (Unidirectional::default(), Opened::default());
    for packet in data.chunks(packet_bytes) {
        stream
            .read(Bytes::copy_from_slice(packet), &mut opened)
            .map_err(Error::Connection)?;
    }
    Ok(())
}
