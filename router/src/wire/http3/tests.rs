use bytes::Bytes;
use proptest::collection::vec;
use proptest::prelude::*;

use super::control::{Opened, Unidirectional};
use super::error::{Code, Error};
use super::frames::{self, DATA, HEADERS};
use super::fuzz::{self, read_request, read_unidirectional};
use super::qpack::{self, Section};
use crate::wire::http1::rewrite::FieldSink as _;

const POST: [(&str, &str); 4] = [
    (":method", "POST"),
    (":scheme", "https"),
    (":authority", "a.test"),
    (":path", "/"),
];

fn frame(kind: u64, payload: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    frames::write(kind, payload, &mut out);
    out
}

fn headers(start: &[(&str, &str)], more: &[(&str, &str)]) -> Vec<u8> {
    let mut section = Section::new();
    for (name, value) in start.iter().chain(more) {
        section.field(name.as_bytes(), value.as_bytes());
    }
    frame(HEADERS, section.as_bytes())
}

fn decoded(block: &[u8]) -> Result<Vec<[Vec<u8>; 2]>, Error> {
    let mut fields = Vec::new();
    qpack::decode(block, 1 << 20, |name, value| {
        fields.push([name.to_vec(), value.to_vec()]);
        Ok(())
    })?;
    Ok(fields)
}

#[test]
fn the_example_of_rfc_9204_decodes() {
    let expected = [b":path".to_vec(), b"/index.html".to_vec()];
    assert_eq!(decoded(b"\0\0\x51\x0b/index.html").unwrap(), [expected]);
}

#[test]
fn a_field_that_http1_would_misread_is_malformed() {
    for field in [
        ("a", "b\r\nc: d"),
        ("a", "\0"),
        ("a b", "c"),
        ("", "a"),
        ("transfer-encoding", "chunked"),
        ("te", "gzip"),
        (":path", "/b"),
        (":protocol", "websocket"),
    ] {
        assert_eq!(
            read_request(&headers(&POST, &[field]), 9),
            Err(Error::MALFORMED),
            "{field:?}"
        );
    }
    let late_path = headers(&POST[..3], &[("a", "b"), POST[3]]);
    for request in [
        late_path,
        headers(&POST[1..], &[]),
        headers(&POST[..3], &[]),
    ] {
        assert_eq!(read_request(&request, 9), Err(Error::MALFORMED));
    }
}

#[test]
fn unidirectional_streams_are_checked() {
    for (bytes, expected) in [
        (&b"\0\x04\x02\x21\x01\x21\x01a\x07\x01\0"[..], None),
        (b"\x40\x21anything", None),
        (b"\x02\x20", None),
        (b"\x02\x21", Some(Code::EncoderStream)),
        (b"\x01", Some(Code::StreamCreation)),
        (b"\0\x07\x01\0", Some(Code::MissingSettings)),
        (b"\0\x04\0\x04\0", Some(Code::FrameUnexpected)),
        (b"\0\x04\0\0\0", Some(Code::FrameUnexpected)),
        (b"\0\x04\x02\x02\0", Some(Code::Settings)),
        (b"\0\x04\x01\x06", Some(Code::Frame)),
        (b"\0\x04\x7f\xff", Some(Code::ExcessiveLoad)),
    ] {
        assert_eq!(
            read_unidirectional(bytes, 1).err(),
            expected.map(Error::Connection),
            "{bytes:?}"
        );
    }
    let (mut opened, [mut first, mut second]) =
        (Opened::default(), <[Unidirectional; 2]>::default());
    first.read(Bytes::from_static(b"\0"), &mut opened).unwrap();
    assert_eq!(first.end(), Err(Code::ClosedCriticalStream));
    assert_eq!(
        second.read(Bytes::from_static(b"\0"), &mut opened),
        Err(Code::StreamCreation)
    );
}

proptest! {
    #[test]
    fn varints_are_read_as_written(value in 0..1u64 << 62, shift in 0..62) {
        let mut bytes = Vec::new();
        frames::write_varint(value >> shift, &mut bytes);
        prop_assert_eq!(frames::read_varint(&mut &bytes[..]), Some(value >> shift));
    }

    #[test]
    fn fields_are_read_as_written(fields in vec(("Content-Type|[a-zA-Z-]{1,140}", "[ -~]{0,400}"), 0..5)) {
        let mut section = Section::new();
        for (name, value) in &fields {
            section.field(name.as_bytes(), value.as_bytes());
        }
        let expected = fields.into_iter().map(|(name, value)| [name.to_lowercase(), value].map(String::into_bytes));
        prop_assert_eq!(decoded(section.as_bytes()).unwrap(), Vec::from_iter(expected));
    }

    #[test]
    fn a_body_passes_only_with_its_announced_length(pieces in vec(vec(any::<u8>(), 0..70), 0..4), error in -1..=1isize, packet in 1..50usize) {
        let body = pieces.concat();
        let length = body.len().saturating_add_signed(error);
        let mut request = headers(&POST, &[("content-length", &length.to_string())]);
        for piece in &pieces {
            request.extend([frame(0x21, piece), frame(DATA, piece)].concat());
        }
        let expected = if length == body.len() { Ok(body) } else { Err(Error::MALFORMED) };
        prop_assert_eq!(read_request(&request, packet), expected);
    }

    #[test]
    fn damaged_requests(damage in vec((any::<prop::sample::Index>(), any::<u8>()), 0..4)) {
        let mut request = [headers(&POST, &[("content-length", "2")]), frame(DATA, b"ab"), headers(&[("a", "b")], &[])].concat();
        for (place, byte) in damage {
            *place.get_mut(&mut request) = byte;
        }
        fuzz::stream(&request);
    }
}
